//! Writes a listpack.

use bytes::BufMut;

/// A listpack that is being written.
#[derive(Default)]
pub(super) struct ListpackWriter {
    entries: Vec<u8>,
    count: usize,
    /// An entry has one of the few sizes whose trailer older servers read differently, and take for damage.
    pub(super) has_full_trailer: bool,
}

impl ListpackWriter {
    pub(super) fn number(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        match number {
            0..0x80 => self.entry(&bytes[..1], &[]),
            -0x1000..0x1000 => self.entry(&[0xc0 | bytes[1] & 0x1f, bytes[0]], &[]),
            -0x8000..0x8000 => self.entry(&[0xf1], &bytes[..2]),
            -0x80_0000..0x80_0000 => self.entry(&[0xf2], &bytes[..3]),
            -0x8000_0000..0x8000_0000 => self.entry(&[0xf3], &bytes[..4]),
            _ => self.entry(&[0xf4], &bytes),
        }
    }

    pub(super) fn count(&mut self, count: usize) {
        self.number(count as i64);
    }

    pub(super) fn text(&mut self, text: &[u8]) {
        let [a, b, c, d, ..] = (text.len() as u64).to_le_bytes();
        match text.len() {
            ..0x40 => self.entry(&[0x80 | a], text),
            0x40..0x1000 => self.entry(&[0xe0 | b, a], text),
            _ => self.entry(&[0xf0, a, b, c, d], text),
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let bytes = self.entries.len() + FRAME_BYTES;
        let mut packed = Vec::with_capacity(bytes);
        // Values are far below 4 GiB.
        packed.put_u32_le(bytes as u32);
        // The greatest count stands for any greater one.
        packed.put_u16_le(self.count.try_into().unwrap_or(u16::MAX));
        packed.put_slice(&self.entries);
        packed.put_u8(0xff);
        packed
    }

    /// An entry ends with its length, seven bits to a byte, so that it can be read backwards.
    fn entry(&mut self, head: &[u8], content: &[u8]) {
        self.entries.put_slice(head);
        self.entries.put_slice(content);
        let bytes = head.len() + content.len();
        let width = bytes.ilog2() / 7 + 1;
        for place in (0..width).rev() {
            let more = if place + 1 < width { 0x80 } else { 0 };
            let [low, ..] = (bytes >> (7 * place)).to_le_bytes();
            self.entries.put_u8(low & 0x7f | more);
        }
        self.has_full_trailer |= width > 1 && bytes + 1 == 1 << (7 * width);
        self.count += 1;
    }
}

/// The size, the count and the mark of the end.
const FRAME_BYTES: usize = 7;
