//! Recovers the log, snapshot and store from a data directory, and repairs what it can.
//!
//! Invariants:
//! - `purged <= snapshot` and `applied <= last`.
//! - The saved vote is not older than the leader of the last applied entry.
//! - The store is opened only after its evidence of a longer log has been checked, because a
//!   rebuild deletes that evidence. An intact store that is ahead of the log is kept.
//! - A snapshot takes precedence over a conflicting log tail, because it contains only committed
//!   entries.

use std::path::PathBuf;
use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_core::injected_bugs::Bug;
use hstore_core::membership::Membership;
use hstore_core::version::ClusterVersion;
use hstore_storage::disk::io_code;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use hstore_storage::scrub::keep_copy;
use hstore_storage::snapshot::{self, Newest, SnapshotHeader};
use hstore_storage::store::{LogRange, OpenOutcome, Store, StoreConfig, StoreError, StoreLimits};
use hstore_storage::wal::{Recovered, Salvage, Wal, WalError, WalOptions};

use super::codec::{decode_vote, encode_vote};
use super::log::writer::wal_code;
use super::types::{Vote, raft_log_id};
use crate::config::NodeConfig;
use crate::damage::{COPIES_DIR, Component, Condition, Damage, History, Remedy, decide};
use crate::env::Env;
use crate::error::StartError;
use crate::identity::{Identity, Stage};
use crate::runtime::split_mix;

/// The log of a placeholder holds only votes.
const PLACEHOLDER_SEGMENT_BYTES: u32 = 64 << 10;

const FROM_COPY: Result<&str, &str> = Ok("restored from its second copy");
const FROM_STORE: Result<&str, &str> =
    Ok("restored from the store; after a crash, that may lack the writes of the last 5 s");

/// The storage on which Raft starts.
pub(crate) struct Storage {
    pub(super) wal: Wal,
    pub(super) recovered: Recovered,
    pub(super) store: Store,
    pub(super) setup: StoreConfig,
    pub(super) newest: Option<(PathBuf, SnapshotHeader)>,
    /// The damage that was repaired.
    pub(crate) repairs: Vec<Damage>,
    /// Why the files are unusable, if they are. The storage is then an empty placeholder in memory,
    /// on which the node may only request its replacement.
    pub(crate) loss: Option<String>,
}

impl Storage {
    pub(crate) fn has_never_voted(&self) -> bool {
        self.recovered.vote.is_none() && self.loss.is_none() && self.repairs.is_empty()
    }

    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        self.store.cluster_version()
    }
}

enum FoundLog {
    Intact(Box<Wal>, Recovered),
    Damaged(Box<Salvage>, WalError),
}

struct Recovery<'a> {
    config: &'a NodeConfig,
    identity: &'a Identity,
    setup: StoreConfig,
    options: WalOptions,
    newest: Newest,
    repairs: Vec<Damage>,
}

/// Opens a data directory. Fails with `Corrupt` if its damage needs an operator.
pub(crate) fn recover(
    config: &NodeConfig,
    env: &Env,
    identity: &Identity,
    history: &mut History,
) -> Result<Storage, StartError> {
    let mut recovery = Recovery::new(config, env, identity);
    recovery.find_snapshot()?;
    let has_voted = history.describes(identity.incarnation);
    if !has_voted {
        history.lineage.clear();
        let members = recovery.header().map(|it| it.membership.members.len());
        let has_joined = identity.node != NodeId(1);
        history.has_peers =
            identity.stage == Stage::Joining || members.map_or(has_joined, |count| count > 1);
    }
    // The limit is a cluster setting, which the leader reports later.
    let replacement = history.check_replacement(identity.node, u32::MAX, env.clock.since_epoch());
    let cause = match recovery.open(has_voted, |condition| decide(condition, replacement)) {
        Err(StartError::Corrupt(cause)) => cause,
        result => return result,
    };
    match decide(Condition::UNUSABLE, replacement) {
        Remedy::Manual(reason) => Err(StartError::Corrupt(format!("{cause}; {reason}"))),
        _ => Recovery::new(config, env, identity).placeholder(cause),
    }
}

