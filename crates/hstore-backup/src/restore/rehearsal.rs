//! Replays an archive's whole log into a temporary store, and compares the result with every
//! snapshot on the way. After a gap or an error, the replay starts again from the next snapshot.

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::IoContext as _;
use hstore_runtime::scratch::Scratch;
use hstore_storage::store::Summary;

use super::Archive;
use super::chain::Chain;
use super::point::load;
use crate::catalog::Object;
use crate::format::{Segment, SegmentName, SnapshotName};

pub(super) type IntactSnapshot = (Object<SnapshotName>, Summary);

pub(super) struct Rehearsal<'a> {
    archive: &'a Archive,
    /// The snapshots that the replay has not passed, oldest first.
    snapshots: &'a [IntactSnapshot],
    /// The store is closed before its directory is removed.
    current: Option<(Chain<'a>, Scratch)>,
}

impl<'a> Rehearsal<'a> {
    pub(super) fn new(archive: &'a Archive, snapshots: &'a [IntactSnapshot]) -> Rehearsal<'a> {
        Rehearsal {
            archive,
            snapshots,
            current: None,
        }
    }

    /// Applies the next segment, in the order of the catalog.
    pub(super) async fn replay(
        &mut self,
        name: SegmentName,
        segment: &Segment,
    ) -> Result<(), CodedError> {
        let mut current = self.current.take();
        current.take_if(|(chain, _)| chain.replay.next_index() < name.first);
        if current.is_none() {
            current = self.start(name).await?;
        }
        if let Some((chain, _)) = &mut current {
            for entry in &segment.entries {
                let _continues = chain.apply(name, segment, entry, None)?;
                self.compare_snapshots(chain)?;
            }
        }
        self.current = current;
        Ok(())
    }

    /// Loads the oldest snapshot that the segment continues, if there is one.
    async fn start(
        &mut self,
        name: SegmentName,
    ) -> Result<Option<(Chain<'a>, Scratch)>, CodedError> {
        while let [(snapshot, _), rest @ ..] = self.snapshots
            && snapshot.name.point.index < name.last.index
        {
            self.snapshots = rest;
            if snapshot.name.point.index.0 + 1 < name.first.0 {
                continue;
            }
            let parent = std::env::temp_dir();
            let scratch = Scratch::create(&parent).io_context(parent.display())?;
            let file = self
                .archive
                .open_snapshot(*snapshot, scratch.path())
                .await?;
            let mut chain = Chain::new(self.archive, load(&file, scratch.path(), name.cluster)?);
            self.compare_snapshots(&mut chain)?;
            return Ok(Some((chain, scratch)));
        }
        Ok(None)
    }

    /// Compares the state with the snapshots that end at the last applied entry.
    fn compare_snapshots(&mut self, chain: &mut Chain<'_>) -> Result<(), CodedError> {
        while let [(snapshot, summary), rest @ ..] = self.snapshots
            && snapshot.name.point.index < chain.replay.next_index()
        {
            let store = chain.replay.store();
            let header = &summary.header;
            let stats = store.stats();
            let found = (
                stats.applied,
                stats.revision,
                stats.keys,
                store.lease_count(),
            );
            let expected = (
                Some(header.last),
                header.revision,
                summary.keys,
                summary.leases,
            );
            if found != expected || !chain.matches(Some(summary.state_hash)) {
                let object = self.archive.describe(snapshot.name);
                return Err(coded_error!(
                    DataCorrupt,
                    "{object} holds another state than the log before it leads to"
                ));
            }
            self.snapshots = rest;
        }
        Ok(())
    }
}
