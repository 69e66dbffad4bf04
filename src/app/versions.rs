//! The oldest wire version in the ring, which decides what a node may send and store.
//!
//! Nodes publish their versions by gossip. After a start that takes a moment, and a member that is down publishes nothing,
//! but returns with the program that it had. So the oldest version is kept on disk, and stands for the members that have not
//! published theirs since the start.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::debug;

use crate::env::{Disk, Env};
use crate::model::NodeTag;
use crate::ring::View;
use crate::wire::WIRE_VERSION;

/// The wire versions of the other nodes.
#[derive(Debug)]
pub(super) struct PeerVersions {
    own: NodeTag,
    published: BTreeMap<NodeTag, u32>,
    /// Of members that have published none.
    assumed: u32,
    stored: Option<u32>,
}

impl PeerVersions {
    /// Reads what this node knew when it stopped.
    pub(super) fn open(own: NodeTag, disk: &dyn Disk, is_first_start: bool) -> Self {
        let stored = disk.read(FILE).ok().flatten();
        let stored = stored.and_then(|bytes| Some(u32::from_le_bytes(bytes.try_into().ok()?)));
        // The previous version does not write the file.
        let unknown = WIRE_VERSION - u32::from(!is_first_start);
        Self {
            own,
            published: BTreeMap::new(),
            assumed: stored.unwrap_or(unknown),
            stored,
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
        let mut others = view.members().iter().filter(|of| of.tag != self.own);
        let is_any_unknown = others.any(|of| !self.published.contains_key(&of.tag));
        let all = self.published.values().copied();
        all.chain(is_any_unknown.then_some(self.assumed))
            .fold(WIRE_VERSION, u32::min)
    }

    /// Writes the oldest version to disk, unless it is there already.
    pub(super) async fn store(&mut self, oldest: u32, env: &Env) {
        if self.stored == Some(oldest) {
            return;
        }
        let disk = Arc::clone(&env.disk);
        let write = move || disk.write(FILE, &oldest.to_le_bytes());
        match env.tasks.offload(write).await {
            Ok(Ok(())) => self.stored = Some(oldest),
            // It is tried again soon.
            Ok(Err(error)) => debug!(%error, "cannot store the oldest wire version of the ring"),
            Err(_stopping) => {}
        }
    }
}

/// The file in the data directory.
const FILE: &str = "wire_version";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{MemoryDisk, SeededRng, SystemClock, Tasks};
    use crate::ring::{Member, Partitions, RingParams};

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
        let (old, new) = (WIRE_VERSION - 1, WIRE_VERSION);
        let restarted = async |published: &[(NodeTag, u32)]| {
            let mut versions = PeerVersions::open(a, &*env.disk, false);
            let oldest = versions.on_gossip(&view, published.iter().copied());
            versions.store(oldest, &env).await;
            oldest
        };
        assert_eq!(restarted(&[]).await, old, "it has just been upgraded");
        assert_eq!(restarted(&[(b, new), (c, new)]).await, new);
        assert_eq!(restarted(&[]).await, new);
        assert_eq!(restarted(&[(c, old)]).await, old, "one was rolled back");
        assert_eq!(restarted(&[(b, new)]).await, old, "and is down");
    }
}
