//! Incremental compaction: sweeps dead records from the index, then rewrites the segments with the
//! most garbage, and removes the files that are no longer needed (ADR 0029).
//!
//! A dead tombstone must outlast the older records of its key, or the next startup would resurrect
//! one. It is dropped if no older segment has dead records, or by a pass, which rewrites every
//! segment with dead records from the oldest on.
//!
//! Invariants:
//! - A step blocks readers for at most a few milliseconds.
//! - No record leaves the index while a `CompactionGuard` or a rewrite exists.
//! - Rewrites add about two segments to the disk use at most, until a checkpoint frees the old ones.

mod plan;
mod repair;
mod segment_rewrite;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hstore_core::id::Revision;

use self::plan::{KEEP_TOMBSTONES, Pass, Plan};
pub use self::repair::{DamagedSegment, RecordRange};
use self::segment_rewrite::SegmentRewrite;
use super::{Progress, Shared, Store, StoreFault, flush};
use crate::index::Sweep;

/// Maximum keys swept per step.
const SWEEP_KEYS: usize = 1024;

/// The segments' worth of data that may be copied while a manifest keeps the originals.
const COPIED_SEGMENTS_MAX: u64 = 2;

/// Copying a segment that is being streamed frees nothing, so it needs space for this many more.
const STREAMED_RESERVE_SEGMENTS: u64 = 16;

/// The steps that a flush runs per step of its own, while compaction is behind.
const ASSIST_STEPS: usize = 2;

/// The progress of compaction.
#[derive(Default)]
pub(super) struct Compactor {
    sweep: Option<Sweep>,
    rewrite: Option<SegmentRewrite>,
    pass: Option<Pass>,
    /// The compaction revision for which a pass was requested.
    requested: Option<Revision>,
    /// The horizon of the last pass. Another one with the same horizon would achieve nothing.
    last_horizon: Revision,
    /// The steps that rewrites may take before the next sweep, so that neither starves the other.
    rewrite_credit: u64,
    copied_bytes: u64,
    /// The compaction revision of the last complete pass.
    passed: Revision,
    /// How often a rewrite has lacked disk space that no checkpoint would free.
    stalls: u64,
    /// The memory that sweeps have freed, and that the allocator may still hold.
    freed_bytes: usize,
}

impl Store {
    /// Runs one bounded compaction step. May run concurrently with reads and `apply`.
    pub fn maintain(&self) -> Result<Progress, StoreFault> {
        let result = self.maintain_timed(|| ());
        result.map(|(progress, ())| progress)
    }

    /// Like [`Store::maintain`], but also returns the step's start time according to `now`. Time
    /// spent waiting for a flush, or performing one, precedes that start.
    pub fn maintain_timed<T>(&self, now: impl Fn() -> T) -> Result<(Progress, T), StoreFault> {
        let mut compactor = self.lock_compactor();
        self.check_healthy()?;
        if self.read().engine.is_none() {
            return Ok((Progress::Idle, now()));
        }
        let started_at = now();
        if compactor.sweep.is_none() && compactor.freed_bytes > self.setup.limits.spare_bytes() / 2
        {
            compactor.freed_bytes = 0;
            hstore_malloc::release_free_pages();
        }
        Ok(match self.record_failure(self.step(&mut compactor))? {
            Step::Idle => (Progress::Idle, started_at),
            Step::Worked => (Progress::More, started_at),
            Step::Flushed => (Progress::More, now()),
        })
    }

    /// Returns whether the blocks take over 1.6 times the recent peak of the live data, writes
    /// outrun the sweep that finds the garbage, or the store grows during a backup, so that
    /// compaction should run without pauses.
    pub fn is_compaction_behind(&self) -> bool {
        if self.is_sweep_overdue() {
            return true;
        }
        let shared = self.read();
        let total = &shared.directory.total;
        let peak = shared.live_bytes_before_sweep.max(total.retained_bytes());
        let slack = self.segments.segment_bytes;
        total.bytes > peak / 5 * 8 + slack
            || shared.sweep_lag_bytes > Some(slack.max(peak / 8))
            || self.has_grown(&shared)
    }

