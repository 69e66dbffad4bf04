//! Dots, which name writes, and sets of them.

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use super::numbers::{get_count, get_signed, get_time, put_count, put_signed, put_time};
use crate::model::{HlcTime, NodeTag};

/// The name of one write of a key. No dot is issued twice: the actor is one start of one node, and its clock never
/// repeats a reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dot {
    /// When the dot was issued.
    pub time: HlcTime,
    /// The writer ID of the node that issued it.
    pub actor: NodeTag,
}

/// A position in the sequence of dots that an actor has issued for a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// The time of the last dot up to here.
    pub time: HlcTime,
    /// For a counter: the sum of all increments up to here, wrapping.
    pub total: i64,
}

/// All dots that an actor has issued for a key between two positions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DotRange {
    /// The actor.
    pub actor: NodeTag,
    /// For a counter: when the actor began to add up increments. Zero for other types.
    pub born: HlcTime,
    /// The position before the first dot.
    pub after: Mark,
    /// The position of the last dot.
    pub last: Mark,
}

/// A set of dots: a version vector that may have gaps. Without gaps it has one range for each actor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dots(Vec<DotRange>);

impl From<Dot> for DotRange {
    fn from(Dot { time, actor }: Dot) -> Self {
        Self {
            actor,
            born: HlcTime(0),
            after: Mark::at(HlcTime(time.0.saturating_sub(1))),
            last: Mark::at(time),
        }
    }
}

impl Mark {
    /// A position before which nothing was added up.
    #[must_use]
    pub const fn at(time: HlcTime) -> Self {
        Self { time, total: 0 }
    }
}

impl Extend<DotRange> for Dots {
    fn extend<T: IntoIterator<Item = DotRange>>(&mut self, ranges: T) {
        self.0.extend(ranges);
        self.0.retain(|range| range.after.time < range.last.time);
        self.0.sort();
        self.0.dedup_by(|next, range| {
            let is_same = (next.actor, next.born) == (range.actor, range.born);
            let is_joined = is_same && next.after.time <= range.last.time;
            if is_joined {
                range.last = range.last.max(next.last);
            }
            is_joined
        });
    }
}

impl FromIterator<DotRange> for Dots {
    fn from_iter<T: IntoIterator<Item = DotRange>>(ranges: T) -> Self {
        let mut dots = Self::default();
        dots.extend(ranges);
        dots
    }
}

impl Dots {
    /// The ranges of dots in the set, in order. No two ranges touch.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = DotRange> {
        self.0.iter().copied()
    }

    /// Whether the set contains the dot of a sibling or a member. Takes logarithmic time.
    #[must_use]
    pub fn contains(&self, dot: Dot) -> bool {
        self.position(dot).is_some()
    }

    /// The number of the range that contains a dot.
    pub(super) fn position(&self, dot: Dot) -> Option<usize> {
        let is_before = |range: &DotRange| (range.actor, range.last.time) < (dot.actor, dot.time);
        let position = self.0.partition_point(is_before);
        let range = self.0.get(position)?;
        (range.actor == dot.actor && range.after.time < dot.time).then_some(position)
    }

    /// The actor of the range with this number.
    pub(super) fn actor(&self, position: usize) -> Option<NodeTag> {
        self.0.get(position).map(|range| range.actor)
    }

    /// The time of the newest dot.
    #[must_use]
    pub(crate) fn newest(&self) -> HlcTime {
        let times = self.ranges().map(|range| range.last.time);
        times.max().unwrap_or_default()
    }

    /// The sum of the increments that these dots name.
    pub(super) fn total(&self) -> i64 {
        let of_range = |range: DotRange| range.last.total.wrapping_sub(range.after.total);
        self.ranges().map(of_range).fold(0, i64::wrapping_add)
    }

    /// Removes the dots up to this time. A sum cannot be split, so it is removed if it began by then.
    pub(super) fn forget(&mut self, floor: HlcTime) {
        self.0.retain_mut(|range| {
            if range.born != HlcTime(0) {
                return range.born > floor;
            }
            range.after.time = range.after.time.max(floor);
            range.last.time > floor
        });
    }

    /// Appends their number, and at most 24 bytes for each range of the 34 years before `base`. The totals of a counter
    /// take a few more.
    pub fn encode(&self, has_totals: bool, base: HlcTime, out: &mut Vec<u8>) {
        put_count(self.0.len(), out);
        for range in &self.0 {
            out.put_u64(range.actor.0);
            put_time(range.last.time, base, out);
            put_time(range.after.time, range.last.time, out);
            if has_totals {
                put_time(range.born, range.last.time, out);
                put_signed(range.after.total, out);
                put_signed(range.last.total, out);
            }
        }
    }

    /// Reads what [`Dots::encode`] wrote, with memory in proportion to its bytes; `None`: it is malformed.
    pub fn decode(has_totals: bool, base: HlcTime, input: &mut impl Buf) -> Option<Self> {
        let count = get_count(input)?;
        let range = |_| {
            let actor = NodeTag(input.try_get_u64().ok()?);
            let last = get_time(base, input)?;
            let mut range = DotRange {
                actor,
                born: HlcTime(0),
                after: Mark::at(get_time(last, input)?),
                last: Mark::at(last),
            };
            if has_totals {
                range.born = get_time(last, input).filter(|born| born.0 > 0)?;
                range.after.total = get_signed(input)?;
                range.last.total = get_signed(input)?;
            }
            Some(range)
        };
        (0..count).map(range).collect()
    }
}
