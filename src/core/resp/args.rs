//! The arguments of a request, and their positions in it.

use std::ops::Range;

use bytes::Bytes;

use crate::model::Packed;

/// Where an argument is in its request. There may be millions, and the limits keep a request below 4 GiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Word(u32, u32);

impl Word {
    #[inline]
    pub(super) const fn range(self) -> Range<usize> {
        self.0 as usize..self.1 as usize
    }
}

impl From<Range<usize>> for Word {
    #[inline]
    fn from(range: Range<usize>) -> Self {
        Self(range.start as u32, range.end as u32)
    }
}

/// The arguments of one request, borrowed from the input.
#[derive(Debug, Clone, Copy)]
pub struct Args<'a> {
    input: &'a [u8],
    ranges: &'a [Word],
    /// The request, if it stays in memory for as long as a part of it is needed.
    kept: Option<&'a KeptRequest>,
}

/// A request that stays in memory: its parts are shared, not copied.
#[derive(Debug, Default)]
pub struct KeptRequest {
    input: Bytes,
    ranges: Vec<Word>,
    /// The arguments from [`PACKED_FROM`] on, if they were packed.
    packed: Option<Packed>,
}

impl KeptRequest {
    /// A request with its arguments in these ranges.
    pub(super) const fn new(input: Bytes, ranges: Vec<Word>) -> Self {
        Self {
            input,
            ranges,
            packed: None,
        }
    }

    /// A request with these words as its arguments.
    #[must_use]
    pub fn of_words<W: AsRef<[u8]>>(words: &[W]) -> Self {
        let mut input = Vec::with_capacity(words.iter().map(|word| word.as_ref().len()).sum());
        let ranges = words.iter().map(|word| {
            let start = input.len();
            input.extend_from_slice(word.as_ref());
            Word::from(start..input.len())
        });
        let ranges = ranges.collect();
        Self::new(input.into(), ranges)
    }

    /// The arguments of the request.
    #[must_use]
    pub fn args(&self) -> Args<'_> {
        Args {
            kept: Some(self),
            ..Args::new(&self.input, &self.ranges)
        }
    }

    /// Packs the request's arguments after the key in advance. That takes some time if there are many, but then
    /// [`Args::pack`] is fast.
    #[must_use]
    pub fn packed(self) -> Self {
        let packed = self.args().pack(PACKED_FROM);
        Self {
            packed: Some(packed),
            ..self
        }
    }
}

impl<'a> Args<'a> {
    /// Arguments in these ranges of the input.
    pub(super) const fn new(input: &'a [u8], ranges: &'a [Word]) -> Self {
        Self {
            input,
            ranges,
            kept: None,
        }
    }

    /// The number of arguments, including the command's name.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The argument with this number; number 0 is the command's name.
    #[must_use]
    pub fn get(&self, number: usize) -> Option<&'a [u8]> {
        self.ranges
            .get(number)
            .map(|range| &self.input[range.range()])
    }

    /// The argument with this number, or an empty slice if there is none.
    #[must_use]
    pub fn word(&self, number: usize) -> &'a [u8] {
        self.get(number).unwrap_or_default()
    }

    /// An argument that can be kept, empty if there is none. It is copied unless the request stays in
    /// memory.
    #[must_use]
    pub fn bytes(&self, number: usize) -> Bytes {
        let word = self.word(number);
        match self.kept {
            Some(kept) => kept.input.slice_ref(word),
            None => Bytes::copy_from_slice(word),
        }
    }

    /// All arguments from `number` on, packed, so that they can be kept. This is fast if they are
    /// packed already.
    #[must_use]
    pub fn pack(&self, number: usize) -> Packed {
        let packed = self.kept.and_then(|kept| kept.packed.as_ref());
        match packed {
            Some(packed) if number >= PACKED_FROM => packed.skip(number - PACKED_FROM),
            _ => Packed::new(self.from(number).iter()),
        }
    }

    /// All arguments from `number` on.
    #[must_use]
    pub fn from(&self, number: usize) -> Self {
        Self::new(self.input, self.ranges.get(number..).unwrap_or_default())
    }

    /// The arguments at these positions; none if there are fewer.
    #[must_use]
    pub fn slice(&self, places: Range<usize>) -> Self {
        Self::new(self.input, self.ranges.get(places).unwrap_or_default())
    }

    /// All arguments, in order.
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.ranges
            .iter()
            .map(move |range| &self.input[range.range()])
    }
}

/// Before these are the command and its key or script.
const PACKED_FROM: usize = 2;
