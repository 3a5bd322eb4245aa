//! Calls to the C library that have no safe wrapper: glibc's allocator and name lookups, and the
//! dispositions of signals. This is hstore's only unsafe code (ADR 0016).

use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Makes threads that have not allocated yet share the existing arenas, so that each can reuse the
/// memory that another has freed. It has no effect with a C library other than glibc.
pub fn share_arenas() {
    // SAFETY: `mallopt` takes no pointers, and glibc locks the main arena while it stores the limit.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
        // glibc would raise these to 32 and 64 MiB, and large buffers would leave holes in the heap.
        libc::mallopt(libc::M_MMAP_THRESHOLD, 2 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 8 << 20);
    }
}

/// Returns freed pages to the OS. glibc would keep them for the threads that allocated them.
pub fn release_free_pages() {
    // SAFETY: `malloc_trim` takes no pointers, and locks each arena in turn.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Limits a statically linked glibc to its built-in name services. It would otherwise load the
/// modules in the host's `nsswitch.conf`, which are built for another glibc and can crash.
pub fn use_builtin_name_services() {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
        use libc::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        // SAFETY: The declaration matches <nss.h>, and both arguments are static C strings.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}

/// How this process reacts to a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    Default,
    Ignored,
    Handled,
}

/// Returns the disposition of a signal without changing it.
#[must_use]
pub fn disposition(signal: i32) -> Disposition {
    // SAFETY: Zeros are a valid `sigaction`, and the call only writes to that one.
    let handler = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action);
        action.sa_sigaction
    };
    match handler {
        libc::SIG_DFL => Disposition::Default,
        libc::SIG_IGN => Disposition::Ignored,
        _ => Disposition::Handled,
    }
}

/// Makes the process of `command` keep this process's signal handlers until its `exec`. It would
/// otherwise start through `posix_spawn`, which resets them first.
pub fn keep_handlers_until_exec(command: &mut Command) {
    // SAFETY: The closure does nothing. Its presence makes the standard library call `fork`.
    unsafe { command.pre_exec(|| Ok(())) };
}
