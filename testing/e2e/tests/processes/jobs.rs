//! The commands that run a child: `lock`, `register` and `watch`.

use std::fs;
use std::io::Write as _;

use hstore_harness::world::*;

/// Starts a grandchild that ignores SIGINT and SIGQUIT, as every background job of a script does.
const JOB: &str = "sleep 600 & echo \"pid $! started\"; wait";

fn await_pid(process: &mut Process) -> String {
    process.await_output(" started");
    process.output().split(' ').nth(1).unwrap().to_owned()
}

/// Returns a command that fails while the process runs.
fn has_ended(pid: &str) -> String {
    format!("! grep -qs '^State:.[^Z]' /proc/{pid}/status")
}

#[test]
fn whole_job_ends_before_the_next_holder_runs() {
    let world = World::new();
    let node = world.start("n1", "");
    let stubborn = format!("trap '' TERM; {JOB}");
    let under = |wrapper| format!("{wrapper} sh -c '{JOB}'; sleep 600");
    let cases = [
        ("term", JOB, Some(Signal::TERM)),
        ("int", JOB, Some(Signal::INT)),
        ("usr1", JOB, Some(Signal::USR1)),
        ("kill", JOB, Some(Signal::KILL)),
        ("stubborn", &stubborn, Some(Signal::INT)),
        ("lost", JOB, None),
        ("timeout", &under("timeout 600"), None),
        ("setsid", &under("setsid"), Some(Signal::KILL)),
        // As on macOS, whose own programs hide their environment.
        ("hidden", &under("env -i timeout 600"), Some(Signal::TERM)),
        ("cleared", &under("env -i setsid -w"), None),
        #[cfg(hstore_portable)]
        ("both", &under("env -i timeout 600"), Some(Signal::KILL)),
        #[cfg(not(hstore_portable))]
        ("daemon", &under("env -i setsid -f"), Some(Signal::TERM)),
    ];
    concurrently(&cases, |&(name, job, signal)| {
        let args = ["lock", name, "--ttl", "8", "--", "sh", "-c", job];
        let mut holder = world.spawn(name, &mut node.cli_command(&args));
        let check = has_ended(&await_pid(&mut holder));
        let busy = node.cli(format!("lock {name} --no-wait -- true"));
        busy.failed(4, "held by process ");
        if let Some(signal) = signal {
            holder.signal(signal).unwrap();
        } else {
            node.cli(format!("delete {name}/ --prefix")).ok();
            assert_eq!(holder.await_exit(), 4);
        }
        node.cli(&["lock", name, "--", "sh", "-c", &check]).ok();
    });
    node.cli("lock term --no-wait -- true").ok();
    node.put("term/imported", "");
    node.cli("lock term --no-wait")
        .failed(4, "term/imported, which has no lease");
}

#[test]
#[cfg(hstore_portable)]
fn detached_process_that_cannot_be_found_is_reported() {
    let world = World::new();
    let node = world.start("n1", "");
    let job = "env -i setsid -f sh -c 'echo $$ >pid; exec sleep 60' >&- 2>&-; \
         until [ -s pid ]; do sleep 0.1; done; exit 3";
    let output = node.cli(&["lock", "l", "--", "sh", "-c", job]);
    node.cli(&["lock", "l", "--", "sh", "-c", "kill $(cat pid)"])
        .ok();
    output.failed(1, "has detached itself and is still running");
}

#[test]
fn only_a_successful_job_keeps_its_background_processes() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("k", "");
    for (command, exit) in [("lock l", 0), ("lock l", 1), ("watch k --rev 1 -n 1", 0)] {
        let job = format!("sleep 60 >&- 2>&- & echo $!; exit {exit}");
        let output = world.run(node.cli_command(command).args(["--", "sh", "-c", &job]));
        let pid: u32 = output.stdout.lines().last().unwrap().parse().unwrap();
        let check = format!(
            "{} || {{ kill {pid}; echo running; }}",
            has_ended(&pid.to_string())
        );
        let state = node.cli(&["lock", "l", "--", "sh", "-c", &check]).ok();
        assert_eq!(state.contains("running"), exit == 0);
    }
}

#[test]
fn job_of_a_holder_that_is_cut_off_ends_before_its_lease() {
    let world = World::new();
    let node = world.start("n1", "");
    let address = node.address();
    let job = format!("trap '' TERM; {JOB}");
    // The holder can no longer renew its lease once its user is gone.
    node.cli_with_input("user add worker", "secret").ok();
    node.enable_auth();
    node.cli_as("root", "user grant worker root").ok();
    let args = [
        "-h",
        &address,
        "--user=worker:secret",
        "lock",
        "l",
        "--ttl=4",
        "--",
        "sh",
        "-c",
        &job,
    ];
    let mut holder = world.spawn("holder", &mut world.command(cli_binary(), &args));
    let check = has_ended(&await_pid(&mut holder));
    node.cli_as("root", "user delete worker").ok();
    node.cli_as("root", &["lock", "l", "--", "sh", "-c", &check])
        .ok();
    assert_eq!(holder.await_exit(), 4);
    holder.await_output("not renewed in time");
}

