//! Recognises a duplicate message, and one that comes after a later one of its connection. Pure.

use std::collections::{BTreeSet, VecDeque};

use hashlink::LruCache;

use super::StreamId;
use quorate_core::model::NodeTag;
use quorate_core::wire::MessageId;

/// The messages that may reach this node twice: all on a proxy, and those of forwarded transactions on a member.
#[derive(Debug)]
pub(super) struct Arrivals {
    recent: BTreeSet<MessageId>,
    order: VecDeque<MessageId>,
    /// For each publisher, the greatest number that is no longer recent. A slow relay may be that far behind.
    floors: LruCache<NodeTag, u64>,
    /// The number of the last message of each stream.
    latest: LruCache<(NodeTag, StreamId), u64>,
}

impl Default for Arrivals {
    fn default() -> Self {
        Self {
            recent: BTreeSet::new(),
            order: VecDeque::new(),
            floors: LruCache::new(PUBLISHERS_MAX),
            latest: LruCache::new(STREAMS_MAX),
        }
    }
}

impl Arrivals {
    /// Notes a message, and returns whether it is new and in time.
    pub(super) fn is_first(&mut self, id: MessageId) -> bool {
        if self.floors.get(&id.0) >= Some(&id.1) || self.is_overtaken(id) || !self.recent.insert(id)
        {
            return false;
        }
        self.order.push_back(id);
        if self.order.len() > RECENT_MAX
            && let Some((publisher, number)) = self.order.pop_front()
        {
            self.recent.remove(&(publisher, number));
            let floor = self.floors.peek(&publisher).copied().unwrap_or(0);
            self.floors.insert(publisher, number.max(floor));
        }
        true
    }

    fn is_overtaken(&mut self, id: MessageId) -> bool {
        let (publisher, number) = id;
        let Some(stream) = StreamId::of(number) else {
            return false;
        };
        let latest = self.latest.peek(&(publisher, stream)).copied().unwrap_or(0);
        self.latest.insert((publisher, stream), number.max(latest));
        number < latest
    }
}

/// Threads of one publisher overtake each other by far fewer messages. They take about a megabyte.
const RECENT_MAX: usize = 16_383;
const STREAMS_MAX: usize = 65_536;
const PUBLISHERS_MAX: usize = 8_192;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::pubsub::streams::MessageNumbers;

    #[tokio::test]
    async fn only_a_later_message_of_the_same_connection_makes_one_late() {
        let numbers = MessageNumbers::default();
        let streams = [numbers.open(), numbers.open()];
        let mut ids = Vec::new();
        for stream in [0, 1, 0] {
            ids.push((
                NodeTag(1),
                streams[stream].id.scope(async { numbers.next() }).await,
            ));
        }
        ids.extend([numbers.next(), numbers.next()].map(|number| (NodeTag(1), number)));
        let mut arrivals = Arrivals::default();
        let delivered = [4, 3, 2, 1, 0].map(|place| arrivals.is_first(ids[place]));
        assert_eq!(delivered, [true, true, true, true, false]);
    }

    #[test]
    fn each_message_is_new_once_however_late_its_copy_is() {
        let mut arrivals = Arrivals::default();
        let mut swapped = (0..40_000).map(|number| (NodeTag(number / 2 % 3), number ^ 1));
        assert!(swapped.clone().all(|id| arrivals.is_first(id)));
        assert!(!swapped.any(|id| arrivals.is_first(id)));
        assert!(arrivals.is_first((NodeTag(9), 0)));
        assert_eq!(arrivals.recent.len(), RECENT_MAX);
    }
}