impl<'a> Recovery<'a> {
    fn new(config: &'a NodeConfig, env: &Env, identity: &'a Identity) -> Recovery<'a> {
        Recovery {
            config,
            identity,
            setup: StoreConfig {
                limits: StoreLimits {
                    cache_bytes: config.cache_bytes,
                    write_buffer_bytes_max: config.write_buffer_bytes_max,
                    block_bytes: config.block_bytes,
                    segment_bytes: config.data_segment_bytes,
                    index_bytes_max: config.index_bytes_max,
                },
                cluster_id: identity.cluster,
                engines: env.engine.clone(),
                disk: env.disk.clone(),
                snapshots: config.data_dir.join("snapshots"),
                log: LogRange::default(),
            },
            options: WalOptions {
                segment_bytes: config.segment_bytes,
                tail_bytes_max: config.log_tail_bytes_max,
                // Independent of the seed sequence that tasks use.
                salt: split_mix(!env.seed) as u32,
            },
            newest: Newest::default(),
            repairs: Vec::new(),
        }
    }

    fn find_snapshot(&mut self) -> Result<(), StartError> {
        let disk = &*self.setup.disk;
        let dir = &self.setup.snapshots;
        disk.create_dir_all(dir)
            .map_err(|error| StartError::Disk(error.to_string()))?;
        snapshot::remove_unfinished(disk, dir).map_err(store_error)?;
        if let Some(path) = snapshot::repair_from_copy(disk, dir).map_err(store_error)? {
            let cause = format!("{} was damaged or missing", path.display());
            self.repairs
                .push(Damage::new(Component::Snapshot, &cause, FROM_COPY));
        }
        self.newest = snapshot::newest_valid(disk, dir).map_err(store_error)?;
        for (path, error) in &self.newest.damaged {
            tracing::error!(path = %path.display(), "snapshot file is corrupt: {error}");
        }
        Ok(())
    }

    /// Fails with `Corrupt` if no remedy within the directory succeeds.
    fn open(
        mut self,
        has_voted: bool,
        decide: impl Fn(Condition) -> Remedy,
    ) -> Result<Storage, StartError> {
        let (log, state) = self.find_log(has_voted)?;
        let loss = self.find_loss(&state)?;
        let (mut needed, mut component, mut cause) = self.needed_snapshot(&log, &state);
        if let Some(index) = loss {
            needed = needed.max(loss);
            component = Component::Wal;
            cause = lost_tail(state.last, index);
        }
        let is_covered = |last: Option<LogId>| last.map(|id| id.index) >= needed;
        let condition = Condition {
            is_trusted: loss.is_none(),
            are_files_intact: is_covered(self.covered()),
            // Opening the store verifies it, and rebuilds it if the files are intact.
            is_store_intact: true,
        };
        let remedy = decide(condition);
        if remedy == Remedy::Supersede {
            // The store may know of members that the history does not.
            let may_continue = |it: &Membership| loss.is_none() || it.members.len() == 1;
            let written = Store::checkpoint_engine(self.setup.clone(), may_continue);
            self.newest.snapshot = written.map_err(store_error)?;
        }
        if !matches!(remedy, Remedy::NotNeeded | Remedy::Supersede) || !is_covered(self.covered()) {
            return Err(StartError::Corrupt(cause));
        }
        if remedy == Remedy::Supersede || matches!(log, FoundLog::Damaged(..)) {
            let action = if loss.is_some() {
                FROM_STORE
            } else {
                Ok("replaced by a snapshot")
            };
            self.repairs.push(Damage::new(component, &cause, action));
        }
        let (wal, recovered) = match log {
            FoundLog::Intact(wal, recovered) => (*wal, recovered),
            FoundLog::Damaged(salvage, error) => self.rewrite_log(&salvage, &error)?,
        };
        if Identity::repair(&*self.setup.disk, &self.config.data_dir)? {
            let cause = "the identity file was damaged or missing";
            self.repairs
                .push(Damage::new(Component::Identity, cause, FROM_COPY));
        }
        self.open_store(wal, recovered, state.last)
    }

    /// Returns the log with its state, or fails if the vote or the end of the log is unknown.
    fn find_log(&self, has_voted: bool) -> Result<(FoundLog, Recovered), StartError> {
        let disk = &*self.setup.disk;
        let dir = self.wal_dir();
        // A member has voted or followed a leader, unless it was restored, with a snapshot of term 0.
        let is_restored = self.covered().is_some_and(|id| id.term == Term(0));
        let needs_log = has_voted || self.identity.stage == Stage::Member && !is_restored;
        let missing = || StartError::Corrupt(format!("the log in {} is missing", dir.display()));
        if needs_log && disk.exists(&dir).is_ok_and(|exists| !exists) {
            return Err(missing());
        }
        match self.open_log() {
            Ok((_wal, state)) if needs_log && state == Recovered::default() => Err(missing()),
            Ok((wal, state)) => Ok((FoundLog::Intact(Box::new(wal), state.clone()), state)),
            Err(error) if error.damage().is_some() => {
                let salvage = Salvage::read(disk, &dir).map_err(|error| wal_error(&error))?;
                let state = salvage.state().cloned().ok_or_else(|| wal_error(&error))?;
                Ok((FoundLog::Damaged(Box::new(salvage), error), state))
            }
            Err(error) => Err(wal_error(&error)),
        }
    }

    /// Returns the last entry that the log is known to have lost, if any.
    fn find_loss(&self, log: &Recovered) -> Result<Option<LogIndex>, StartError> {
        let end = log
            .last
            .iter()
            .chain(&self.covered())
            .map(|id| id.index)
            .max();
        let closed = Store::closed_at(&self.setup).map_err(store_error)?;
        let watermark =
            Store::watermark(&self.setup).filter(|_| !Bug::LostTailIgnored.is_enabled());
        let lost = watermark
            .max(closed.map(|id| id.index))
            .filter(|index| Some(*index) > end);
        if let Some(index) = lost {
            // Opening the engine erases the record of its clean stop.
            Store::raise_watermark(&self.setup, index)
                .map_err(|error| start_error(io_code(&error), &error))?;
        }
        Ok(lost)
    }

    /// Returns the last entry that a snapshot must cover, and the damage if none does.
    fn needed_snapshot(
        &self,
        log: &FoundLog,
        state: &Recovered,
    ) -> (Option<LogIndex>, Component, String) {
        let index_of = |path: &PathBuf| snapshot::parse_file_name(path.file_name()?.to_str()?);
        let damaged = self.newest.damaged.first();
        // A snapshot from the leader is acknowledged even if it is ahead of the log.
        let ahead = damaged.and_then(|(path, _error)| Some(index_of(path)?.0));
        let ahead = ahead.filter(|index| Some(*index) > state.last.map(|id| id.index));
        let needed = ahead.max(state.purged.map(|id| id.index));
        if let FoundLog::Damaged(salvage, error) = log {
            let unreadable = salvage.intact_from().0.checked_sub(1).map(LogIndex);
            return (needed.max(unreadable), Component::Wal, error.to_string());
        }
        let cause = match damaged {
            Some((_path, error)) => error.to_string(),
            None => format!(
                "the snapshot that covers entry {} is missing",
                needed.unwrap_or_default()
            ),
        };
        (needed, Component::Snapshot, cause)
    }

    fn rewrite_log(
        &self,
        salvage: &Salvage,
        damage: &WalError,
    ) -> Result<(Wal, Recovered), StartError> {
        let disk = &*self.setup.disk;
        let copies = self.config.data_dir.join(COPIES_DIR);
        if let Some((name, offset)) = damage.damage() {
            let _best_effort = keep_copy(disk, &copies, &self.wal_dir().join(name), offset);
        }
        match salvage.rewrite(disk, self.options, self.covered(), |payload| payload) {
            Ok(true) => self.open_log().map_err(|error| wal_error(&error)),
            Ok(false) => Err(wal_error(damage)),
            Err(error) => Err(wal_error(&error)),
        }
    }

    /// `found_end` is where the log ended before any rewrite, which extends it to the snapshot.
    fn open_store(
        mut self,
        mut wal: Wal,
        mut recovered: Recovered,
        found_end: Option<LogId>,
    ) -> Result<Storage, StartError> {
        // An intact store is reused however far it is ahead, because it has only committed entries.
        let unbounded = |last| LogId {
            index: LogIndex(u64::MAX),
            ..last
        };
        self.setup.log = LogRange {
            purged: recovered.purged,
            last: recovered.last.map(unbounded),
        };
        let (store, opened) = Store::open(self.setup.clone()).map_err(store_error)?;
        match opened {
            OpenOutcome::Empty => tracing::debug!("created a new store"),
            OpenOutcome::Reused => tracing::debug!("opened the existing store"),
            OpenOutcome::Rebuilt { reason } => tracing::info!("rebuilt the store: {reason}"),
        }
        self.cover_store(&store, &mut wal, &mut recovered, found_end)?;
        if let Some(end) = self.config.first_revision
            && self.is_first_start(&store, &recovered)
        {
            self.newest.snapshot = Some(store.extend_skip(end).map_err(store_error)?);
        }
        if let Some(header) = self.header() {
            truncate_conflict(&mut wal, &mut recovered, header).map_err(|it| wal_error(&it))?;
        }
        for repair in &self.repairs {
            tracing::warn!(
                damage = repair.description,
                action = repair.action,
                "repaired damage"
            );
        }
        Ok(Storage {
            wal,
            recovered,
            store,
            setup: self.setup,
            newest: self.newest.snapshot,
            repairs: self.repairs,
            loss: None,
        })
    }

    /// Returns whether the store has a restored state that nobody else has seen. A node votes before
    /// it serves a client or sends a snapshot.
    fn is_first_start(&self, store: &Store, log: &Recovered) -> bool {
        let (applied, membership) = store.applied();
        log.vote.is_none()
            && applied.is_some_and(|id| id.term == Term(0))
            && membership.members.keys().eq([&self.identity.node])
    }

    /// If the store is ahead of the log, makes the snapshot and the vote cover it.
    fn cover_store(
        &mut self,
        store: &Store,
        wal: &mut Wal,
        log: &mut Recovered,
        found_end: Option<LogId>,
    ) -> Result<(), StartError> {
        let (Some(applied), membership) = store.applied() else {
            return Ok(());
        };
        let is_behind = |end: LogId| end.index <= applied.index && end != applied;
        let is_alone = membership.members.keys().eq([&self.identity.node]);
        let mut cause = lost_tail(found_end, applied.index);
        let has_lost_vote = is_vote_outdated(log.vote.as_deref(), applied);
        if has_lost_vote {
            cause = format!("the log has lost its vote of term {}", applied.term);
            if !is_alone {
                // A reboot discards the store, which may be the only evidence.
                if self.covered() != Some(applied)
                    && let Err(error) = store.checkpoint()
                {
                    tracing::warn!("cannot save the snapshot that proves the lost vote: {error}");
                }
                return Err(StartError::Corrupt(cause));
            }
            let leader = Vote::new_committed(applied.term.0, applied.leader.0);
            let vote = log.vote.insert(encode_vote(&leader)).clone();
            wal.save_vote(vote)
                .and_then(|()| wal.sync())
                .map_err(|it| wal_error(&it))?;
        }
        if log.last.is_some_and(is_behind) && self.covered() != Some(applied) {
            self.newest.snapshot = Some(store.checkpoint().map_err(store_error)?);
        }
        // With other members, the entries may just not have been synced here yet.
        let is_loss = is_alone && (has_lost_vote || found_end.is_some_and(is_behind));
        let repair = Damage::new(Component::Wal, &cause, FROM_STORE);
        if is_loss && !self.repairs.iter().any(|it| it.action == repair.action) {
            self.repairs.push(repair);
        }
        Ok(())
    }

    fn placeholder(mut self, loss: String) -> Result<Storage, StartError> {
        self.setup.disk = Arc::new(MemoryDisk::new());
        self.setup.engines = Arc::new(MemorySource::new());
        self.options.segment_bytes = PLACEHOLDER_SEGMENT_BYTES;
        self.find_snapshot()?;
        let (wal, recovered) = self.open_log().map_err(|error| wal_error(&error))?;
        Ok(Storage {
            loss: Some(loss),
            ..self.open_store(wal, recovered, None)?
        })
    }

    fn open_log(&self) -> Result<(Wal, Recovered), WalError> {
        Wal::open(self.setup.disk.clone(), &self.wal_dir(), self.options)
    }

    fn wal_dir(&self) -> PathBuf {
        self.config.data_dir.join("wal")
    }

    fn header(&self) -> Option<&SnapshotHeader> {
        self.newest.snapshot.as_ref().map(|(_path, header)| header)
    }

    fn covered(&self) -> Option<LogId> {
        self.header().map(|header| header.last)
    }
}

