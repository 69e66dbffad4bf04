//! Numbers of variable length (LEB128). Most of a delta would be its times otherwise.

use bytes::Buf;

use crate::model::HlcTime;

pub(super) fn put_count(count: usize, out: &mut Vec<u8>) {
    put_unsigned(count as u64, out);
}

pub(super) fn get_count(input: &mut impl Buf) -> Option<usize> {
    usize::try_from(get_unsigned(input)?).ok()
}

/// Appends a time as its distance from `base`. Zero takes one byte, and times shortly before `base` take few.
pub(super) fn put_time(time: HlcTime, base: HlcTime, out: &mut Vec<u8>) {
    put_unsigned(mirrored(time.0, base), out);
}

pub(super) fn get_time(base: HlcTime, input: &mut impl Buf) -> Option<HlcTime> {
    Some(HlcTime(mirrored(get_unsigned(input)?, base)))
}

pub(super) fn put_signed(number: i64, out: &mut Vec<u8>) {
    // Writing to a vector cannot fail.
    drop(leb128::write::signed(out, number));
}

pub(super) fn get_signed(input: &mut impl Buf) -> Option<i64> {
    leb128::read::signed(&mut input.reader()).ok()
}

pub(super) fn put_unsigned(number: u64, out: &mut Vec<u8>) {
    // Writing to a vector cannot fail.
    drop(leb128::write::unsigned(out, number));
}

pub(super) fn get_unsigned(input: &mut impl Buf) -> Option<u64> {
    leb128::read::unsigned(&mut input.reader()).ok()
}

/// Reverses the order of the numbers from 1 to `base`. It is its own inverse.
const fn mirrored(number: u64, base: HlcTime) -> u64 {
    if number == 0 || number > base.0 {
        number
    } else {
        base.0 - number + 1
    }
}
