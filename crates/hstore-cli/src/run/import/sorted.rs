//! Reads the whole input of an import that is previewed, and sorts it.
//!
//! Invariant: any invalid record is an error, so the output of a failed export is never used.

use std::collections::BTreeMap;
use std::collections::btree_map::Keys;
use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use hstore_client::KeyValue;
use tokio::sync::mpsc;

use super::preview;
use super::sink::{Item, Pair};
use crate::args::Import;
use crate::failure::Failure;
use crate::run::plan::Pairs;

/// The memory for the keys of the input, each with `ENTRY_BYTES` of overhead.
const INDEX_BYTES_MAX: usize = 256 << 20;
const ENTRY_BYTES: usize = 112;

pub(super) struct Collected {
    pub(super) input: Sorted,
    /// Whether the input would be valid even if it were cut off between two records.
    pub(super) is_unterminated: bool,
    pub(super) warnings: Vec<String>,
}

pub(super) async fn collect(
    args: &Import,
    mut items: mpsc::Receiver<Item>,
    reader: std::thread::JoinHandle<()>,
) -> Result<Collected, Failure> {
    let mut input = Sorted::new()?;
    let mut is_unterminated = false;
    let mut warnings = Vec::new();
    while let Some(item) = items.recv().await {
        match item {
            Item::Batch(batch) => {
                preview::check_size(&batch.pairs, &mut warnings);
                batch.pairs.iter().try_for_each(|pair| input.insert(pair))?;
            }
            Item::Format(_) => {}
            Item::Unterminated => is_unterminated = true,
            Item::Warning(warning) => warnings.push(warning),
            Item::Invalid { reason, .. } if args.file.is_dir() => {
                return Err(Failure::Usage(reason));
            }
            Item::Invalid { line, reason } | Item::Malformed { line, reason } => {
                return Err(Failure::Usage(format!("line {line}: {reason}")));
            }
            Item::ReadError { error, .. } => return Err(Failure::file(&args.file, error)),
        }
    }
    // A panic also closes the channel.
    reader
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    Ok(Collected {
        input,
        is_unterminated,
        warnings,
    })
}

/// The input in key order, with its values in a private temporary file.
pub(super) struct Sorted {
    index: BTreeMap<Bytes, Entry>,
    index_bytes: usize,
    values: File,
    end: u64,
}

/// The last record of a key.
pub(super) struct Entry {
    offset: u64,
    len: usize,
    /// In seconds.
    ttl: Option<NonZeroU64>,
}

impl Sorted {
    fn new() -> Result<Sorted, Failure> {
        let values = tempfile::tempfile().map_err(temporary_file_error)?;
        Ok(Sorted {
            index: BTreeMap::new(),
            index_bytes: 0,
            values,
            end: 0,
        })
    }

    fn insert(
        &mut self,
        Pair {
            key, value, ttl, ..
        }: &Pair,
    ) -> Result<(), Failure> {
        self.index_bytes += key.len() + ENTRY_BYTES;
        if self.index_bytes > INDEX_BYTES_MAX {
            return Err(Failure::usage(
                "the keys of the input need over 256 MiB of memory; split it by prefix",
            ));
        }
        self.values
            .write_all_at(value, self.end)
            .map_err(temporary_file_error)?;
        let entry = Entry {
            offset: self.end,
            len: value.len(),
            ttl: ttl.and_then(|it| NonZeroU64::new(it.as_secs())),
        };
        self.index.insert(key.clone(), entry);
        self.end += value.len() as u64;
        Ok(())
    }

    pub(super) fn keys(&self) -> Keys<'_, Bytes, Entry> {
        self.index.keys()
    }

    pub(super) fn ttl(&self, key: &[u8]) -> Option<Duration> {
        Some(Duration::from_secs(self.index.get(key)?.ttl?.get()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    pub(super) fn pairs(&self) -> Pairs<'_> {
        let pairs = self.index.iter().map(|(key, &Entry { offset, len, .. })| {
            let mut value = vec![0; len];
            self.values
                .read_exact_at(&mut value, offset)
                .map_err(temporary_file_error)?;
            Ok(KeyValue {
                key: key.clone(),
                value: value.into(),
                ..KeyValue::default()
            })
        });
        stream::iter(pairs).boxed_local()
    }
}

fn temporary_file_error(error: std::io::Error) -> Failure {
    Failure::io("a temporary file (set TMPDIR to move it)", error)
}
