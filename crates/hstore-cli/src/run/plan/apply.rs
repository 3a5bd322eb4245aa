//! Writes the changes of a plan in as few guarded transactions as the server accepts.

use bytes::Bytes;
use futures::TryStreamExt as _;
use hstore_client::etcdserverpb::{PutRequest, TxnRequest};
use hstore_client::txn::{self, Relation, Target};
use hstore_client::{Error, ErrorCode, KeyRange};

use super::Differences;
use crate::failure::Failure;
use crate::report::{Action, Difference, PlanReport, Skip};
use crate::run::Context;
use crate::run::progress::Progress;
use crate::{render, text};

pub(super) const NOT_ATOMIC: &str = "the change needs several transactions, so readers may see \
     part of it; if it stops early, run the command again";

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
        let source = change.removal().map(|it| it.key);
        let keys = [&change.key].into_iter().chain(&source);
        let value_bytes = change.new.as_ref().map_or(0, |new| new.value.len());
        let bytes = keys
            .clone()
            .fold(value_bytes, |sum, key| sum + 2 * key.len() + OVERHEAD_BYTES);
        self.steps += 1;
        self.operations += keys.count();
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
    pub(super) result: Result<(), Failure>,
}

pub(super) async fn run(
    context: &Context,
    changes: Differences<'_>,
    planned: &PlanReport,
    sizes: Sizes,
) -> Applied {
    let mut writer = Writer {
        context,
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
    let Writer {
        report, revisions, ..
    } = writer;
    let result = result.map_err(|failure| match revisions.first().map(|it| it - 1) {
        None => failure,
        Some(previous) => Failure::Partial {
            summary: format!(
                "stopped after {} of {} changes since rev {previous}: {failure}",
                report.changes(),
                planned.changes()
            ),
            details: report.json(),
        },
    });
    Applied {
        report,
        revisions,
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
    /// The deletion of a moved key, which is never split from this write.
    removal: Option<Box<Step>>,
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
            removal: change.removal().map(|it| Box::new(Step::new(&it))),
        }
    }

    fn with_removal(&self) -> impl Iterator<Item = &Step> {
        [self].into_iter().chain(self.removal.as_deref())
    }
}

struct Writer<'a> {
    context: &'a Context,
    report: PlanReport,
    revisions: Vec<i64>,
    /// The steps that the server must accept before a part of the plan is written.
    unchecked: Vec<Step>,
    progress: Progress,
}

impl Writer<'_> {
    async fn write_all(&mut self, mut changes: Differences<'_>) -> Result<(), Failure> {
        let (mut steps, mut sizes) = (Vec::new(), Sizes::default());
        while let Some(change) = changes.try_next().await? {
            if change.skip.is_some() {
                self.report.skipped += 1;
                continue;
            }
            sizes.add(&change);
            if !sizes.fit_one_transaction() {
                self.write(&std::mem::take(&mut steps)).await?;
                sizes = Sizes::default();
                sizes.add(&change);
            }
            steps.push(Step::new(&change));
        }
        self.write(&steps).await
    }

    /// Writes `steps`. A refused transaction is halved until the cause is a single key.
    async fn write(&mut self, mut steps: &[Step]) -> Result<(), Failure> {
        let (Context { client, view, .. }, mut len) = (self.context, steps.len());
        while let Some(part) = steps.chunks(len.max(1)).next() {
            while !self.report.is_atomic
                && let Some(step) = self.unchecked.pop()
            {
                self.check(step).await?;
            }
            match client.txn(request(part)).await {
                Ok(response) if response.succeeded => {
                    self.record(part, response.header.map_or(0, |header| header.revision));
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
                    let skip =
                        lease_refusal(&error, part).ok_or_else(|| self.explain(error, &part[0]))?;
                    // The user may lack the permission for the key itself.
                    self.check(part[0].clone()).await?;
                    render::note(
                        view.format,
                        &format!("skipping {}: {}", view.text(&part[0].key), skip.reason()),
                    );
                    self.report.skipped += 1;
                }
            }
            steps = &steps[part.len()..];
        }
        Ok(())
    }

    /// Has the server check the size and the permissions of a step, under a guard that never holds.
    async fn check(&self, step: Step) -> Result<(), Failure> {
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
        for step in written.iter().flat_map(Step::with_removal) {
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
    for step in steps.iter().flat_map(Step::with_removal) {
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

fn is_too_large(error: &Error) -> bool {
    matches!(
        error.code(),
        ErrorCode::RequestTooLarge | ErrorCode::TooManyOperations
    )
}

/// Attaching a key to a lease needs write permission for the lease's other keys.
fn lease_refusal(error: &Error, steps: &[Step]) -> Option<Skip> {
    match error.code() {
        ErrorCode::LeaseNotFound => Some(Skip::LeaseEnded),
        ErrorCode::PermissionDenied if steps.iter().any(|it| it.lease != 0) => {
            Some(Skip::LeaseDenied)
        }
        _ => None,
    }
}
