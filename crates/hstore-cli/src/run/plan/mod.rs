//! Previews and writes a set of changes, for `revert`, `cp`, `mv`, and `import` with `--sync` or
//! `--if-absent`.
//!
//! Invariants:
//! - The preview and the writes come from the same revision. A key that changed later is not written.
//! - A key never leaves its lease, except by a move, or by undoing the write that gave it that lease.
//! - With authentication, a key joins only a lease that it has had. Renewing needs write permission
//!   for all keys of a lease, so any other name could stop the lease's owner.
//! - The key of a lock is never written. It would block the queue for a client that no longer waits.
//! - A plan that is incomplete fails, and prints how to undo what it has written.

mod apply;
mod compare;

use std::io::Write as _;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, ErrorCode, KeyRange, Read, Revision};
use hstore_core::concurrency::is_contender;
use hstore_term::output::eprint_line;
use hstore_term::prompt::{Consent, Scope};

use self::apply::{Applied, Sizes};
pub(super) use self::compare::{
    Differences, LOOKUP_KEYS_MAX, Pairs, converge, differences, existing, join, keep_expiry,
    rebase, stored, with_current,
};
use super::signals::Signals;
use super::{Context, output, undo};
use crate::args::PlanOptions;
use crate::failure::Failure;
use crate::render::{self, View};
use crate::report::{Data, Difference, PlanReport, Skip};
use crate::text;

/// The number of keys that a prompt lists, and of skipped keys that are named.
const LISTED_MAX: u64 = 20;

/// The number of leases that are looked up at a time. Each holds its key's values in memory.
const LOOKUPS_MAX: usize = 16;

pub(super) struct Plan<'a> {
    /// The keys that may be written: single keys or prefixes, which do not overlap.
    pub(super) ranges: &'a [KeyRange],
    /// Returns the changes to the state at a revision, which must be the same each time.
    pub(super) changes: &'a dyn Fn(Revision) -> Differences<'a>,
    pub(super) options: PlanOptions,
    /// For an undo, the revision that it returns to.
    pub(super) undoes_to: Option<Revision>,
    /// Whether the plan only creates keys, and skips one that appears meanwhile instead of stopping.
    pub(super) skips_existing: bool,
}

impl Plan<'_> {
    pub(super) async fn run(&self, context: &Context) -> Result<Data, Failure> {
        let client = &context.client;
        suggest_prefix(context, &self.ranges[0]);
        let (cluster_id, cluster) = context.cluster().await?;
        let base = client
            .get(self.ranges[0].start().clone(), Read::default())
            .await?
            .revision;
        let changes = || {
            (self.changes)(base)
                .map_ok(|it| check_leases(client, it))
                .try_buffered(LOOKUPS_MAX)
                .boxed_local()
        };
        let asks = Consent::of(Scope::Named, self.options.yes, context.can_ask) == Consent::Ask;
        let mut report = PlanReport {
            is_dry_run: self.options.dry_run,
            revision: base.0,
            ..PlanReport::default()
        };
        let mut preview = changes();
        let mut sizes = Sizes::default();
        let mut missed = 0;
        let mut overwritten = Vec::new();
        while let Some(change) = preview.try_next().await? {
            sizes.add(&change);
            for difference in change.with_partner() {
                report.count(difference.action());
                missed += u64::from(difference.is_missed());
                if matches!(difference.skip, Some(Skip::WrittenAgain | Skip::Paired))
                    && missed <= LISTED_MAX
                {
                    overwritten.push(Bytes::copy_from_slice(&difference.key));
                }
                self.show(context.view, difference, &report, asks)?;
            }
        }
        if let Some(to) = self.undoes_to.filter(|_| missed <= LISTED_MAX) {
            undo::print_for_skipped(context, cluster_id, overwritten, to);
        }
        report.is_atomic = sizes.fit_one_transaction();
        if !report.is_atomic {
            render::note(context.view.format, apply::NOT_ATOMIC);
        }
        if self.options.dry_run {
            return Ok(Data::Planned(report));
        } else if report.changes() == 0 {
            return outcome(report, missed);
        }
        if asks
            && !super::confirm(&format!(
                "Apply this ({}) to {cluster}?",
                report.counts(false)
            ))
            .await?
        {
            return Err(Failure::interrupted("canceled; no keys were changed"));
        }
        let mut signals = Signals::listen()?;
        let applied = apply::run(
            context,
            changes(),
            &report,
            sizes,
            self.skips_existing,
            &mut signals,
        )
        .await;
        let Applied { report, .. } = applied;
        undo::print_for_plan(
            context,
            cluster_id,
            self.ranges,
            &applied.revisions,
            report.deleted,
        )
        .await;
        if applied.is_last_unknown {
            let to = applied
                .revisions
                .first()
                .map_or(base, |it| Revision(it - 1));
            undo::print_for_unknown(context, cluster_id, self.ranges, to);
        }
        applied.result?;
        outcome(report, applied.missed)
    }

    /// Shows the last difference that `report` counts.
    fn show(
        &self,
        view: View,
        difference: &Difference,
        report: &PlanReport,
        asks: bool,
    ) -> Result<(), Failure> {
        if self.options.dry_run {
            let mut out = output();
            if self.options.diff && difference.skip.is_none() {
                render::diff(
                    &mut out,
                    view,
                    difference,
                    &[format!("rev {}", report.revision), "planned".to_owned()],
                )?;
            } else {
                render::planned(&mut out, view, difference)?;
            }
            return Ok(out.flush()?);
        }
        let key = view.text(&difference.key);
        match (
            difference.skip,
            difference.skip.map_or(report.changes(), |_| report.skipped),
        ) {
            (None, _) if !asks => {}
            (None, ..=LISTED_MAX) => eprint_line(format!("{}  {key}", difference.action().name())),
            (Some(skip), ..=LISTED_MAX) => {
                render::note(view.format, &format!("skipping {key}: {}", skip.reason()));
            }
            (_, count) if count == LISTED_MAX + 1 => {
                render::note(view.format, "--dry-run lists the other keys");
            }
            _ => {}
        }
        Ok(())
    }
}

