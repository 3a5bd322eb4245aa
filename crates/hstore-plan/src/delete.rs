//! Deletes a prefix.
//!
//! Invariant: the delete is one transaction, which fails if a key was written after the preview.

use hstore_client::etcdserverpb::response_op::Response;
use hstore_client::etcdserverpb::{Compare, TxnRequest};
use hstore_client::txn::{self, Relation, Target};
use hstore_client::{Client, KeyRange};

use crate::error::PlanError;
use crate::report::PlanReport;
use crate::write::Written;

pub(crate) async fn write(client: &Client, keys: &KeyRange, planned: &PlanReport) -> Written {
    let is_unchanged = Compare {
        range_end: match keys {
            KeyRange::One(_) => bytes::Bytes::new(),
            KeyRange::Span { end, .. } => end.clone(),
            KeyRange::From(_) => "\0".into(),
        },
        ..txn::compare(
            keys.start().clone(),
            Relation::Less,
            Target::ModRevision(planned.revision + 1),
        )
    };
    let request = TxnRequest {
        compare: vec![is_unchanged],
        success: vec![txn::delete(keys.clone())],
        failure: Vec::new(),
    };
    let mut written = Written::new(planned);
    match client.txn(request).await {
        Ok(mut response) if response.succeeded => {
            let result = response.responses.pop().and_then(|it| it.response);
            if let Some(Response::ResponseDeleteRange(range)) = result
                && range.deleted > 0
            {
                written.report.deleted = range.deleted as u64;
                written.report.revision = response.header.map_or(0, |header| header.revision);
                written.revisions.push(written.report.revision);
            }
        }
        Ok(_) => written.error = Some(PlanError::Conflict),
        Err(error) => {
            written.is_last_unknown = !error.code().definitely_not_applied();
            written.error = Some(error.into());
        }
    }
    written
}