    /// Returns the compaction revision up to which a pass has removed the dead records, and how
    /// often a rewrite has lacked disk space. Blocks during a compaction step.
    pub fn full_reclaim_progress(&self) -> (Revision, u64) {
        let compactor = self.lock_compactor();
        (compactor.passed, compactor.stalls)
    }

    /// Makes compaction offset further growth for as long as the result exists.
    pub(super) fn limit_growth(&self) -> Arc<u64> {
        let mut shared = self.write();
        let before = shared.bytes_before_backup.upgrade();
        let before = before.unwrap_or_else(|| Arc::new(shared.directory.total.bytes));
        shared.bytes_before_backup = Arc::downgrade(&before);
        before
    }

    fn has_grown(&self, shared: &Shared) -> bool {
        let before = shared.bytes_before_backup.upgrade();
        before.is_some_and(|before| {
            shared.directory.total.bytes > *before + self.segments.segment_bytes / 2
        })
    }

    /// Returns whether a [checkpoint](Store::checkpoint) would let compaction remove files.
    pub fn needs_checkpoint(&self) -> bool {
        let listed = self.segments.listed();
        let shared = self.read();
        listed
            .iter()
            .any(|it| shared.directory.segment(*it).is_none())
    }

    /// Returns the segment files that are not part of the store. A manifest, a stream or a rewrite
    /// still holds them.
    pub fn detached_segments(&self) -> BTreeSet<u32> {
        let mut numbers = self.segments.numbers();
        let shared = self.read();
        numbers.retain(|number| shared.directory.segment(*number).is_none());
        numbers
    }

    /// Makes the writer of `bytes` pay for compaction that is behind, so that it cannot outrun it.
    pub(super) fn assist_compaction(&self, bytes: usize) -> Result<(), StoreFault> {
        // A replay can add keys far faster than the clients did.
        while self.is_sweep_overdue() && self.maintain()? == Progress::More {}
        for _ in 0..ASSIST_STEPS * bytes.div_ceil(flush::STEP_BYTES) {
            if !self.is_compaction_behind() || self.maintain()? == Progress::Idle {
                break;
            }
        }
        Ok(())
    }

    fn step(&self, compactor: &mut Compactor) -> Result<Step, StoreFault> {
        if self.segments.remove_unused()? {
            return Ok(Step::Worked);
        }
        if let Some(rewrite) = compactor.rewrite.take() {
            compactor.rewrite_credit = compactor.rewrite_credit.saturating_sub(1);
            return self.continue_rewrite(compactor, rewrite);
        }
        if (compactor.sweep.is_some() || compactor.rewrite_credit == 0)
            && self.sweep(compactor) == Step::Worked
        {
            return Ok(Step::Worked);
        }
        match self.start_rewrite(compactor)? {
            Step::Idle => {
                compactor.rewrite_credit = 0;
                Ok(self.sweep(compactor))
            }
            step => Ok(step),
        }
    }

    /// Starts or advances the index sweep.
    fn sweep(&self, compactor: &mut Compactor) -> Step {
        let shared = &mut *self.write();
        if shared.compaction_guards > 0 {
            return Step::Idle;
        }
        let directory = &mut shared.directory;
        if compactor.sweep.is_none() && shared.swept < shared.compacted {
            shared.swept = shared.compacted;
            shared.live_bytes_before_sweep = directory.total.retained_bytes();
            shared.sweep_lag_bytes.get_or_insert(0);
            compactor.sweep = Some(Sweep::new(shared.compacted));
        }
        let Some(sweep) = &mut compactor.sweep else {
            return Step::Idle;
        };
        let mut dead = Vec::new();
        let on_drop = &mut |position| dead.push(position);
        let before = shared.index.footprint().bytes;
        shared.is_sweeping = !shared.index.sweep(sweep, SWEEP_KEYS, on_drop);
        directory.mark_dead(&mut dead);
        compactor.freed_bytes += before.saturating_sub(shared.index.footprint().bytes);
        if !shared.is_sweeping {
            compactor.sweep = None;
            if shared.swept == shared.compacted {
                shared.sweep_lag_bytes = None;
            }
        }
        compactor.rewrite_credit += 1;
        Step::Worked
    }

