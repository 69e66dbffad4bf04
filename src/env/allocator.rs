//! The allocator of the program.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use mimalloc::MiMalloc;

/// Takes small blocks from mimalloc, and all others from the C library.
///
/// A request makes some dozen small allocations, for which glibc took a sixth of a node's processor time. But glibc keeps
/// less memory of large blocks that were freed (see [`limit_arenas`](super::limit_arenas)), and does not round their
/// sizes up. Records and buffers are large blocks.
#[derive(Debug, Clone, Copy)]
pub struct Allocator;

#[expect(unsafe_code, reason = "an allocator has no safe interface")]
// SAFETY: a block belongs to the allocator that its layout selects, and a small one has the layout of its class. Callers
// pass the layout whenever they free or resize the block, and `realloc` moves it if the new size selects otherwise. A block
// is in a list of `FREED` only between its `dealloc` and the `alloc` that takes it out.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both allocators require what this function requires.
        unsafe {
            match Class::of(layout) {
                Some(class) => FREED
                    .with(|lists| lists[class.0].pop())
                    .unwrap_or_else(|| MiMalloc.alloc(class.layout())),
                None => System.alloc(layout),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as for `alloc`.
        unsafe {
            match Class::of(layout) {
                Some(class) => MiMalloc.alloc_zeroed(class.layout()),
                None => System.alloc_zeroed(layout),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the layout selects the allocator that the block came from, and its class. The caller no longer uses it.
        unsafe {
            match Class::of(layout) {
                Some(class) if FREED.with(|lists| lists[class.0].push(block)) => {}
                Some(class) => MiMalloc.dealloc(block, class.layout()),
                None => System.dealloc(block, layout),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as for `dealloc`. The caller guarantees that the new size is valid with this alignment. Two blocks that
        // are allocated do not overlap, and both have at least the bytes that are copied.
        unsafe {
            let resized = Layout::from_size_align_unchecked(size, layout.align());
            match (Class::of(layout), Class::of(resized)) {
                (None, None) => System.realloc(block, layout, size),
                (before, after) if before == after => block,
                _ => {
                    let moved = self.alloc(resized);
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

/// From now on, the calling thread uses the small blocks that it has freed last for its next allocations. It must not end
/// before the process does: the few blocks that it keeps would be lost. Further calls have no effect.
///
/// mimalloc hands out all other free blocks of a page before one that was just freed, and these are no longer in the
/// processor's cache. Waiting for them took 3 to 5 % of a node's time.
pub fn reuse_freed_blocks() {
    if !IS_REUSING.replace(true) {
        FREED.with(|lists| lists.iter().for_each(|list| list.room.set(KEPT_MAX)));
    }
}

// Without destructors, so that they can be used at any time and allocate nothing.
thread_local! {
    static FREED: [FreedBlocks; CLASSES] = const { [const { FreedBlocks::new() }; CLASSES] };
    static IS_REUSING: Cell<bool> = const { Cell::new(false) };
}

/// A size class of small blocks. Those of class 0 have [`STEP_BYTES`], and each further class adds as many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Class(usize);

impl Class {
    /// `None`: the block is not small, or needs a rare alignment.
    #[inline]
    const fn of(layout: Layout) -> Option<Self> {
        let number = layout.size().wrapping_sub(1) / STEP_BYTES;
        match number < CLASSES && layout.align() <= STEP_BYTES {
            true => Some(Self(number)),
            false => None,
        }
    }

    #[inline]
    #[expect(unsafe_code, reason = "an allocator must not panic")]
    const fn layout(self) -> Layout {
        // SAFETY: the alignment is a power of two, and the size is at most `SMALL_BYTES_MAX`.
        unsafe { Layout::from_size_align_unchecked((self.0 + 1) * STEP_BYTES, STEP_BYTES) }
    }
}

/// A stack of free blocks of one class. Each begins with the address of the next one.
#[derive(Debug)]
struct FreedBlocks {
    top: Cell<*mut u8>,
    /// How many more it may take.
    room: Cell<usize>,
}

#[expect(unsafe_code, reason = "the stack is stored in its blocks")]
impl FreedBlocks {
    const fn new() -> Self {
        Self {
            top: Cell::new(std::ptr::null_mut()),
            room: Cell::new(0),
        }
    }

    /// Returns whether it has taken the block.
    ///
    /// # Safety
    /// The block must have the layout of the class, and nothing else may use it until it is returned by `pop`.
    #[inline]
    unsafe fn push(&self, block: *mut u8) -> bool {
        let Some(room) = self.room.get().checked_sub(1) else {
            return false;
        };
        self.room.set(room);
        // SAFETY: the layout of each class is large enough for an address, and aligned for it.
        unsafe { block.cast::<*mut u8>().write(self.top.replace(block)) };
        true
    }

    #[inline]
    fn pop(&self) -> Option<*mut u8> {
        let block = Some(self.top.get()).filter(|top| !top.is_null())?;
        self.room.set(self.room.get() + 1);
        // SAFETY: `push` has written an address there, and the block was not used since.
        self.top.set(unsafe { block.cast::<*mut u8>().read() });
        Some(block)
    }
}

/// Longer records have an allocation each.
const SMALL_BYTES_MAX: usize = 1_536;
/// mimalloc rounds sizes up to a multiple of this anyway.
const STEP_BYTES: usize = 16;
const CLASSES: usize = SMALL_BYTES_MAX / STEP_BYTES;
/// For each class, and so at most 2.3 MiB per thread. More would be a little faster for pipelines, but each block can keep a
/// page of mimalloc from being returned to the system.
const KEPT_MAX: usize = 32;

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

    #[test]
    fn the_blocks_that_were_freed_last_are_used_first_and_their_number_is_bounded() {
        reuse_freed_blocks();
        let block = |_| Vec::<u8>::with_capacity(1_000);
        let blocks: Vec<Vec<u8>> = (0..2 * KEPT_MAX).map(block).collect();
        let freed: Vec<*const u8> = blocks.iter().map(Vec::as_ptr).collect();
        drop(blocks);
        reuse_freed_blocks();
        let blocks: Vec<Vec<u8>> = (0..KEPT_MAX).map(block).collect();
        let reused = blocks.iter().map(Vec::as_ptr);
        assert!(reused.eq(freed[..KEPT_MAX].iter().rev().copied()));
    }

    #[test]
    fn blocks_of_all_sizes_do_not_overlap_and_are_aligned_and_zeroed() {
        #[repr(align(64))]
        struct Line(u8);

        reuse_freed_blocks();
        let byte = |size: usize| size.to_le_bytes()[0] | 1;
        for _round in 0..3 {
            let sizes = 1..SMALL_BYTES_MAX + 2 * STEP_BYTES;
            let mut blocks: Vec<Vec<u8>> = sizes.map(|size| vec![0; size]).collect();
            for block in &mut blocks {
                assert!(block.iter().all(|byte| *byte == 0));
                let size = block.len() + 7;
                block.clear();
                block.reserve_exact(size);
                block.resize(size, byte(size));
                let line = std::hint::black_box(Box::new(Line(0)));
                assert_eq!((&raw const line.0).addr() % align_of::<Line>(), 0);
            }
            let is_intact = |block: &Vec<u8>| block.iter().all(|found| *found == byte(block.len()));
            assert!(blocks.iter().all(is_intact));
        }
    }
}
