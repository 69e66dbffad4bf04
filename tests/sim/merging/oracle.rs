//! What a mergeable value must and must not contain.
//!
//! Each write of a key has a number below 62, so a value is a set of bits: the siblings or members are such numbers,
//! and each increment is a power of two.

/// The writes of one key, as bits.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Oracle {
    pub(super) begun: u64,
    pub(super) acknowledged: u64,
    /// Something that may remove them has begun.
    pub(super) doubtful: u64,
    /// Their removal was acknowledged.
    pub(super) removed: u64,
    /// How many deletes of the whole key are in progress.
    pub(super) deletes: u32,
}

impl Oracle {
    /// Begins a write, and returns its number. `None`: the key has had all that it can have.
    pub(super) fn begin(&mut self) -> Option<u32> {
        let number = Some(self.begun.count_ones()).filter(|number| *number < 62)?;
        self.begun |= 1 << number;
        if self.deletes > 0 {
            self.doubtful |= 1 << number;
        }
        Some(number)
    }

    /// Checks a read that has just ended. `before`: what was known when it began.
    pub(super) fn check(&self, before: &Self, found: u64) -> Result<(), String> {
        let violations = [
            ("was never sent", found & !self.begun),
            ("is lost", before.acknowledged & !self.doubtful & !found),
            ("is back after its removal", before.removed & found),
        ];
        match violations.into_iter().find(|(_, writes)| *writes != 0) {
            Some((why, writes)) => Err(format!("write {} {why}", writes.trailing_zeros())),
            None => Ok(()),
        }
    }
}
