//! The global allocator of the `drave` binary.
//!
//! rustc compiles the allocation functions in the crate that declares the allocator. A separate
//! crate keeps them optimized whatever the optimization level of the binary's crate is.

/// Messages are allocated on one thread and freed on another. glibc's allocator is slower at that,
/// and retains memory that it cannot return to the system.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
