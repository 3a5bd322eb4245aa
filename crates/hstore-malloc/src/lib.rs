//! Configures the system allocator. This is hstore's only unsafe code (ADR 0016).

/// Makes threads that have not allocated yet share the existing arenas, so that each can reuse the
/// memory that another has freed. It has no effect with a C library other than glibc.
pub fn share_arenas() {
    // SAFETY: `mallopt` takes no pointers, and glibc locks the main arena while it stores the limit.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}
