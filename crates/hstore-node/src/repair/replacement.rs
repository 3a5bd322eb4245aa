//! Replaces a member whose data is lost, wrong or given up.
//!
//! Such a node may also have lost a vote, so it must not take part in Raft under its ID again. It
//! rejoins under a new ID over the peer protocol, which needs no client credentials. The file
//! `replacement/identity` records the progress, and every step can be repeated after a crash:
//!
//! 1. The file has only a new incarnation. The node is fenced and asks the leader to add a learner.
//! 2. The file has the new ID. The node restarts and moves its files to `replaced-<old id>/`.
//! 3. The file names the running node, which catches up and takes over the old member's settings
//!    and vote. Then the file is removed.
//!
//! This module has step 2, and `node::replacement` the others.

use std::path::Path;

use hstore_core::id::Incarnation;

use super::old_files;
use crate::env::Env;
use crate::identity::{Identity, IdentityError, Stage};
use crate::runtime::split_mix;

pub(crate) const DIR: &str = "replacement";

/// The state of a replacement at startup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    NotNeeded,
    /// Step 1, with the incarnation of the successor.
    Fenced(Incarnation),
    /// Step 3.
    TakingOver,
}

/// Reads the progress and completes step 2 if it is due, which changes `identity`.
pub(crate) fn prepare(
    env: &Env,
    dir: &Path,
    identity: &mut Identity,
) -> Result<Progress, IdentityError> {
    let disk = &*env.disk;
    let successor = match Identity::read(disk, &dir.join(DIR)) {
        Ok(None) => return Ok(Progress::NotNeeded),
        Ok(Some(successor)) => successor,
        // Starting over is safe at any step.
        Err(IdentityError::Corrupt) => Identity::unassigned(Incarnation(split_mix(env.seed) | 1)),
        Err(error) => return Err(error),
    };
    if successor.stage == Stage::Unassigned {
        return Ok(Progress::Fenced(successor.incarnation));
    }
    if successor.node != identity.node {
        let aside = old_files::path(dir, identity.node);
        identity.write(disk, &aside)?;
        // The only intact copy may be the one that moves with the log.
        Identity::repair(disk, dir)?;
        old_files::set_aside(disk, dir, identity.node)?;
        if disk.exists(&dir.join("store"))? {
            // This fails if it is a mount point, or has been moved before a crash.
            let _best_effort = disk.rename(&dir.join("store"), &aside.join("store"));
            disk.create_dir_all(&dir.join("store"))?;
        }
        // A remaining engine would prove that the new, empty log has lost entries.
        let remove = |numbers: Vec<_>| numbers.into_iter().try_for_each(|it| env.engine.remove(it));
        let removed = env.engine.list().and_then(remove);
        removed.map_err(|fault| IdentityError::Disk(fault.to_string()))?;
        disk.sync_dir(&aside)?;
        disk.sync_dir(dir)?;
        successor.write(disk, dir)?;
        tracing::warn!(path = %aside.display(), "moved the files of the replaced member aside");
        *identity = successor;
    }
    Ok(Progress::TakingOver)
}