#[test]
fn sigterm_ends_a_script_during_and_after_a_job() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("ready", "");
    for (name, lines) in [
        ("during", "lock l -- sh -c 'echo ready; sleep 600'"),
        ("after", "lock l -- true\nwatch ready --rev 1"),
    ] {
        world.file(name, format!("{lines}\nset late 1\n").as_bytes());
        let line = format!("exec {} --keep-going < {name}", cli_binary().display());
        let mut script = world.spawn(name, &mut world.command("sh", &["-c", &line]));
        script.await_output("ready");
        script.signal(Signal::TERM).unwrap();
        wait_for("the script ends", || script.has_exited());
        node.cli("get late").failed(3, "not found");
    }
}

#[test]
fn job_uses_the_terminal_and_returns_it_to_the_shell() {
    require!(probe("script --version"));
    let world = World::new();
    let node = world.start("n1", "");
    world.file("job", b"echo asking; read name; echo \"got $name\"");
    let (mut terminal, mut keyboard) = world.terminal("");
    terminal.await_output("\x1b[?2004h");
    for (input, output) in [
        ("lock l -- sh job\r", "asking"),
        ("\x1a", "^Z"),
        ("reply\r", "got reply"),
        ("set k v\n", "  rev 4"),
    ] {
        keyboard.write_all(input.as_bytes()).unwrap();
        terminal.await_output(output);
    }
    assert_eq!(node.get("k"), "v");
}

#[test]
fn job_that_answers_ctrl_z_with_sigstop_continues() {
    require!(probe("script --version"));
    let world = World::new();
    let _node = world.start("n1", "");
    let job = "trap 'kill -STOP $$; echo resumed; exit 0' TSTP; echo asking; read _";
    world.file("job", job.as_bytes());
    let (mut terminal, mut keyboard) = world.terminal("lock l -- sh job");
    terminal.await_output("asking");
    keyboard.write_all(b"\x1a").unwrap();
    terminal.await_output("resumed");
    assert_eq!(terminal.await_exit(), 0);
}

#[test]
fn ctrl_z_at_the_start_of_a_job_does_not_hang_it() {
    require!(probe("script --version"));
    require!(probe("strace --version"));
    let world = World::new();
    let _node = world.start("n1", "");
    world.file("job", b"echo asking; read name; echo \"got $name\"");
    // Keeps each new process in the group of hstore-cli for a second.
    let args = format!(
        "-f -o /dev/null -e inject=setpgid:delay_enter=1s {} lock l -- sh job",
        cli_binary().display()
    );
    let (mut terminal, mut keyboard) = world.terminal_of("strace".as_ref(), &args);
    for (output, input) in [("asking", "\x1a"), ("^Z", "reply\r")] {
        terminal.await_output(output);
        keyboard.write_all(input.as_bytes()).unwrap();
    }
    terminal.await_output("got reply");
}

#[test]
fn ctrl_z_before_the_exec_of_a_job_does_not_hang_it() {
    require!(probe("script --version"));
    require!(probe("strace --version"));
    let world = World::new();
    let _node = world.start("n1", "");
    world.file("job", b"echo running");
    // strace leaves the terminal's session, and keeps each new process in the group of hstore-cli.
    let args = format!(
        "-DDD -f -o trace -e trace=setpgid -e inject=setpgid:delay_enter=2s {} lock l -- sh job",
        cli_binary().display()
    );
    let (mut terminal, mut keyboard) = world.terminal_of("strace".as_ref(), &args);
    wait_for("the job is about to leave the group", || {
        fs::read_to_string(world.path("trace")).is_ok_and(|it| it.contains("setpgid("))
    });
    keyboard.write_all(b"\x1a").unwrap();
    terminal.await_output("running");
    assert_eq!(terminal.await_exit(), 0);
}

