//! Holds the segments that a member writes while it verifies etcd's files, until it founds or joins
//! a cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hstore_core::error::IoContext as _;
use hstore_core::id::LogIndex;
use hstore_core::machine::Machine;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_storage::os::OsDisk;
use hstore_storage::store::{InitialSegments, StoreFault};
use hstore_term::CommandError;

use super::etcd_data::refuse;
use crate::ports::Ports;
use crate::serve::fence_file::is_fenced;
use crate::serve::files::{self, SEGMENTS};

/// The values of a younger conversion are not read back, because writes are paused meanwhile.
const FRESH_TIME: Duration = Duration::from_secs(2);

pub(crate) struct Conversion {
    pub(crate) segments: InitialSegments,
    /// When the pass that verified etcd's files completed the segments.
    pub(super) written_at: Option<Instant>,
    cleanup: Cleanup,
}

/// Removes the segments of a member that fails before its fence, because etcd may need the space.
struct Cleanup {
    data: PathBuf,
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if !is_fenced(&self.data)
            && let Err(error) = files::remove(&self.data, SEGMENTS)
        {
            tracing::warn!(%error, "cannot remove the converted copy of etcd's data");
        }
    }
}

impl Conversion {
    /// Starts in the directory `data`, which must not have an earlier conversion.
    pub(crate) fn start(data: &Path) -> Result<Conversion, CommandError> {
        let segments = InitialSegments::create(Arc::new(OsDisk::new()), &data.join(SEGMENTS));
        Ok(Conversion {
            segments: segments.map_err(failed)?,
            written_at: None,
            cleanup: Cleanup {
                data: data.to_owned(),
            },
        })
    }

    /// Returns whether the segments are intact. No other member could repair the founder's.
    pub(super) fn is_intact(&self) -> bool {
        let is_fresh = self.written_at.is_some_and(|at| at.elapsed() <= FRESH_TIME);
        self.segments
            .verify(!is_fresh)
            .inspect_err(|error| tracing::warn!(%error, "converting etcd's data again"))
            .is_ok()
    }

    /// Completes the first node of a new cluster in the directory of `builder`.
    pub(crate) fn write_node(
        self,
        machine: Machine,
        builder: &DataDirBuilder,
        ports: Option<&Ports>,
    ) -> Result<(), CommandError> {
        let machine = machine
            .into_new_cluster(0, false)
            .expect("the revision is unchanged");
        let mut initial = builder.initial_cluster(LogIndex(1));
        let dir = builder.snapshot_dir();
        // A member that has installed this snapshot can then reach the founder at once.
        for (member, ports) in initial.membership.members.values_mut().zip(ports) {
            member.peer_address.clone_from(&ports.peer.advertised);
            member.client_address.clone_from(&ports.client.advertised);
        }
        self.segments
            .write_manifest(&initial, machine)
            .map_err(failed)?;
        let disk = builder.disk();
        disk.rename(&self.cleanup.data.join(SEGMENTS), &dir)
            .and_then(|()| disk.sync_dir(&builder.data))
            .io_context(dir.display())?;
        Ok(builder.write_identity(&initial)?)
    }

    /// Leaves the segments to the node that joins, which then receives only the others.
    pub(super) fn offer(self) {
        if let Err(error) = self.segments.write_offer() {
            tracing::warn!(%error, "cannot use the converted data; all data will be copied");
        }
    }
}

fn failed(fault: StoreFault) -> CommandError {
    refuse(fault.into())
}
