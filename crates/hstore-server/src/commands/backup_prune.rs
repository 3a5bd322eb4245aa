//! `backup prune`: deletes the backups of clusters that no longer exist.

use hstore_backup::catalog::Catalog;
use hstore_backup::restore::{Archive, timestamp};
use hstore_client::local::Registry;
use hstore_term::prompt::{Scope, require_consent};
use hstore_term::{CommandError, Exit, command_error, output};
use serde_json::{Value, json};

use crate::args::{Output, Prune};

pub(super) async fn run(
    archive: &Archive,
    args: &Prune,
    output: Output,
) -> Result<Exit, CommandError> {
    let is_selected = |catalog: &&Catalog| match args.source_cluster {
        Some(id) => id == catalog.cluster(),
        None => archive.successor_of(catalog).is_some(),
    };
    let selected: Vec<&Catalog> = archive.catalogs().iter().filter(is_selected).collect();
    if let Some(id) = args.source_cluster.filter(|_| selected.is_empty()) {
        return Err(
            command_error!(InvalidArgument, "{archive} has no backup of cluster {id}")
                .hint("see its clusters with hstore-server backup list"),
        );
    }
    // A cluster whose backup is paused or off leaves no trace in the archive.
    for node in Registry::for_current_user().running() {
        let is_own = |it: &&Catalog| it.cluster().to_string() == node.cluster_id;
        if args.source_cluster.is_none() && selected.iter().any(is_own) {
            let cluster = &node.cluster_id;
            return Err(command_error!(
                Conflict,
                "cluster {cluster} is still running, so nothing was deleted"
            )
            .hint("name the backup to delete with --source-cluster ID"));
        }
    }
    if !output.is_json() {
        for catalog in &selected {
            output::eprint_line(describe(archive, catalog));
        }
    }
    if !selected.is_empty() {
        if !args.dry_run {
            let question = "Delete these backups? No point in them can be restored afterward.";
            require_consent(Scope::Unnamed, args.yes, question)?;
        }
        let clusters: Vec<_> = selected.iter().map(|it| it.cluster()).collect();
        archive.check_stopped(&clusters).await?;
    }
    for catalog in selected.iter().filter(|_| !args.dry_run) {
        archive.prune(catalog).await?;
    }
    let bytes: u64 = selected.iter().map(|it| it.bytes()).sum();
    if output.is_json() {
        let clusters = selected.iter().map(|it| it.cluster().to_string());
        output::print_line(json!({
            "result": if args.dry_run { "dry_run" } else { "pruned" },
            "source": archive.to_string(),
            "clusters": clusters.collect::<Value>(),
            "bytes": bytes,
        }));
    } else if selected.is_empty() {
        output::print_line(format_args!(
            "{archive} has no backup of a replaced cluster"
        ));
    } else {
        let verb = if args.dry_run {
            "would delete"
        } else {
            "deleted"
        };
        output::print_line(format_args!(
            "{verb} {} from {archive}",
            output::bytes(bytes)
        ));
    }
    Ok(Exit::Ok)
}

fn describe(archive: &Archive, catalog: &Catalog) -> String {
    let cluster = catalog.cluster();
    let ranges = catalog.ranges();
    let contents = match ranges.first().zip(ranges.last()) {
        Some((oldest, newest)) => format!(
            "revisions {} to {}, until {}",
            oldest.first.revision,
            newest.last.revision,
            timestamp::format(newest.last.time_us)
        ),
        None => "nothing that can be restored".to_owned(),
    };
    let successor = match archive.successor_of(catalog) {
        Some(successor) => format!("it has archived nothing since it was replaced by {successor}"),
        None => "it has no successor here, so this may be the only copy of its data".to_owned(),
    };
    format!("cluster {cluster}: {contents}; {successor}")
}
