//! The records of an import, in key order.

use std::collections::BTreeMap;
use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use hstore_client::KeyValue;

use crate::compare::Pairs;
use crate::error::PlanError;

/// The last record of each key. By default, the values are in memory.
#[derive(Default)]
pub struct Input {
    index: BTreeMap<Bytes, Entry>,
    spool: Option<File>,
    /// The values, unless there is a spool.
    values: Vec<u8>,
    end: u64,
}

struct Entry {
    offset: u64,
    len: usize,
    /// In seconds.
    ttl: Option<NonZeroU64>,
}

impl Input {
    /// The memory of a record, without its key and value.
    pub const ENTRY_BYTES: usize = 112;

    /// Creates an input that keeps its values in an empty file.
    pub fn spooled(file: File) -> Input {
        Input {
            spool: Some(file),
            ..Input::default()
        }
    }

    /// Adds a record, and returns whether its key is new. `ttl` applies if the import creates the key.
    pub fn insert(
        &mut self,
        key: Bytes,
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<bool, PlanError> {
        match &self.spool {
            Some(file) => file
                .write_all_at(value, self.end)
                .map_err(PlanError::Spool)?,
            None => self.values.extend_from_slice(value),
        }
        let entry = Entry {
            offset: self.end,
            len: value.len(),
            ttl: ttl.and_then(|it| NonZeroU64::new(it.as_secs())),
        };
        self.end += value.len() as u64;
        Ok(self.index.insert(key, entry).is_none())
    }

    /// Returns whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Returns whether every key starts with `prefix` twice, as after adding it to full names.
    pub fn repeats_prefix(&self, prefix: &[u8]) -> bool {
        let doubled = prefix.repeat(2);
        !prefix.is_empty() && self.keys().all(|key| key.starts_with(&doubled))
    }

    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = &Bytes> + Clone + Send {
        self.index.keys()
    }

    pub(crate) fn ttl(&self, key: &[u8]) -> Option<Duration> {
        Some(Duration::from_secs(self.index.get(key)?.ttl?.get()))
    }

    pub(crate) fn pairs(&self) -> Pairs<'_> {
        let pairs = self.index.iter().map(|(key, entry)| {
            Ok(KeyValue {
                key: key.clone(),
                value: self.value(entry)?,
                ..KeyValue::default()
            })
        });
        stream::iter(pairs).boxed()
    }

    fn value(&self, &Entry { offset, len, .. }: &Entry) -> Result<Bytes, PlanError> {
        let Some(file) = &self.spool else {
            return Ok(Bytes::copy_from_slice(
                &self.values[offset as usize..][..len],
            ));
        };
        let mut value = vec![0; len];
        file.read_exact_at(&mut value, offset)
            .map_err(PlanError::Spool)?;
        Ok(value.into())
    }
}
