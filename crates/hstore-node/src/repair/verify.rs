//! Verifies this node's files at the configured rate.

use std::collections::BTreeSet;
use std::path::PathBuf;

use hstore_core::id::NodeId;
use hstore_core::version::ClusterVersion;
use hstore_storage::scrub::{Scrub, ScrubError, SnapshotScrub};

use super::Obstacle;
use super::context::Context;
use crate::damage::Component;
use crate::identity::Identity;

/// The maximum number of findings and of skipped checks that a scrub records.
const FINDINGS_MAX: usize = 64;

pub(super) struct Finding {
    pub(super) component: Component,
    pub(super) description: String,
    /// The file and the offset of the damage, if known.
    pub(super) location: Option<(PathBuf, u64)>,
}

/// The results of the checks so far.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) damage: Vec<Finding>,
    /// The checks that could not be completed, with the reasons.
    pub(super) skipped: Vec<(Component, String)>,
    /// Whether the hashes were compared, and matched.
    pub(super) is_consistent: bool,
    /// Whether a member may be unable to catch up until the WAL is repaired.
    pub(super) blocks_replication: bool,
    /// A majority with the same data, if this replica lacks that data.
    pub(super) majority: BTreeSet<NodeId>,
}

impl Findings {
    pub(super) fn is_damaged(&self, component: Component) -> bool {
        self.damage.iter().any(|it| it.component == component)
    }

    /// Returns whether a component was verified completely and has no damage.
    pub(super) fn is_intact(&self, component: Component) -> bool {
        if component == Component::Hash {
            return self.is_consistent;
        }
        !self.is_damaged(component) && self.skipped.iter().all(|(it, _)| *it != component)
    }

    pub(super) fn add(&mut self, component: Component, error: ScrubError) {
        let is_full = self.damage.len() + self.skipped.len() >= FINDINGS_MAX;
        match error {
            ScrubError::Damaged { .. } if is_full && self.is_damaged(component) => {}
            ScrubError::Damaged { location, message } => self.damage.push(Finding {
                component,
                description: message,
                location,
            }),
            _ if is_full && !self.is_intact(component) => {}
            ScrubError::Failed(reason) => self.skipped.push((component, reason)),
        }
    }

    fn add_all(&mut self, component: Component, errors: Result<Vec<ScrubError>, Obstacle>) {
        let errors = errors.unwrap_or_else(|reason| vec![ScrubError::Failed(reason.to_string())]);
        for error in errors {
            self.add(component, error);
        }
    }

    /// Verifies the snapshots and the WAL, from which the store can be rebuilt.
    pub(super) async fn verify_durable_files(&mut self, context: &Context) {
        let wal = async {
            let scrub = context
                .consensus
                .log
                .with_wal(|wal| Ok(wal.scrub()))
                .await?;
            drive(context, scrub).await
        };
        self.add_all(Component::Wal, wal.await);
        if let Err(obstacle) = self.verify_snapshots(context).await {
            self.add_all(Component::Snapshot, Err(obstacle));
        }
    }

    /// Adds the damage that a read of the log has found. The scrub bypasses the page cache, and
    /// would miss damage there.
    pub(super) fn add_failed_read(&mut self, context: &Context) {
        let error = context.consensus.log.log_damage().take();
        self.blocks_replication = error.is_some();
        if let Some(error) = error
            && !self.is_damaged(Component::Wal)
        {
            let location = None;
            let message = error.to_string();
            self.add(Component::Wal, ScrubError::Damaged { location, message });
        }
    }

    async fn verify_snapshots(&mut self, context: &Context) -> Result<(), Obstacle> {
        let files = context.consensus.log.snapshot_files();
        let newest = || files.newest().map(|(path, _header)| path);
        let mut paths = files.sizes().await?;
        paths.extend(newest().map(|path| (path, 0)));
        for path in paths.into_keys() {
            let disk = context.env.disk.clone();
            let file = path.clone();
            let open = move || SnapshotScrub::new(&*disk, file);
            let errors = drive(context, context.state.run(open).await?).await;
            // A superseded file is unlinked before it is truncated, so if it is still listed after
            // an error, its removal did not cause that error.
            if newest().as_ref() == Some(&path) {
                self.add_all(Component::Snapshot, errors);
            } else if files.sizes().await?.contains_key(&path) {
                self.add_all(Component::OldSnapshot, errors);
            }
        }
        if self.is_intact(Component::Snapshot) {
            files.refresh_copy().await?;
        }
        Ok(())
    }

    pub(super) async fn verify_store(&mut self, context: &Context) {
        let errors = drive(context, context.consensus.store().clone().scrub()).await;
        let snapshots = context.local.config.data_dir.join("snapshots");
        for error in errors.unwrap_or_else(|reason| vec![ScrubError::Failed(reason.to_string())]) {
            let component = match &error {
                ScrubError::Damaged {
                    location: Some((path, _)),
                    ..
                } if path.starts_with(&snapshots) => Component::Segment,
                _ => Component::Store,
            };
            self.add(component, error);
        }
    }

    pub(super) async fn verify_identity(&mut self, context: &Context) {
        let disk = context.env.disk.clone();
        let dir = context.local.config.data_dir.clone();
        let error = match context
            .state
            .run(move || Identity::find_damage(&*disk, &dir))
            .await
        {
            Ok(Ok(None)) | Err(_) => return,
            Ok(Err(error)) => ScrubError::Failed(error.to_string()),
            Ok(Ok(Some(path))) => ScrubError::Damaged {
                message: format!("{} is damaged or missing", path.display()),
                location: Some((path, 0)),
            },
        };
        self.add(Component::Identity, error);
    }
}

/// Writes the identity with which this node is running.
pub(super) async fn rewrite_identity(context: &Context) -> Result<(), Obstacle> {
    let membership = context.consensus.store().applied().1;
    let is_member = membership.members.contains_key(&context.consensus.node());
    let since = membership.log_id.filter(|_| is_member);
    let since = since.ok_or(Obstacle::Joining)?.index;
    let identity = context.identity.clone().member(since);
    let is_upgraded = context.consensus.store().cluster_version() > ClusterVersion::INITIAL;
    let written = context.files.write_identity(move |disk, dir| {
        identity.write(disk, dir)?;
        if is_upgraded {
            identity.upgrade(disk, dir)?;
        }
        Ok(())
    });
    written.await.then_some(()).ok_or(Obstacle::DiskFailed)
}

/// Runs a scrub to its end and returns its errors, of which there is at most one per file.
async fn drive(
    context: &Context,
    mut scrub: impl Scrub + 'static,
) -> Result<Vec<ScrubError>, Obstacle> {
    let repair = &context.state;
    let mut errors = Vec::new();
    loop {
        let result;
        (result, scrub) = repair.run(move || (scrub.step(), scrub)).await?;
        match result {
            Ok(Some(bytes)) => {
                repair.count_verified(bytes);
                repair.throttle(bytes).await;
            }
            Ok(None) => return Ok(errors),
            Err(error) => errors.push(error),
        }
    }
}
