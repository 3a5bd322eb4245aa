//! Converts the times in arguments to revisions, and prints each choice.

use hstore_client::v1::{FindRevisionRequest, SelectRevisionRequest};
use hstore_client::{ErrorCode, KeyRange, Read, Revision};
use hstore_term::timestamp::format_millis;

use super::Context;
use crate::args::{Consistency, Past};
use crate::failure::Failure;
use crate::render;

/// Returns the revision that was current at `past`.
pub(super) async fn revision(context: &Context, past: Past) -> Result<Revision, Failure> {
    find(context, past, SelectRevisionRequest::default()).await
}

/// Like [`revision`], but the cluster's running time must confirm the age of the result.
pub(super) async fn to_compact(context: &Context, past: Past) -> Result<Revision, Failure> {
    let request = SelectRevisionRequest {
        for_compaction: true,
        time: None,
    };
    find(context, past, request).await
}

/// Returns a revision as it is, the first one from a time on, or 0 for `None`.
pub(super) async fn boundary(context: &Context, past: Option<Past>) -> Result<Revision, Failure> {
    let just_before = match past {
        None => return Ok(Revision(0)),
        Some(Past::Revision(revision)) => return Ok(Revision(revision)),
        Some(Past::Time(time_ms)) => Past::Time(time_ms.saturating_sub(1)),
        Some(age) => age,
    };
    Ok(revision(context, just_before).await?.next())
}

/// Returns whether the history no longer has the state of `keys` at `past`.
pub(super) async fn is_compacted(context: &Context, keys: &KeyRange, past: Past) -> bool {
    let mut time = FindRevisionRequest::default();
    (time.time_ms, time.is_age) = match past {
        Past::Revision(revision) => {
            let read = Read {
                revision: Revision(revision),
                keys_only: true,
                ..Read::default()
            };
            let found = context.client.get(keys.start().clone(), read).await;
            return found.is_err_and(|it| it.code() == ErrorCode::Compacted);
        }
        Past::Time(time_ms) => (time_ms, false),
        Past::Age(age_ms) => (age_ms, true),
    };
    let request = SelectRevisionRequest {
        time: Some(time),
        for_compaction: false,
    };
    let found = context.client.select_revision(request).await;
    found.is_err_and(|it| it.code() == ErrorCode::Compacted)
}

pub(super) async fn read_options(
    context: &Context,
    Consistency { rev, serializable }: Consistency,
) -> Result<Read, Failure> {
    let time = Some(FindRevisionRequest {
        serializable,
        ..FindRevisionRequest::default()
    });
    let request = SelectRevisionRequest {
        time,
        for_compaction: false,
    };
    Ok(Read {
        revision: find(context, rev.unwrap_or(Past::Revision(0)), request).await?,
        serializable,
        keys_only: false,
    })
}

async fn find(
    context: &Context,
    past: Past,
    mut request: SelectRevisionRequest,
) -> Result<Revision, Failure> {
    let time = request.time.get_or_insert_default();
    (time.time_ms, time.is_age) = match past {
        Past::Revision(revision) => return Ok(Revision(revision)),
        Past::Time(time_ms) => (time_ms, false),
        Past::Age(age_ms) => (age_ms, true),
    };
    let found = match context.client.select_revision(request).await {
        Err(error) if error.code() == ErrorCode::Unsupported => {
            let message = "this cluster records no times; pass a revision, or upgrade every member";
            return Err(Failure::with_code(error.code(), message));
        }
        result => result?,
    };
    let written = match found.time_ms {
        0 => String::new(),
        time_ms => format!(", written at {}", format_millis(time_ms)),
    };
    let selects = if request.for_compaction && found.time_ms > 0 {
        "that time and the cluster's running time select"
    } else {
        "that time selects"
    };
    let note = format!("{selects} rev {}{written}", found.revision);
    render::note(context.view.format, &note);
    Ok(Revision(found.revision))
}
