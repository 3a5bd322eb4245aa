//! Applies range deletes.

use super::View;
use super::writer::Writer;
use crate::command::Delete;
use crate::reply::Reply;

/// Writes a tombstone for every live key of the range, in key order.
pub(super) fn delete<V: View>(
    writer: &mut Writer<'_, V>,
    request: &Delete,
) -> Result<Reply, V::Fault> {
    let live = writer.list(&request.keys);
    let deleted = live.len() as u64;
    let mut previous = Vec::new();
    if request.prev_kv {
        for (key, meta) in &live {
            match writer.load_for_response(key.clone(), *meta)? {
                Some(record) => previous.push(record),
                None => break,
            }
        }
    }
    for (key, _) in live {
        writer.delete(key);
    }
    Ok(Reply::Delete { deleted, previous })
}
