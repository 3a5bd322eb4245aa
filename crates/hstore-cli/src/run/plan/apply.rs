//! Writes the changes of a plan in as few guarded transactions as the server accepts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, TryStreamExt as _};
use hstore_client::etcdserverpb::{PutRequest, TxnRequest};
use hstore_client::txn::{self, Relation, Target};
use hstore_client::{Error, ErrorCode, KeyRange, Revision};

use super::{Differences, existing};
use crate::failure::Failure;
use crate::report::{Action, Difference, PlanReport, Skip};
use crate::run::Context;
use crate::run::progress::Progress;
use crate::run::signals::Signals;
use crate::run::ttl::Leases;
use crate::{render, text};

pub(super) const NOT_ATOMIC: &str = "the change needs several transactions, so readers may see \
     part of it; if it stops early, run the command again";

const INTERRUPTED: &str = "interrupted; run the command again to finish it";
const OWN_LEASES: &str = "the new names of keys with a lease get leases of their own, which end \
     after the time that is left; renewing the original lease does not extend them";

/// The server's default limits.
const OPERATIONS_MAX: usize = 128;
const REQUEST_BYTES_MAX: usize = 1536 * 1024;
/// An upper bound on the encoding of a comparison and an operation, without their keys and value.
const OVERHEAD_BYTES: usize = 58;

/// The sizes of some changes.
#[derive(Default)]
pub(super) struct Sizes {
    steps: usize,
    operations: usize,
    bytes: usize,
    /// The largest step, and the one with the longest key, each after its size.
    extremes: [Option<(usize, Step)>; 2],
}

impl Sizes {
    pub(super) fn add(&mut self, change: &Difference) {
        if change.skip.is_some() {
            return;
        }
        let size = |it: &Difference| {
            it.new.as_ref().map_or(0, |new| new.value.len()) + 2 * it.key.len() + OVERHEAD_BYTES
        };
        let bytes = change.with_partner().map(size).sum();
        self.steps += 1;
        self.operations += change.with_partner().count();
        self.bytes += bytes;
        for (extreme, size) in self.extremes.iter_mut().zip([bytes, change.key.len()]) {
            if extreme.as_ref().is_none_or(|it| it.0 < size) {
                *extreme = Some((size, Step::new(change)));
            }
        }
    }

    pub(super) fn fit_one_transaction(&self) -> bool {
        self.steps <= 1 || self.operations <= OPERATIONS_MAX && self.bytes <= REQUEST_BYTES_MAX
    }
}

/// What was written, even if the plan has stopped early.
pub(super) struct Applied {
    pub(super) report: PlanReport,
    /// The revision of each transaction.
    pub(super) revisions: Vec<i64>,
    /// The number of skips that leave the plan incomplete.
    pub(super) missed: u64,
    /// Whether one more transaction may have been applied.
    pub(super) is_last_unknown: bool,
    pub(super) result: Result<(), Failure>,
}

pub(super) async fn run(
    context: &Context,
    changes: Differences<'_>,
    planned: &PlanReport,
    sizes: Sizes,
    skips_existing: bool,
    signals: &mut Signals,
) -> Applied {
    let mut writer = Writer {
        context,
        signals,
        skips_existing,
        copied_leases: BTreeMap::new(),
        shares_leases: None,
        missed: 0,
        is_last_unknown: false,
        report: PlanReport {
            is_atomic: planned.is_atomic,
            revision: planned.revision,
            ..PlanReport::default()
        },
        revisions: Vec::new(),
        unchecked: sizes
            .extremes
            .into_iter()
            .flatten()
            .map(|it| it.1)
            .collect(),
        progress: Progress::count(
            context.progress && !planned.is_atomic,
            planned.changes(),
            "keys",
        ),
    };
    let result = writer.write_all(changes).await;
    let report = writer.report;
    let result = result.map_err(|failure| {
        let Some(previous) = writer.revisions.first().map(|it| it - 1) else {
            return failure;
        };
        let done = report.changes();
        let total = planned.changes();
        let summary =
            format!("stopped after {done} of {total} changes since rev {previous}: {failure}");
        let details = report.json();
        match failure {
            Failure::Interrupted(_) => Failure::Interrupted(summary),
            _ => Failure::Partial { summary, details },
        }
    });
    Applied {
        report,
        revisions: writer.revisions,
        missed: writer.missed,
        is_last_unknown: writer.is_last_unknown,
        result,
    }
}

