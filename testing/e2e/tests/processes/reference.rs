//! Generates the tables in `docs/reference` from the real programs, and checks that they are
//! current. Set `UPDATE_GOLDEN=1` to rewrite them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;

use hstore_core::error::ErrorCode;
use hstore_harness::world::*;
use hstore_harness::{shell, tools};
use regex::Regex;

use crate::formation::{Members, NAMES, put};

const MARKER: &str =
    "<!-- The rest is generated: UPDATE_GOLDEN=1 cargo xtask test reference -->\n\n";

/// Compares the part of a page after `MARKER`.
fn assert_current(name: &str, generated: &str) {
    let path = shell::root().join("docs/reference").join(name);
    let page = fs::read_to_string(&path).unwrap();
    let (introduction, _) = page.split_once(MARKER).unwrap();
    let expected = format!("{introduction}{MARKER}{}\n", generated.trim_end());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return fs::write(path, expected).unwrap();
    }
    let difference = page.lines().zip(expected.lines()).find(|(a, b)| a != b);
    assert!(
        page == expected,
        "{name} is outdated; run this test with UPDATE_GOLDEN=1: {difference:#?}"
    );
}

/// Converts plain text, which may have code spans, to one line of Markdown.
fn prose(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut parts: Vec<_> = line.split('`').map(str::to_owned).collect();
    for part in parts.iter_mut().step_by(2) {
        *part = part.replace('<', "&lt;").replace('*', r"\*");
    }
    parts.join("`")
}

/// Renders rows whose first cell is a name.
fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut text = format!("| {} |\n|{}\n", header.join(" | "), " --- |".repeat(N));
    for mut row in rows {
        row[0] = format!("`{}`", row[0]);
        let cells = row.map(|cell| prose(&cell).replace('|', r"\|"));
        writeln!(text, "| {} |", cells.join(" | ")).unwrap();
    }
    text + "\n"
}

/// The output of `--help`. Each entry is a name and its description.
#[derive(Default)]
struct Help {
    about: String,
    usage: String,
    commands: Vec<[String; 2]>,
    arguments: Vec<[String; 2]>,
    settings: Vec<[String; 2]>,
    notes: Vec<String>,
}

impl Help {
    fn of(world: &World, command: &str) -> Help {
        let line = format!("{command} --help");
        let (program, args) = line.split_once(' ').unwrap();
        let mut process = world.command(tools::under_test(program), args);
        let text = world.run(process.env("COLUMNS", "100")).ok();
        let (about, rest) = text.split_once("\n\nUsage: ").unwrap();
        let mut sections = rest.trim_end().split("\n\n");
        let mut help = Help {
            about: prose(about),
            usage: sections.next().unwrap().replace("\n       ", "\n"),
            ..Help::default()
        };
        for section in sections {
            let (heading, body) = section.split_once(":\n").unwrap_or_default();
            match heading {
                "Arguments" | "Options" | "Global options" => help.arguments.extend(entries(body)),
                "Settings" | "TLS settings" => help.settings.extend(entries(body)),
                // Groups of commands have various headings, but precede the options.
                _ if help.arguments.is_empty() => help.commands.extend(entries(body)),
                _ if section.contains("\n  ") => {
                    help.notes.push(format!("```text\n{section}\n```"));
                }
                _ => help.notes.push(prose(section)),
            }
        }
        help.commands.retain(|[name, _]| name != "help");
        help
    }
}

fn entries(section: &str) -> Vec<[String; 2]> {
    let mut entries: Vec<[String; 2]> = Vec::new();
    for line in section.lines() {
        if line.starts_with("       ") {
            entries.last_mut().unwrap()[1].push_str(line);
        } else {
            let line = line.trim();
            let (name, description) = line.split_once("  ").unwrap_or((line, ""));
            entries.push([name.to_owned(), description.to_owned()]);
        }
    }
    for [_, description] in &mut entries {
        *description = description.split_whitespace().collect::<Vec<_>>().join(" ");
    }
    entries
}