fn outcome(report: PlanReport, missed: u64) -> Result<Data, Failure> {
    if missed == 0 {
        return Ok(Data::Planned(report));
    }
    Err(Failure::Partial {
        summary: format!(
            "{} could not be changed: {}",
            text::count(missed, "key"),
            report.summary()
        ),
        details: report.json(),
    })
}

/// Completes the skips of a change, which then apply to both keys of a move.
async fn check_leases(client: &Client, mut change: Difference) -> Result<Difference, Failure> {
    let mut partner = change.partner.take();
    for difference in [&mut change].into_iter().chain(partner.as_deref_mut()) {
        difference.skip = skip_for_lease(client, difference).await?;
    }
    if let Some(partner) = &mut partner
        && change.skip.or(partner.skip).is_some()
    {
        change.skip.get_or_insert(Skip::Paired);
        partner.skip.get_or_insert(Skip::Paired);
    }
    Ok(Difference { partner, ..change })
}

async fn skip_for_lease(client: &Client, change: &Difference) -> Result<Option<Skip>, Failure> {
    let mut pairs = change.old.iter().chain(&change.new);
    let lease = change.new.as_ref().map_or(0, |it| it.lease);
    if pairs.any(|it| is_contender(&it.key, it.lease)) {
        return Ok(Some(Skip::Lock));
    } else if lease == 0 || change.skip.is_some() {
        return Ok(change.skip);
    }
    Ok(match client.lease(lease, false).await {
        Err(error) if error.code() == ErrorCode::PermissionDenied => Some(Skip::LeaseDenied),
        found => found?.is_none().then_some(Skip::LeaseEnded),
    })
}

/// Fails if a key is in two of the ranges, which are single keys or prefixes.
pub(super) fn require_disjoint(ranges: &[KeyRange]) -> Result<(), Failure> {
    if ranges.iter().any(|range| {
        ranges
            .iter()
            .filter(|it| it.contains(range.start()))
            .count()
            > 1
    }) {
        return Err(Failure::usage(
            "the keys overlap; choose names that differ, and no prefix that starts with another",
        ));
    }
    Ok(())
}

/// Without the flag, a prefix would seem to have no differences.
pub(super) fn suggest_prefix(context: &Context, keys: &KeyRange) {
    if keys.is_one() && keys.start().ends_with(b"/") {
        render::note(
            context.view.format,
            "this is one key; for the keys under it, pass --prefix",
        );
    }
}
