//! Reads that ask the nearest home first.
//!
//! A home with standing grants answers its own clients from its store. It gives the same answer to a proxy, to a member that is
//! no home and to a native client, and marks it as *final*. The read then takes effect when the home evaluates it, which is
//! between the request and the reply. One function decides for both kinds of readers, so the argument of `lease` holds for both.
//! Any other answer is an ordinary vote, and the read goes on to a quorum.

use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use smallvec::SmallVec;

use crate::Voters;

/// How far away a home is that is expected to vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HomeDistance {
    /// The home is known to be in the coordinator's zone.
    pub is_in_zone: bool,
    /// The time of the home's quickest answer, which load does not change. Zero if it was never asked.
    pub least: Duration,
    /// The 95th percentile of the home's answers. Zero if it was never asked.
    pub usual: Duration,
    /// Decides between equally near homes. A coordinator keeps to one, whose records are then settled, and different coordinators
    /// prefer different ones.
    pub rank: u64,
}

/// The homes that a read asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NearestHomes {
    /// The home that is asked for a final answer.
    pub first: usize,
    /// The homes that are asked for a quorum, including the first one.
    pub quorum: Voters,
    /// Whether the first home may be asked alone. If that fails, it must not have cost a round trip to another zone.
    pub is_near: bool,
}

impl NearestHomes {
    /// Chooses among the homes of a key, of which a quorum is `need`. `None`: too few are expected to vote, or one is a quorum.
    #[must_use]
    pub fn choose(homes: impl Iterator<Item = Option<HomeDistance>>, need: u8) -> Option<Self> {
        let mut voting: SmallVec<_, 4> = homes
            .enumerate()
            .filter_map(|(number, home)| Some((number, home?)))
            .collect();
        if need < 2 || voting.len() < need.into() {
            return None;
        }
        voting.sort_unstable_by_key(|(number, home)| (!home.is_in_zone, home.usual, *number));
        let (_, fastest) = voting[0];
        let alike = voting
            .iter()
            .filter(|(_, home)| home.is_in_zone == fastest.is_in_zone);
        let least = alike.clone().map(|(_, home)| home.least).min()?;
        let (first, nearest) = *alike.min_by_key(|(_, home)| {
            let is_further = home.least > 2 * least + LEAST_NOISE;
            let is_sluggish = home.usual > 4 * fastest.usual + USUAL_NOISE;
            (is_sluggish, is_further, home.rank)
        })?;
        let others = voting.iter().filter(|(number, _)| *number != first);
        // A native client has no zone, but shares one with a home that is much nearer than the others.
        let is_much_nearer = !nearest.least.is_zero()
            && others
                .clone()
                .all(|(_, home)| 2 * nearest.least < home.least);
        Some(Self {
            first,
            quorum: others
                .take(usize::from(need) - 1)
                .fold(Voters::NOBODY.with(first), |quorum, (number, _)| {
                    quorum.with(*number)
                }),
            is_near: nearest.is_in_zone || is_much_nearer,
        })
    }
}

/// Whether first answers have been final lately. All reads of a coordinator share it.
#[derive(Debug, Default)]
pub struct FinalOdds {
    doubt: AtomicI32,
}

impl FinalOdds {
    /// Whether a read should ask the nearest home alone. Otherwise it asks a quorum at once.
    ///
    /// In a ring with zones, a wrong guess adds a short round trip to a long one. Without zones it doubles the time of the
    /// read, so final answers must have been seen first, and must be more common.
    #[must_use]
    pub fn are_good(&self, has_zones: bool) -> bool {
        self.doubt.load(Ordering::Relaxed) < if has_zones { 48 } else { -8 }
    }

    /// A home was asked for a final answer.
    pub fn on_answer(&self, is_final: bool, has_zones: bool) {
        let change = match (is_final, has_zones) {
            (true, _) => -1,
            (false, true) => 2,
            (false, false) => 7,
        };
        let before = self.doubt.load(Ordering::Relaxed);
        let after = (before + change).clamp(-DOUBT_MAX, DOUBT_MAX);
        // An update that another thread overwrites does not matter.
        if after != before {
            self.doubt.store(after, Ordering::Relaxed);
        }
    }
}

const DOUBT_MAX: i32 = 64;
/// The quickest answers of equally near homes differ by less than this.
const LEAST_NOISE: Duration = Duration::from_micros(100);
/// A busy coordinator measures up to so much more at the home that it keeps asking. A throttled home takes longer.
const USUAL_NOISE: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    /// Each home is in the zone or not, and has a latency in milliseconds. Returns the first, the quorum, and `is_near`.
    fn choose(homes: [(bool, Option<u64>); 3]) -> Option<(usize, Vec<usize>, bool)> {
        let homes = homes.into_iter().map(|(is_in_zone, ms)| {
            Some(HomeDistance {
                is_in_zone,
                least: Duration::from_millis(ms?),
                usual: Duration::from_millis(ms?),
                rank: ms?,
            })
        });
        let chosen = NearestHomes::choose(homes, 2)?;
        let quorum = (0..3).filter(|home| chosen.quorum.contains(*home));
        Some((chosen.first, quorum.collect(), chosen.is_near))
    }

    #[test]
    fn a_home_in_the_zone_comes_first_and_the_fastest_other_one_completes_the_quorum() {
        let chosen = choose([(false, Some(3)), (false, Some(2)), (true, Some(9))]);
        assert_eq!(chosen, Some((2, vec![1, 2], true)));
    }

    #[test]
    fn a_home_in_another_zone_is_asked_alone_only_if_it_is_much_nearer() {
        let without_own = choose([(true, None), (false, Some(3)), (false, Some(2))]);
        assert_eq!(without_own, Some((2, vec![1, 2], false)));
        let unknown = choose([(false, Some(0)), (false, Some(3)), (false, Some(4))]);
        assert_eq!(unknown, Some((0, vec![0, 1], false)));
        let nearer = choose([(false, Some(1)), (false, Some(3)), (false, Some(4))]);
        assert_eq!(nearer, Some((0, vec![0, 1], true)));
    }

    #[test]
    fn the_preferred_home_stays_first_under_load_unless_it_is_further_away_or_throttled() {
        for (least_us, usual_ms, first) in [(150, 10, 1), (900, 1, 0), (150, 40, 0)] {
            let other = HomeDistance {
                is_in_zone: true,
                least: Duration::from_micros(100),
                usual: Duration::from_millis(1),
                rank: 2,
            };
            let preferred = HomeDistance {
                least: Duration::from_micros(least_us),
                usual: Duration::from_millis(usual_ms),
                rank: 1,
                ..other
            };
            let chosen = NearestHomes::choose([Some(other), Some(preferred)].into_iter(), 2);
            assert_eq!(chosen.unwrap().first, first, "{preferred:?}");
        }
    }

    #[test]
    fn without_enough_voters_there_is_no_choice() {
        assert_eq!(
            choose([(true, Some(1)), (false, None), (false, None)]),
            None
        );
    }

    #[test]
    fn the_odds_follow_the_share_of_final_answers() {
        let odds = FinalOdds::default();
        assert!(odds.are_good(true) && !odds.are_good(false));
        for (one_in, has_zones, are_good) in [
            (1, true, false),
            (4, true, true),
            (4, false, false),
            (10, false, true),
            (2, true, false),
        ] {
            (0..1_000).for_each(|read| odds.on_answer(read % one_in != 0, has_zones));
            assert_eq!(odds.are_good(has_zones), are_good, "one in {one_in}");
        }
    }
}
