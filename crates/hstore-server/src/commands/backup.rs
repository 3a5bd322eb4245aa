//! `backup list` and `backup verify`: inspect the archive of a continuous backup.
//!
//! Both read the archive directly, so they need no running cluster once they know its location.

use std::path::{Path, PathBuf};

use hstore_backup::catalog::Catalog;
use hstore_backup::format::Point;
use hstore_backup::restore::{self, Archive, Plan, RestorePoint, timestamp};
use hstore_core::error::IoContext as _;
use hstore_encryption::Identities;
use hstore_runtime::dynamic_settings::BackupLocation;
use hstore_runtime::dynamic_settings::options::{BACKUP, OFF};
use hstore_runtime::scratch;
use hstore_term::{CommandError, ErrorCode, Exit, Table, command_error, output};
use serde_json::{Value, json};

use crate::args::{BackupCommand, BackupSource, Output, PointArgs};
use crate::reach::discover::find_cluster;

pub(super) const SCRATCH_HINT: &str =
    "set TMPDIR to a writable directory with room for twice the data";

pub(super) async fn run(command: BackupCommand, output: Output) -> Result<Exit, CommandError> {
    let open = async |source: &BackupSource| open_archive(&locate(source).await?).await;
    match command {
        BackupCommand::List(source) => {
            list(&open(&source).await?, output);
            Ok(Exit::Ok)
        }
        BackupCommand::Verify { source, keys } => {
            let archive = open(&source).await?;
            scratch::remove_on_signal()?;
            scratch::remove_abandoned(&std::env::temp_dir());
            let identities = Identities::read(&keys.identity)?;
            verify(&archive.with_identities(identities), output).await
        }
        BackupCommand::Export(args) => super::backup_export::run(&args, output).await,
        BackupCommand::Prune(args) => {
            super::backup_prune::run(&open(&args.source).await?, &args, output).await
        }
    }
}

async fn locate(source: &BackupSource) -> Result<PathBuf, CommandError> {
    if let Some(source) = &source.source {
        return Ok(source.clone());
    }
    let hint = "pass the backup's directory or S3 URL as SOURCE";
    let view = find_cluster(&source.selector, None).await;
    let view = view.map_err(|error| error.hint(hint))?;
    let settings = view.on_first_reachable(async |node| node.settings().await);
    let mut rows = settings.await?.settings.into_iter();
    let row = rows.find(|row| row.key == BACKUP.name && row.value != OFF);
    let Some(row) = row else {
        return Err(command_error!(InvalidArgument, "continuous backup is off").hint(hint));
    };
    // The cluster's setting must not decide where the caller's credentials are sent.
    if let Ok(BackupLocation::S3(location)) = BackupLocation::parse(&row.value)
        && let Some(endpoint) = location.endpoint
        && std::env::var("AWS_ENDPOINT_URL").ok().as_ref() != Some(&endpoint)
    {
        return Err(command_error!(
            InvalidArgument,
            "the backup is at {}, but AWS_ENDPOINT_URL does not name that endpoint",
            row.value
        )
        .hint("to send your credentials there, pass the URL as SOURCE"));
    }
    Ok(row.value.into())
}

pub(super) fn is_url(source: &Path) -> bool {
    source.to_string_lossy().contains("://")
}

/// Opens the archive at a URL, or in a directory that may be relative, and prints its warnings.
pub(super) async fn open_archive(source: &Path) -> Result<Archive, CommandError> {
    let archive = open(source).await?;
    for warning in archive.divergence_warnings().await {
        output::eprint_line(format_args!("warning: {warning}"));
    }
    Ok(archive)
}

async fn open(source: &Path) -> Result<Archive, CommandError> {
    if is_url(source) {
        return Ok(Archive::open(&source.to_string_lossy()).await?);
    }
    if source.is_file() {
        let error = command_error!(FileUnusable, "{} is not a directory", source.display());
        return Err(error.hint("check a snapshot file with hstore-cli snapshot status FILE"));
    }
    let directory = source
        .canonicalize()
        .or_else(|_| std::path::absolute(source));
    Ok(Archive::open(&directory.io_context(source.display())?.to_string_lossy()).await?)
}

fn list(archive: &Archive, output: Output) {
    for error in archive.damaged_heads() {
        output::eprint_line(format_args!("warning: {error}"));
    }
    if output.is_json() {
        let clusters: Vec<Value> = archive
            .catalogs()
            .iter()
            .map(|it| catalog_json(archive, it))
            .collect();
        output::print_line(json!({ "source": archive.to_string(), "clusters": clusters }));
        return;
    }
    let mut table = Table::new(&["CLUSTER", "REVISIONS", "FROM", "TO"]);
    for catalog in archive.catalogs() {
        for range in catalog.ranges() {
            table.row(vec![
                catalog.cluster().to_string(),
                format!("{}-{}", range.first.revision, range.last.revision),
                timestamp::format(range.first.time_us),
                timestamp::format(range.last.time_us),
            ]);
        }
    }
    output::print_line(table.render());
    for catalog in archive.catalogs() {
        let cluster = catalog.cluster();
        if let Some(successor) = archive.successor_of(catalog) {
            output::eprint_line(format_args!(
                "note: cluster {cluster} was replaced by {successor}, and its backup does not \
                 expire; if it no longer runs, delete that with hstore-server backup prune"
            ));
        }
        for gap in catalog.gaps() {
            output::eprint_line(format_args!(
                "warning: cluster {cluster} lacks log entries {} to {}",
                gap.first, gap.last
            ));
        }
    }
    output::eprint_line(Totals::of(archive));
}

