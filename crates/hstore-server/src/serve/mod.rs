//! The lifecycle of a server process: lock the data directory, bind the ports, bootstrap, resume or
//! join, serve requests, and shut down.
//!
//! `entry` orders the first phases, on one path for hstore's command line and one for etcd's.
//! `start` is their common tail. No modules here import each other in a cycle.
//!
//! - `plan` chooses the data directory, the settings and the cluster, and modifies nothing.
//! - `decision` is a pure function from the resulting facts to resume, found, join, wait or form.
//! - `admission` carries out that decision, and gives the node its identity.
//! - `formation` elects a founder, if the node has etcd's command line and no cluster.
//! - `run` serves the started node until it stops.
//! - `recover` turns a survivor's directory into a new cluster, also for `--force-new-cluster`.
//!
//! The phases share these modules:
//!
//! - `directory` classifies the data directory, and `files` changes its entries.
//! - `member_marker`, `fence_file`, `formation_record` and `removal` record in it what a later start
//!   must not overlook.
//! - `join` contacts an existing cluster, and `waiting` serves the ports until there is one.
//! - `security` provides the TLS configuration.
//! - `gate` and `shutdown_request` let any task refuse clients or stop the node.
//! - `panics` ends the process after a violated invariant.
//! - `progress` and `supervisor` report to the process that started this one.
//!
//! Invariants:
//! - The data directory is locked before the store is opened and until the last writing thread
//!   exits.
//! - Addresses and readiness are only announced once they are in effect.
//! - Shutdown has a timeout. The next start completes any remaining work without data loss.

mod admission;
mod decision;
mod directory;
mod entry;
mod errors;
mod fence_file;
mod files;
mod formation;
mod formation_record;
mod gate;
mod initial_settings;
mod join;
pub(crate) mod member_marker;
mod open_files;
mod options;
mod panics;
mod plan;
mod progress;
pub(crate) mod recover;
pub(crate) mod removal;
mod run;
pub(crate) mod security;
mod shutdown_request;
mod start;
mod supervisor;
mod waiting;

use hstore_client::local::Registry;
use hstore_runtime::Signals;
use hstore_term::CommandError;

use self::run::control::Control;
use self::run::shutdown;
use self::shutdown_request::ShutdownHandle;
use self::supervisor::Supervisor;
pub(crate) use directory::has_state;
pub(crate) use formation::fence::abort as abort_takeover;
pub(crate) use formation::{Conversion, EtcdData};
pub(crate) use formation_record::Listed;
pub(crate) use join::enroll::NodeCredentials;
pub(crate) use options::{EtcdStart, JoinOptions, ServeOptions, ServeOutcome};
pub(crate) use plan::old_cluster::{OldCluster, Presence};
pub(crate) use plan::preflight::check_etcd_start;
pub(crate) use progress::Progress;
pub(crate) use run::background::{reexec, restart_args, spawn};
pub(crate) use security::join_token;

/// Runs a server until it shuts down.
pub(crate) async fn run(options: ServeOptions) -> Result<ServeOutcome, CommandError> {
    let registry = Registry::for_current_user();
    let (handle, requests) = ShutdownHandle::new();
    let control = Control::new(handle);
    let progress = options.progress;
    let supervisor = Supervisor::from_env();
    let lifecycle = async {
        // Boxed so that these large futures do not inflate the futures of the callers.
        let server = tokio::select! {
            server = Box::pin(start::start(&options, &registry, control, &supervisor)) => server?,
            signal = signal_to_init() => return signal.map(|_name| ServeOutcome::Stopped),
        };
        Box::pin(shutdown::wait(
            server,
            requests,
            &options,
            &registry,
            &supervisor,
        ))
        .await
    };
    let result = tokio::select! {
        // Check for completion first, so that an exiting process sends no watchdog ping.
        biased;
        result = lifecycle => result,
        () = supervisor.run_watchdog() => unreachable!("never returns"),
    };
    if let Err(error) = &result {
        progress.failed(error);
    }
    result
}

/// Waits for a signal if this is the first process of a container. The kernel does not terminate that
/// process by default, and a start can wait for other nodes indefinitely.
async fn signal_to_init() -> Result<&'static str, CommandError> {
    if std::process::id() != 1 {
        return std::future::pending().await;
    }
    Ok(Signals::listen(false)?.next().await)
}
