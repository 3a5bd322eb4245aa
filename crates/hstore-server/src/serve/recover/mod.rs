//! `recover`: turns a stopped survivor into a one-node cluster after a majority is lost for good.
//!
//! The cluster keeps its name, users and CA, and gets a new ID. Old members therefore cannot
//! replicate to it, and stop when they connect to it.
//!
//! Invariant: the old cluster is probed after any prompt, so the result is never stale by more than
//! the time it takes to write the snapshot.

mod assessment;
mod backup;
mod identity;
mod losses;
mod options;
mod rebuild;
mod sources;
mod survivor;
mod writes;

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::time::{Duration, Instant};

use hstore_backup::restore::Newest;
use hstore_client::local::Registry;
use hstore_core::error::IoContext as _;
use hstore_core::id::Term;
use hstore_node::Stage;
use hstore_runtime::data_dir::{has_member_files, lock_error, read_identity};
use hstore_runtime::owner::start_hint;
use hstore_runtime::recovery::{self, Staging};
use hstore_runtime::{StartRecord, bootstrap};
use hstore_storage::disk::Disk as _;
use hstore_storage::os::{DirectoryLock, LockError, OsDisk};
use hstore_storage::snapshot;
use hstore_storage::store::StoreError;
use hstore_term::prompt::{Scope, require_consent};
use hstore_term::{CommandError, Exit, output};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use self::assessment::Assessment;
use self::identity::member_identity;
pub(crate) use self::options::{AFTER_HELP, Recover};
use self::survivor::Survivor;
use crate::render::Output;

/// The bump of `--force-new-cluster` under a wrong clock, since etcd's command line cannot name one.
/// It is a week of 1,500 writes per second.
const FORCED_BUMP: u64 = 1_000_000_000;

/// Exists from the first start with `--force-new-cluster` until a start without it.
const FORCED: &str = "FORCED";

/// A process that was just killed holds the lock until the kernel has freed its memory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: &Recover, output: Output) -> Result<Exit, CommandError> {
    let data = &std::path::absolute(&args.data).io_context(args.data.display())?;
    // Locking would create a mistyped directory.
    member_identity(data)?;
    if args.dry_run {
        return dry_run(data, args, output).await;
    }
    let _lock = lock(data)?;
    let details = recover(data, args, output).await?;
    print_result(data, details, output)?;
    Ok(Exit::Ok)
}

/// Handles etcd's `--force-new-cluster` before a start. The flag takes effect only on the first of
/// consecutive starts that have it, so that forgetting to remove it cannot split a cluster.
pub(crate) async fn force_new_cluster(data: &Path, is_set: bool) -> Result<(), CommandError> {
    let marker = data.join(FORCED);
    if is_set == marker.exists() {
        if is_set {
            output::eprint_line(
                "warning: --force-new-cluster is ignored because the previous start had it too; \
                 remove it, and use hstore-server recover to recover again",
            );
        }
        return Ok(());
    }
    let _lock = lock(data)?;
    if is_set
        && (has_member_files(data)
            || read_identity(data)?.is_some_and(|identity| identity.stage != Stage::Unassigned))
    {
        let args = Recover {
            data: data.to_owned(),
            dry_run: false,
            yes: true,
            bump_revision: None,
            fallback_bump: Some(FORCED_BUMP),
            assume_down: false,
            accept_loss: true,
            discard_damaged: false,
        };
        if recover(data, &args, Output::Table).await?.is_some() {
            output::eprint_line("--force-new-cluster: this node is now a one-node cluster");
        }
    }
    record_forced(data, is_set)
}

/// Records whether this start has `--force-new-cluster`. The directory must be locked.
pub(crate) fn record_forced(data: &Path, is_set: bool) -> Result<(), CommandError> {
    let marker = data.join(FORCED);
    if is_set == marker.exists() {
        return Ok(());
    }
    if !is_set {
        return Ok(fs::remove_file(&marker).io_context(marker.display())?);
    }
    let mark = File::create(&marker).and_then(|_file| OsDisk::new().sync_dir(data));
    Ok(mark.io_context(marker.display())?)
}

/// Recovers a locked directory. Returns the assessment as JSON, or `None` if an earlier run has
/// made the decision.
async fn recover(
    data: &Path,
    args: &Recover,
    output: Output,
) -> Result<Option<Value>, CommandError> {
    if recovery::is_committed(data) {
        return Ok(recovery::install(data).map(|()| None)?);
    }
    let survivor = read(data, args)?;
    if !survivor.is_damaged
        && survivor.last.term == Term(0)
        && survivor.membership.is_voter(survivor.identity.node)
    {
        // This is a restored or recovered one-node cluster that has never elected a leader.
        return Ok(None);
    }
    let mut assessment = Assessment::new(&survivor, args).await?;
    assessment.check()?;
    let newest = survivor.store().with_machine(Newest::of);
    let by_clock = || newest.bump(survivor.store().revision());
    let by_clock = || by_clock().or_else(|error| args.fallback_bump.ok_or(error));
    let bump = args.bump_revision.map_or_else(by_clock, Ok)?;
    if !output.is_json() {
        // In a log, each line gets its own level.
        assessment.text().lines().for_each(output::eprint_line);
    }
    if !args.yes {
        confirm(&survivor)?;
        assessment = Assessment::new(&survivor, args).await?;
        assessment.check()?;
    }
    let details = assessment.json();
    block_in_place(|| survivor.commit(bump, args.bump_revision.is_some()))?;
    recovery::install(data)?;
    Ok(Some(details))
}

