//! The allocator of the program.

use std::alloc::{GlobalAlloc, Layout, System};

use mimalloc::MiMalloc;

/// Takes small blocks from mimalloc, and all others from the C library.
///
/// A request makes some dozen small allocations, for which glibc took a sixth of a node's processor time. But glibc keeps
/// less memory of large blocks that were freed (see [`limit_arenas`](super::limit_arenas)), and does not round their
/// sizes up. Records and buffers are large blocks.
#[derive(Debug, Clone, Copy)]
pub struct Allocator;

#[expect(unsafe_code, reason = "an allocator has no safe interface")]
// SAFETY: a block belongs to the allocator that its size selects. Callers pass that size whenever they free or resize
// the block, and `realloc` moves it if the new size selects the other allocator.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both allocators require what this function requires.
        unsafe {
            match is_small(layout.size()) {
                true => MiMalloc.alloc(layout),
                false => System.alloc(layout),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as for `alloc`.
        unsafe {
            match is_small(layout.size()) {
                true => MiMalloc.alloc_zeroed(layout),
                false => System.alloc_zeroed(layout),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the size selects the allocator that the block came from.
        unsafe {
            match is_small(layout.size()) {
                true => MiMalloc.dealloc(block, layout),
                false => System.dealloc(block, layout),
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as for `dealloc`. The caller guarantees that the new size is valid with this alignment. Two blocks that
        // are allocated do not overlap, and both have at least the bytes that are copied.
        unsafe {
            match (is_small(layout.size()), is_small(size)) {
                (true, true) => MiMalloc.realloc(block, layout, size),
                (false, false) => System.realloc(block, layout, size),
                (true, false) | (false, true) => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, layout.size().min(size));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

const fn is_small(size: usize) -> bool {
    size <= SMALL_BYTES_MAX
}

/// Longer records have an allocation each.
const SMALL_BYTES_MAX: usize = 1_536;

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    #[test]
    fn a_block_keeps_its_content_when_it_moves_between_the_allocators() {
        let content: Vec<u8> = (0..=u8::MAX).cycle().take(SMALL_BYTES_MAX).collect();
        let mut block = content.clone();
        block.reserve_exact(1);
        assert_eq!(block, content);
        block.shrink_to_fit();
        assert_eq!(block, content);
    }
}
