//! Hints that no client waits for, because the other homes of their keys are enough for the write.
//!
//! That is the usual case while one node is down. A sync for each of these hints would delay all requests on the machine.

use std::sync::Arc;

use super::{Handoff, HintReply, NewHint};
use quorate_core::model::{KeyHasher, NodeTag, majority};
use quorate_core::ring::View;
use quorate_env::Durability;

impl Handoff {
    /// Like [`Self::keep`], but hints that are spare in this ring share their sync with later ones. If this node is wrong about
    /// that, a write takes longer. It is never acknowledged before its sync.
    pub(crate) fn keep_in(
        self: &Arc<Self>,
        view: &View,
        hasher: &KeyHasher,
        hints: &[NewHint<'_>],
    ) -> impl Future<Output = Vec<HintReply>> + Send + use<> {
        let are_spare = || {
            let owed = self.summaries();
            hints.iter().all(|hint| {
                // Hints for a node show that it is down before gossip does.
                let is_down = |home| home == hint.home || owed.contains_key(&home);
                has_quorum(view, hasher.hash(hint.key), self.config.w, is_down)
            })
        };
        let durability = match self.config.durability {
            Durability::Synced if are_spare() => Durability::SyncedSoon,
            durability => durability,
        };
        self.keep_as(hints, durability)
    }
}

/// Whether the homes of a key that are up are enough for a write, at the configured levels. The level of a connection is
/// not known here.
fn has_quorum(view: &View, key_hash: u64, w: u8, is_down: impl Fn(NodeTag) -> bool) -> bool {
    let partition = view.params().partitions.of(key_hash);
    let is_up = |home: &&NodeTag| {
        !is_down(**home) && view.member(**home).is_some_and(|member| member.reachable)
    };
    let are_enough = |homes: &[NodeTag]| {
        homes.iter().filter(is_up).count() >= majority(homes.len()).max(w.into())
    };
    // `local_quorum` counts only one zone.
    !view.has_zones()
        && are_enough(view.homes(partition))
        && view.others(partition).is_none_or(are_enough)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{Member, Partitions, RingParams};

    #[test]
    fn a_hint_is_spare_only_if_the_other_homes_are_a_quorum() {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        let mut members = ["a", "b", "c"].map(|name| Member::new(name.parse().unwrap()));
        let view = View::new(params, members.to_vec());
        let first = members[0].tag;
        let is_spare = |view: &View, w| has_quorum(view, 0, w, |home| home == first);
        assert!(is_spare(&view, 2));
        assert!(!is_spare(&view, 3));
        assert!(!is_spare(
            &view.with_reachability(|id| id.as_str() != "b"),
            1
        ));
        members[0].zone = "east".to_owned();
        assert!(!is_spare(&view.update(members.to_vec()), 2));
    }
}
