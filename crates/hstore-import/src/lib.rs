//! Imports a running etcd: copies its keys, revisions, versions and leases, then replicates its
//! changes until cutover (docs/adr/0010).
//!
//! Invariants:
//! - etcd is never modified.
//! - Revisions match etcd's exactly, or the import fails.
//! - No listener is open, so hstore clients cannot write during the import.
//! - An interrupted import can be resumed.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

mod auth;
mod channels;
mod compare;
mod endpoint;
mod initial_snapshot;
mod member;
mod preflight;
mod progress;
mod replicate;
mod source;
mod target;
mod tls;

use std::time::Duration;

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_core::id::LogIndex;
use hstore_proto::etcdserverpb::AuthenticateRequest;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::data_dir::DataDirOptions;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

pub use self::member::{Comparison, EtcdMember};
use self::progress::ImportProgress;
use self::replicate::Replicator;
use self::source::{Etcd, EtcdStatus, RETRY_TIMEOUT};
use self::target::ImportNode;
pub use self::tls::TlsFiles;

/// The command written to the marker file of an unfinished data directory.
pub(crate) const COMMAND: &str = "hstore-server import-etcd";

/// How often etcd's current revision is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// When to stop replicating and finish the import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cutover {
    /// On reaching the revision that etcd had when the command started.
    Once,
    /// When etcd has had no writes for this duration.
    Idle(Duration),
    /// When the user presses Ctrl-C.
    Manual,
}

/// The result of a completed import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportSummary {
    /// The number of keys verified.
    pub keys: u64,
    /// The revision at which the keys were verified.
    pub revision: i64,
    /// The number of leases imported.
    pub leases: u64,
    /// The number of revisions replicated from the watch.
    pub replicated: u64,
    /// The number of revisions written to etcd during verification. These were also imported.
    pub later_revisions: i64,
}

/// Imports the etcd at `endpoints` and returns the finished data directory. Users are not copied,
/// so reading etcd with credentials fails unless the caller accepts that with `disable_auth`.
pub async fn run(
    endpoints: &[String],
    files: &TlsFiles,
    user: Option<AuthenticateRequest>,
    options: &DataDirOptions,
    cutover: Cutover,
    disable_auth: bool,
) -> Result<(DataDirBuilder, ImportSummary), CodedError> {
    let mut stop = signal(SignalKind::interrupt())
        .map_err(|error| coded_error!(Internal, "cannot handle SIGINT: {error}"))?;
    let mut progress = ImportProgress::new();
    let connect = async {
        let etcd = Etcd::connect(endpoints, files, user).await?;
        if !disable_auth {
            check_is_open(&etcd, files).await?;
        }
        Ok::<_, CodedError>(etcd)
    };
    let etcd = tokio::select! {
        etcd = connect => etcd?,
        _ = stop.recv() => return Err(interrupted("nothing was imported yet")),
    };
    if cutover == Cutover::Manual {
        progress.print("Press Ctrl-C to finish the import, twice to abort (you can resume later)");
    }
    let prepared = tokio::select! {
        prepared = prepare(&etcd, endpoints, options, &mut progress) => prepared?,
        _ = stop.recv() => return Err(interrupted("nothing was imported yet")),
    };
    let (builder, initial_status) = prepared;
    let target = ImportNode::start(&builder).await?;
    let importer = Importer {
        etcd: &etcd,
        target: &target,
        cutover,
        initial_status,
    };
    let result = importer.run(&mut stop, &mut progress).await;
    let stopped = target.stop().await;
    match result {
        Ok(imported) => {
            stopped?;
            builder.finish()?;
            Ok((builder, imported))
        }
        Err(err) => {
            if matches!(err.code, ErrorCode::Internal | ErrorCode::DataCorrupt) {
                builder.mark_diverged()?;
            }
            Err(err)
        }
    }
}

/// Fails if the keys were read with credentials, which the imported node would not ask for.
async fn check_is_open(etcd: &Etcd, files: &TlsFiles) -> Result<(), CodedError> {
    etcd.status().await?;
    if !etcd.has_logged_in() && files.identity.is_none() {
        return Ok(());
    }
    Err(coded_error!(
        InvalidArgument,
        "{} is read with credentials, but the imported data would have no users and no \
         authentication; nothing was imported",
        etcd.name
    )
    .hint(
        "to keep the users, save a snapshot of etcd and run hstore-server restore\n\
         otherwise pass --disable-auth, and start the node with --root-password-file",
    ))
}

fn interrupted(detail: &str) -> CodedError {
    coded_error!(Interrupted, "interrupted; {detail}").hint("run the same command again to resume")
}

