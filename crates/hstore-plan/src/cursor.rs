//! Looks up many keys at one revision.

use std::collections::VecDeque;

use bytes::Bytes;
use hstore_client::{Client, KeyRange, KeyValue, Pages, Read, Revision};

use crate::error::PlanError;

/// Reads ascending keys a page at a time, and skips the keys between two that are far apart.
pub(crate) struct Cursor<'a> {
    client: &'a Client,
    revision: Revision,
    /// In key order. No read leaves its range, because the user may lack the permission for that.
    ranges: Vec<&'a KeyRange>,
    scan: Option<Scan>,
}

struct Scan {
    /// The keys that `buffer` and `pages` have not passed yet.
    rest: KeyRange,
    buffer: VecDeque<KeyValue>,
    pages: Pages,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(client: &'a Client, ranges: &'a [KeyRange], revision: Revision) -> Self {
        let mut ranges: Vec<_> = ranges.iter().collect();
        ranges.sort_by_key(|it| it.start());
        Cursor {
            client,
            revision,
            ranges,
            scan: None,
        }
    }

    /// Returns the pair of a key that is in one of the ranges.
    pub(crate) async fn get(&mut self, key: &Bytes) -> Result<Option<KeyValue>, PlanError> {
        let revision = self.revision;
        loop {
            let scan = match &mut self.scan {
                Some(scan) if scan.rest.contains(key) => scan,
                _ => self.seek(key),
            };
            scan.rest = scan.rest.starting_at(key.clone());
            scan.buffer
                .drain(..scan.buffer.partition_point(|it| it.key < key));
            if let Some(next) = scan.buffer.front() {
                return Ok((next.key == key).then(|| next.clone()));
            }
            let page = scan.pages.next().await;
            match page.map_err(|error| PlanError::of_read(error, revision))? {
                None => return Ok(None),
                Some(page) if page.pairs.last().is_some_and(|it| it.key < key) => self.scan = None,
                Some(page) => scan.buffer = page.pairs.into(),
            }
        }
    }

    fn seek(&mut self, key: &Bytes) -> &mut Scan {
        let after = self.ranges.partition_point(|it| it.start() <= key);
        let rest = self.ranges[after - 1].starting_at(key.clone());
        let read = Read {
            revision: self.revision,
            ..Read::default()
        };
        self.scan.insert(Scan {
            pages: self.client.pages(rest.clone(), read, None),
            rest,
            buffer: VecDeque::new(),
        })
    }
}
