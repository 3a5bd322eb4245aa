//! Converts the times in arguments to revisions.

use hstore_client::v1::FindRevisionRequest;
use hstore_client::{Client, ErrorCode, Read, Revision};

use crate::args::{Consistency, Past};
use crate::failure::Failure;

/// Returns the revision that was current at `past`.
pub(super) async fn revision(client: &Client, past: Past) -> Result<Revision, Failure> {
    find(client, past, false).await
}

/// Returns a revision as it is, the first one from a time on, or 0 for `None`.
pub(super) async fn boundary(client: &Client, past: Option<Past>) -> Result<Revision, Failure> {
    Ok(match past {
        None => Revision(0),
        Some(Past::Revision(revision)) => Revision(revision),
        Some(Past::Time(time_ms)) => revision(client, Past::Time(time_ms.saturating_sub(1)))
            .await?
            .next(),
        Some(time) => revision(client, time).await?.next(),
    })
}

pub(super) async fn read_options(
    client: &Client,
    Consistency { rev, serializable }: Consistency,
) -> Result<Read, Failure> {
    let revision = find(client, rev.unwrap_or(Past::Revision(0)), serializable).await?;
    Ok(Read {
        revision,
        serializable,
        keys_only: false,
    })
}

async fn find(client: &Client, past: Past, serializable: bool) -> Result<Revision, Failure> {
    let (time_ms, is_age) = match past {
        Past::Revision(revision) => return Ok(Revision(revision)),
        Past::Time(time_ms) => (time_ms, false),
        Past::Age(age_ms) => (age_ms, true),
    };
    match client
        .find_revision(FindRevisionRequest {
            time_ms,
            is_age,
            serializable,
        })
        .await
    {
        Err(error) if error.code() == ErrorCode::Unsupported => Err(Failure::with_code(
            error.code(),
            "this cluster records no times; pass a revision, or upgrade every member",
        )),
        result => Ok(result?),
    }
}
