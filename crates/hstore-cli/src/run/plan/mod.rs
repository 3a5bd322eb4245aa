//! Previews and writes a set of changes, for `revert`, `cp`, `mv` and `import --sync`.
//!
//! Invariants:
//! - The preview and the writes come from the same revision. A key that changed later is not written.
//! - A key is written with the lease that it had, or not at all.
//! - The key of a lock is never written. It would block the queue for a client that no longer waits.

mod apply;
mod compare;

use std::io::Write as _;

use futures::{StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, ErrorCode, KeyRange, Read, Revision};
use hstore_core::concurrency::is_contender;
use hstore_term::output::eprint_line;

use self::apply::{Applied, Sizes};
pub(super) use self::compare::{Differences, Pairs, converge, differences, rebase, stored};
use super::{Context, output, undo};
use crate::args::PlanOptions;
use crate::failure::Failure;
use crate::input::confirm;
use crate::render::{self, View};
use crate::report::{Data, Difference, PlanReport, Skip};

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
                .map_ok(|it| check_lease(client, it))
                .try_buffered(LOOKUPS_MAX)
                .boxed_local()
        };
        let asks = context.interactive && !self.options.yes;
        let mut report = PlanReport {
            is_dry_run: self.options.dry_run,
            revision: base.0,
            ..PlanReport::default()
        };
        let (mut preview, mut sizes) = (changes(), Sizes::default());
        while let Some(change) = preview.try_next().await? {
            sizes.add(&change);
            for difference in [&change].into_iter().chain(&change.removal()) {
                report.count(difference.action());
                self.show(context.view, difference, &report, asks)?;
            }
        }
        report.is_atomic = sizes.fit_one_transaction();
        if !report.is_atomic {
            render::note(context.view.format, apply::NOT_ATOMIC);
        }
        if self.options.dry_run || report.changes() == 0 {
            return Ok(Data::Planned(report));
        }
        if asks
            && !confirm(&format!(
                "Apply this ({}) to {cluster}?",
                report.counts(false)
            ))
            .await?
        {
            return Err(Failure::interrupted("canceled; no keys were changed"));
        }
        let Applied {
            report,
            revisions,
            result,
        } = apply::run(context, changes(), &report, sizes).await;
        undo::print_for_plan(context, cluster_id, self.ranges, &revisions, report.deleted).await;
        result.map(|()| Data::Planned(report))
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

async fn check_lease(client: &Client, mut change: Difference) -> Result<Difference, Failure> {
    let lease = change.new.as_ref().map_or(0, |it| it.lease);
    if change
        .old
        .iter()
        .chain(&change.new)
        .any(|it| is_contender(&it.key, it.lease))
    {
        change.skip = Some(Skip::Lock);
    } else if lease != 0 && change.skip.is_none() {
        change.skip = match client.lease(lease, false).await {
            Err(error) if error.code() == ErrorCode::PermissionDenied => Some(Skip::LeaseDenied),
            found => found?.is_none().then_some(Skip::LeaseEnded),
        };
    }
    Ok(change)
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
