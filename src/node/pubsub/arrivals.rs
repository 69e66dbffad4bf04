//! Recognises the second copy of a message. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::model::NodeTag;
use quorate_core::wire::MessageId;

/// The messages that a proxy has received.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    recent: BTreeSet<MessageId>,
    order: VecDeque<MessageId>,
    /// For each publisher, the greatest number that is no longer recent. A slow relay may be that far behind.
    floors: BTreeMap<NodeTag, u64>,
}

impl Arrivals {
    /// Notes a message, and returns whether it is new.
    pub(super) fn is_first(&mut self, id: MessageId) -> bool {
        if self.floors.get(&id.0) >= Some(&id.1) || !self.recent.insert(id) {
            return false;
        }
        self.order.push_back(id);
        if self.order.len() > RECENT_MAX
            && let Some((publisher, number)) = self.order.pop_front()
        {
            self.recent.remove(&(publisher, number));
            if self.floors.len() >= PUBLISHERS_MAX {
                self.floors.clear();
            }
            let floor = self.floors.entry(publisher).or_default();
            *floor = number.max(*floor);
        }
        true
    }
}

/// Threads of one publisher overtake each other by far fewer messages. They take about a megabyte.
const RECENT_MAX: usize = 16_383;
const PUBLISHERS_MAX: usize = 8_192;

#[cfg(test)]
mod tests {
    use super::*;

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