#[test]
fn registration_returns_after_a_delete_and_an_outage_and_ends_with_the_command() {
    let world = World::new();
    let mut node = world.start("n1", "");
    let args = [
        "register", "svc/a", "host:80", "--ttl", "4", "--", "sh", "-c", JOB,
    ];
    let mut service = world.spawn("service", &mut node.cli_command(&args));
    await_pid(&mut service);
    let is_registered = |node: &Node| node.cli("get svc/a").stdout == "host:80\n";
    node.put("svc/a", "other");
    service.await_output("taken over");
    node.cli("delete svc/a").ok();
    wait_for("the key is back", || is_registered(&node));
    let lease = node.cli("lease list").ok();
    node.kill();
    service.await_output("retrying");
    node.restart();
    wait_for("the key outlives its first lease", || {
        node.cli(format!("lease revoke {}", lease.trim()));
        !node.cli("lease list").ok().contains(&lease) && is_registered(&node)
    });
    service.signal(Signal::TERM).unwrap();
    assert_eq!(service.await_exit(), 143);
    assert!(!is_registered(&node));
    node.put("svc/a", "permanent");
    node.cli("register svc/a v -- true")
        .failed(4, "permanent key");
}

#[test]
fn watch_runs_its_command_for_every_change_in_order_across_a_failover() {
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    let script = "echo \"$HSTORE_WATCH_EVENT $HSTORE_WATCH_KEY $(wc -c)\" >> seen";
    let args = [
        "watch", "k", "--prefix", "--rev=1", "-n=21", "--", "sh", "-c", script,
    ];
    let mut watch = world.spawn("watch", &mut nodes[0].cli_command(&args));
    let mut expected = Vec::new();
    for n in 0..20 {
        if n == 10 {
            watch.await_output("k5");
            nodes[0].kill();
        }
        let key = format!("k{n}$(exit)");
        let value = "v".repeat(n * 8000);
        nodes[1]
            .cli_with_input(&["--timeout=40s", "set", &key, "-"], &value)
            .ok();
        expected.push(format!("put {key} {}\n", value.len()));
    }
    nodes[1].cli("delete k0 --prefix").ok();
    assert_eq!(watch.await_exit(), 0);
    let seen = fs::read_to_string(world.path("seen")).unwrap();
    assert_eq!(seen, expected.concat() + "delete k0$(exit) 0\n");
    nodes[1]
        .cli("watch k --prefix --rev 1 -- false")
        .failed(1, "pass --rev 2");
    nodes[1].cli("watch k true").failed(2, "put -- before");
    nodes[1].put("-k", "v");
    nodes[1].cli("watch --rev 1 -n 1 -- -k").ok();
}

#[test]
fn watch_sets_the_variables_of_etcdctl() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let node = world.start("n1", "");
    node.put(
        "k",
        &b"a \"b\" \\ '\n\x07\x0b\0\x7f\xff\xc3\xa9\xc2\xa0\xe2\x80\xae"[..],
    );
    world.file("job", b"env | grep -a ^ETCD_WATCH | sort > $1; exit 1");
    node.cli("watch k --rev 1 -- sh job ours");
    world.etcdctl(&node.address(), "watch k --rev 1 -- sh job theirs");
    let [ours, theirs] = ["ours", "theirs"].map(|it| fs::read_to_string(world.path(it)).unwrap());
    assert_eq!((ours.lines().count(), &ours), (4, &theirs));
}

#[test]
fn check_ends_with_a_killed_registration() {
    let world = World::new();
    let node = world.start("n1", "");
    let mut command = node.cli_command("register svc/a host:80 --check-timeout 1h");
    command.args(["--check", &format!("exec >&2; {JOB}")]);
    let mut service = world.spawn("service", &mut command);
    let has_ended = has_ended(&await_pid(&mut service));
    service.signal(Signal::KILL).unwrap();
    wait_for("the check has ended", || {
        world
            .run(&mut world.command("sh", &["-c", &has_ended]))
            .code
            == 0
    });
}

#[test]
fn registration_exists_only_while_its_check_succeeds() {
    let world = World::new();
    let node = world.start("n1", "");
    let mut command =
        node.cli_command("register svc/a host:80 --check-interval 100ms --check-timeout 2s");
    command.args([
        "--check",
        "test -e healthy && sleep $(cat healthy)",
        "--",
        "sh",
        "-c",
        JOB,
    ]);
    let mut service = world.spawn("service", &mut command);
    await_pid(&mut service);
    service.await_output("the check fails");
    let is_registered = || node.cli("get svc/a").stdout == "host:80\n";
    assert!(!is_registered());
    for (seconds, expected) in [("0", true), ("600", false), ("0", true), ("invalid", false)] {
        world.file("healthy", seconds.as_bytes());
        wait_for(seconds, || is_registered() == expected);
    }
    assert!(!service.has_exited());
    assert_contains(&service.output(), "no result within");
    node.enable_auth();
    node.cli_as("app", "register svc/b v --check false -- true")
        .failed(6, "permission_denied");
}
