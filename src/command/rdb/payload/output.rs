//! Writes the lengths, numbers and strings of the RDB format.

use bytes::BufMut;

use super::compressor::Compressor;
use super::footer::with_footer;
use quorate_core::model::{Lead, Millis};

/// A payload that is being written.
pub(super) struct RdbOutput {
    bytes: Vec<u8>,
    /// The lowest version whose servers read all of it correctly.
    version: u16,
    lead: Lead,
    compressor: Compressor,
}

impl RdbOutput {
    /// Begins a value with the code of its type, which servers know since this version.
    pub(super) fn new(code: u8, version: u16, lead: Lead) -> Self {
        Self {
            bytes: vec![code],
            version,
            lead,
            compressor: Compressor::default(),
        }
    }

    pub(super) fn require_version(&mut self, version: u16) {
        self.version = self.version.max(version);
    }

    pub(super) fn raw(&mut self, bytes: &[u8]) {
        self.bytes.put_slice(bytes);
    }

    pub(super) fn length(&mut self, length: u64) {
        let [.., high, low] = length.to_be_bytes();
        match u32::try_from(length) {
            Ok(..0x40) => self.raw(&[low]),
            Ok(0x40..0x4000) => self.raw(&[0x40 | high, low]),
            Ok(length) => {
                self.bytes.put_u8(0x80);
                self.bytes.put_u32(length);
            }
            Err(_) => {
                self.bytes.put_u8(0x81);
                self.bytes.put_u64(length);
            }
        }
    }

    pub(super) fn count(&mut self, count: usize) {
        self.length(count as u64);
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        let mut compressor = std::mem::take(&mut self.compressor);
        let packed = compressor.compress(string);
        if let Some(packed) = packed {
            self.raw(&[COMPRESSED]);
            self.count(packed.len());
        }
        self.count(string.len());
        self.raw(packed.unwrap_or(string));
        self.compressor = compressor;
    }

    /// A time of the ring, as Unix time; -1 for none.
    pub(super) fn time(&mut self, time: Option<Millis>) {
        let civil = |time| i64::try_from(self.lead.to_civil(time).0).unwrap_or(i64::MAX);
        self.bytes.put_i64_le(time.map_or(-1, civil));
    }

    pub(super) fn finish(self) -> Vec<u8> {
        with_footer(self.bytes, self.version)
    }
}

/// Begins a string in LZF.
const COMPRESSED: u8 = 0xc3;
