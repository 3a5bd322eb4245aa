//! Writes the differences of a plan in as few guarded transactions as the server accepts.

use bytes::Bytes;
use hstore_client::etcdserverpb::TxnRequest;
use hstore_client::txn::{self, Relation, Target};
use hstore_client::{ErrorCode, KeyRange, Revision};

use super::Differences;
use crate::failure::Failure;
use crate::render;
use crate::report::{Action, Difference, PlanReport};
use crate::run::Context;
use crate::run::progress::Progress;

pub(super) const NOT_ATOMIC: &str = "the change needs several transactions, so readers may see \
     part of it; if it stops early, run the command again";

/// The server's default limits.
const OPERATIONS_MAX: usize = 128;
const REQUEST_BYTES_MAX: usize = 1536 * 1024;
/// An upper bound on the encoding of a comparison and an operation, without their keys and value.
const OVERHEAD_BYTES: usize = 48;

pub(super) fn request_bytes(difference: &Difference) -> usize {
    let value_bytes = difference.new.as_ref().map_or(0, |new| new.value.len());
    2 * difference.key.len() + value_bytes + OVERHEAD_BYTES
}

pub(super) fn fits(operations: usize, bytes: usize) -> bool {
    operations <= 1 || operations <= OPERATIONS_MAX && bytes <= REQUEST_BYTES_MAX
}

/// Returns what was written, and the revision before the first write.
pub(super) async fn run(
    context: &Context,
    differences: Differences<'_>,
    planned: &PlanReport,
) -> Result<(PlanReport, Revision), Failure> {
    let mut writer = Writer {
        context,
        report: PlanReport {
            created: 0,
            updated: 0,
            deleted: 0,
            ..*planned
        },
        previous: None,
        progress: Progress::count(
            context.progress && !planned.is_atomic,
            planned.changes(),
            "keys",
        ),
    };
    let result = writer.write_all(differences).await;
    let report = writer.report;
    match (result, writer.previous) {
        (Ok(()), previous) => Ok((report, previous.unwrap_or(Revision(report.revision)))),
        (Err(failure), None) => Err(failure),
        (Err(failure), Some(previous)) => Err(Failure::Partial {
            summary: format!(
                "stopped after {} of {} changes since rev {previous}: {failure}",
                report.changes(),
                planned.changes()
            ),
            details: report.json(),
        }),
    }
}

/// One write. It owns its bytes, because a slice of a response would keep a whole page in memory.
struct Step {
    action: Action,
    key: Bytes,
    value: Option<Bytes>,
    /// The key's revision in the preview, or 0 if it did not exist.
    seen: i64,
}

struct Writer<'a> {
    context: &'a Context,
    report: PlanReport,
    previous: Option<Revision>,
    progress: Progress,
}

impl Writer<'_> {
    async fn write_all(&mut self, mut differences: Differences<'_>) -> Result<(), Failure> {
        let (mut steps, mut bytes) = (Vec::new(), 0);
        while let Some(difference) = differences.next().await? {
            let (action, added) = (difference.action(), request_bytes(&difference));
            if action == Action::Skip {
                continue;
            }
            if !fits(steps.len() + 1, bytes + added) {
                self.write(&std::mem::take(&mut steps)).await?;
                bytes = 0;
            }
            bytes += added;
            steps.push(Step {
                action,
                key: Bytes::copy_from_slice(&difference.key),
                value: difference.new.map(|new| Bytes::copy_from_slice(&new.value)),
                seen: difference.old.map_or(0, |old| old.mod_revision.0),
            });
        }
        self.write(&steps).await
    }

    /// Writes `steps`, in smaller parts if the server has lower limits than the default.
    async fn write(&mut self, mut steps: &[Step]) -> Result<(), Failure> {
        let (Context { client, view, .. }, mut len) = (self.context, steps.len());
        while let Some(part) = steps.chunks(len.max(1)).next() {
            let response = match client.txn(request(part)).await {
                Err(error) if is_too_large(error.code()) && part.len() > 1 => {
                    if std::mem::take(&mut self.report.is_atomic) {
                        render::note(view.format, NOT_ATOMIC);
                    }
                    len = part.len() / 2;
                    continue;
                }
                Err(error) if is_too_large(error.code()) => {
                    let message = format!("{}: {error}", view.text(&part[0].key));
                    return Err(Failure::with_code(error.code(), message));
                }
                result => result?,
            };
            if !response.succeeded {
                return Err(Failure::Conflict(
                    "another client has changed one of the keys; run the command again to see the \
                     new plan"
                        .to_owned(),
                ));
            }
            self.report.revision = response.header.map_or(0, |header| header.revision);
            self.previous
                .get_or_insert(Revision(self.report.revision - 1));
            for step in part {
                self.report.count(step.action);
            }
            self.progress.set_position(self.report.changes());
            steps = &steps[part.len()..];
        }
        Ok(())
    }
}

fn request(steps: &[Step]) -> TxnRequest {
    let mut request = TxnRequest::default();
    for Step {
        key, value, seen, ..
    } in steps
    {
        let is_unchanged = txn::compare(key.clone(), Relation::Equal, Target::ModRevision(*seen));
        request.compare.push(is_unchanged);
        request.success.push(match value {
            Some(value) => txn::put(key.clone(), value.clone()),
            None => txn::delete(KeyRange::One(key.clone())),
        });
    }
    request
}

fn is_too_large(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::RequestTooLarge | ErrorCode::TooManyOperations
    )
}
