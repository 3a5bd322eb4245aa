//! Checks every `requires` and `conflicts` of a grammar. `hstore-server` includes this test code too.
//!
//! clap waives a requirement if another option conflicts with the required one. The first option is
//! then accepted, and has no effect.

use clap::error::ErrorKind;
use clap::{Arg, Command};

const SAMPLES: [&str; 8] = [
    "1",
    "3",
    "640",
    "2s",
    "utf-8",
    "127.0.0.1",
    "2030-01-01T00:00:00Z",
    "cat $HSTORE_STAGED",
];

/// Returns the number of command lines that were checked.
pub(super) fn check(
    mut root: Command,
    parse: &dyn Fn(&[String]) -> Result<(), clap::Error>,
) -> usize {
    root.build();
    let mut accepted = Vec::new();
    let mut count = 0;
    let mut pending = vec![(&root, Vec::new())];
    while let Some((command, path)) = pending.pop() {
        for inner in command
            .get_subcommands()
            .filter(|it| it.get_name() != "help")
        {
            pending.push((inner, [&path[..], &[inner.get_name().to_owned()]].concat()));
        }
        for line in invalid_lines(command, &path) {
            count += 1;
            match parse(&line).map_err(|error| error.kind()) {
                Err(ErrorKind::ArgumentConflict | ErrorKind::MissingRequiredArgument) => {}
                result => accepted.push(format!("{}: {result:?}", line.join(" "))),
            }
        }
    }
    assert!(accepted.is_empty(), "{}", accepted.join("\n"));
    count
}

fn invalid_lines(command: &Command, path: &[String]) -> Vec<Vec<String>> {
    if command.is_subcommand_required_set() {
        return Vec::new();
    }
    let is_usable = |it: &&Arg| !["help", "version"].contains(&it.get_id().as_str());
    let all = || command.get_arguments().filter(is_usable);
    let mut lines = Vec::new();
    for arg in all() {
        for other in command.get_arg_conflicts_with(arg) {
            lines.push([path, &words(command, &[arg, other])].concat());
            if arg.is_global_set() && other.is_global_set() {
                lines.push([&option(arg), path, &words(command, &[other])].concat());
            }
        }
        for required in requirements(arg) {
            let group = command.get_groups().find(|it| it.get_id() == &required);
            let is_required = |it: &Arg| {
                it.get_id() == &required
                    || group.is_some_and(|group| group.get_args().any(|id| id == it.get_id()))
            };
            for other in all().filter(|it| !is_required(it)) {
                let chosen = with_positionals(command, &[arg, other]);
                if !chosen.iter().any(|it| is_required(it)) {
                    lines.push([path, &words(command, &chosen)].concat());
                }
            }
        }
    }
    lines
}

/// clap shows these only in its debug output.
fn requirements(arg: &Arg) -> Vec<String> {
    let text = format!("{arg:?}");
    let list = text
        .split_once("requires: [")
        .unwrap()
        .1
        .split_once(']')
        .unwrap()
        .0;
    list.split('"')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect()
}

/// Adds the positional arguments that are required, or precede a chosen one.
fn with_positionals<'a>(command: &'a Command, chosen: &[&'a Arg]) -> Vec<&'a Arg> {
    let last = chosen.iter().filter_map(|it| it.get_index()).max();
    let is_needed = |it: &&Arg| {
        chosen.contains(it) || it.is_required_set() || it.is_positional() && it.get_index() < last
    };
    command.get_arguments().filter(is_needed).collect()
}

fn words(command: &Command, chosen: &[&Arg]) -> Vec<String> {
    let mut chosen = with_positionals(command, chosen);
    chosen.sort_by_key(|it| it.get_index());
    chosen.into_iter().flat_map(option).collect()
}

fn option(arg: &Arg) -> Vec<String> {
    let is_command = arg.get_id() == "command" || arg.is_last_set();
    let name = arg
        .get_long()
        .map(|name| format!("--{name}"))
        .or(is_command.then(|| "--".to_owned()));
    let value = arg.get_action().takes_values().then(|| {
        let named = arg
            .get_possible_values()
            .into_iter()
            .map(|it| it.get_name().to_owned());
        let alone = Command::new("test")
            .arg(Arg::new("value").value_parser(arg.get_value_parser().clone()));
        let is_valid = |text: &String| alone.clone().try_get_matches_from(["test", text]).is_ok();
        named
            .chain(SAMPLES.map(str::to_owned))
            .find(is_valid)
            .unwrap_or_else(|| panic!("{arg} needs a sample"))
    });
    name.into_iter().chain(value).collect()
}
