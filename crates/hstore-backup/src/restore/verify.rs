//! Reads every object of an archive, and reports all problems instead of stopping at the first.
//!
//! Invariant: an object that retention deletes meanwhile is not a problem.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::id::LogIndex;
use hstore_storage::store::Summary;
use hstore_term::progress::Progress;

use super::rehearsal::{IntactSnapshot, Rehearsal};
use super::{Archive, conflict};
use crate::catalog::{Catalog, Gap};
use crate::format::ObjectName;

/// An object that failed verification.
struct Failure {
    name: ObjectName,
    /// The last log entry in the object.
    index: LogIndex,
    error: CodedError,
}

/// Checks that all objects are intact and match their names, that the log has no gaps, that
/// overlapping segments agree, and that a replay in the temporary directory reaches the states that
/// the cluster had. Returns the problems.
pub async fn verify(archive: &Archive) -> Vec<CodedError> {
    let mut problems = archive.damaged_heads().to_vec();
    for catalog in archive.catalogs() {
        let cluster = archive.describe(catalog.cluster());
        if catalog.snapshots().is_empty() {
            problems.push(coded_error!(DataCorrupt, "{cluster} has no snapshot"));
        }
        problems.extend(catalog.gaps().iter().map(|Gap { first, last }| {
            coded_error!(DataCorrupt, "{cluster} lacks log entries {first} to {last}")
        }));
        let progress = Progress::new(format!("verifying {cluster}"), catalog.bytes());
        match conflict::find(archive, catalog, LogIndex(0)).await {
            Ok(conflict) => problems.extend(conflict.map(|it| it.error)),
            Err(error) => problems.push(error),
        }
        let (snapshots, mut failures) = verify_snapshots(archive, catalog, &progress).await;
        failures.extend(verify_log(archive, catalog, &snapshots, &progress).await);
        if !failures.is_empty()
            && let Ok(objects) = archive.list(catalog.cluster()).await
        {
            let names: BTreeSet<ObjectName> = objects.iter().map(|object| object.0).collect();
            let current = Catalog::new(catalog.cluster(), objects);
            let oldest = current.snapshots().first().map(|it| it.name.point.index);
            failures.retain(|it| names.contains(&it.name) || Some(it.index) > oldest);
        }
        problems.extend(failures.into_iter().map(|failure| failure.error));
    }
    problems
}

async fn verify_snapshots(
    archive: &Archive,
    catalog: &Catalog,
    progress: &Progress,
) -> (Vec<IntactSnapshot>, Vec<Failure>) {
    let mut intact = Vec::new();
    let mut failures = Vec::new();
    let scratch = std::env::temp_dir();
    for snapshot in catalog.snapshots() {
        let file = archive.open_snapshot(*snapshot, &scratch).await;
        let summary = file.and_then(|file| {
            let summary = Summary::read(file.read()?, &|bytes| progress.add(bytes));
            summary.map_err(|error| file.error(&error))
        });
        match summary {
            Ok(summary) => intact.push((*snapshot, summary)),
            Err(error) => failures.push(Failure {
                name: ObjectName::Snapshot(snapshot.name),
                index: snapshot.name.point.index,
                error,
            }),
        }
    }
    (intact, failures)
}

async fn verify_log(
    archive: &Archive,
    catalog: &Catalog,
    snapshots: &[IntactSnapshot],
    progress: &Progress,
) -> Vec<Failure> {
    let mut failures = Vec::new();
    let mut rehearsal = Rehearsal::new(archive, snapshots);
    let mut segments = std::pin::pin!(archive.read_segments(catalog.segments().iter().copied()));
    while let Some((object, segment)) = segments.next().await {
        progress.add(object.bytes);
        let name = object.name;
        let replayed = async { rehearsal.replay(name, &segment?).await };
        failures.extend(replayed.await.err().map(|error| Failure {
            name: ObjectName::Segment(name),
            index: name.last.index,
            error,
        }));
    }
    failures
}