/// One write. It owns its bytes, because a slice of a response would keep a whole page in memory.
#[derive(Clone)]
struct Step {
    action: Action,
    key: Bytes,
    value: Option<Bytes>,
    lease: i64,
    /// The key's revision in the preview, or 0 if it did not exist.
    seen: i64,
    /// The other key of a move, which is never split from this write.
    partner: Option<Box<Step>>,
}

impl Step {
    fn new(change: &Difference) -> Step {
        Step {
            action: change.action(),
            key: Bytes::copy_from_slice(&change.key),
            value: change
                .new
                .as_ref()
                .map(|new| Bytes::copy_from_slice(&new.value)),
            lease: change.new.as_ref().map_or(0, |new| new.lease),
            seen: change.old.as_ref().map_or(0, |old| old.mod_revision.0),
            partner: change.partner.as_deref().map(Step::new).map(Box::new),
        }
    }

    fn with_partner(&self) -> impl Iterator<Item = &Step> {
        [self].into_iter().chain(self.partner.as_deref())
    }
}

struct Writer<'a> {
    context: &'a Context,
    /// A signal stops the plan between two transactions, so that the undo command is exact.
    signals: &'a mut Signals,
    skips_existing: bool,
    /// The leases of the sources, and those that were granted for their copies.
    copied_leases: BTreeMap<i64, i64>,
    /// Whether authentication is off, once that has been asked.
    shares_leases: Option<bool>,
    missed: u64,
    is_last_unknown: bool,
    report: PlanReport,
    revisions: Vec<i64>,
    /// The steps that the server must accept before a part of the plan is written.
    unchecked: Vec<Step>,
    progress: Progress,
}

