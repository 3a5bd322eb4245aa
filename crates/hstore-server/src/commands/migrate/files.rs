//! Checks a snapshot, or the directory of a stopped member.

use std::path::Path;

use hstore_core::auth::TokenKey;
use hstore_etcd_snapshot::{Contents, EtcdSnapshot, is_etcd_directory};
use hstore_runtime::telemetry::logging::{self, LogFormat};
use hstore_storage::os::OsDisk;
use hstore_term::{CommandError, Exit, command_error, escape, output};
use serde_json::json;

use crate::args::Output;
use crate::commands::restore_etcd::{file_error, is_etcd, progress_printer};
use crate::serve::{EtcdData, has_state};

const SOURCE_HINT: &str =
    "as etcd's user, pass the --data-dir of a stopped member, or a file from etcdctl snapshot save";

pub(super) fn run(
    source: &Path,
    wal_dir: Option<&Path>,
    output: Output,
) -> Result<Exit, CommandError> {
    if let Err(error) = std::fs::File::open(source) {
        return Err(
            command_error!(FileUnusable, "cannot read {}: {error}", source.display())
                .hint(SOURCE_HINT),
        );
    }
    if is_etcd_directory(source) {
        // The log shows the progress.
        logging::start("info", LogFormat::Text, None);
        let mut etcd = EtcdData::open(source, wal_dir)?;
        etcd.check_members()?;
        let warnings = etcd.verify()?;
        let voters = etcd
            .summary
            .members
            .iter()
            .filter(|member| !member.is_learner);
        let voters: Vec<&str> = voters.map(|member| member.name.as_str()).collect();
        print(
            etcd.contents().expect("the data was verified"),
            &voters,
            &warnings,
            output,
        );
    } else if is_etcd(source) {
        let snapshot = EtcdSnapshot::open(&OsDisk::new(), source, &mut progress_printer())
            .map_err(file_error)?;
        let (_machine, warnings) = snapshot
            .machine(TokenKey(rand::random()))
            .map_err(file_error)?;
        print(snapshot.contents(), &[], &warnings, output);
    } else {
        let cause = if source.is_dir() && has_state(source) {
            "already belongs to hstore"
        } else {
            "is neither a snapshot nor a directory with a readable member/"
        };
        return Err(command_error!(FileUnusable, "{} {cause}", source.display()).hint(SOURCE_HINT));
    }
    Ok(Exit::Ok)
}

fn print(contents: &Contents, voters: &[&str], warnings: &[String], output: Output) {
    let Contents {
        revision,
        leases,
        users,
        roles,
        is_auth_enabled,
        ..
    } = *contents;
    if output.is_json() {
        output::print_line(json!({
            "result": "convertible",
            "revision": revision.0,
            "leases": leases,
            "users": users,
            "roles": roles,
            "auth_enabled": is_auth_enabled,
            "voters": voters,
            "warnings": warnings,
        }));
        return;
    }
    for warning in warnings {
        output::eprint_line(format_args!("warning: {warning}"));
    }
    output::print_line(format_args!(
        "hstore can convert this data: revision {revision}, {leases} leases, {users} users, {roles} roles"
    ));
    if !voters.is_empty() {
        let majority = voters.len() / 2 + 1;
        let names = voters.join(", ");
        output::print_line(format_args!(
            "it takes over once it runs on {majority} of these voters: {}",
            escape::line(&names)
        ));
    }
}
