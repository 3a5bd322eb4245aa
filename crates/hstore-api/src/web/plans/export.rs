//! `GET /export`: the keys of a prefix at one revision, as `hstore-cli export` writes them.
//!
//! Invariant: an import of the result leaves neither a lock without a holder, nor a permanent copy of
//! an expiring key. An error after the first page aborts the response.

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hstore_client::{Pages, Read};
use hstore_core::auth::Access;
use hstore_core::concurrency::is_contender;
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_plan::{PlanError, records, remaining_ttls};
use hstore_proto::status;
use hstore_term::escape;
use http_body::Frame;

use super::handlers::Caller;
use super::registry::Worker;
use crate::deadline::TIMEOUT_DEFAULT;
use crate::web::denial::require;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::stream_response;

pub(super) const LINES: &str = "application/x-ndjson";

pub(super) async fn export(ctx: RequestContext) -> HttpResult {
    let caller = Caller::of(&ctx)?;
    let prefix = ctx.params.bytes("prefix").unwrap_or_default();
    let keys = KeyRange::prefix(&prefix);
    require(&caller.auth, &caller.principal, Access::Read, &keys)?;
    let worker = caller.worker(&ctx, TIMEOUT_DEFAULT)?;
    let mut export = Export {
        pages: worker.client.pages(keys, Read::default(), None),
        worker,
        stripped_len: if ctx.params.flag("strip_prefix") {
            prefix.len()
        } else {
            0
        },
        is_empty: true,
    };
    let first = export.next().await?;
    let rest = stream::try_unfold(export, |mut export| async {
        let lines = export.next().await;
        let lines = lines.map_err(|problem| status::failure(problem.code, problem.detail))?;
        Ok(lines.map(|lines| (lines, export)))
    });
    let frames = stream::iter(first.map(Ok)).chain(rest).map_ok(Frame::data);
    Ok(stream_response(LINES, frames))
}

struct Export {
    worker: Worker,
    pages: Pages,
    stripped_len: usize,
    /// Whether no record has been written yet.
    is_empty: bool,
}

impl Export {
    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        let Some(mut page) = self.pages.next().await.map_err(PlanError::from)? else {
            return Ok(None);
        };
        page.pairs.retain(|it| !is_contender(&it.key, it.lease));
        let ttls = remaining_ttls(&self.worker.client, &page.pairs).await;
        let ttls = ttls.map_err(PlanError::from)?;
        let mut lines = Vec::new();
        for pair in &page.pairs {
            let key = &pair.key[self.stripped_len..];
            let ttl = ttls.get(&pair.lease).copied();
            if key.is_empty() && pair.key.ends_with(b"/") && pair.value.is_empty() {
                // The folder of the prefix itself, as in Consul.
                continue;
            }
            if key.is_empty() {
                let remedy = "Export the names with the prefix.";
                return Err(refusal(&pair.key, "it is empty without the prefix", remedy));
            } else if pair.lease != 0 && ttl.is_none() {
                let cause = "you may not read its lease, so a copy would never expire";
                let remedy = "Use hstore-cli export with --skip-leased or --no-ttl.";
                return Err(refusal(&pair.key, cause, remedy));
            }
            records::write(&mut lines, key, &pair.value, ttl);
            if std::mem::take(&mut self.is_empty) && records::may_look_encoded(key, &pair.value) {
                records::mark_as_text(&mut lines);
            }
        }
        Ok(Some(lines.into()))
    }
}

fn refusal(key: &[u8], cause: &str, remedy: &str) -> Problem {
    let key = escape::excerpt(&escape::bytes(key), 100);
    let cause = format!("cannot export the key {key}: {cause}");
    Problem::with_remedy(ErrorCode::InvalidArgument, cause, remedy)
}
