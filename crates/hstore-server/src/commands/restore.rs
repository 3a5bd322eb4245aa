//! `restore`: creates the data directory of a new cluster from a snapshot file or an archive.
//!
//! The cluster gets a new ID, so nodes of the old cluster are never mistaken for members. A restore
//! that fails removes what it wrote.

use std::path::Path;

use hstore_backup::restore::{
    RestorePoint, Restored, Restorer, SnapshotFile, UserChoice, timestamp,
};
use hstore_core::auth::PasswordHash;
use hstore_core::id::Revision;
use hstore_encryption::Identities;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::owner::start_hint;
use hstore_term::phrase::count;
use hstore_term::{CommandError, Exit, command_error, output};
use serde_json::json;

use super::backup::{is_url, open_archive, plan_point};
use super::restore_etcd;
use crate::args::{Output, Restore};
use crate::serve::member_marker;
use crate::serve::security::required_auth::read_password;

pub(super) async fn run(restore: &Restore, output: Output) -> Result<Exit, CommandError> {
    let exit = Box::pin(create(restore, output)).await?;
    // With etcdutl's spelling, the directory is meant for etcd's command line.
    let is_for_etcd = std::env::args_os().any(|it| it.to_string_lossy().starts_with("--data-dir"));
    if let Some(data) = restore.target.options().data.filter(|_| is_for_etcd) {
        member_marker::write(&data)?;
    }
    Ok(exit)
}

async fn create(restore: &Restore, output: Output) -> Result<Exit, CommandError> {
    let source = &restore.source;
    let point = restore.point.get();
    let source_cluster = restore.point.source_cluster;
    let identities = Identities::read(&restore.keys.identity)?;
    let password = restore.root_password_file.as_deref();
    let password = password.map(|file| read_password(file, None)).transpose()?;
    if !restore.initial_cluster.is_empty() && !output.is_json() {
        output::eprint_line(
            "note: the --initial flags are ignored here; start the member with its usual flags",
        );
    }
    let is_etcd = restore_etcd::is_etcd(source);
    if !is_etcd && (source.is_dir() || is_url(source)) {
        let archive = open_archive(source).await?.with_identities(identities);
        let plan = plan_point(&archive, &restore.point).await?;
        let fill =
            async |restorer: Restorer<'_>| Ok(restorer.restore_archive(&archive, plan).await?);
        return build(restore, password.as_ref(), output, fill).await;
    }
    let needs_log = restore.users() == Some(UserChoice::Latest);
    if is_etcd {
        if point != RestorePoint::Latest || source_cluster.is_some() || needs_log {
            return Err(single_state_error(source, "an etcd snapshot"));
        }
        return restore_etcd::run(source, restore, password.as_ref(), output).await;
    }
    let file = SnapshotFile::open(source, &identities)?;
    let header = file.read()?.header().clone();
    let revision = header.revision;
    let cluster = header.cluster_id;
    let has_point = [RestorePoint::Latest, RestorePoint::Revision(revision)].contains(&point);
    if !has_point || source_cluster.is_some_and(|id| id != cluster) || needs_log {
        let content = format!("revision {revision} of cluster {cluster}");
        return Err(single_state_error(source, &content));
    }
    let fill = async |restorer: Restorer<'_>| {
        let restored = restorer.restore_file(&file)?;
        if restored.users > 0 && !output.is_json() {
            output::eprint_line(
                "note: users are as in the file; repeat any later removal or change of a password",
            );
        }
        Ok(restored)
    };
    build(restore, password.as_ref(), output, fill).await
}

fn single_state_error(file: &Path, content: &str) -> CommandError {
    let file = file.display();
    command_error!(InvalidArgument, "{file} holds a single state: {content}").hint(
        "omit --to-revision, --to-time, --source-cluster and --users latest, or restore from a \
         continuous backup",
    )
}

