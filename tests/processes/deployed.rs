//! The usual layout for tests of what applications see: five members and two proxies, with the default settings.
//!
//! In a ring of three, every node holds every key. Here a member is a home of only three keys in five, and a proxy of none.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use redis::Commands;
use support::Cluster;

/// Places in [`Cluster::nodes`]. Two clients on the first nodes use a proxy and a member. Five have a home of any key among
/// them, and a member that is none.
pub(crate) const PROXY: usize = 0;
pub(crate) const MEMBER: usize = 1;
pub(crate) const OTHER_PROXY: usize = 6;

/// The right to use the one deployed cluster of this program. With the default timeouts, two under load would disturb each other.
pub(crate) struct Deployed {
    cluster: MutexGuard<'static, Option<Cluster>>,
    is_reusable: bool,
}

static CLUSTER: Mutex<Option<Cluster>> = Mutex::new(None);
/// The tests that use the cluster or wait for it. The last one stops it.
static USERS: AtomicUsize = AtomicUsize::new(0);

impl Deployed {
    /// An empty cluster that other tests use before and afterwards.
    pub(crate) fn shared() -> Self {
        let mut this = Self::wait_for_turn();
        this.is_reusable = true;
        if let Some(cluster) = &*this.cluster {
            let () = cluster.connect(MEMBER).flushall().unwrap();
        }
        this.cluster.get_or_insert_with(|| start(&[]));
        this
    }

    /// A new cluster, for a test that needs other settings, reads counters or harms nodes.
    pub(crate) fn own(settings: &[&str]) -> Self {
        Self::other(|| start(settings))
    }

    /// A cluster of another layout, which also has the default timeouts.
    pub(crate) fn other(start: impl FnOnce() -> Cluster) -> Self {
        let mut this = Self::wait_for_turn();
        this.cluster.take();
        *this.cluster = Some(start());
        this
    }

    fn wait_for_turn() -> Self {
        USERS.fetch_add(1, Ordering::SeqCst);
        Self {
            // A test that has failed has stopped its cluster, and must not fail the others.
            cluster: CLUSTER.lock().unwrap_or_else(PoisonError::into_inner),
            is_reusable: false,
        }
    }
}

impl Deref for Deployed {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        self.cluster.as_ref().unwrap()
    }
}

impl DerefMut for Deployed {
    fn deref_mut(&mut self) -> &mut Cluster {
        self.cluster.as_mut().unwrap()
    }
}

impl Drop for Deployed {
    fn drop(&mut self) {
        let is_wanted = USERS.fetch_sub(1, Ordering::SeqCst) > 1;
        if let Some(cluster) = self.cluster.take()
            && is_wanted
            && self.is_reusable
            && !std::thread::panicking()
        {
            cluster.assert_no_panic();
            *self.cluster = Some(cluster);
        }
    }
}

/// Several threads are the default on most machines, but not on two processors.
pub(crate) fn start(settings: &[&str]) -> Cluster {
    let args = [
        "--proxies=2",
        // What the Helm chart gives a sidecar.
        "--set-on=node-5:max_memory=204MiB",
        "--set-on=node-6:max_memory=204MiB",
        "--set-on=node-0:threads=4",
        "--set-on=node-3:threads=4",
        "--set-on=node-6:threads=4",
    ];
    let mut cluster = Cluster::start_dev(7, &args, settings);
    cluster.nodes[..OTHER_PROXY].rotate_right(1);
    cluster
}

#[test]
#[ignore = "slow: real processes"]
fn three_members_hold_a_key_and_all_nodes_serve_it() {
    let cluster = Deployed::shared();
    let (owners, _) = cluster.ask(PROXY, &["ring", "owners", "visits", "--json"]);
    let owners: serde_json::Value = serde_json::from_str(&owners).unwrap();
    assert_eq!(
        ["homes", "stand_ins"].map(|role| owners[role].as_array().unwrap().len()),
        [3, 2]
    );
    for node in 0..cluster.nodes.len() {
        assert_eq!(cluster.connect(node).incr("visits", 1), Ok(node + 1));
        let config = std::fs::read_to_string(&cluster.nodes[node].config).unwrap();
        assert_eq!(
            config.contains("\nrole = \"proxy\""),
            [PROXY, OTHER_PROXY].contains(&node)
        );
        assert!(![MEMBER, OTHER_PROXY].contains(&node) || config.contains("\nthreads = 4"));
    }
}
