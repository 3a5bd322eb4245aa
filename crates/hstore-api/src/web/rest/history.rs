//! `GET /history/{key}`: the retained records of one key, newest first.
//!
//! Invariant: records are fetched one page at a time, and pages shrink when records are large.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_node::Node;
use hstore_proto::hstore::v1::{HistoryRecord, HistoryRequest, HistoryResponse, Stamp};
use hstore_term::timestamp;
use hyper::body::Frame;
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::Status;

use super::base64_kv::path_key;
use super::entry::set_bytes;
use super::read::{await_revision, set_revision};
use crate::services::revisions::stamps;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::{JSON, list_response};
use crate::web::service::{HISTORY, LocalService};

/// The default of the `limit` parameter.
const RECORDS_DEFAULT: u64 = 100;

/// Records in the first page, which is small because their size is not yet known.
const PAGE_FIRST: u64 = 1;
const PAGE_MAX: u64 = 256;
const STAMPS_TIMEOUT: Duration = Duration::from_secs(10);

/// Target limit on the total value size of a page.
const PAGE_BYTES: usize = 1024 * 1024;

pub(super) async fn history(ctx: RequestContext) -> HttpResult {
    await_revision(&ctx).await?;
    let limit = match ctx.params.number("limit") {
        None | Some(0) => RECORDS_DEFAULT,
        Some(limit) => limit.unsigned_abs(),
    };
    let mut pager = HistoryPager {
        service: ctx.service.clone(),
        key: path_key(&ctx)?,
        node: ctx.node().clone(),
        stamps: Vec::new(),
        before: ctx.params.number("before").unwrap_or_default(),
        remaining: limit,
        page_size: PAGE_FIRST,
    };
    let first = pager.next().await?;
    let revision = first.revision;
    let preamble = render_preamble(&path_key(&ctx)?, &first);
    let opening = Frame::data(render_page(&first, Some(preamble), &pager));
    let rest = stream::try_unfold(pager, async |mut pager| {
        if pager.remaining == 0 {
            return Ok(None);
        }
        // Abort so that the client cannot mistake a partial response for a complete one.
        let page = pager
            .next()
            .await
            .map_err(|problem| Status::aborted(problem.detail))?;
        Ok(Some((Frame::data(render_page(&page, None, &pager)), pager)))
    });
    let chunks = stream::iter([Ok(opening)]).chain(rest);
    let mut response = list_response(JSON, chunks);
    set_revision(response.headers_mut(), revision);
    Ok(response)
}

struct HistoryPager {
    service: LocalService,
    node: Node,
    /// Those of the last page.
    stamps: Vec<Stamp>,
    key: Bytes,
    /// Fetch only records older than this revision. 0 starts at the newest.
    before: i64,
    /// Records left until the request's limit, or 0 after the last page.
    remaining: u64,
    page_size: u64,
}

impl HistoryPager {
    async fn next(&mut self) -> Result<HistoryResponse, Problem> {
        let page = loop {
            let request = HistoryRequest {
                key: self.key.clone(),
                limit: self.page_size.min(self.remaining),
                before_revision: self.before,
            };
            match self.service.call(&HISTORY, &request).await {
                Err(problem)
                    if problem.code == ErrorCode::RequestTooLarge && self.page_size > 1 =>
                {
                    self.page_size = 1;
                }
                page => break page?,
            }
        };
        let changes = page
            .records
            .iter()
            .map(|it| (self.key.clone(), Revision(it.mod_revision)));
        // The call has checked the permission.
        let deadline = Instant::now() + STAMPS_TIMEOUT;
        let stamps = stamps(&self.node, &Principal::Node, changes.collect(), deadline).await;
        self.stamps = stamps.map_err(|error| Problem::new(error.code(), error.to_string()))?;
        self.remaining = if page.more {
            self.remaining.saturating_sub(page.records.len() as u64)
        } else {
            0
        };
        if let Some(oldest) = page.records.last() {
            self.before = oldest.mod_revision;
        }
        let bytes: usize = page.records.iter().map(|record| record.value.len()).sum();
        if bytes > PAGE_BYTES {
            self.page_size = (self.page_size / 2).max(1);
        } else if bytes < PAGE_BYTES / 4 {
            self.page_size = (self.page_size * 2).min(PAGE_MAX);
        }
        Ok(page)
    }
}

/// Renders the response up to the start of the `records` array.
fn render_preamble(key: &[u8], page: &HistoryResponse) -> Vec<u8> {
    let mut object = json!({
        "revision": page.revision,
        "compacted_revision": page.compacted_revision,
    });
    set_bytes(&mut object, "key", key);
    let mut text = object.to_string().into_bytes();
    // Remove the closing brace to append the records.
    text.pop();
    text.extend_from_slice(b",\"records\":[");
    text
}

fn render_page(page: &HistoryResponse, preamble: Option<Vec<u8>>, pager: &HistoryPager) -> Bytes {
    let mut needs_comma = preamble.is_none();
    let mut text = preamble.unwrap_or_default();
    for (record, stamp) in page.records.iter().zip(&pager.stamps) {
        if needs_comma {
            text.extend_from_slice(b",\n");
        }
        needs_comma = true;
        text.extend_from_slice(record_json(record, stamp).to_string().as_bytes());
    }
    if pager.remaining == 0 {
        text.extend_from_slice(format!("],\"more\":{}}}\n", page.more).as_bytes());
    }
    Bytes::from(text)
}

fn record_json(record: &HistoryRecord, stamp: &Stamp) -> Value {
    let mut object = json!({"revision": record.mod_revision, "deleted": record.deleted});
    timestamp::add_stamp(&mut object, stamp);
    if record.deleted {
        return object;
    }
    object["create_revision"] = json!(record.create_revision);
    object["version"] = json!(record.version);
    if record.lease != 0 {
        object["lease"] = json!(record.lease.to_string());
    }
    set_bytes(&mut object, "value", &record.value);
    object
}