/// Describes a command and its subcommands, without the options that they inherit.
fn describe(world: &World, command: &str, inherited: &[[String; 2]]) -> String {
    let help = Help::of(world, command);
    let level = "#".repeat(command.split(' ').count() + 1);
    let about = help.about.trim_end_matches('.');
    let usage = help.usage;
    let mut text = format!("{level} {command}\n\n{about}.\n\n");
    // The table lists the positional arguments in order, so most usages would only repeat it.
    let arguments = usage.replace(command, "").replace("[OPTIONS]", "");
    let is_listed = |word| word == "<COMMAND>" || help.arguments.iter().any(|it| it[0] == word);
    if !arguments.split_whitespace().all(is_listed) {
        write!(text, "```text\n{usage}\n```\n\n").unwrap();
    }
    let mut own = help.arguments;
    own.retain(|entry| !inherited.contains(entry));
    let inherited = [inherited, &own[..]].concat();
    if !own.is_empty() {
        text += &table(["Argument", "Description"], own);
    }
    if !help.settings.is_empty() {
        text += "It also takes the [startup settings](settings.md#startup-settings).\n\n";
    }
    for note in help.notes {
        writeln!(text, "{note}\n").unwrap();
    }
    let mut subcommands = String::new();
    let is_program = !command.contains(' ');
    let mut index = Vec::new();
    for [name, _about] in help.commands {
        let command = format!("{command} {name}");
        let anchor = command.replace(' ', "-");
        // The few subcommands of a group follow directly, and need no index.
        if is_program {
            index.push(format!("[`{name}`](#{anchor})"));
        }
        subcommands += &describe(world, &command, &inherited);
    }
    text += &index.join(",\n");
    format!("{}\n\n{subcommands}", text.trim_end())
}

#[test]
fn commands_page_is_current() {
    let world = World::new();
    let programs = ["hstore-cli", "hstore-server"].map(|name| describe(&world, name, &[]));
    assert_current("commands.md", &programs.concat());
}

#[test]
fn settings_page_is_current() {
    let world = World::new();
    // Some defaults are lower on a host with less memory.
    let node = world.start("n1", "--memory-bytes 2GiB");
    let config = parse_json(&http(&node.address(), "GET /cluster/config", "").1);
    let settings = config["effective"]["settings"].as_object().unwrap();
    let rows = settings.iter().filter_map(|(name, setting)| {
        let scope = setting["changes_for"].as_str()?;
        Some([
            name.clone(),
            scope.replace("both", "cluster or node"),
            format!("`{}`", setting["value"].as_str().unwrap()),
            config["descriptions"][name].as_str().unwrap().to_owned(),
        ])
    });
    let runtime = table(["Setting", "Scope", "Default", "Description"], rows);
    let flags = Help::of(&world, "hstore-server start").settings;
    let startup = table(["Flag", "Description"], flags);
    let text = format!("## Runtime settings\n\n{runtime}## Startup settings\n\n{startup}");
    assert_current("settings.md", &text);
}

/// Returns a row for each metric, once `last` exists and every metric has a sample with its labels.
fn metrics(address: &str, last: &str) -> BTreeMap<String, [String; 4]> {
    let label = Regex::new(r#"[{,](\w+)=""#).unwrap();
    let row = |family: &str| {
        let mut lines = family.lines();
        let (name, help) = lines.next()?.split_once(' ')?;
        let (_, kind) = lines.next()?.rsplit_once(' ')?;
        let labels = label.captures_iter(lines.next()?);
        let labels = labels.filter(|it| &it[1] != "le");
        let labels: Vec<_> = labels.map(|it| format!("`{}`", &it[1])).collect();
        let row = [name, kind, &labels.join(", "), help].map(str::to_owned);
        Some((name.to_owned(), row))
    };
    until("every metric has a sample", || {
        let (_, text) = http(address, "GET /metrics", "");
        let rows: Option<BTreeMap<_, _>> = text.split("# HELP ").skip(1).map(row).collect();
        rows.filter(|rows| rows.contains_key(last))
    })
}

#[test]
fn metrics_page_is_current() {
    let etcd = require!(tools::find("etcd", "etcd"));
    // Some metrics exist only with TLS, a quota, a peer or a backup.
    let world = World::new();
    let address = closed_address();
    let flags = format!("--tls --quota-bytes 1GiB --listen-metrics-urls http://{address}");
    let _n1 = world.start("n1", &flags);
    let _n2 = world.launch("n2", "join").ready();
    let backup = format!("config set backup {}", world.path("backup").display());
    world.cli(backup).ok();
    world.cli("set k v").ok();

    // Others exist only during a takeover.
    let other = World::new();
    let members = Members::new(&other);
    let [replaced, _b, _c] = NAMES.map(|name| members.start_etcd(&etcd, name));
    for name in NAMES.into_iter().rev() {
        put(&other, name, "published");
    }
    drop(replaced);
    let _a = members.start("a");
    put(&other, "a", "forwarded");

    let forwarder = other.addresses("a").client.to_string();
    let mut rows = metrics(&forwarder, "hstore_takeover_phase");
    rows.extend(metrics(&address, "hstore_backup_age_seconds"));
    let header = ["Name", "Type", "Labels", "Description"];
    assert_current("metrics.md", &table(header, rows.into_values()));
}

#[test]
fn errors_page_is_current() {
    let codes = ErrorCode::ALL.iter();
    let links: BTreeSet<_> = codes
        .map(|code| format!("- [`{code}`](../errors/{code}.md)\n"))
        .collect();
    assert_current("errors.md", &links.into_iter().collect::<String>());
}
