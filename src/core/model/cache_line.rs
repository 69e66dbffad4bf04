//! Hints for the processor's cache. Records are scattered over much more memory than it holds, so the store spends most of
//! its time waiting, unless it requests several places at once.

use std::ptr;

/// How many keys are loaded together: about as many loads as a processor has in flight.
pub const PREFETCH_KEYS: usize = 16;

/// Begins to load the cache line in which this value begins, and does not wait for it.
#[inline]
pub fn fetch<T: ?Sized>(value: &T) {
    fetch_at(ptr::from_ref(value).cast());
}

/// Begins to load the cache lines of the first `length` bytes of `bytes`, without waiting. `length` may exceed the slice.
#[inline]
pub fn fetch_bytes(bytes: &[u8], length: usize) {
    for line in 0..length.div_ceil(LINE_BYTES) {
        fetch_at(bytes.as_ptr().wrapping_add(line * LINE_BYTES));
    }
    fetch_at(bytes.as_ptr().wrapping_add(length - 1));
}

#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "the instruction has no safe wrapper")]
#[inline]
fn fetch_at(address: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE. The instruction is a hint: it does not fault, whatever the address is.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
}

#[cfg(target_arch = "aarch64")]
#[expect(unsafe_code, reason = "the instruction has no safe wrapper")]
#[inline]
fn fetch_at(address: *const u8) {
    // SAFETY: the instruction is a hint: it does not fault, whatever the address is, and changes no register.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
const fn fetch_at(_address: *const u8) {}

const LINE_BYTES: usize = 64;
