//! Writes records on a second thread while they are read, because a takeover pauses writes meanwhile.

use std::sync::mpsc;

use hstore_core::record::Record;
use hstore_storage::store::StoreFault;

use crate::Error;
use crate::bbolt::Source;

/// The records that are passed to the writing thread at once.
const BATCH_BYTES: usize = 1 << 20;
/// Lets the reader continue during the writer's syncs.
const QUEUED_BATCHES_MAX: usize = 24;

/// Receives records in position order.
pub(crate) type Sink<'a> = dyn FnMut(Record) -> Result<(), Error> + 'a;

/// Calls `write` with each record that `read` produces from `source`, until either fails.
pub(crate) fn run<T>(
    source: &Source,
    read: impl FnOnce(&mut Sink<'_>) -> Result<T, Error>,
    mut write: impl FnMut(&Record) -> Result<(), StoreFault> + Send,
) -> Result<T, Error> {
    std::thread::scope(|scope| {
        let (sender, batches) = mpsc::sync_channel::<Vec<Record>>(QUEUED_BATCHES_MAX);
        let writing = scope.spawn(|| batches.into_iter().flatten().try_for_each(|it| write(&it)));
        let mut batch = Vec::new();
        let mut bytes = 0;
        let send = move |batch| {
            sender
                .send(batch)
                .map_err(|_| source.unsupported("the writer has failed"))
        };
        let output = read(&mut |record| {
            bytes += size_of::<Record>() + record.key.len() + record.value.len();
            batch.push(record);
            // Empty batches follow a large record, so that the queue is bounded in bytes.
            for _ in 0..bytes / BATCH_BYTES {
                send(std::mem::take(&mut batch))?;
            }
            bytes %= BATCH_BYTES;
            Ok(())
        });
        let output = output.and_then(move |output| send(batch).map(|()| output));
        // The writer's error explains why sending has failed.
        writing.join().expect("the writer does not panic")?;
        output
    })
}