/// Returns whether a node that has `entry` must have saved a later vote than `saved`. It saves its
/// leader's vote before it accepts an entry. A restored snapshot has term 0, and no leader.
pub fn is_vote_outdated(saved: Option<&[u8]>, entry: LogId) -> bool {
    let saved = saved.and_then(|bytes| decode_vote(bytes).ok());
    entry.term > Term(0) && saved.is_none_or(|vote| vote.leader_id < raft_log_id(entry).leader_id)
}

fn lost_tail(end: Option<LogId>, had: LogIndex) -> String {
    let end = end.unwrap_or_default().index;
    format!("the log ends at entry {end}, but had entry {had} before the node stopped")
}

/// Truncates a log tail that conflicts with the snapshot. Those entries were never committed: the
/// node stopped between saving the snapshot and truncating them.
fn truncate_conflict(
    wal: &mut Wal,
    recovered: &mut Recovered,
    header: &SnapshotHeader,
) -> Result<(), WalError> {
    let index = header.last.index;
    let (Some(last), purged) = (recovered.last, recovered.purged) else {
        return Ok(());
    };
    if last.index < index || purged.is_some_and(|purged| purged.index >= index) {
        return Ok(());
    }
    let reader = wal.reader();
    let first = purged.map_or(0, |purged| purged.index.0 + 1);
    let start = LogIndex(index.0.saturating_sub(1).max(first));
    let entries = reader.read(start..LogIndex(index.0 + 1), usize::MAX)?;
    if entries.iter().any(|entry| entry.id == header.last) {
        return Ok(());
    }
    let previous = entries
        .iter()
        .map(|entry| entry.id)
        .find(|id| id.index < index)
        .or(purged);
    tracing::warn!(index = %index, "truncating log entries that conflict with the newest snapshot");
    wal.truncate_after(previous)?;
    wal.sync()?;
    recovered.last = previous;
    Ok(())
}

fn wal_error(error: &WalError) -> StartError {
    start_error(wal_code(error), error)
}

fn store_error(error: impl Into<StoreError>) -> StartError {
    let error = error.into();
    start_error(error.code(), &error)
}

pub(super) fn start_error(code: ErrorCode, message: &(impl ToString + ?Sized)) -> StartError {
    let message = message.to_string();
    match code {
        ErrorCode::DiskFull => StartError::DiskFull(message),
        ErrorCode::DiskFailed => StartError::Disk(message),
        ErrorCode::DataCorrupt | ErrorCode::ClusterMismatch => StartError::Corrupt(message),
        ErrorCode::FormatTooNew => StartError::TooNew(message),
        _ => StartError::Internal(message),
    }
}