async fn dry_run(data: &Path, args: &Recover, output: Output) -> Result<Exit, CommandError> {
    let _lock = lock_without_writing(data)?;
    let survivor = read(data, args)?;
    let assessment = Assessment::new(&survivor, args).await?;
    if output.is_json() {
        let mut details = assessment.json();
        details["result"] = "dry_run".into();
        output::print_line(details);
    } else {
        output::print_line(assessment.text());
        match assessment.check() {
            Ok(()) => output::eprint_line("dry run: nothing was changed"),
            Err(refusal) => output::print_line(format_args!("recover would refuse: {refusal}")),
        }
    }
    Ok(Exit::Ok)
}

fn read(data: &Path, args: &Recover) -> Result<Survivor, CommandError> {
    bootstrap::check_finished(data)?;
    let identity = member_identity(data)?;
    let staging = Staging::create(data)?;
    block_in_place(|| Survivor::read(data, identity, staging, args.discard_damaged))
}

fn lock(data: &Path) -> Result<DirectoryLock, CommandError> {
    let lock = wait_for_lock(|| OsDisk::new().lock(data))?;
    recovery::keep_owner(data, &data.join("LOCK"));
    Ok(lock)
}

/// Like `lock`, but leaves the process ID in the lock file as it is.
fn lock_without_writing(data: &Path) -> Result<File, CommandError> {
    let path = data.join("LOCK");
    if !path.exists() {
        lock(data)?;
    }
    // On NFS, an exclusive lock needs write access. A read-only copy can be locked without it.
    let file = File::options().write(true).open(&path);
    let file = file.or_else(|_read_only| File::open(&path));
    let file = file.io_context(path.display())?;
    wait_for_lock(|| {
        let dir = data.to_owned();
        let path = path.clone();
        file.try_lock().map_err(|error| match error {
            TryLockError::Error(source) => LockError::Io { path, source },
            TryLockError::WouldBlock => LockError::DataInUse { dir, pid: None },
        })
    })?;
    Ok(file)
}

fn wait_for_lock<T>(try_lock: impl Fn() -> Result<T, LockError>) -> Result<T, CommandError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match try_lock() {
            Err(LockError::DataInUse { .. }) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_TIMEOUT / 50);
            }
            result => return Ok(result.map_err(|e| lock_error(&e, &Registry::for_current_user()))?),
        }
    }
}

fn confirm(survivor: &Survivor) -> Result<(), CommandError> {
    let name = survivor.record.current_name();
    let cluster = &survivor.identity.cluster_name;
    let question = format!(
        "Make {name} the only member of cluster {cluster}? That can lose writes, so compare the \
         survivors with --dry-run first."
    );
    require_consent(Scope::Unnamed, false, &question)
}

/// Describes the directory as it is now, because an earlier run may have done most of the work.
fn print_result(data: &Path, details: Option<Value>, output: Output) -> Result<(), CommandError> {
    let identity = member_identity(data)?;
    let record = StartRecord::read(data)?.unwrap_or_default();
    let name = record.name;
    let newest = snapshot::newest_unverified(&OsDisk::new(), &data.join("snapshots"));
    let newest = newest.map_err(|error| {
        let error = StoreError::from(error);
        CommandError::new(error.code(), error.to_string())
    })?;
    let revision = newest.snapshot.map_or(1, |(_, header)| header.revision.0);
    let kept = Some(recovery::kept_dir(data, identity.cluster)).filter(|dir| dir.exists());
    if output.is_json() {
        let mut result = details.unwrap_or_else(|| json!({}));
        result["result"] = "recovered".into();
        result["cluster"] = identity.cluster_name.into();
        result["cluster_id"] = identity.cluster.to_string().into();
        result["node"] = name.into();
        result["data"] = data.display().to_string().into();
        result["revision"] = revision.into();
        result["old_files"] = kept.map(|dir| dir.display().to_string()).into();
        output::print_line(result);
        return Ok(());
    }
    let or_later = if record.skips_revisions {
        " or later"
    } else {
        ""
    };
    output::print_line(format_args!(
        "recovered: {name} is the only member of cluster {} ({}), at revision {revision}{or_later}",
        identity.cluster_name, identity.cluster
    ));
    if let Some(kept) = kept {
        output::eprint_line(format_args!("  old files  {}", output::path(&kept)));
    }
    output::eprint_line(format_args!("  start      {}", start_hint(data, "")));
    output::eprint_line("  add nodes  hstore-server join, with empty data directories");
    if data.join("tls").exists() {
        output::eprint_line(
            "  old disks  of other members still hold the CA's key; erase them, or run hstore-server tls rotate-ca",
        );
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use rustix::fs::{OFlags, fcntl_getfl};

    #[test]
    fn dry_run_locks_a_writable_descriptor_and_changes_nothing() {
        let data = tempfile::tempdir().unwrap();
        let path = data.path().join("LOCK");
        std::fs::write(&path, "123").unwrap();
        let file = super::lock_without_writing(data.path()).unwrap();
        assert!(fcntl_getfl(&file).unwrap().contains(OFlags::WRONLY));
        assert_eq!(std::fs::read(path).unwrap(), b"123");
    }
}