fn catalog_json(archive: &Archive, catalog: &Catalog) -> Value {
    let point = |point: Point| {
        let time = timestamp::format(point.time_us);
        json!({ "revision": point.revision.0, "index": point.index.0, "time": time })
    };
    let ranges = catalog.ranges().into_iter();
    let ranges = ranges.map(|it| json!({ "first": point(it.first), "last": point(it.last) }));
    let gaps = catalog.gaps().into_iter();
    let gaps = gaps.map(|gap| json!({ "first_index": gap.first.0, "last_index": gap.last.0 }));
    let snapshots = catalog.snapshots().iter().map(|it| point(it.name.point));
    json!({
        "cluster_id": catalog.cluster().to_string(),
        "replaced_by": archive.successor_of(catalog).map(|it| it.to_string()),
        "ranges": ranges.collect::<Value>(),
        "gaps": gaps.collect::<Value>(),
        "snapshots": snapshots.collect::<Value>(),
        "segments": catalog.segments().len(),
        "bytes": catalog.bytes(),
    })
}

async fn verify(archive: &Archive, output: Output) -> Result<Exit, CommandError> {
    let problems = restore::verify(archive).await;
    // An object without its key is not damaged, and must not be moved away.
    if let Some(error) = problems.iter().find(|it| it.code == ErrorCode::AuthFailed) {
        return Err(error.clone().into());
    }
    if let Some(error) = problems.iter().find(|it| is_about_scratch(it.code)) {
        return Err(error.clone().hint(SCRATCH_HINT).into());
    }
    let totals = Totals::of(archive);
    if output.is_json() {
        let list = problems.iter();
        let list = list.map(|it| json!({ "code": it.code.as_str(), "message": it.message }));
        output::print_line(json!({
            "source": archive.to_string(),
            "snapshots": totals.snapshots,
            "segments": totals.segments,
            "bytes": totals.bytes,
            "problems": list.collect::<Value>(),
        }));
    } else if problems.is_empty() {
        output::print_line(format_args!("{archive} is intact: {totals}"));
    } else {
        problems.iter().for_each(output::print_line);
    }
    let Some(first) = problems.first() else {
        return Ok(Exit::Ok);
    };
    let message = format!("{archive} has {}", count(problems.len(), "problem"));
    let hint = match problems.iter().find(|it| it.code != ErrorCode::DataCorrupt) {
        None => {
            "move damaged objects out of the archive; backup list then shows what can be restored"
        }
        Some(other) => other
            .hint
            .as_deref()
            .unwrap_or("the objects may be intact; correct the cause, and verify again"),
    };
    Err(CommandError::new(first.code, message).hint(hint))
}

/// Finds a point in an archive, and says what the choice of its cluster depends on.
pub(super) async fn plan_point<'a>(
    archive: &'a Archive,
    point: &PointArgs,
) -> Result<Plan<'a>, CommandError> {
    for error in archive.damaged_heads() {
        output::eprint_line(format_args!("warning: {error}"));
    }
    let plan = Plan::new(
        archive,
        archive.catalogs(),
        point.source_cluster,
        point.get(),
    )?;
    let is_doubtful =
        !archive.damaged_heads().is_empty() || !archive.divergence_warnings().await.is_empty();
    if is_doubtful && point.get() == RestorePoint::Latest {
        let error = command_error!(
            Conflict,
            "the end of the backup may not be the cluster's latest state"
        );
        return Err(
            error.hint("choose a point that `backup list` shows, with --to-revision or --to-time")
        );
    }
    let mut catalogs = archive.catalogs().iter();
    let is_origin = |it: &&Catalog| archive.successor_of(it) == Some(plan.catalog().cluster());
    if let Some(origin) = catalogs
        .find(is_origin)
        .filter(|_| point.source_cluster.is_none())
    {
        let chosen = plan.catalog().cluster();
        let origin = origin.cluster();
        output::eprint_line(format_args!(
            "note: using cluster {chosen}, which continues {origin}; if it was only a copy, \
                 pass --source-cluster {origin}"
        ));
    }
    Ok(plan)
}

/// Returns whether the temporary directory, not the backup, caused an error of a replay.
pub(super) fn is_about_scratch(code: ErrorCode) -> bool {
    [ErrorCode::DataUnusable, ErrorCode::DiskFull].contains(&code)
}

struct Totals {
    snapshots: usize,
    segments: usize,
    bytes: u64,
}

impl Totals {
    fn of(archive: &Archive) -> Totals {
        let catalogs = || archive.catalogs().iter();
        Totals {
            snapshots: catalogs().map(|it| it.snapshots().len()).sum(),
            segments: catalogs().map(|it| it.segments().len()).sum(),
            bytes: catalogs().map(Catalog::bytes).sum(),
        }
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let snapshots = count(self.snapshots, "snapshot");
        let segments = count(self.segments, "log segment");
        write!(f, "{snapshots}, {segments}, {}", output::bytes(self.bytes))
    }
}

fn count(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