/// Reopens an unfinished data directory, or creates one with an initial snapshot. Also returns
/// etcd's status from before that step.
async fn prepare(
    etcd: &Etcd,
    endpoints: &[String],
    options: &DataDirOptions,
    progress: &mut ImportProgress,
) -> Result<(DataDirBuilder, EtcdStatus), CodedError> {
    let status = etcd.status().await?;
    if let Some(builder) = DataDirBuilder::resume(options, COMMAND, status.cluster_id)? {
        progress.print(format_args!(
            "resuming the import from {} into {}",
            etcd.name,
            hstore_term::output::path(&builder.data)
        ));
        return Ok((builder, status));
    }
    let builder = DataDirBuilder::create(options, COMMAND, &endpoints.join(","))?;
    progress.print(format_args!(
        "reading {} keys from {} at revision {}",
        status.keys, etcd.name, status.revision
    ));
    let initial = builder.initial_cluster(LogIndex(1));
    let keys = initial_snapshot::write(etcd, &builder, &initial, status.revision, progress).await?;
    builder.set_source(status.cluster_id)?;
    builder.write_identity(&initial)?;
    progress.print(format_args!(
        "copied {keys} keys at revision {}; following changes",
        status.revision
    ));
    Ok((builder, status))
}

/// Runs the replication and cutover phases once the target node has started.
struct Importer<'a> {
    etcd: &'a Etcd,
    target: &'a ImportNode,
    cutover: Cutover,
    initial_status: EtcdStatus,
}

impl Importer<'_> {
    async fn run(
        &self,
        stop: &mut Signal,
        progress: &mut ImportProgress,
    ) -> Result<ImportSummary, CodedError> {
        let known = self.target.leases().await?.into_iter().collect();
        let mut replicator = Replicator::new(self.etcd, self.target, known);
        if replicator.applied > self.initial_status.revision {
            return Err(coded_error!(
                ClusterMismatch,
                "the data directory is at revision {}, but {} went back to revision {}",
                replicator.applied,
                self.etcd.name,
                self.initial_status.revision
            )
            .hint("remove the data directory and start over"));
        }
        self.replicate(&mut replicator, stop, progress).await?;
        tokio::select! {
            imported = self.cut_over(&mut replicator, progress) => imported,
            _ = stop.recv() => Err(interrupted("the data imported so far is kept")),
        }
    }

    /// Replicates changes until the cutover condition is met or the user presses Ctrl-C.
    async fn replicate(
        &self,
        replicator: &mut Replicator<'_>,
        stop: &mut Signal,
        progress: &mut ImportProgress,
    ) -> Result<(), CodedError> {
        let mut ticker = interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut idle_since = Instant::now();
        let mut last_response = Instant::now();
        let mut last_applied = replicator.applied;
        loop {
            if replicator.applied != last_applied {
                last_applied = replicator.applied;
                idle_since = Instant::now();
            }
            let caught_up = replicator.is_drained() && replicator.applied >= replicator.latest;
            match self.cutover {
                Cutover::Once if replicator.applied >= self.initial_status.revision => {
                    return Ok(());
                }
                Cutover::Idle(time) if caught_up && idle_since.elapsed() >= time => return Ok(()),
                Cutover::Once | Cutover::Idle(_) | Cutover::Manual => {}
            }
            tokio::select! {
                biased; // A busy watch must not starve Ctrl-C or the timer.
                _ = stop.recv() => return Ok(()),
                _ = ticker.tick() => {
                    // An unreachable member must not block the events from another for long.
                    match timeout(POLL_INTERVAL, self.etcd.status()).await {
                        Ok(status) => {
                            replicator.latest = replicator.latest.max(status?.revision);
                            last_response = Instant::now();
                        }
                        Err(_elapsed) if last_response.elapsed() < RETRY_TIMEOUT => self.etcd.fail_over(),
                        Err(_elapsed) => return Err(self.etcd.timeout_error()),
                    }
                    let applied = replicator.applied;
                    let behind = (replicator.latest - applied).max(0);
                    progress.update(format_args!("revision {applied}, {behind} behind etcd"));
                }
                result = replicator.step() => result?,
            }
        }
    }

    /// Catches up, verifies all keys and reconciles the leases.
    async fn cut_over(
        &self,
        replicator: &mut Replicator<'_>,
        progress: &mut ImportProgress,
    ) -> Result<ImportSummary, CodedError> {
        let revision = self.etcd.status().await?.revision;
        progress.print(format_args!("catching up to revision {revision}"));
        replicator.catch_up_to(revision).await?;
        progress.print(format_args!("comparing all keys at revision {revision}"));
        let keys = compare::compare(self.etcd, self.target, revision, progress).await?;
        let leases = compare::reconcile_leases(self.etcd, self.target).await?;
        let end = self.etcd.status().await?.revision;
        replicator.catch_up_to(end).await?;
        Ok(ImportSummary {
            keys,
            revision,
            leases,
            replicated: replicator.replicated,
            later_revisions: replicator.applied - revision,
        })
    }
}
