//! The oldest wire version in the ring, which decides what a node may send and store.
//!
//! Nodes publish their versions by gossip. After a start that takes a moment, and a member that is down publishes nothing,
//! but returns with the program that it had. So the oldest version is kept on disk, and stands for the members that have not
//! published theirs since the start.
//!
//! Besides, each connection has a version of its own, which counts from before its first request until it ends: see
//! [`PeerService::on_older_peers`](quorate_net::PeerService::on_older_peers).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use quorate_core::model::NodeTag;
use quorate_core::ring::View;
use quorate_core::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};
use quorate_env::{Disk, Env};

/// The wire versions of the other nodes.
#[derive(Debug)]
pub(super) struct PeerVersions {
    own: NodeTag,
    published: BTreeMap<NodeTag, u32>,
    /// The wire version that is assumed for members that have published none.
    assumed: u32,
    /// What is to be on disk.
    oldest: watch::Sender<Option<u32>>,
}

impl PeerVersions {
    /// Reads what this node knew when it stopped.
    pub(super) fn open(own: NodeTag, disk: &dyn Disk, is_first_start: bool) -> Self {
        let stored = disk.read(FILE).ok().flatten();
        let stored = stored.and_then(|bytes| Some(u32::from_le_bytes(bytes.try_into().ok()?)));
        // Without the file, nothing is known of the members.
        let unknown = if is_first_start {
            WIRE_VERSION
        } else {
            WIRE_VERSION_OLDEST
        };
        Self {
            own,
            published: BTreeMap::new(),
            assumed: stored.unwrap_or(unknown),
            oldest: watch::Sender::new(stored),
        }
    }

    /// Notes what nodes have published. Returns the oldest version of these and of all members.
    pub(super) fn on_gossip(
        &mut self,
        view: &View,
        published: impl Iterator<Item = (NodeTag, u32)>,
    ) -> u32 {
        self.published.retain(|tag, _| view.member(*tag).is_some());
        self.published.extend(published);
        let mut others = view
            .members()
            .iter()
            .filter(|member| member.tag != self.own);
        let is_any_unknown = others.any(|member| !self.published.contains_key(&member.tag));
        let all = self.published.values().copied();
        let oldest = all.chain(is_any_unknown.then_some(self.assumed));
        let oldest = oldest.fold(WIRE_VERSION, u32::min);
        if !is_any_unknown && view.epoch().is_some() {
            // A node that joins later publishes its version before it is a member.
            self.assumed = oldest;
        }
        self.oldest
            .send_if_modified(|before| before.replace(oldest) != Some(oldest));
        oldest
    }

    /// Writes the oldest version to disk whenever it changes. It is a task of its own, because a disk may stall.
    pub(super) fn store(&self, env: &Env) -> impl Future<Output = ()> + use<> {
        let mut oldest = self.oldest.subscribe();
        let env = env.clone();
        async move {
            while oldest.changed().await.is_ok() {
                let Some(version) = *oldest.borrow_and_update() else {
                    continue;
                };
                let disk = Arc::clone(&env.disk);
                let write = move || disk.write(FILE, &version.to_le_bytes());
                if let Ok(Err(error)) = env.tasks.offload(write).await {
                    debug!(%error, "cannot store the oldest wire version of the ring");
                    sleep(RETRY_PAUSE).await;
                    oldest.mark_changed();
                }
            }
        }
    }
}

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The file in the data directory.
const FILE: &str = "wire_version";

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{Member, Partitions, RingParams};
    use quorate_env::{MemoryDisk, SeededRng, SystemClock, Tasks};

    #[tokio::test]
    async fn a_restarted_node_remembers_that_a_member_is_older() {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        let members = ["a", "b", "c"].map(|name| Member::new(name.parse().unwrap()));
        let [a, b, c] = [0, 1, 2].map(|number| members[number].tag);
        let view = View::new(params, members.to_vec());
        let env = Env {
            clock: Arc::new(SystemClock),
            rng: SeededRng::from_seed(1),
            tasks: Tasks::inline(),
            disk: Arc::new(MemoryDisk::default()),
        };
        let old = WIRE_VERSION_OLDEST;
        let new = WIRE_VERSION;
        let restarted = async |published: &[(NodeTag, u32)]| {
            let mut versions = PeerVersions::open(a, &*env.disk, false);
            let storing = versions.store(&env);
            let oldest = versions.on_gossip(&view, published.iter().copied());
            drop(versions);
            storing.await;
            oldest
        };
        assert_eq!(restarted(&[]).await, old, "it has just been upgraded");
        assert_eq!(restarted(&[(b, new), (c, new)]).await, new);
        assert_eq!(restarted(&[]).await, new);
        assert_eq!(restarted(&[(c, old)]).await, old, "one was rolled back");
        assert_eq!(restarted(&[(b, new)]).await, old, "and is down");
    }
}
