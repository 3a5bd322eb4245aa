//! Runs the `console` blocks of the manual as printed and in order, and compares their output.
//!
//! Each page gets one shell on a host of its own. The tutorial also runs without root and outside
//! programs, on free ports. In a block, `$ ` starts a command, a final `\` continues it, and the
//! line `...` stands for omitted output. A command must fail if and only if the page shows an error
//! or a problem.

use std::io::{PipeWriter, Write as _};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

use hstore_harness::shell;
use hstore_harness::world::*;
use regex::{Captures, Regex};

const TUTORIAL: &str = "docs/guide/getting-started.md";

/// The pages of `docs/guide` that assume a new node.
const RECIPES: [&str; 9] = [
    "change-functions",
    "cron",
    "data-model",
    "http",
    "import",
    "locks",
    "service-registration",
    "shell",
    "transactions",
];

/// The commands that only read. They are repeated until they show what a reader, who
/// types more slowly, would see.
const POLLED: [&str; 6] = [
    "grep",
    "hstore-cli doctor",
    "hstore-cli keys",
    "hstore-cli nodes",
    "hstore-cli scan",
    "tail",
];

/// Output that differs between runs, and its replacement on both sides of a comparison.
const VARIABLE: [(&str, &str); 12] = [
    (r"[ \t]+", " "),
    (r"\b[0-9a-f]{12,16}\b", "ID"),
    (r"(token |token revoke )[0-9a-f]{8}\b", "${1}ID"),
    (r#""(address|credential)":"[^"]+""#, "$1"),
    (r"\b[0-9-]{10}T[0-9:.]{12}Z", "DATE"),
    (r"\b[0-9.]+ (ms|s|pairs/s)\b", "TIME"),
    (r"process \d+( on \S+)?", "process PID"),
    (r"(?m) \d+\.\d+\.\d+( |$)", " VERSION$1"),
    (r"(?m)^ catching up.*\n", ""),
    // A member's ID, and the result of an election.
    (r"(?m)^(n\d) \d+ ", "$1 ID "),
    (r" ok (leader|follower) \d+ ", " ok ROLE TERM "),
    (r"(?m)^ | $", ""),
];

fn normalize(text: &str) -> String {
    static PATTERNS: LazyLock<[(Regex, &str); VARIABLE.len()]> =
        LazyLock::new(|| VARIABLE.map(|(from, to)| (Regex::new(from).unwrap(), to)));
    let mut text = text.trim_end().to_owned();
    for (pattern, replacement) in &*PATTERNS {
        text = pattern.replace_all(&text, *replacement).into_owned();
    }
    text
}

fn lines_match(shown: &[&str], actual: &[&str]) -> bool {
    match shown {
        [] => actual.is_empty(),
        ["...", rest @ ..] => (0..=actual.len()).any(|skip| lines_match(rest, &actual[skip..])),
        [line, rest @ ..] => actual.first() == Some(line) && lines_match(rest, &actual[1..]),
    }
}

/// Returns each command of a page, with the output that the page shows.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```console").skip(1);
    blocks
        .flat_map(|block| block.split_once("\n```").unwrap().0.split("\n$ ").skip(1))
        .map(|step| {
            let mut ends = step.match_indices('\n').map(|(end, _)| end);
            let end = ends.find(|end| !step[..*end].ends_with('\\'));
            end.map_or((step, ""), |end| (&step[..end], &step[end + 1..]))
        })
        .collect()
}

/// A shell that has the programs under test in its `PATH`.
struct Shell {
    input: PipeWriter,
    process: Process,
    consumed_bytes: usize,
}

impl Shell {
    /// Uses a PID namespace, so that detached nodes and background jobs end with the shell.
    fn open(host: &Host) -> Shell {
        let command = host.command("unshare", "--pid --kill-child --mount-proc bash");
        Shell::start(&host.world, command)
    }

    fn start(world: &World, mut command: Command) -> Shell {
        let (stdin, input) = std::io::pipe().unwrap();
        let programs = cli_binary().with_file_name("");
        let path = format!("{}:{}", programs.display(), env::var("PATH").unwrap());
        command.env("PATH", path).stdin(stdin);
        Shell {
            input,
            process: world.spawn("shell", &mut command),
            consumed_bytes: 0,
        }
    }

