//! Compares a survivor with the continuous backup of its cluster.

use hstore_backup::format::Point;
use hstore_backup::restore::Archive;
use hstore_core::coded_error;
use hstore_core::error::{CodedError, ErrorCode};
use hstore_core::id::ClusterId;
use hstore_runtime::dynamic_settings::options::{BACKUP, OFF};
use hstore_term::CommandError;

use super::survivor::Survivor;

/// Fails if the backup has entries that the survivor lacks, or if it may have them and is unreadable.
pub(super) async fn check(survivor: &Survivor) -> Result<(), CommandError> {
    let machine = survivor.store().machine();
    let Some(location) = machine.options().get(BACKUP.name).filter(|it| *it != OFF) else {
        return Ok(());
    };
    let (end, successor) = match end_of(location, survivor.identity.cluster).await {
        Ok(found) => found,
        // No other member can have archived anything.
        Err(_) if survivor.membership.members.len() == 1 => return Ok(()),
        Err(error) => {
            let cause = error.message;
            let message =
                format!("cannot tell whether the backup is newer than this node: {cause}");
            return Err(CommandError::new(error.code, message)
                .hint("make the backup readable from here, or pass --accept-loss"));
        }
    };
    // A change of users or credentials makes no revision, and the end of a log may be uncommitted.
    let revision = survivor.store().revision();
    let message = if let Some(id) = successor {
        format!(
            "the backup is newer than this node: it continues with cluster {id}, which has replaced this one"
        )
    } else if end.index > survivor.last.index || end.revision > revision {
        format!(
            "the backup is newer than this node: it ends at index {} and revision {}, and this node \
             at index {} and revision {revision}",
            end.index, end.revision, survivor.last.index
        )
    } else {
        return Ok(());
    };
    Err(
        CommandError::new(ErrorCode::Conflict, message).hint(format!(
            "run hstore-server restore '{}' --data NEW_DIR instead, after which clients need new \
         certificates; or pass --accept-loss to undo the later writes and changes of users and \
         credentials",
            location.replace('\'', r"'\''")
        )),
    )
}

/// Returns the newest point of `cluster` that can be restored, and the cluster that has replaced it.
async fn end_of(
    location: &str,
    cluster: ClusterId,
) -> Result<(Point, Option<ClusterId>), CodedError> {
    let archive = Archive::open(location).await?;
    let missing = || coded_error!(FileUnusable, "{archive} has no backup of cluster {cluster}");
    let own = archive.catalogs().iter().find(|it| it.cluster() == cluster);
    let own = own.ok_or_else(missing)?;
    let range = own.ranges().pop().ok_or_else(missing)?;
    Ok((range.last, archive.successor_of(own)))
}
