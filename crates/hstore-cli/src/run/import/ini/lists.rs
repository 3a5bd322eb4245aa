//! Numbers the values of repeated names. The pairs are held until the end of the file, because the
//! key of a first value depends on whether another follows.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::args::Risk;
use crate::run::import::sink::{Sink, excerpt};
use crate::run::import::source::{RECORD_BYTES_MAX, Stop, too_long};

/// The estimated memory for a record, without its text.
const RECORD_BYTES: usize = 128;

pub(super) type Record = Result<(Bytes, Bytes), String>;

#[derive(Default)]
pub(super) struct Lists {
    /// Each record with its line and the number of earlier values of its key.
    records: Vec<(u64, usize, Record)>,
    counts: BTreeMap<Bytes, usize>,
    bytes: usize,
}

impl Lists {
    pub(super) fn push(&mut self, line: u64, record: Record) -> Result<(), Stop> {
        let (index, bytes) = match &record {
            Ok((key, value)) => {
                let count = self.counts.entry(key.clone()).or_default();
                *count += 1;
                (*count - 1, key.len() + value.len())
            }
            Err(reason) => (0, reason.len()),
        };
        self.bytes += RECORD_BYTES + bytes;
        if self.bytes > RECORD_BYTES_MAX {
            let reason = too_long("memory for the entries", RECORD_BYTES_MAX);
            return Err(Stop::at(line, reason + "; split the file"));
        }
        self.records.push((line, index, record));
        Ok(())
    }

    pub(super) fn store(self, sink: &mut Sink<'_>) -> Result<(), Stop> {
        for (line, index, mut record) in self.records {
            if let Ok((key, _)) = &mut record
                && (self.counts[&*key] > 1 || key.ends_with(b"[]"))
            {
                if sink.args.flatten {
                    let name = key.strip_suffix(b"[]").unwrap_or(key);
                    *key = [name, format!("/{index}").as_bytes()].concat().into();
                } else if index > 0 {
                    sink.refuse(line, Risk::RepeatedKeys, || {
                        let key = excerpt(&*key);
                        format!(
                            "{key} is repeated, and may be a list; keep all values with --flatten"
                        )
                    });
                }
            }
            sink.record(line, record)?;
        }
        Ok(())
    }
}
