//! Shows, confirms and applies a plan, for `revert`, `cp`, `mv`, and `import` with `--sync` or
//! `--if-absent`.
//!
//! Invariant: a plan that is incomplete fails, and prints how to undo what it has written.

use std::io::Write as _;

use bytes::Bytes;
use hstore_client::KeyRange;
use hstore_core::id::ClusterId;
use hstore_plan::{
    Applied, Difference, Event, Operation, Plan, PlanError, PlanReport, Revert, Skip,
};
use hstore_term::output::eprint_line;
use hstore_term::prompt::{Consent, Scope};

use super::progress::Progress;
use super::signals::Signals;
use super::{Context, output, undo};
use crate::args::PlanOptions;
use crate::failure::Failure;
use crate::render::{self, View};
use crate::report::Data;
use crate::text;

/// The number of keys that a prompt lists, and of skipped keys that are named.
const LISTED_MAX: u64 = 20;

const NOT_ATOMIC: &str = "the change needs several transactions, so readers may see part of it; \
     if it stops early, run the command again";

/// Runs `operation`. `check` may refuse each of its differences before anything is written.
pub(super) async fn run(
    context: &Context,
    operation: Operation,
    options: PlanOptions,
    check: impl Fn(&Difference) -> Result<(), Failure>,
) -> Result<Data, Failure> {
    let view = context.view;
    suggest_prefix(context, &operation.read_ranges()[0]);
    let (cluster_id, cluster) = context.cluster().await?;
    let asks = Consent::of(Scope::Named, options.yes, context.can_ask) == Consent::Ask;
    let ranges = operation.ranges().to_vec();
    let undoes_to = match &operation {
        Operation::Revert(revert) => revert.until.map(|_| revert.to),
        _ => None,
    };
    let mut overwritten = Vec::new();
    let visit = |difference: &Difference, report: &PlanReport| {
        check(difference)?;
        if matches!(difference.skip, Some(Skip::WrittenAgain | Skip::Paired))
            && report.missed <= LISTED_MAX
        {
            overwritten.push(KeyRange::One(Bytes::copy_from_slice(&difference.key)));
        }
        if options.dry_run {
            return print(view, difference, report, options.diff);
        }
        list(view, difference, report, asks);
        Ok(())
    };
    let plan = Plan::preview(&context.client, operation, visit).await?;
    let report = PlanReport {
        is_dry_run: options.dry_run,
        ..plan.report()
    };
    if let Some(to) = undoes_to.filter(|_| report.missed <= LISTED_MAX && !overwritten.is_empty()) {
        let purpose = "to revert the skipped keys too, and lose their later values";
        undo::print_revert(
            context,
            purpose,
            cluster_id,
            &Revert::since(overwritten, to),
        );
    }
    if !report.is_atomic {
        render::note(view.format, NOT_ATOMIC);
    }
    if options.dry_run {
        return Ok(Data::Planned(report));
    } else if report.changes() == 0 {
        return outcome(report);
    }
    let question = format!("Apply this ({}) to {cluster}?", report.counts(false));
    if asks && !super::confirm(&question).await? {
        return Err(Failure::interrupted("canceled; no keys were changed"));
    }
    apply(context, cluster_id, plan, ranges).await
}

async fn apply(
    context: &Context,
    cluster: ClusterId,
    plan: Plan,
    ranges: Vec<KeyRange>,
) -> Result<Data, Failure> {
    let view = context.view;
    let planned = plan.report();
    let is_visible = context.progress && !planned.is_atomic;
    let progress = Progress::count(is_visible, planned.changes(), "keys");
    let on_event = move |event: Event<'_>| match event {
        Event::Progress(report) => progress.set_position(report.changes()),
        Event::NotAtomic => render::note(view.format, NOT_ATOMIC),
        Event::OwnLeases => render::note(view.format, Event::OWN_LEASES),
        Event::Skipped(key, skip) => note_skip(view, key, skip),
    };
    let mut signals = Signals::listen()?;
    let stop = async { _ = signals.next().await };
    let applied = plan.apply(&context.client, stop, on_event).await;
    if let Some(undo) = &applied.undo {
        undo::print(context, cluster, undo);
    }
    if let Some(to) = applied.unknown_since {
        let purpose = "one more transaction may have been applied; run the command again to finish \
                       it, or revert all writes since its start";
        undo::print_revert(context, purpose, cluster, &Revert::since(ranges, to));
    }
    if let Some(note) = applied.left_behind_note() {
        render::note(view.format, &note);
    }
    finish(applied, planned.changes())
}

fn finish(applied: Applied, total: u64) -> Result<Data, Failure> {
    let Applied { report, .. } = applied;
    let Some(error) = applied.error else {
        return outcome(report);
    };
    let Some(previous) = applied.undo.map(|it| it.revert.to) else {
        return Err(error.into());
    };
    let done = report.changes();
    let summary = format!("stopped after {done} of {total} changes since rev {previous}: {error}");
    let details = report.json();
    Err(match error {
        PlanError::Interrupted => Failure::Interrupted(summary),
        _ => Failure::Partial { summary, details },
    })
}

/// Prints a difference of a dry run.
fn print(
    view: View,
    difference: &Difference,
    report: &PlanReport,
    shows_diff: bool,
) -> Result<(), Failure> {
    let mut out = output();
    if shows_diff && difference.skip.is_none() {
        let labels = [format!("rev {}", report.revision), "planned".to_owned()];
        render::diff(&mut out, view, difference, &labels)?;
    } else {
        render::planned(&mut out, view, difference)?;
    }
    Ok(out.flush()?)
}

/// Lists the last difference that `report` counts, if it is one of the first.
fn list(view: View, difference: &Difference, report: &PlanReport, asks: bool) {
    let count = difference.skip.map_or(report.changes(), |_| report.skipped);
    match (difference.skip, count) {
        (None, _) if !asks => {}
        (None, ..=LISTED_MAX) => {
            let key = view.text(&difference.key);
            eprint_line(format!("{}  {key}", difference.action().name()));
        }
        (Some(skip), ..=LISTED_MAX) => note_skip(view, &difference.key, skip),
        _ if count == LISTED_MAX + 1 => render::note(view.format, "--dry-run lists the other keys"),
        _ => {}
    }
}

fn note_skip(view: View, key: &[u8], skip: Skip) {
    let note = format!("skipping {}: {}", view.text(key), skip.reason());
    render::note(view.format, &note);
}

fn outcome(report: PlanReport) -> Result<Data, Failure> {
    if report.missed == 0 {
        return Ok(Data::Planned(report));
    }
    Err(Failure::Partial {
        summary: format!(
            "{} could not be changed: {}",
            text::count(report.missed, "key"),
            report.summary()
        ),
        details: report.json(),
    })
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
