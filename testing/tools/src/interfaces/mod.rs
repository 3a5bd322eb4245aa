//! Compares the flags, routes, JSON fields and metrics of this tree with the previous release's.
//!
//! The programs of both answer the same questions. Each answer becomes a set of items, such as
//! `hstore-cli get: --rev`, and this tree must have every item of the release, except the
//! [`INTENDED_BREAKS`].

pub(crate) mod command_line;
mod items;
mod requests;

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::eventually;
use xtask::releases::Release;

use self::items::Items;
use self::requests::Cluster;

const DEADLINE: Duration = Duration::from_secs(30);

/// The items of the previous release that users gain from losing, as this check prints them. The
/// changelog explains each. A release empties the list.
const INTENDED_BREAKS: &[&str] = &[
    // An export has the TTLs, so it no longer notes that they are lost.
    "hstore-cli export --file pairs: .note",
    "hstore-cli export --file pairs: .note (string)",
    "hstore-cli export: .note",
    "hstore-cli export: .note (string)",
];

/// Fails if the server `new` lacks anything that `old` has. Each has its `hstore-cli` beside it.
pub(crate) async fn check(old: &Path, new: &Path) -> Result<()> {
    let release = Release::latest().version;
    println!("upgrade: comparing the interfaces with {release}");
    let old = std::path::absolute(old)?;
    let new = std::path::absolute(new)?;
    let (old_flags, new_flags) =
        tokio::try_join!(command_line::flags(&old), command_line::flags(&new))?;
    let mut results = vec![compare("commands and flags", &old_flags, &new_flags)];
    let (old_variables, new_variables) = tokio::try_join!(
        command_line::variables(&old, &old_flags),
        command_line::variables(&new, &new_flags)
    )?;
    results.push(compare("variables", &old_variables, &new_variables));

    let (old, new) = tokio::try_join!(Cluster::start(&old), Cluster::start(&new))?;
    results.push(compare(
        "routes and their schemas",
        &old.routes().await?,
        &new.routes().await?,
    ));
    let (usage, management) = requests::parts();
    let (old_fields, new_fields) = tokio::try_join!(old.answers(usage), new.answers(usage))?;
    results.push(compare("responses", &old_fields, &new_fields));
    // Some series appear only after the first periodic sample.
    let metrics = old.metrics().await?;
    let has_metrics = || async { compare("metrics and labels", &metrics, &new.metrics().await?) };
    results.push(eventually(DEADLINE, has_metrics).await);
    let (old_fields, new_fields) =
        tokio::try_join!(old.answers(management), new.answers(management))?;
    results.push(compare("management responses", &old_fields, &new_fields));

    let errors = results.into_iter().filter_map(Result::err);
    let errors: Vec<_> = errors.map(|error| format!("{error:#}")).collect();
    ensure!(
        errors.is_empty(),
        "this tree breaks interfaces of {release}; restore them, or explain each break in the \
         changelog and add it to INTENDED_BREAKS (docs/compatibility.md)\n{}",
        errors.join("\n")
    );
    Ok(())
}

fn compare(subject: &str, old: &Items, new: &Items) -> Result<()> {
    let count = old.iter().count();
    let mut missing = old.missing_from(new);
    missing.retain(|item| !INTENDED_BREAKS.contains(item));
    ensure!(count > 0, "found no {subject} in the release");
    ensure!(
        missing.is_empty(),
        "missing from the {subject}:\n  {}",
        missing.join("\n  ")
    );
    println!("upgrade: {subject}: compared {count} items");
    Ok(())
}

/// Runs a command to its end, whatever its exit code.
pub(crate) async fn output(command: Command) -> Result<Output> {
    let mut command = tokio::process::Command::from(command);
    let output = tokio::time::timeout(DEADLINE, command.kill_on_drop(true).output()).await;
    let output = output.unwrap_or_else(|elapsed| Err(elapsed.into()));
    output.with_context(|| format!("cannot run {:?}", command.as_std()))
}