impl Writer<'_> {
    async fn write_all(&mut self, mut changes: Differences<'_>) -> Result<(), Failure> {
        let mut steps = Vec::new();
        let mut sizes = Sizes::default();
        let mut leases = Leases::default();
        while let Some(mut change) = self
            .signals
            .interrupt(INTERRUPTED, changes.try_next())
            .await?
        {
            if change.skip.is_some() {
                self.report.skipped += change.with_partner().count() as u64;
                self.missed += change.with_partner().filter(|it| it.is_missed()).count() as u64;
                continue;
            }
            if let Some(new) = &mut change.new
                && new.lease != 0
                && new.key != change.key
            {
                new.lease = self.lease_for_copy(new.lease).await?;
            }
            if let Some((new, ttl)) = change.new.as_mut().zip(change.ttl) {
                new.lease = leases.of(&self.context.client, ttl).await?;
            }
            sizes.add(&change);
            if !sizes.fit_one_transaction() {
                self.write(std::mem::take(&mut steps)).await?;
                sizes = Sizes::default();
                leases = Leases::default();
                sizes.add(&change);
            }
            steps.push(Step::new(&change));
        }
        self.write(steps).await
    }

    /// Returns the lease under which a key of `lease` gets another name.
    async fn lease_for_copy(&mut self, lease: i64) -> Result<i64, Failure> {
        let client = &self.context.client;
        if self.shares_leases.is_none() {
            // etcd tells only root.
            self.shares_leases = Some(client.auth_status().await.is_ok_and(|it| !it.enabled));
        }
        if self.shares_leases == Some(true) {
            return Ok(lease);
        } else if let Some(copy) = self.copied_leases.get(&lease) {
            return Ok(*copy);
        }
        // The write reports a lease that has ended.
        let Some(source) = client.lease(lease, false).await? else {
            return Ok(lease);
        };
        let ttl = source.remaining.max(Duration::from_secs(1));
        let copy = client.grant_lease(ttl, None).await?.id;
        if self.copied_leases.is_empty() {
            render::note(self.context.view.format, OWN_LEASES);
        }
        self.copied_leases.insert(lease, copy);
        Ok(copy)
    }

    /// Writes `steps`. A refused transaction is halved until the cause is a single key.
    async fn write(&mut self, mut steps: Vec<Step>) -> Result<(), Failure> {
        let Context { client, view, .. } = self.context;
        let mut len = steps.len();
        while let Some(part) = steps.chunks(len.max(1)).next() {
            while !self.report.is_atomic
                && let Some(step) = self.unchecked.pop()
            {
                self.check(step).await?;
            }
            if self.signals.next().now_or_never().is_some() {
                return Err(Failure::interrupted(INTERRUPTED));
            }
            match client.txn(request(part)).await {
                Ok(response) if response.succeeded => {
                    self.record(part, response.header.map_or(0, |header| header.revision));
                }
                Ok(_) if self.skips_existing => {
                    let keys: Vec<_> = part.iter().map(|it| it.key.clone()).collect();
                    let found = existing(client, &keys, Revision(0)).await?;
                    steps.retain(|it| !found.contains(&it.key));
                    self.report.skipped += found.len() as u64;
                    continue;
                }
                Ok(_) => {
                    return Err(Failure::Conflict(
                        "another client has changed one of the keys; run the command again to see \
                         the new plan"
                            .to_owned(),
                    ));
                }
                Err(error)
                    if part.len() > 1
                        && (is_too_large(&error) || lease_refusal(&error, part).is_some()) =>
                {
                    if std::mem::take(&mut self.report.is_atomic) {
                        render::note(view.format, NOT_ATOMIC);
                    }
                    len = part.len() / 2;
                    continue;
                }
                Err(error) => {
                    self.is_last_unknown = !error.code().definitely_not_applied();
                    let skip =
                        lease_refusal(&error, part).ok_or_else(|| self.explain(error, &part[0]))?;
                    // The user may lack the permission for the key itself.
                    self.check(part[0].clone()).await?;
                    for (step, skip) in part[0].with_partner().zip([skip, Skip::Paired]) {
                        let key = view.text(&step.key);
                        render::note(view.format, &format!("skipping {key}: {}", skip.reason()));
                        self.report.skipped += 1;
                        self.missed += 1;
                    }
                }
            }
            let written = part.len();
            steps.drain(..written);
        }
        Ok(())
    }

    /// Has the server check the size and the permissions of a step, under a guard that never holds.
    async fn check(&self, mut step: Step) -> Result<(), Failure> {
        if let Some(partner) = &mut step.partner {
            partner.lease = 0;
        }
        let steps = [Step {
            seen: i64::MAX,
            lease: 0,
            ..step
        }];
        let checked = self.context.client.txn(request(&steps)).await;
        checked
            .map(drop)
            .map_err(|error| self.explain(error, &steps[0]))
    }

    fn record(&mut self, written: &[Step], revision: i64) {
        self.report.revision = revision;
        self.revisions.push(revision);
        for step in written.iter().flat_map(Step::with_partner) {
            self.report.count(step.action);
        }
        self.progress.set_position(self.report.changes());
    }

    fn explain(&self, error: Error, step: &Step) -> Failure {
        if !is_too_large(&error) {
            return error.into();
        }
        let key = text::excerpt(&self.context.view.text(&step.key), 200);
        Failure::with_code(error.code(), format!("{key}: {error}"))
    }
}

fn request(steps: &[Step]) -> TxnRequest {
    let mut request = TxnRequest::default();
    for step in steps.iter().flat_map(Step::with_partner) {
        let key = step.key.clone();
        request.compare.push(txn::compare(
            key.clone(),
            Relation::Equal,
            Target::ModRevision(step.seen),
        ));
        request.success.push(match step.value.clone() {
            Some(value) => txn::write(PutRequest {
                key,
                value,
                lease: step.lease,
                ..PutRequest::default()
            }),
            None => txn::delete(KeyRange::One(key)),
        });
    }
    request
}

pub(super) fn is_too_large(error: &Error) -> bool {
    matches!(
        error.code(),
        ErrorCode::RequestTooLarge | ErrorCode::TooManyOperations
    )
}

/// Attaching a key to a lease needs write permission for the lease's other keys.
fn lease_refusal(error: &Error, steps: &[Step]) -> Option<Skip> {
    match error.code() {
        ErrorCode::LeaseNotFound => Some(Skip::LeaseEnded),
        ErrorCode::PermissionDenied
            if steps
                .iter()
                .flat_map(Step::with_partner)
                .any(|it| it.lease != 0) =>
        {
            Some(Skip::LeaseDenied)
        }
        _ => None,
    }
}
