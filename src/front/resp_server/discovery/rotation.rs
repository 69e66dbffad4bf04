//! Chooses whose turn it is to get the clients that this node sends away in cluster mode.
//!
//! The turn passes on every second, because a node may be dead. But a client that was redirected asks for the primary next, and
//! redis-rb raises an error that applications do not expect if that is another node. So a redirection prolongs the turn.

use std::time::Duration;

use quorate_protocol::TimePoint;

/// The present turn.
#[derive(Debug)]
pub(super) struct Rotation<T> {
    number: usize,
    /// When the turn began, and when it ends.
    span: Option<(T, T)>,
}

impl<T> Default for Rotation<T> {
    fn default() -> Self {
        Self {
            number: 0,
            span: None,
        }
    }
}

impl<T: TimePoint> Rotation<T> {
    /// The number of the turn. `redirects`: a client is sent to its node.
    pub(super) fn turn(&mut self, now: T, redirects: bool) -> usize {
        if self.span.take_if(|(_, end)| now >= *end).is_some() {
            self.number += 1;
        }
        let (begun, end) = self.span.get_or_insert((now, now + TURN));
        if redirects {
            *end = (now + FOLLOWED_WITHIN).clamp(*end, *begun + TURN_MAX);
        }
        self.number
    }
}

const TURN: Duration = Duration::from_secs(1);
const FOLLOWED_WITHIN: Duration = Duration::from_millis(500);
/// If clients keep coming back for so long, the node is probably of no use to them.
const TURN_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirection_prolongs_a_turn_but_not_for_ever() {
        let mut rotation = Rotation::default();
        for (ms, redirects, turn) in [
            (0, false, 0),
            (990, true, 0),
            (1_400, false, 0),
            (1_500, false, 1),
            (2_400, true, 1),
            (2_800, true, 1),
            (3_200, true, 1),
            (3_500, true, 2),
        ] {
            assert_eq!(
                rotation.turn(Duration::from_millis(ms), redirects),
                turn,
                "{ms}"
            );
        }
    }
}
