//! Asks a build for its commands, flags and environment variables.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use hstore_harness::launch;

use super::items::Items;

/// Returns items such as `hstore-cli get: --rev`, for both programs and etcd's command line.
pub(super) async fn flags(server: &Path) -> Result<Items> {
    let dir = tempfile::tempdir()?;
    let mut items = Items::default();
    for program in ["hstore-server", "hstore-cli"] {
        let script = text(command(
            server,
            dir.path(),
            &format!("{program} completion bash"),
        ))
        .await?;
        add_completions(&mut items, &script);
        let known = format!("{program} status: --help");
        ensure!(
            items.iter().any(|item| item == known),
            "cannot parse the completions of {program}"
        );
    }
    let mut etcd = command(server, dir.path(), "hstore-server --help");
    etcd.arg0("etcd");
    for flag in text(etcd)
        .await?
        .lines()
        .filter_map(|line| line.strip_prefix("  --"))
    {
        let flag = flag.split_once('=').map_or(flag, |(name, _value)| name);
        for prefix in ["", "experimental-"] {
            items.add(format!(
                "etcd: --{}",
                flag.replace("[experimental-]", prefix)
            ));
        }
    }
    Ok(items)
}

/// Returns the variables that the server reads settings from, and those that a help text names.
pub(super) async fn variables(server: &Path, flags: &Items) -> Result<Items> {
    let dir = tempfile::tempdir()?;
    let mut items = Items::default();
    for flag in flags
        .iter()
        .filter_map(|item| item.strip_prefix("hstore-server start: --"))
    {
        let name = format!("HSTORE_{}", flag.replace('-', "_").to_uppercase());
        let mut print = command(server, dir.path(), "hstore-server config print --origin");
        print.env(&name, "?");
        // The origin is printed with a valid value, and in the error about an invalid one.
        if text(print).await?.contains(&format!("environment {name}")) {
            items.add(format!("hstore-server: {name}"));
        }
    }
    let commands = flags
        .iter()
        .filter_map(|item| item.strip_suffix(": --help"));
    for line in commands.filter(|line| line.split(' ').count() <= 2 && *line != "etcd") {
        let help = text(command(server, dir.path(), &format!("{line} --help"))).await?;
        let program = line.split_once(' ').map_or(line, |(program, _)| program);
        for word in help.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            if word.starts_with("HSTORE_") && !word.ends_with('_') {
                items.add(format!("{program}: {word}"));
            }
        }
    }
    Ok(items)
}

/// Returns the command for a line that starts with `hstore-server` or `hstore-cli`. A `+` stands
/// for a space within an argument.
pub(crate) fn command(server: &Path, dir: &Path, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = match words.next() {
        Some("hstore-server") => launch::isolated(server, dir),
        _ => launch::isolated(server.with_file_name("hstore-cli"), dir),
    };
    command.args(words.map(|word| word.replace('+', " ")));
    command
}

async fn text(command: Command) -> Result<String> {
    let output = super::output(command).await?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Reads clap's completions for bash. Unlike the help, they have a fixed layout and hidden flags.
fn add_completions(items: &mut Items, script: &str) {
    let lines = script.lines().map(str::trim);
    let mut command = String::new();
    for (case, body) in lines.clone().zip(lines.skip(1)) {
        let (Some(case), Some(words)) = (case.strip_suffix(')'), body.split('"').nth(1)) else {
            continue;
        };
        let owner = if body.starts_with("opts=") {
            // Depending on the version of clap, a hyphen has either form.
            let name = case.replace("__subcmd__", " ").replace("__", " ");
            command = name.replacen(' ', "-", 1);
            command.clone()
        } else if case.starts_with('-') && body.contains("compgen -W") {
            format!("{command} {case}")
        } else {
            continue;
        };
        // Only the demo itself runs the hidden commands `demo-*`, from its own executable.
        if !command.contains(" help") && !command.contains(" demo ") {
            for word in words
                .split_whitespace()
                .filter(|it| !it.starts_with("demo-"))
            {
                items.add(format!("{owner}: {word}"));
            }
        }
    }
}
