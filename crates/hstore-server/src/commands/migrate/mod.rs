//! `migrate`: tells whether hstore can take over from etcd, or returns a fenced member to it.

mod cluster;
mod dial;
mod files;
mod links;
mod local;
mod rehearsal;
mod report;
mod upgrade;

use std::path::Path;

use hstore_runtime::Signals;
use hstore_term::{CommandError, Exit, command_error, output};
use serde_json::json;

use self::cluster::Cluster;
use self::dial::Dialer;
use self::local::LocalMember;
use self::report::Report;
use crate::args::{Certificates, Migrate, Output};

/// The checks that no run against a live cluster can make.
const UNCHECKED: [(&str, &str); 3] = [
    (
        "wal",
        "etcd's WAL and v2 data; hstore verifies them once etcd has stopped",
    ),
    (
        "service",
        "the memory limit, open file limit and user of etcd's unit or container",
    ),
    (
        "clients",
        "whether a client pins the cluster ID, or reads etcd's directory",
    ),
];

pub(super) async fn run(
    args: Migrate,
    endpoints: Option<String>,
    certificates: Certificates,
    output: Output,
) -> Result<Exit, CommandError> {
    if let Some(data) = &args.abort {
        return abort(data, output);
    }
    if let Some(source) = args.source() {
        return files::run(source, args.wal_dir.as_deref(), output);
    }
    if args.wal_dir.is_some() {
        return Err(command_error!(InvalidArgument, "--wal-dir needs SOURCE")
            .hint("for a running member, pass it with the other flags after --"));
    }
    let mut signals = Signals::listen(false)?;
    // Dropping the check removes its temporary files.
    tokio::select! {
        report = check_running(&args, endpoints, certificates) => Ok(report?.print(output)),
        signal = signals.next() => Err(command_error!(Interrupted, "interrupted by {signal}")),
    }
}

fn abort(data: &Path, output: Output) -> Result<Exit, CommandError> {
    let (result, text) = if crate::serve::abort_takeover(data)? {
        ("aborted", "removed the fence")
    } else {
        ("not_fenced", "the directory is not fenced")
    };
    if output.is_json() {
        output::print_line(json!({ "result": result }));
    } else {
        output::print_line(format_args!("{text}; put etcd's binary back and start it"));
    }
    Ok(Exit::Ok)
}

async fn check_running(
    args: &Migrate,
    endpoints: Option<String>,
    certificates: Certificates,
) -> Result<Report, CommandError> {
    let mut report = Report::default();
    let local = if let Some(options) = local::options(args).transpose() {
        let local = options.and_then(|options| LocalMember::check(options, &mut report));
        report.require("flags", local)
    } else if endpoints.is_some() {
        None
    } else {
        return Err(command_error!(InvalidArgument, "nothing to check")
            .hint("pass etcd's flags after --, or --config-file, --pod, --endpoints or SOURCE"));
    };
    let dialer = Dialer::new(endpoints, certificates, local.as_ref())?;
    let cluster = Cluster::check(&dialer, &mut report).await;
    if let Some((local, cluster)) = local.as_ref().zip(cluster.as_ref()) {
        local.check_in(&cluster.members, &mut report).await;
    }
    if let Some(source) = cluster.as_ref().and_then(Cluster::snapshot_source) {
        let quota_bytes = local.as_ref().and_then(|it| it.settings.quota_bytes);
        let result = rehearsal::run(source, args.temp_dir.clone(), quota_bytes, &mut report).await;
        report.require("rehearsal", result);
    } else {
        report.skip(
            "rehearsal",
            "etcd's data, because no healthy voter was reached",
        );
    }
    if let Some(cluster) = &cluster {
        let delay_ms = cluster.links.delay().as_millis() as u64;
        report.expected_pause_ms = report.expected_pause_ms.map(|ms| ms + delay_ms);
        let has_auth = report.rehearsal["auth_enabled"] != false;
        upgrade::check(&cluster.versions, has_auth, &mut report);
        let mut urls = cluster.members.iter().flat_map(|it| &it.client_ur_ls);
        if has_auth && cluster.members.len() > 1 && urls.any(|it| it.starts_with("https")) {
            report.warn(
                "clients",
                "until a majority is replaced, a replaced member is down for clients whose \
                 certificate names a user; give them the URLs of all members",
            );
        }
    }
    let members = cluster.iter().flat_map(|it| &it.members);
    let others = members.filter(|it| local.as_ref().is_none_or(|own| own.name() != it.name));
    let others = others.map(cluster::name).collect::<Vec<_>>().join(", ");
    if !others.is_empty() {
        let scope = format!("the flags, certificates, disk and links of {others}");
        report.skip(
            "members",
            format!("{scope}; run this there, with etcd's flags"),
        );
    }
    for (check, scope) in UNCHECKED {
        report.skip(check, scope);
    }
    Ok(report)
}
