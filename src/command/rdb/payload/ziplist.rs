//! Writes a long list in blocks, so that what its elements have in common is compressed.

use bytes::BufMut;

use super::footer::REDIS_3_2;
use super::output::RdbOutput;
use crate::rdb::codes::types;
use quorate_core::model::{Collected, Elements, Lead};

/// The list as a sequence of ziplists, which all servers since Redis 3.2 read.
pub(super) fn write(list: &Elements, lead: Lead) -> RdbOutput {
    let elements = || list.entries().map(|(element, _)| element);
    let mut counts = Vec::<u16>::new();
    let mut room = 0;
    for element in elements() {
        let bytes = element.len() + 2;
        match counts.last_mut() {
            Some(count) if bytes <= room => *count += 1,
            _ => {
                counts.push(1);
                room = BLOCK_BYTES;
            }
        }
        room = room.saturating_sub(bytes);
    }
    let mut out = RdbOutput::new(types::LIST_QUICKLIST, REDIS_3_2, lead);
    out.count(counts.len());
    let mut rest = elements();
    for count in counts {
        out.string(&block(rest.by_ref().take(count.into()), count));
    }
    out
}

/// The length of the block, the offset of its last entry, and their number; then each with the length of the one before.
fn block<'a>(elements: impl Iterator<Item = &'a [u8]>, count: u16) -> Vec<u8> {
    let mut block = vec![0; HEAD_BYTES];
    let mut last = HEAD_BYTES;
    for element in elements {
        let before = block.len() - last;
        last = block.len();
        if before < LONG.into() {
            block.put_u8(before as u8);
        } else {
            block.put_u8(LONG);
            block.put_u32_le(before as u32);
        }
        match element.len() {
            length @ ..0x40 => block.put_u8(length as u8),
            length @ 0x40..0x4000 => block.put_u16(0x4000 | length as u16),
            length => {
                block.put_u8(0x80);
                block.put_u32(length as u32);
            }
        }
        block.put_slice(element);
    }
    block.put_u8(END);
    let length = block.len();
    let mut head = &mut block[..];
    head.put_u32_le(length as u32);
    head.put_u32_le(last as u32);
    head.put_u16_le(count);
    block
}

/// About the size of a block in Redis. A shorter list needs none.
pub(super) const BLOCK_BYTES: usize = 8 * 1024;
const HEAD_BYTES: usize = 10;
const LONG: u8 = 0xfe;
const END: u8 = 0xff;