    /// Returns whether the command succeeded, and both of its output streams.
    fn run(&mut self, command: &str) -> (bool, String) {
        let report = r"status=$?; printf '\36%s\37' $status; (exit $status)";
        writeln!(self.input, "{{ {command}\n}} </dev/null; {report}").unwrap();
        until(&format!("`{command}` ends"), || {
            let log = self.process.output();
            let (new, _) = log[self.consumed_bytes..].split_once('\x1f')?;
            self.consumed_bytes += new.len() + 1;
            let (output, status) = new.rsplit_once('\x1e').unwrap();
            Some((status == "0", output.to_owned()))
        })
    }

    fn follow(&mut self, page: &str) {
        follow(page, &read(page), |command| self.run(command));
    }
}

fn read(page: &str) -> String {
    fs::read_to_string(shell::root().join(page)).unwrap()
}

/// Passes each command in `text` to `run`, and compares the output.
fn follow(page: &str, text: &str, mut run: impl FnMut(&str) -> (bool, String)) {
    let steps = steps(text);
    assert!(!steps.is_empty(), "{page} has no console block");
    for (command, shown) in steps {
        let is_polled = POLLED.iter().any(|name| command.starts_with(name));
        let must_fail = shown.contains("error[") || shown.contains("problem[");
        let expected = normalize(shown);
        let expected: Vec<_> = expected.lines().collect();
        let mut succeeded = false;
        let mut output = String::new();
        let matched = poll("the output matches", TIMEOUT, || {
            (succeeded, output) = run(command);
            let matches = succeeded != must_fail
                && lines_match(&expected, &normalize(&output).lines().collect::<Vec<_>>());
            (matches || !is_polled).then_some(matches)
        });
        assert!(
            matched.unwrap_or(false),
            "{page}: `{command}` (succeeded: {succeeded}) printed\n{output}\ninstead of\n{shown}"
        );
    }
}

#[test]
fn tutorial_works_without_root_or_outside_programs() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    let nodes = ["n1", "n2", "n3"].map(|name| world.addresses(name));
    let ports = nodes.iter().flat_map(|node| [node.client, node.peer]);
    let ports: Vec<_> = ports.map(|address| address.port()).collect();
    let default_port = Regex::new(r":(23\d\d)\b").unwrap();
    let text = read(TUTORIAL);
    let text = default_port.replace_all(&text, |found: &Captures<'_>| {
        format!(":{}", ports[found[1].parse::<usize>().unwrap() - 2379])
    });

    let mut shell = Shell::start(&world, world.command("sh", ""));
    let first = nodes[0].client.to_string();
    let mut unstarted = nodes.iter();
    follow(TUTORIAL, &text, |command| {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["hstore-server", "start" | "join", ..] => {
                let node = unstarted.next().unwrap();
                let client = node.client;
                let peer = node.peer;
                shell.run(&format!("{command} --listen {client} --peer-listen {peer}"))
            }
            ["curl", "-s", url] => {
                let path = &url[url.find('/').unwrap()..];
                let (status, body) = http(&first, &format!("GET {path}"), "");
                (status == 200, body)
            }
            ["etcdctl", "get", key] => {
                let value = Kv::connect(&first).get(key).unwrap().unwrap();
                (true, format!("{key}\n{}", String::from_utf8_lossy(&value)))
            }
            _ => shell.run(command),
        }
    });
    assert_eq!(unstarted.len(), 0, "the tutorial starts three nodes");
}

#[test]
fn readme_and_tutorial_work_as_printed() {
    require!(probe(ETCDCTL).and(probe("curl --version")));
    for page in ["README.md", TUTORIAL] {
        let host = require!(Host::isolated());
        Shell::open(&host).follow(page);
    }
}

#[test]
fn recipes_work_as_printed() {
    require!(probe("curl --version"));
    for name in RECIPES {
        let host = require!(Host::isolated());
        let examples = shell::root().join("examples");
        std::os::unix::fs::symlink(examples, host.world.path("examples")).unwrap();
        let mut shell = Shell::open(&host);
        assert!(shell.run("hstore-server start --detach").0);
        shell.follow(&format!("docs/guide/{name}.md"));
    }
}