    fn start_rewrite(&self, compactor: &mut Compactor) -> Result<Step, StoreFault> {
        // While a guard holds up a sweep, only some of the dead records are known.
        let is_sweeping = compactor.sweep.is_some();
        if !is_sweeping {
            self.start_pass(compactor);
        }
        let segment_bytes = self.segments.segment_bytes;
        let is_behind = self.is_compaction_behind();
        let shared = self.read();
        let planner = plan::Planner::new(&shared.directory, segment_bytes, self.has_grown(&shared));
        let swept = shared.swept;
        let is_flushed = shared.flushed_compacted >= shared.swept;
        drop(shared);
        let plan = match &mut compactor.pass {
            Some(_) if is_sweeping => Plan::Done,
            None if is_sweeping => planner.next(KEEP_TOMBSTONES, None, is_behind),
            pass => planner.next(swept, pass.as_mut(), is_behind),
        };
        match plan {
            Plan::Done if is_sweeping => return Ok(Step::Idle),
            // Dead records may still be in the write buffer.
            Plan::Done if compactor.pass.is_some() && !is_flushed => {
                self.with_writer(|writer| self.flush_locked(writer))?;
            }
            Plan::Done => {
                let pass = compactor.pass.take();
                compactor.passed = pass.as_ref().map_or(compactor.passed, |pass| pass.until);
                self.write().reclaimed = pass.as_ref().map_or(swept, |pass| pass.until);
                return Ok(pass.map_or(Step::Idle, |_| Step::Worked));
            }
            Plan::Seal => drop(self.with_writer(|writer| self.seal(writer))?),
            Plan::Rewrite { inputs, horizon } => {
                if !self.needs_checkpoint() {
                    compactor.copied_bytes = 0;
                }
                let live_bytes: u64 = inputs.iter().map(|it| it.usage.live_bytes).sum();
                let mut needed = 2 * live_bytes;
                if live_bytes > 0 && inputs.iter().any(plan::is_streamed) {
                    needed += STREAMED_RESERVE_SEGMENTS * segment_bytes;
                }
                let free = self.setup.disk.free_bytes(&self.setup.snapshots);
                if compactor.copied_bytes >= COPIED_SEGMENTS_MAX * segment_bytes
                    || free.is_ok_and(|free| free < needed)
                {
                    compactor.stalls += u64::from(!self.needs_checkpoint());
                    return Ok(Step::Idle);
                }
                compactor.copied_bytes += live_bytes;
                compactor.rewrite = Some(SegmentRewrite::new(self, inputs, horizon));
                return Ok(Step::Worked);
            }
        }
        Ok(Step::Flushed)
    }

    /// Starts a pass if one was requested, or if the dead tombstones are worth it.
    fn start_pass(&self, compactor: &mut Compactor) {
        let shared = self.read();
        if compactor.requested.is_none() && self.force_reclaim.swap(false, Ordering::AcqRel) {
            compactor.requested = Some(shared.compacted);
        }
        if compactor.pass.is_none()
            && (compactor
                .requested
                .take_if(|it| *it <= shared.swept)
                .is_some()
                || compactor.last_horizon < shared.swept && plan::needs_pass(&shared.directory))
        {
            compactor.last_horizon = shared.swept;
            compactor.pass = Some(Pass::new(shared.swept));
        }
    }

    fn continue_rewrite(
        &self,
        compactor: &mut Compactor,
        mut rewrite: SegmentRewrite,
    ) -> Result<Step, StoreFault> {
        match rewrite.step(self) {
            Ok(Progress::More) => {
                compactor.rewrite = Some(rewrite);
                Ok(Step::Worked)
            }
            Ok(Progress::Idle) => {
                if let Some(pass) = &mut compactor.pass {
                    pass.advance();
                }
                rewrite.commit(self).map(|()| Step::Flushed)
            }
            // The store is unchanged, and a damaged segment is now marked for repair.
            Err(error) if error.is_disk_full() || error.is_damage() => {
                tracing::warn!(%error, "abandoned the rewrite of a segment");
                compactor.stalls += u64::from(error.is_disk_full());
                drop(rewrite);
                while self.segments.remove_unused()? {}
                Ok(Step::Idle)
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// No work is possible for now.
    Idle,
    Worked,
    /// The step waited for the writer lock.
    Flushed,
}

#[cfg(test)]
mod tests;
