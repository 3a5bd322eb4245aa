//! `--discard-damaged`: names the keys whose values are unreadable, and deletes them.

use hstore_core::auth::Principal;
use hstore_core::codec::Batch;
use hstore_core::command::Delete;
use hstore_core::id::{LogId, LogIndex};
use hstore_core::key::KeyRange;
use hstore_core::proposal::{Command, Proposal};
use hstore_core::range::Range;
use hstore_core::record::{Meta, Record};
use hstore_storage::store::{ApplyItem, Store, StoreFault};
use hstore_term::output;

/// Keeps the lost records that are the current ones of their keys.
pub(super) fn current(store: &Store, lost: Vec<Record>) -> Result<Vec<Record>, StoreFault> {
    let mut current = Vec::new();
    for record in lost {
        if newest(store, &record)? == Some(record.meta) {
            current.push(record);
        }
    }
    Ok(current)
}

/// Deletes the keys of `lost` that the log has not written since, and reports all that remain.
pub(super) fn discard(store: &Store, lost: Vec<Record>) -> Result<(), StoreFault> {
    for record in lost {
        let Some(meta) = newest(store, &record)? else {
            continue;
        };
        let key = record.key.escape_ascii();
        if meta == record.meta {
            delete(store, &record)?;
            output::eprint_line(format_args!("lost key: \"{key}\""));
        } else {
            output::eprint_line(format_args!(
                "key written after a lost value; check it: \"{key}\""
            ));
        }
    }
    Ok(())
}

fn newest(store: &Store, record: &Record) -> Result<Option<Meta>, StoreFault> {
    let read = store.range(&Range::new(KeyRange::One(record.key.clone())))?;
    Ok(read
        .result
        .ok()
        .and_then(|it| Some(it.records.first()?.meta)))
}

fn delete(store: &Store, record: &Record) -> Result<(), StoreFault> {
    let keys = KeyRange::One(record.key.clone());
    let command = Command::Delete(Delete {
        keys,
        prev_kv: false,
    });
    let batch = Batch {
        time: store.lease_clock().0,
        proposals: vec![Proposal::new(Principal::Node, command).encode()],
    };
    let last = store.stats().applied.unwrap_or_default();
    let index = LogIndex(last.index.0 + 1);
    for outcome in store.apply_entry(LogId { index, ..last }, ApplyItem::Batch(batch.encode()))? {
        if let Err(refusal) = outcome.result {
            let what = format!("cannot delete a lost key: {refusal}");
            return Err(StoreFault::Damaged { what });
        }
    }
    Ok(())
}
