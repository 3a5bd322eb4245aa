//! How each system finds the processes of a job, and opens and protects files (ADR 0044).

#[cfg(all(target_os = "linux", not(hstore_portable)))]
mod linux;
#[cfg(any(not(target_os = "linux"), hstore_portable))]
mod portable;

#[cfg(all(target_os = "linux", not(hstore_portable)))]
pub(crate) use self::linux::*;
#[cfg(any(not(target_os = "linux"), hstore_portable))]
pub(crate) use self::portable::*;
