//! Lists a range in pages, as kube-apiserver does, and verifies every page.
//!
//! Each page is a linearizable range request with a limit. Later pages continue after the last key,
//! at the revision of the first page.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hstore_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::etcd;

/// The page size of kubectl and client-go.
pub(crate) const PAGE_KEYS: u64 = 500;

/// A list in progress.
#[derive(Debug)]
pub(crate) struct Listing {
    start: Bytes,
    end: Bytes,
    /// The number of keys in `start..end`.
    remaining: u64,
    /// The revision of the first page, or 0 before it.
    revision: i64,
}

impl Listing {
    /// Starts a list of `start..end`, which must hold `keys` keys.
    pub(crate) fn new(start: Bytes, end: Bytes, keys: u64) -> Listing {
        Listing {
            start,
            end,
            remaining: keys,
            revision: 0,
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.remaining == 0
    }

    /// Returns the request for the next page.
    pub(crate) fn request(&self) -> RangeRequest {
        RangeRequest {
            limit: PAGE_KEYS.cast_signed(),
            revision: self.revision,
            ..etcd::range((self.start.clone(), self.end.clone()))
        }
    }

    /// Verifies the response to `request` and advances to the next page.
    pub(crate) fn on_page(&mut self, page: &RangeResponse, value_bytes: usize) -> Result<()> {
        let remaining = self.remaining;
        let found = page.kvs.len() as u64;
        ensure!(
            page.count == remaining.cast_signed()
                && found == remaining.min(PAGE_KEYS)
                && page.more == (remaining > PAGE_KEYS),
            "{remaining} keys remain, but a page has {found} keys, count {} and more {}",
            page.count,
            page.more
        );
        if self.revision == 0 {
            let header = page.header.as_ref().context("a page has no header")?;
            self.revision = header.revision;
        }
        ensure!(
            page.kvs.is_sorted_by(|a, b| a.key < b.key),
            "a page is not sorted"
        );
        for pair in &page.kvs {
            ensure!(
                pair.value.len() == value_bytes && pair.mod_revision <= self.revision,
                "a page has the wrong size or revision for {:?}",
                pair.key
            );
        }
        if let (Some(first), Some(last)) = (page.kvs.first(), page.kvs.last()) {
            ensure!(
                first.key >= self.start && last.key < self.end,
                "a page has keys outside its range"
            );
            self.start = [&last.key[..], b"\0"].concat().into();
        }
        self.remaining -= found;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use hstore_proto::etcdserverpb::ResponseHeader;
    use hstore_proto::mvccpb::KeyValue;

    use super::*;
    use crate::operation::key;

    const KEYS: u64 = 600;

    fn page(first: u64, revision: i64) -> RangeResponse {
        let pair = |number| KeyValue {
            key: key(number),
            value: "v".into(),
            mod_revision: 7,
            ..KeyValue::default()
        };
        RangeResponse {
            header: Some(ResponseHeader {
                revision,
                ..ResponseHeader::default()
            }),
            kvs: (first..KEYS.min(first + PAGE_KEYS)).map(pair).collect(),
            more: first + PAGE_KEYS < KEYS,
            count: (KEYS - first).cast_signed(),
        }
    }

    fn after_first_page() -> Listing {
        let mut listing = Listing::new(key(0), key(KEYS), KEYS);
        assert_eq!(listing.request().revision, 0);
        listing.on_page(&page(0, 7), 1).unwrap();
        listing
    }

    #[test]
    fn later_pages_continue_at_the_first_revision() {
        let mut listing = after_first_page();
        let request = listing.request();
        assert_eq!(request.revision, 7);
        assert_eq!(request.key, "0000000000000499\0");
        assert!(!listing.is_complete());
        listing.on_page(&page(500, 9), 1).unwrap();
        assert!(listing.is_complete());
    }

    #[test]
    fn wrong_page_is_an_error() {
        let faults: [fn(&mut RangeResponse); 8] = [
            |page| page.count += 1,
            |page| page.more = true,
            |page| page.kvs.truncate(99),
            |page| page.kvs.swap(3, 4),
            |page| page.kvs[0].key = key(499),
            |page| page.kvs[99].key = key(KEYS),
            |page| page.kvs[5].value.clear(),
            |page| page.kvs[5].mod_revision = 8,
        ];
        for fault in faults {
            let mut page = page(500, 9);
            fault(&mut page);
            after_first_page().on_page(&page, 1).unwrap_err();
        }
    }
}