#[test]
fn application_guide_works_as_printed() {
    require!(probe("curl --version").and(probe("python3 --version")));
    let nginx = require!(hstore_harness::tools::find("nginx", "nginx"));
    let host = require!(Host::isolated());
    let page = "docs/guide/run-application.md";
    let text = read(page);
    let template = text
        .split_once("```jinja\n")
        .unwrap()
        .1
        .split_once("```")
        .unwrap()
        .0;
    host.world.file("nginx.conf.j2", template.as_bytes());
    let mut shell = Shell::open(&host);
    assert!(
        shell
            .run(&format!("PATH={}:$PATH", nginx.parent().unwrap().display()))
            .0
    );
    shell.follow(page);
}

#[test]
fn leak_guide_works_as_printed() {
    let host = require!(Host::isolated());
    let mut shell = Shell::open(&host);
    let page = "docs/guide/leak.md";
    let text = read(page);
    let (before, after) = text.split_once("## Find who saw it").unwrap();
    assert!(
        shell
            .run("hstore-server start --tls --cluster prod --detach")
            .0
    );
    follow(page, before, |command| shell.run(command));
    let alice = "--cacert alice/ca.pem --cert alice/cert.pem --key alice/key.pem";
    for command in [
        "hstore-cli set secrets/db kP3vX9qLm2Wd7RzT",
        "hstore-server credentials alice --role root --dir alice",
        &format!("hstore-cli {alice} get secrets/db"),
        &format!("hstore-server {alice} token create"),
        "cd hstore-data/n1 && grep -rq kP3vX9qLm2Wd7RzT .",
    ] {
        let (succeeded, output) = shell.run(command);
        assert!(succeeded, "{command}: {output}");
    }
    follow(page, after, |command| shell.run(command));
    assert_eq!(
        shell.run("grep -rl kP3vX9qLm2Wd7RzT ."),
        (false, String::new())
    );
}

#[test]
fn selective_recovery_works_as_printed() {
    let world = World::new();
    let node = world.start("n1", "");
    enable_backup(&world, &node);
    for (key, value) in [("db/host", "db1"), ("db/pool", "10"), ("name", "shop")] {
        node.put(format!("app/{key}"), value);
    }
    node.cli("delete app/ --prefix --yes").ok();
    let revision = node.put("app/name", "store");
    node.cli(format!("compact {revision}")).ok();
    await_archived(&world, revision);

    let page = "docs/guide/backup.md";
    let text = read(page).replace("/mnt/backup", "archive");
    let (_, rest) = text.split_once("## Undo a mistaken delete").unwrap();
    let section = rest.split("\n## ").next().unwrap();
    let mut shell = Shell::start(&world, world.command("sh", ""));
    follow(page, section, |command| shell.run(command));
    let values: Vec<_> = node.scan(b"app/").into_values().collect();
    assert_eq!(values, ["db1", "10", "store"]);
}

/// The node's clock is an hour behind until the page lets time pass.
#[test]
fn configuration_guide_works_as_printed() {
    require!(probe("git --version"));
    let host = require!(Host::isolated());
    let library = require!(hstore_harness::clock::compile_shim(host.world.dir()));
    let shift = host.world.file("shift", &(-3600_i64).to_ne_bytes());
    let mut shell = Shell::open(&host);
    let start = format!(
        "LD_PRELOAD={} CLOCK_SHIFT_FILE={} hstore-server start --detach",
        library.display(),
        shift.display()
    );
    for command in [
        &start,
        "git config --global user.name test",
        "git config --global user.email test@example.com",
    ] {
        assert!(
            shell
                .run(&format!(
                    "export GIT_CONFIG_GLOBAL=$PWD/gitconfig; {command}"
                ))
                .0
        );
    }
    let page = "docs/guide/configuration.md";
    let text = read(page);
    let (before, after) = text.split_once("An hour later").unwrap();
    follow(page, before, |command| shell.run(command));
    // A running node would notice the step of its clock, but takes it for downtime after a stop.
    assert!(shell.run("hstore-server stop --all").0);
    assert!(shell.run("hstore-server start --detach").0);
    follow(page, after, |command| shell.run(command));
}
