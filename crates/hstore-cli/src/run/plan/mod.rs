//! Brings a range of keys to a desired state, for `revert` and `import --sync`.
//!
//! Invariants:
//! - The preview and the writes come from the same revision. A key that changed later is not written.
//! - A key with a lease, in either state, belongs to a running program and is not written.

mod apply;
mod compare;

use std::io::Write as _;

use hstore_client::{KeyRange, Read};
use hstore_term::output::eprint_line;

pub(super) use self::compare::{Differences, Pairs, stored};
use super::{Context, output, undo};
use crate::failure::Failure;
use crate::input::confirm;
use crate::render;
use crate::report::{Action, Data, PlanReport};

/// The number of keys that a prompt lists, and of skipped keys that are named.
const LISTED_MAX: u64 = 20;

pub(super) struct Plan<'a> {
    pub(super) keys: KeyRange,
    /// Reads the desired state, which must be the same each time.
    pub(super) desired: &'a dyn Fn() -> Pairs<'a>,
    pub(super) is_dry_run: bool,
    pub(super) is_confirmed: bool,
}

impl Plan<'_> {
    pub(super) async fn run(&self, context: &Context) -> Result<Data, Failure> {
        let client = &context.client;
        suggest_prefix(context, &self.keys);
        let (cluster_id, cluster) = context.cluster().await?;
        let base = client
            .get(self.keys.start().clone(), Read::default())
            .await?
            .revision;
        let differences = || Differences::new(stored(client, &self.keys, base), (self.desired)());
        let asks = context.interactive && !self.is_confirmed;
        let mut report = self.preview(context, differences(), asks).await?;
        report.revision = base.0;
        if self.is_dry_run || report.changes() == 0 {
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
        let (report, previous) = apply::run(context, differences(), &report).await?;
        undo::print_command(context, cluster_id, &self.keys, previous);
        Ok(Data::Planned(report))
    }

    async fn preview(
        &self,
        context: &Context,
        mut differences: Differences<'_>,
        asks: bool,
    ) -> Result<PlanReport, Failure> {
        let (view, mut bytes) = (context.view, 0);
        let mut report = PlanReport {
            is_dry_run: self.is_dry_run,
            ..PlanReport::default()
        };
        while let Some(difference) = differences.next().await? {
            let (action, key) = (difference.action(), view.text(&difference.key));
            report.count(action);
            if action != Action::Skip {
                bytes += apply::request_bytes(&difference);
            }
            let (count, line) = match action {
                _ if self.is_dry_run => {
                    let mut out = output();
                    render::planned(&mut out, view, &difference)?;
                    out.flush()?;
                    continue;
                }
                Action::Skip => (
                    report.skipped,
                    format!("skipping {key}, which has or had a lease"),
                ),
                _ if asks => (report.changes(), format!("{}  {key}", action.name())),
                _ => continue,
            };
            if count == LISTED_MAX + 1 {
                render::note(view.format, "--dry-run lists the other keys");
            } else if count <= LISTED_MAX && action == Action::Skip {
                render::note(view.format, &line);
            } else if count <= LISTED_MAX {
                eprint_line(line);
            }
        }
        report.is_atomic = apply::fits(report.changes() as usize, bytes);
        if !report.is_atomic {
            render::note(view.format, apply::NOT_ATOMIC);
        }
        Ok(report)
    }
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
