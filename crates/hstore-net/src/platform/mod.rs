//! Facts about this host and its processes, which each system reports in its own way (ADR 0044).

#[cfg(all(target_os = "linux", not(hstore_portable)))]
mod linux;
#[cfg(any(not(target_os = "linux"), hstore_portable))]
mod portable;
#[cfg(all(target_os = "linux", not(hstore_portable)))]
mod sockets;

#[cfg(all(target_os = "linux", not(hstore_portable)))]
pub use self::linux::*;
#[cfg(any(not(target_os = "linux"), hstore_portable))]
pub use self::portable::*;
#[cfg(all(target_os = "linux", not(hstore_portable)))]
pub use self::sockets::socket_owner;

/// The user who has a TCP socket open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketOwner {
    /// The user with this ID.
    User(u32),
    /// No process on this host has the socket open.
    Closed,
    /// The system does not report its sockets.
    Unsupported,
}

impl SocketOwner {
    /// Returns whether the socket must be taken for that of a user other than this process's or root.
    pub fn is_another_user(self) -> bool {
        match self {
            SocketOwner::User(user) => user != 0 && user != rustix::process::geteuid().as_raw(),
            SocketOwner::Closed => true,
            SocketOwner::Unsupported => false,
        }
    }
}

/// A process of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The ID of its parent, or 0.
    pub parent: u32,
    /// Whether it runs.
    pub state: State,
    /// Tells apart the processes that have the same ID during one [`boot_id`]. 0 if unknown.
    pub start: u64,
}

/// The state of a [`Process`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Running or waiting.
    Running,
    /// Stopped by a signal or a debugger.
    Stopped,
    /// Exited, but not reaped yet.
    Exited,
}

/// The resources that this process uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The sum of user and system time.
    pub cpu: std::time::Duration,
    /// The time from the boot until the start of the process.
    pub start: std::time::Duration,
    /// The size of the virtual address space.
    pub virtual_bytes: u64,
    /// The resident set size.
    pub resident_bytes: u64,
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::{Duration, Instant};

    use rustix::process::{Pid, Signal, kill_process};

    use super::*;

    #[test]
    fn reports_a_child_through_its_life() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let id = child.id();
        let deadline = Instant::now() + Duration::from_secs(30);
        let started = process(id).unwrap();
        assert_eq!(started.parent, std::process::id());
        assert_eq!(processes()[&id].start, started.start);
        for (signal, expected) in [
            (Signal::STOP, State::Stopped),
            (Signal::CONT, State::Running),
            (Signal::KILL, State::Exited),
        ] {
            kill_process(Pid::from_child(&child), signal).unwrap();
            while process(id).map_or(State::Exited, |it| it.state) != expected {
                assert!(Instant::now() < deadline, "{expected:?}");
                std::thread::yield_now();
            }
        }
        child.wait().unwrap();
        assert_eq!(process(id), None);
    }

    #[test]
    fn reports_this_process() {
        let path = executable(std::process::id()).unwrap();
        let expected = std::env::current_exe().unwrap();
        assert_eq!(path.file_name(), expected.file_name());
        let usage = own_usage().unwrap();
        assert!((1..=usage.virtual_bytes).contains(&usage.resident_bytes));
        assert!(open_files().unwrap() >= 3);
        assert!(boot_time().unwrap() > 0);
    }
}
