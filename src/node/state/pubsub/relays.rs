//! Which members pass messages on to a proxy, and which of its subscriptions they have announced. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::interest::ChannelFilter;
use quorate_core::model::NodeTag;

/// The relays of this proxy. At most one offer is on its way to each member.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    /// The chosen relays. The one that has served longest comes first.
    chosen: Vec<NodeTag>,
    /// Since when the chosen relays have had all subscriptions.
    ready_since: Option<Instant>,
    /// What present and former relays are certain to pass on.
    announced: BTreeMap<NodeTag, ChannelFilter>,
}

impl Relays {
    /// Chooses among these members, the best first. Returns whether the choice has changed.
    pub(crate) fn choose(&mut self, mut ranked: Vec<NodeTag>) -> bool {
        ranked.truncate(RELAYS);
        ranked.sort_by_key(|member| {
            self.chosen
                .iter()
                .position(|chosen| chosen == member)
                .unwrap_or(RELAYS)
        });
        let has_changed = ranked != self.chosen;
        self.ready_since.take_if(|_| has_changed);
        self.chosen = ranked;
        has_changed
    }

    /// The relay for what must be done once only.
    pub(crate) fn first(&self) -> Option<NodeTag> {
        self.chosen.first().copied()
    }

    /// Whether a member is to pass on what this filter admits, which replaces the one that it has.
    pub(super) fn offer(&mut self, member: NodeTag, own: &ChannelFilter, now: Instant) -> bool {
        if self.have(own) {
            self.ready_since.get_or_insert(now);
        }
        let overlaps = self.announced.contains_key(&member)
            && self.ready_since.is_none_or(|since| now < since + OVERLAP);
        let is_relay = overlaps || self.chosen.contains(&member);
        if is_relay {
            self.announced.entry(member).or_default().intersect(own);
        } else {
            self.forget(member);
        }
        is_relay
    }

    /// An offer has ended, and the member is certain to pass on this much.
    pub(super) fn on_reply(&mut self, member: NodeTag, filter: ChannelFilter) {
        self.announced
            .entry(member)
            .and_modify(|announced| *announced = filter);
    }

    pub(crate) fn forget(&mut self, member: NodeTag) {
        self.announced.remove(&member);
    }

    /// Whether a member is a relay, and has yet to announce some of these subscriptions.
    pub(super) fn lacks(&self, member: NodeTag, wanted: &ChannelFilter) -> bool {
        self.chosen.contains(&member)
            && !self
                .announced
                .get(&member)
                .cloned()
                .unwrap_or_default()
                .covers(wanted)
    }

    /// True if every chosen relay has announced the `wanted` subscriptions, so that they may be confirmed. False if
    /// there is no relay.
    pub(super) fn have(&self, wanted: &ChannelFilter) -> bool {
        !self.chosen.is_empty() && !self.chosen.iter().any(|member| self.lacks(*member, wanted))
    }
}

/// The number of relays of a proxy. One of them may crash.
const RELAYS: usize = 2;
/// Messages that were sent only to a former relay arrive within this time.
const OVERLAP: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn a_relay_is_kept_until_its_successor_has_taken_over() {
        let all = ChannelFilter::from_bytes(&[1; 1_024]).unwrap();
        let mut relays = Relays::default();
        let now = SystemClock.monotonic();
        let [old, staying, new] = [1, 2, 3].map(NodeTag);
        relays.choose(vec![old, staying, new]);
        for member in [old, staying] {
            assert!(!relays.have(&all) && relays.offer(member, &all, now));
            relays.on_reply(member, all.clone());
        }
        assert!(relays.have(&all) && !relays.offer(new, &all, now));

        relays.choose(vec![new, staying, old]);
        assert_eq!(relays.first(), Some(staying));
        let later = now + 9 * OVERLAP;
        assert!(relays.offer(old, &all, later) && relays.offer(new, &all, later));
        relays.on_reply(new, all.clone());
        assert!(relays.offer(old, &all, later));
        assert!(!relays.offer(old, &all, later + OVERLAP));

        relays.offer(new, &ChannelFilter::default(), later);
        assert!(
            !relays.have(&all),
            "a smaller filter may have arrived already"
        );
    }
}