async fn build(
    restore: &Restore,
    root_password: Option<&PasswordHash>,
    output: Output,
    fill: impl AsyncFnOnce(Restorer<'_>) -> Result<Restored, CommandError>,
) -> Result<Exit, CommandError> {
    let (builder, restored) = fill_directory(restore, root_password, fill).await?;
    print_result(restore, output, &builder, &restored);
    if !restored.has_history && !restore.mark_compacted && !output.is_json() {
        let cause = if restored.can_roll_back {
            "the data's rollback window is still open"
        } else {
            "it spans too many restores"
        };
        output::eprint_line(format_args!("  history is compacted, because {cause}"));
    }
    if root_password.is_some() {
        print_root_note(output, restored.is_auth_enabled);
    }
    Ok(Exit::Ok)
}

/// Creates the data directory, and removes it again if `fill` fails.
pub(super) async fn fill_directory<T>(
    restore: &Restore,
    root_password: Option<&PasswordHash>,
    fill: impl AsyncFnOnce(Restorer<'_>) -> Result<T, CommandError>,
) -> Result<(DataDirBuilder, T), CommandError> {
    let builder = DataDirBuilder::create(
        &restore.target.options(),
        "hstore-server restore",
        &restore.source.display().to_string(),
    )?;
    let restorer = Restorer {
        builder: &builder,
        bump_revision: restore.bump_revision,
        mark_compacted: restore.mark_compacted,
        users: restore.users(),
        root_password,
    };
    match fill(restorer).await {
        Ok(restored) => Ok((builder, restored)),
        Err(error) => {
            builder.abandon();
            Err(error)
        }
    }
}

/// Says where the new cluster's revisions continue, unless that is the restored revision.
pub(super) fn print_revision(restore: &Restore, source: Revision, first: Revision) {
    if restore.bump_revision.is_none() {
        output::eprint_line(format_args!("  resumes at revision {first} or later"));
    } else if first != source {
        output::eprint_line(format_args!("  resumes at revision {first}"));
    }
}

/// Says that root has its new password.
pub(super) fn print_root_note(output: Output, is_auth_enabled: bool) {
    if !is_auth_enabled {
        output::eprint_line(
            "warning: authentication is disabled; start the node with --require-auth",
        );
    } else if !output.is_json() {
        output::eprint_line("  root    has the new password");
    }
}

fn print_result(restore: &Restore, output: Output, builder: &DataDirBuilder, restored: &Restored) {
    if output.is_json() {
        output::print_line(json!({
            "result": "restored",
            "cluster": builder.cluster_name,
            "node": builder.name,
            "data": builder.data.display().to_string(),
            "revision": restored.revision.0,
            "source_revision": restored.source_revision.0,
            "time": restored.written_us.map(timestamp::format),
            "users": restored.users,
            "keys": restored.keys,
            "leases": restored.leases,
            "former_cluster_id": restored.former_cluster.to_string(),
            "former_backup": restored.former_backup,
            "later_settings": restored.later_settings,
            "needs_tls": restored.needs_tls,
        }));
        return;
    }
    let data = output::path(&builder.data);
    output::print_line(format_args!(
        "restored {} at revision {} as node {} of the new cluster {}",
        count(restored.keys, "key"),
        restored.source_revision,
        builder.name,
        builder.cluster_name
    ));
    let written = restored.written_us.map(timestamp::format);
    let written = written.map_or_else(String::new, |time| format!(", last written at {time}"));
    output::eprint_line(format_args!(
        "  source  cluster {}{written}",
        restored.former_cluster
    ));
    print_revision(restore, restored.source_revision, restored.revision);
    output::eprint_line(format_args!("  data    {data}"));
    let tls = if restored.needs_tls { " --tls" } else { "" };
    output::eprint_line(format_args!("  start   {}", start_hint(&builder.data, tls)));
    if restored.needs_tls {
        output::eprint_line(
            "  note    root has no password, so start with TLS or --root-password-file; clients need new certificates",
        );
    }
    for name in &restored.later_settings {
        output::eprint_line(format_args!(
            "  kept    {name}, which was set after this point"
        ));
    }
    if let Some(target) = &restored.former_backup {
        output::eprint_line(format_args!(
            "  backup  is off, unless you start with HSTORE_BACKUP; to enable it: \
             hstore-server config set backup '{}' --cluster {}",
            target.replace('\'', r"'\''"),
            builder.cluster_name
        ));
        output::eprint_line(format_args!(
            "          use another location if cluster {} still exists",
            restored.former_cluster
        ));
    }
}
