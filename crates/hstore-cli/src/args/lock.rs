//! Arguments for `lock`, `register` and `elect`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;

use super::{duration, parse_ttl};

const LOCK_HELP: &str = "COMMAND receives the lock key in HSTORE_LOCK_KEY and the fencing token in \
     HSTORE_LOCK_REVISION. Guard its writes by comparing the token.\n\
     \nExits with COMMAND's exit code, 128+N if signal N killed it, or 126 or 127 if it cannot be \
     started. If the lock is lost, COMMAND and its children get SIGTERM, then SIGKILL within 5 s, and the exit \
     code is 4. --timeout limits the wait for the lock; by default there is no limit.";

/// Arguments for `lock`.
#[derive(Args, Clone, Debug)]
#[command(after_help = LOCK_HELP)]
pub(crate) struct Lock {
    /// Lock name
    pub(crate) name: OsString,
    /// Lease TTL, such as 10s or 1m; the lock is lost if the lease expires
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, default_value = "10s")]
    pub(crate) ttl: Duration,
    /// If the lock is busy, name its holder and exit with code 4
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Command to run while holding the lock [default: hold it until Ctrl-C]
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Arguments for `register`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Register {
    /// Key to set; COMMAND receives it in HSTORE_REGISTER_KEY
    pub(crate) key: OsString,
    /// Value to store, such as the service's address
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: OsString,
    /// How long the key outlives a failure of this host
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, default_value = "10s")]
    pub(crate) ttl: Duration,
    /// Keep the key only while this shell command succeeds
    #[arg(long, value_name = "COMMAND")]
    pub(crate) check: Option<OsString>,
    /// Pause between two checks
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s", requires = "check")]
    pub(crate) check_interval: Duration,
    /// Time after which a check is killed, and has failed
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s", requires = "check")]
    pub(crate) check_timeout: Duration,
    /// Command to run [default: keep the key until Ctrl-C]
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Arguments for `elect`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Elect {
    /// Election name
    pub(crate) name: OsString,
    /// Value to proclaim as leader
    #[arg(required_unless_present = "observe", conflicts_with = "observe")]
    pub(crate) value: Option<OsString>,
    /// Print the current leader and every change until Ctrl-C
    #[arg(long)]
    pub(crate) observe: bool,
    /// Exit after observing COUNT leaders or proclamations
    #[arg(short = 'n', long, value_name = "COUNT", conflicts_with = "value", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Lease TTL, such as 10s or 1m; leadership is lost if the lease expires
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, default_value = "10s")]
    pub(crate) ttl: Duration,
    /// Command to run while leading, as for `lock`; it receives HSTORE_ELECT_KEY and
    /// HSTORE_ELECT_REVISION [default: lead until Ctrl-C]
    #[arg(last = true, value_name = "COMMAND", conflicts_with_all = ["observe", "count"])]
    pub(crate) command: Vec<OsString>,
}
