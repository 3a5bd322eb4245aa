//! `backup export`: writes the keys under a prefix, as they were at one point of a backup.
//!
//! Invariant: the replayed data and an unfinished output file are removed with the [`Scratch`].

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use hstore_backup::restore::{KeysAt, SnapshotFile};
use hstore_cli::{ExportStop, ExportWriter};
use hstore_core::error::IoContext as _;
use hstore_encryption::Identities;
use hstore_runtime::scratch::{self, Scratch};
use hstore_term::phrase::count;
use hstore_term::{CommandError, Exit, command_error, output};
use serde_json::json;

use super::backup::{SCRATCH_HINT, is_about_scratch, is_url, open_archive, plan_point};
use super::restore_etcd;
use crate::args::{BackupExport, Output};

pub(super) async fn run(args: &BackupExport, output: Output) -> Result<Exit, CommandError> {
    match export(args, output).await {
        Ok(()) | Err(ExportStop::Closed) => Ok(Exit::Ok),
        Err(ExportStop::Failed(error)) => Err(error),
    }
}

async fn export(args: &BackupExport, output: Output) -> Result<(), ExportStop> {
    let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
    let parent = std::env::temp_dir();
    scratch::remove_on_signal()?;
    // This removes a killed run's output file, whose name and inode the new one may reuse.
    let scratch = Scratch::create(&parent).io_context(parent.display());
    let mut writer = ExportWriter::open(&args.options, prefix.len())?;
    let written = match &scratch {
        Ok(scratch) => write(args, prefix, scratch, &mut writer).await,
        Err(error) => Err(error.clone().hint(SCRATCH_HINT).into()),
    };
    let keys = match written {
        Ok(keys) => keys,
        Err(stop) => {
            writer.abandon();
            return Err(stop);
        }
    };
    let pairs = writer.pairs();
    for note in writer.finish()? {
        if output.is_json() {
            output::eprint_line(json!({ "note": note }));
        } else {
            output::eprint_line(format_args!("note: {note}"));
        }
    }
    let cluster = keys.cluster;
    let revision = keys.revision;
    let summary = if output.is_json() {
        json!({ "pairs": pairs, "revision": revision.0, "cluster_id": cluster.to_string() })
            .to_string()
    } else {
        let pairs = count(pairs, "key");
        // etcd's files have no cluster ID.
        let origin = (cluster.0 != 0).then(|| format!(" of cluster {cluster}"));
        let origin = origin.unwrap_or_default();
        format!("exported {pairs} at revision {revision}{origin}")
    };
    if args.options.file.is_some() {
        output::print_line(summary);
    } else {
        output::eprint_line(summary);
    }
    Ok(())
}

/// Passes the records to `writer`, and fails if it has no pair then.
async fn write(
    args: &BackupExport,
    prefix: &[u8],
    scratch: &Scratch,
    writer: &mut ExportWriter<'_>,
) -> Result<KeysAt, ExportStop> {
    if prefix.is_empty() && !args.all {
        let error = command_error!(InvalidArgument, "the prefix is empty");
        return Err(error.hint("to export all keys, pass --all instead").into());
    }
    if let Some(file) = writer.temporary_file() {
        scratch.adopt(file).io_context(scratch.path().display())?;
    }
    let keys = read(args, scratch.path()).await.map_err(|error| {
        if is_about_scratch(error.code) {
            return error.hint(SCRATCH_HINT);
        }
        error
    })?;
    for page in keys.pages(prefix) {
        writer.write(page?)?;
    }
    if writer.pairs() == 0 {
        return Err(no_keys_error(prefix, &keys, writer.leased()).into());
    }
    Ok(keys)
}

async fn read(args: &BackupExport, scratch: &Path) -> Result<KeysAt, CommandError> {
    let converted = restore_etcd::is_etcd(&args.source)
        .then(|| {
            restore_etcd::convert(
                &args.source,
                &scratch.join("etcd"),
                args.point.skip_hash_check,
            )
        })
        .transpose()?;
    let source = converted.as_ref().unwrap_or(&args.source);
    let identities = Identities::read(&args.keys.identity)?;
    if source.is_dir() || is_url(source) {
        let archive = open_archive(source).await?.with_identities(identities);
        let plan = plan_point(&archive, &args.point).await?;
        return Ok(KeysAt::replay(&archive, plan, scratch).await?);
    }
    let file = SnapshotFile::open(source, &identities)?;
    let cluster = file.read()?.header().cluster_id;
    if args.point.source_cluster.is_some_and(|id| id != cluster) {
        let source = args.source.display();
        let error = command_error!(
            InvalidArgument,
            "{source} is a snapshot of cluster {cluster}"
        );
        return Err(error.hint("omit --source-cluster, or pass another SOURCE"));
    }
    Ok(KeysAt::load(&file, args.point.get(), scratch)?)
}

fn no_keys_error(prefix: &[u8], keys: &KeysAt, leased: u64) -> CommandError {
    let mut place = format!("at revision {}", keys.revision);
    if !prefix.is_empty() {
        place = format!("under {} {place}", String::from_utf8_lossy(prefix));
    }
    if leased > 0 {
        return command_error!(KeyNotFound, "the backup has only keys with a lease {place}")
            .hint("an import would make them permanent; to export them, pass --skip-leased=false");
    }
    command_error!(KeyNotFound, "the backup has no keys {place}").hint(
        "check the prefix, or choose a point before the delete with --to-time or --to-revision",
    )
}
