//! Counts the size of a value that is being read, and passes on its pieces while it is within its limit.

use super::piece::{Piece, PieceSink, ValueEnd};
use super::primitives::{RdbInput, RdbSource};

/// The input and the sink of one value.
pub(super) struct ValueReader<'r, S: RdbSource> {
    pub(super) input: &'r mut RdbInput<S>,
    sink: &'r mut PieceSink<'r, S::Error>,
    /// How many more bytes the value may have. `None`: the value is too large, and the rest is skipped.
    room: Option<usize>,
}

impl<'r, S: RdbSource> ValueReader<'r, S> {
    pub(super) fn new(
        input: &'r mut RdbInput<S>,
        bytes_max: usize,
        sink: &'r mut PieceSink<'r, S::Error>,
    ) -> Self {
        Self {
            input,
            sink,
            room: Some(bytes_max),
        }
    }

    /// Reads a string of the value. The result is empty if the value has no room left for the string.
    pub(super) fn string(&mut self) -> Result<Vec<u8>, S::Error> {
        Ok(self.block(0)?.unwrap_or_default())
    }

    /// Reads a string that may be so much longer than what it adds to the value. `None`: the value is too large.
    pub(super) fn block(&mut self, slack_bytes: usize) -> Result<Option<Vec<u8>>, S::Error> {
        let bytes_max = self
            .room
            .map_or_default(|room| room.saturating_add(slack_bytes));
        let block = self.input.string(bytes_max)?;
        self.room = self.room.filter(|_| block.is_some());
        Ok(block.filter(|_| self.room.is_some()))
    }

    /// Counts the bytes that a node would store at least for a piece, and hands the piece to the sink if they fit.
    pub(super) fn emit(&mut self, bytes: usize, piece: Piece<'_>) -> Result<(), S::Error> {
        self.room = self.room.and_then(|room| room.checked_sub(bytes));
        if self.room.is_some() {
            (self.sink)(piece)?;
        }
        Ok(())
    }

    pub(super) const fn end(&self) -> ValueEnd {
        match self.room {
            Some(_) => ValueEnd::Whole,
            None => ValueEnd::TooLarge,
        }
    }
}
