//! Paginated range reads. Each page is limited in keys and bytes, so a range of any size can be
//! read at one revision with bounded memory.
//!
//! Invariants:
//! - A page of a nonempty range has at least one record, and otherwise respects the limits.
//! - If the revision is compacted during the read, the result is `Compacted`, never a partial page.

use std::ops::ControlFlow;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Refusal;
use hstore_core::record::{Meta, Record};

use super::fetch::Access;
use super::value_reader::ValueReader;
use super::{Store, StoreFault, read};

/// Maximum retries of a page read that races with snapshot installation.
const RESTARTS_MAX: u32 = 3;

/// A request for one page of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// The caller, which needs read permission for all of `keys`.
    pub principal: Principal,
    /// The range to read, in key order.
    pub keys: KeyRange,
    /// The revision to read at, or 0 for the current one.
    pub revision: Revision,
    /// Maximum number of records.
    pub keys_max: usize,
    /// The page ends once its keys and values reach this size.
    pub bytes_max: usize,
    /// Whether to omit values.
    pub keys_only: bool,
}

/// One page of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The revision the page was read at.
    pub revision: Revision,
    /// The records, in key order.
    pub records: Vec<Record>,
    /// Total size of the keys and values.
    pub bytes: usize,
    /// Whether the range has more records.
    pub more: bool,
}

impl Store {
    /// Reads a page and returns it with the store's current revision. May read from disk.
    pub fn page(
        &self,
        request: &PageRequest,
    ) -> Result<(Revision, Result<Page, Refusal>), StoreFault> {
        let _index = self.hold_index()?;
        let mut restarts = 0;
        loop {
            let (before, auth) = self.bounds_and_auth();
            let current = before.revision;
            if let Err(refusal) = auth.check_read(&request.principal, &request.keys) {
                return Ok((current, Err(refusal.into())));
            }
            let gaps = self.revision_gaps();
            let at = match before.readable(&gaps).resolve(request.revision) {
                Ok(at) => at,
                Err(refusal) => return Ok((current, Err(refusal))),
            };
            let result = self.page_at(request, at)?;
            let after = self.bounds();
            let compacted = after.compacted.max(before.compacted);
            match result {
                _ if at < compacted => return Ok((current, Err(Refusal::Compacted { compacted }))),
                Some(page) => return Ok((current, Ok(page))),
                None if after.engine == before.engine || restarts == RESTARTS_MAX => {
                    return Err(read::missing_record(at));
                }
                None => restarts += 1,
            }
        }
    }

    /// Reads a page at revision `at`. Returns `None` if one of its records has been removed.
    fn page_at(&self, request: &PageRequest, at: Revision) -> Result<Option<Page>, StoreFault> {
        let mut metas: Vec<(Bytes, Meta)> = Vec::new();
        let mut more = false;
        let mut key_bytes = 0;
        self.scan_metas(&request.keys, at, &mut |key, meta| {
            more = metas.len() >= request.keys_max.max(1) || key_bytes > request.bytes_max;
            if more {
                return ControlFlow::Break(());
            }
            key_bytes += key.len();
            metas.push((key.clone(), *meta));
            ControlFlow::Continue(())
        });
        let mut page = Page {
            revision: at,
            records: Vec::new(),
            bytes: 0,
            more,
        };
        let positions: Vec<_> = metas.iter().map(|(_, meta)| meta.position()).collect();
        let mut reader = ValueReader::new(self, &positions, Access::Scan);
        for (key, meta) in metas {
            if page.bytes >= request.bytes_max && !page.records.is_empty() {
                page.more = true;
                break;
            }
            let value = if request.keys_only {
                Bytes::new()
            } else {
                match reader.next_value()? {
                    Some(value) => value,
                    None => return Ok(None),
                }
            };
            page.bytes += key.len() + value.len();
            page.records.push(Record { key, value, meta });
        }
        Ok(Some(page))
    }
}
