//! Internal: the global allocator, jemalloc, and its options.
//!
//! The options are set here and not in `.cargo/config.toml`, which `cargo install --git` does not
//! read.

use std::{
    alloc::{GlobalAlloc, Layout},
    ffi::CStr,
    ops::Range,
    ptr,
};

use tikv_jemallocator::Jemalloc;

/// A background thread returns free memory to the kernel within half a second. It unmaps the memory
/// (`retain:false`), because `madvise` does not release pages that `mlockall` has locked. Two
/// arenas are enough for the few threads of a node.
///
/// `MALLOC_CONF` in the environment overrides each setting.
const JEMALLOC_OPTIONS: &CStr =
    c"background_thread:true,dirty_decay_ms:500,muzzy_decay_ms:0,narenas:2,retain:false";

// SAFETY: the only other definition is jemalloc's weak `const char *malloc_conf`, which exists to
// be replaced. This one has the same layout and points to a constant C string. The name has no
// prefix because of the feature `unprefixed_malloc_on_supported_platforms`.
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: Option<&u8> = JEMALLOC_OPTIONS.to_bytes_with_nul().first();

/// Sizes at which a block is resized by copying it.
///
/// jemalloc first tries to grow a block above 14 KiB in place, which with `retain:false` costs an
/// `mmap` and a `munmap` and usually fails. rustls grows its buffer from 16 to 32 KiB for every
/// large TLS record.
const REALLOC_BY_COPY_SIZES: Range<usize> = 14 * 1024 + 1..64 * 1024;

/// jemalloc, except that it never resizes a block of 14 to 64 KiB in place.
pub struct Allocator;

// SAFETY: every block comes from `Jemalloc`, and returns to it with the layout that it was
// allocated with.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe { Jemalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe { Jemalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's contract is the same.
        unsafe { Jemalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !(REALLOC_BY_COPY_SIZES.contains(&layout.size())
            && REALLOC_BY_COPY_SIZES.contains(&size))
        {
            // SAFETY: the caller's contract is the same.
            return unsafe { Jemalloc.realloc(block, layout, size) };
        }

        let Ok(new_layout) = Layout::from_size_align(size, layout.align()) else {
            return ptr::null_mut();
        };
        // SAFETY: `size` is not zero.
        let new_block = unsafe { Jemalloc.alloc(new_layout) };
        if !new_block.is_null() {
            // SAFETY: these are two live blocks, and each holds at least that many bytes.
            unsafe { ptr::copy_nonoverlapping(block, new_block, layout.size().min(size)) };
            // SAFETY: the caller has given up `block`, which was allocated with `layout`.
            unsafe { Jemalloc.dealloc(block, layout) };
        }
        new_block
    }
}

#[cfg(test)]
mod tests {
    use super::{Allocator, REALLOC_BY_COPY_SIZES};

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    /// A type with more than the alignment that `malloc` guarantees.
    #[derive(Clone, Copy, Debug, PartialEq)]
    #[repr(align(64))]
    struct CacheLine(usize);

    #[test]
    fn resizing_keeps_content_and_alignment() {
        let lengths = [
            1024,
            REALLOC_BY_COPY_SIZES.start,
            32 * 1024,
            REALLOC_BY_COPY_SIZES.end - 64,
            REALLOC_BY_COPY_SIZES.end,
        ]
        .map(|bytes| bytes.div_ceil(size_of::<CacheLine>()));
        for (from, to) in lengths
            .iter()
            .flat_map(|&from| lengths.map(|to| (from, to)))
        {
            let mut block: Vec<_> = (0..from).map(CacheLine).collect();
            block.truncate(to);
            block.reserve_exact(to - block.len());
            block.shrink_to(to);
            assert!(block.as_ptr().is_aligned(), "{from} to {to}");
            assert!(
                block.into_iter().eq((0..from.min(to)).map(CacheLine)),
                "{from} to {to}"
            );
        }
    }

    #[test]
    fn a_tls_buffer_is_not_resized_in_place() {
        // jemalloc alone always shrinks such a block in place.
        let mut block = vec![1_u8; 32 * 1024];
        let before = block.as_ptr().addr();
        block.truncate(16 * 1024);
        block.shrink_to_fit();
        assert_ne!(std::hint::black_box(block.as_ptr()).addr(), before);
    }
}
