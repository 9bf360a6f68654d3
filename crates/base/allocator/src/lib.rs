//! The program's allocator.
//!
//! A sidecar often frees memory in another thread than the one that allocated it: requests, commits, and buffers of the
//! embedded store. The C library's allocator keeps the freed memory in one arena per thread. With that allocator, a
//! sidecar needs a third more memory under steady load, and 8 % more CPU time.
//!
//! mimalloc returns freed memory to the system only while the program allocates much. So an idle sidecar must ask for it.

pub use mimalloc::MiMalloc as Allocator;

// The crate `mimalloc` links this function, and has no wrapper for it. It takes no pointer, and any thread may call it at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns the memory that has been free for about a second. Memory that is soon used again stays.
pub fn return_unused() {
    mi_collect(false);
}

/// Returns all free memory, except in the pages that other threads own.
pub fn return_all() {
    mi_collect(true);
}
