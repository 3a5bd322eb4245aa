//! Finds segments that hold different entries under one index, which shows that two histories were
//! archived. This needs no state hashes, so it covers the segments of every release.

use std::collections::BTreeMap;

use crc32c::crc32c;
use futures::StreamExt as _;
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_core::id::LogIndex;
use hstore_node::without_signing_keys;

use super::Archive;
use crate::catalog::Catalog;

/// An entry about which two segments disagree.
pub(super) struct Conflict {
    pub(super) index: LogIndex,
    pub(super) error: CodedError,
}

/// Returns the first conflict among the segments that end at or after `from`.
pub(super) async fn find(
    archive: &Archive,
    catalog: &Catalog,
    from: LogIndex,
) -> Result<Option<Conflict>, CodedError> {
    let mut first: Option<Conflict> = None;
    // The entries that later segments can repeat.
    let mut seen = BTreeMap::new();
    let mut segments = std::pin::pin!(archive.read_segments(catalog.overlapping(from).into_iter()));
    while let Some((object, segment)) = segments.next().await {
        let name = object.name;
        let end = first.as_ref().map_or(LogIndex(u64::MAX), |it| it.index);
        if name.first >= end {
            break;
        }
        let entries = match segment {
            Ok(segment) => segment.entries,
            Err(error) if error.code == ErrorCode::Unreachable => return Err(error),
            // The replay reports an unusable segment if it needs it.
            Err(_) => continue,
        };
        seen = seen.split_off(&name.first);
        for entry in entries.into_iter().take_while(|it| it.id.index < end) {
            // Only one of two leaders may have removed the signing keys.
            let index = entry.id.index;
            let sum = crc32c(&entry.payload);
            let sums = [sum, crc32c(&without_signing_keys(entry.payload))];
            let (id, known, other) = *seen.entry(index).or_insert((entry.id, sums, name));
            if id != entry.id || !sums.iter().any(|sum| known.contains(sum)) {
                let [one, two] = [other, name].map(|name| archive.describe(name));
                let error = coded_error!(
                    DataCorrupt,
                    "{one} and {two} disagree about log entry {index}"
                );
                first = Some(Conflict { index, error });
                break;
            }
        }
    }
    Ok(first)
}
