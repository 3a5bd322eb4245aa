//! Skips tests that this host cannot run.

use std::process::Command;

pub const ETCD: &str = "etcd --version";
pub const ETCDCTL: &str = "etcdctl version";
pub const STRACE: &str = "strace -f --seccomp-bpf -o /dev/null true";

/// The options with which `setpriv` runs a program as another user.
pub const OTHER_USER: &str = "--reuid=65534 --regid=65534 --clear-groups";

/// Checks that a command line runs successfully.
pub fn probe(line: &str) -> anyhow::Result<String> {
    let mut words = line.split(' ');
    crate::shell::read(Command::new(words.next().unwrap()).args(words))
}

/// Unwraps a prerequisite, or reports the test as not run and returns from it.
#[macro_export]
macro_rules! require {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(error) => {
                let thread = std::thread::current();
                let test = thread.name().unwrap_or(module_path!());
                return $crate::tools::skip(test, &error.to_string());
            }
        }
    };
}
