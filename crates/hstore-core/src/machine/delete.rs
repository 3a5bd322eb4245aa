//! Applies range deletes.

use super::View;
use super::writer::Writer;
use crate::command::Delete;
use crate::id::Revision;
use crate::outcome::Reply;

/// Writes a tombstone for every live key of the range, in key order.
pub(super) fn delete<V: View>(
    writer: &mut Writer<'_, V>,
    request: &Delete,
) -> Result<Reply, V::Fault> {
    let mut deleted = 0;
    let mut previous = Vec::new();
    if !request.prev_kv
        && !request.keys.is_one()
        && let Some(deleted) = writer.try_delete_range(&request.keys)
    {
        return Ok(Reply::Delete { deleted, previous });
    }
    let mut rest = Some(request.keys.clone());
    while let Some(page) = writer.next_page(&mut rest, Revision(0)) {
        for (key, meta) in page {
            if request.prev_kv {
                previous.extend(writer.load_for_response(key.clone(), meta)?);
            }
            writer.delete(key);
            deleted += 1;
        }
    }
    Ok(Reply::Delete { deleted, previous })
}
