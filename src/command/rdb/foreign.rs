//! Skips what Quorate does not hold. The RDB format has no lengths for values, so their structure has to be followed.
//!
//! Each item takes bytes of the input, so a wrong count ends with it.

use super::codes::module_op_code;
use super::error::RdbError;
use super::primitives::{RdbInput, RdbSource};

impl<S: RdbSource> RdbInput<S> {
    /// Passes over a value of a module, or the module's own data.
    pub fn skip_module(&mut self) -> Result<(), S::Error> {
        self.skip_lengths(1)?;
        self.skip_module_fields()
    }

    /// Passes over what modules have attached to the next key.
    pub fn skip_metadata(&mut self) -> Result<(), S::Error> {
        (0..self.length()?).try_for_each(|_| {
            self.skip(4)?;
            self.skip_module_fields()
        })
    }

    pub(super) fn skip_array(&mut self) -> Result<(), S::Error> {
        let count = self.length()?;
        let has_cursor = self.length()? == 1;
        self.skip_lengths(has_cursor.into())?;
        (0..count).try_for_each(|_| {
            self.skip_lengths(1)?;
            match self.length()? {
                0 | 3 => self.skip_string(),
                1 | 2 => self.skip(8),
                _ => Err(S::damaged(RdbError::UnknownKind("an array has an element"))),
            }
        })
    }

    /// Passes over the idempotent producers of a stream and their entries, between two settings and two counters.
    pub(super) fn skip_producers(&mut self) -> Result<(), S::Error> {
        self.skip_lengths(2)?;
        for _ in 0..self.length()? {
            self.skip_string()?;
            for _ in 0..self.length()? {
                self.skip_string()?;
                self.skip_lengths(2)?;
            }
        }
        self.skip_lengths(2)
    }

    fn skip_module_fields(&mut self) -> Result<(), S::Error> {
        loop {
            match self.length()? {
                module_op_code::EOF => return Ok(()),
                module_op_code::SINT | module_op_code::UINT => self.skip_lengths(1)?,
                module_op_code::FLOAT => self.skip(4)?,
                module_op_code::DOUBLE => self.skip(8)?,
                module_op_code::STRING => self.skip_string()?,
                _ => return Err(S::damaged(RdbError::UnknownKind("a module has a field"))),
            }
        }
    }
}
