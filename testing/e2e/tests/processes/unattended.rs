//! `export --watch`, `register`, `watch -- COMMAND` and `exec --restart` meet each event in the life of
//! a cluster, as a restricted user. One instance of each keeps running, and another is restarted during the event.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io, thread};

use hstore_harness::world::*;

use crate::configuration::undo;
use crate::health::metric;

struct Site {
    world: World,
    nodes: Vec<Node>,
}

impl Site {
    fn node(&self) -> &Node {
        &self.nodes[0]
    }

    /// Runs a command as root, until the cluster accepts it.
    fn cli(&self, line: &str) -> String {
        until(line, || {
            let output = self.node().cli(line);
            (output.code == 0).then_some(output.stdout)
        })
    }

    fn grant_access(&self) {
        self.node().cli("role add app");
        self.cli("role grant app both app/ --prefix");
        self.world
            .server("credentials app --role app --no-password --dir issued")
            .ok();
        fs::create_dir_all(self.world.path("tls")).unwrap();
        for name in ["ca.pem", "cert.pem", "key.pem"] {
            fs::rename(
                self.world.path("issued").join(name),
                self.world.path("tls").join(name),
            )
            .unwrap();
        }
        fs::remove_dir_all(self.world.path("issued")).unwrap();
    }

    fn spawn(&self, instance: &str) -> [Process; 4] {
        let hosts = host_list(&self.nodes);
        let lines = [
            format!("export app/conf/ --dir {instance} --watch"),
            format!("register app/{instance} up --ttl 3s"),
            "watch app/conf/ --prefix".to_owned(),
            "exec app/conf/ --restart".to_owned(),
        ];
        let scripts = [
            format!("cat {instance}/* > {instance}.export"),
            "echo started; exec sleep 600".to_owned(),
            format!("echo \"$HSTORE_WATCH_EVENT $HSTORE_WATCH_KEY $(cat)\" >> {instance}.watch"),
            format!("printf %s \"$kept$late$new\" > {instance}.exec; exec sleep 600"),
        ];
        [0, 1, 2, 3].map(|index| {
            let line = format!(
                "-h {hosts} --cacert tls/ca.pem --cert tls/cert.pem --key tls/key.pem {} -- sh -c",
                lines[index]
            );
            let mut command = self.world.command(cli_binary(), line);
            self.world
                .spawn(&format!("{instance}{index}"), command.arg(&scripts[index]))
        })
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.world.path(name)).unwrap_or_default()
    }

    fn await_registration(&self, instance: &str) {
        // A restored key may remain from the former lease, so it is written again.
        self.cli(&format!("get app/{instance}"));
        self.node().cli(format!("delete app/{instance}"));
        self.cli(&format!("get app/{instance}"));
    }

    fn stop_and_move(&mut self, to: &str) {
        self.nodes[0].kill();
        fs::rename(&self.node().data, self.world.path(to)).unwrap();
    }

    fn start_with_tls(&mut self) {
        self.nodes[0] = self.world.start("n1", "--tls");
    }
}

fn copy(world: &World, from: &Path, to: &Path) {
    world.run(world.command("cp", "-a").args([from, to])).ok();
}

#[derive(Clone, Copy, PartialEq)]
enum Event {
    Failover,
    Outage,
    Compaction,
    Recovery,
    Restore,
    Rollback,
    EmptyCluster,
    RenewedCredentials,
}

/// Before the event, `app/conf/` changes from `kept=1` to `kept=2, late=2`. Returns the keys that the
/// cluster has afterward, and the events by which a watch gets there.
fn happen(
    site: &mut Site,
    event: Event,
    running: &[Process; 4],
) -> (&'static str, &'static [&'static str]) {
    let world = site.world.clone();
    let data = site.node().data.clone();
    let pause = |is_paused| {
        for program in running {
            program.set_paused(is_paused).unwrap();
        }
    };
    match event {
        Event::Failover => {
            let leader = site.cli("leader");
            let leader = site
                .nodes
                .iter()
                .position(|it| leader.contains(&it.name))
                .unwrap();
            site.nodes[leader].kill();
            site.nodes.swap(leader, 2);
        }
        Event::Outage => {
            site.nodes[0].kill();
            wait_for("the outage is noticed", || {
                running.iter().all(|it| it.output().contains("retrying"))
            });
            site.start_with_tls();
        }
        Event::Compaction => {
            pause(true);
            site.nodes[0].kill();
            site.start_with_tls();
            for line in [
                "delete app/conf/late",
                "set app/conf/kept 3",
                "set other 1",
                "compact --yes",
            ] {
                site.cli(line);
            }
            pause(false);
            return ("3", &["put app/conf/kept 3", "delete app/conf/late "]);
        }
        Event::Recovery => {
            site.nodes[0].kill();
            world
                .server(format!("recover --yes --data {}", data.display()))
                .ok();
            site.start_with_tls();
        }
        Event::Restore | Event::Rollback => {
            pause(true);
            site.stop_and_move("lost");
            if event == Event::Restore {
                world
                    .server(format!(
                        "restore first.snap --name n1 --data {}",
                        data.display()
                    ))
                    .ok();
            } else {
                copy(&world, &world.path("first"), &data);
            }
            site.start_with_tls();
            // The revision passes the one that the programs have seen.
            (0..20).for_each(|_| drop(site.cli("set other 1")));
            site.grant_access();
            pause(false);
            return ("1", &["put app/conf/kept 1", "delete app/conf/late "]);
        }
        Event::EmptyCluster => {
            site.stop_and_move("lost");
            site.start_with_tls();
            site.grant_access();
        }
        Event::RenewedCredentials => {
            world.server("certificate revoke --all-of app").ok();
            wait_for("the revocation is noticed", || {
                running.iter().all(|it| it.output().contains("retrying"))
            });
            site.grant_access();
        }
    }
    ("22", &[])
}

fn meet(event: Event) {
    let world = World::with_default_failover();
    let nodes = if event == Event::Failover {
        world.secure_cluster()
    } else {
        vec![world.start("n1", "--tls")]
    };
    let mut site = Site { world, nodes };
    site.grant_access();
    site.cli("set app/conf/kept 1");
    site.cli("snapshot save first.snap");
    if event == Event::Rollback {
        site.nodes[0].stop();
        copy(&site.world, &site.node().data, &site.world.path("first"));
        site.start_with_tls();
    }
    let mut running = site.spawn("running");
    let restarted = site.spawn("restarted");
    // A watch has no sign of its start.
    wait_for("the programs follow the keys", || {
        site.cli("set app/conf/kept 2");
        site.read("running.watch").contains("kept 2")
    });
    site.cli("set app/conf/late 2");
    for instance in ["running", "restarted"] {
        wait_for(instance, || {
            ["export", "exec"].map(|it| site.read(&format!("{instance}.{it}"))) == ["22"; 2]
        });
    }
    wait_for("the watch is current", || {
        site.read("running.watch").contains("late")
    });
    let seen = site.read("running.watch");
    drop(restarted);

    let (contents, events) = happen(&mut site, event, &running);
    let mut restarted = site.spawn("restarted");
    for instance in ["running", "restarted"] {
        site.await_registration(instance);
    }
    if event == Event::EmptyCluster {
        site.cli("set app/conf/kept unrelated");
        for process in [&running[0], &running[2], &running[3], &restarted[0]] {
            wait_for("the cluster is refused", || {
                process.output().contains("is unrelated to")
            });
        }
        assert_eq!(
            [site.read("running/kept"), site.read("restarted/late")],
            ["2", "2"]
        );
        assert_eq!(site.read("running.watch"), seen);
        assert_eq!(site.read("running.exec"), "22");
        restarted[0].kill();
        let line = "export app/conf/ --dir restarted";
        let refusal = site.node().cli(line);
        let consent = refusal
            .failed(4, "cluster_mismatch")
            .stderr
            .split_once("once with ")
            .unwrap()
            .1;
        site.cli(&format!("{line} {}", consent.trim()));
        assert_eq!(
            [site.read("restarted/kept"), site.read("restarted/late")],
            ["unrelated", ""]
        );
    } else {
        let expected: String = events.iter().flat_map(|it| [it, "\n"]).collect();
        wait_for("the watch has caught up", || {
            site.read("running.watch") == seen.clone() + &expected
        });
        wait_for("the programs follow the keys again", || {
            site.cli("set app/conf/new 4");
            ["running", "restarted"].iter().all(|instance| {
                site.read(&format!("{instance}.export")) == format!("{contents}4")
                    && site.read(&format!("{instance}.exec")) == format!("{contents}4")
                    && site.read(&format!("{instance}.watch")).ends_with("new 4\n")
            })
        });
    }
    assert_eq!(
        running[0].output().contains("was rolled back"),
        event == Event::Rollback
    );
    assert_eq!(
        running[0].output().contains("has replaced"),
        [Event::Recovery, Event::Restore].contains(&event)
    );
    assert!(running.iter_mut().all(|it| !it.has_exited()));
}

macro_rules! table {
    ($($name:ident: $event:ident,)*) => {$(
        #[test]
        fn $name() {
            meet(Event::$event);
        }
    )*};
}

table! {
    programs_meet_a_failover: Failover,
    programs_meet_an_outage: Outage,
    programs_meet_a_compaction: Compaction,
    programs_meet_a_recovery: Recovery,
    programs_meet_a_restore: Restore,
    programs_meet_a_rollback: Rollback,
    programs_meet_an_empty_cluster: EmptyCluster,
    programs_meet_renewed_credentials: RenewedCredentials,
}

#[test]
fn service_starts_during_an_outage_and_is_registered_afterward() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.kill();
    let mut command = node.cli_command("register web/a up -- sh -c");
    let mut service = world.spawn("service", command.arg("echo started; exec sleep 600"));
    service.await_output("started");
    node.restart();
    wait_for("the registration", || node.cli("get web/a").code == 0);
}

/// An emptied etcd looks like this too, since it keeps its ID.
#[test]
fn rollback_to_before_all_keys_changes_no_file_and_undoes_nothing() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.stop();
    copy(&world, &node.data, &world.path("empty"));
    node.restart();
    world.file("in.json", br#"{"a": "1", "b": "1"}"#);
    let change = node.cli("import in.json --prefix app/ --sync");
    let mut export = node.cli_command("export app/ --file out.jsonl --watch");
    world.spawn("export", &mut export).await_output("2 pairs");
    node.cli("export app/ --dir out").ok();
    node.stop();
    fs::remove_dir_all(&node.data).unwrap();
    copy(&world, &world.path("empty"), &node.data);
    node.restart();
    node.put("app/other", "precious");

    undo(&world, &change).failed(4, "no longer have the change");
    assert_eq!(node.cli("get app/other").ok(), "precious\n");
    for (line, file) in [("--dir out", "out/a"), ("--file out.jsonl", "out.jsonl")] {
        let read = || fs::read(world.path(file)).ok();
        let line = format!("export app/ {line}");
        let before = read();
        node.cli(line.as_str()).failed(4, "has lost its data");
        assert_eq!(read(), before);
        node.cli(format!("{line} --accept-cluster")).ok();
        assert_ne!(read(), before);
        node.put("app/other", line.clone());
        node.cli(line.as_str()).ok();
    }
}

#[test]
fn files_of_an_unrecorded_cluster_are_kept_for_one_without_the_keys() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/a", "1");
    node.cli("export app/ --dir out").ok();
    world
        .run(&mut world.command("sh", &["-c", "rm out/..hstore-*/source"]))
        .ok();
    let other = world.start("other", "--cluster other");
    other.put("service", "up");
    other
        .cli("export app/ --dir out")
        .failed(4, "has none of the keys");
    assert!(world.path("out/a").exists());
}

#[test]
fn export_reloads_the_service_after_its_output_is_closed() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/a", "1");
    let script = format!(
        "exec {} -h {} export app/ --dir out --watch -- cp out/a seen > >(true)",
        cli_binary().display(),
        node.address()
    );
    let _export = world.spawn("export", &mut world.command("bash", &["-c", &script]));
    for value in ["2", "3"] {
        node.put("app/a", value);
        wait_for("the reload", || {
            fs::read(world.path("seen")).is_ok_and(|it| it == value.as_bytes())
        });
    }
}

#[test]
fn watch_that_has_had_no_change_notices_a_rollback_which_passes_its_revision() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.stop();
    copy(&world, &node.data, &world.path("empty"));
    node.restart();
    node.put("app/a", "1");
    let mut command = node.cli_command("watch app/ --prefix -- echo ran");
    let mut watch = world.spawn("watch", &mut command);
    // The client has listed the keys by then, but may not have received the watch's confirmation.
    wait_for("the watch has started", || {
        metric(&node, "etcd_debugging_mvcc_watcher_total") == 1
    });
    watch.set_paused(true).unwrap();
    node.stop();
    fs::remove_dir_all(&node.data).unwrap();
    copy(&world, &world.path("empty"), &node.data);
    node.restart();
    for _ in 0..3 {
        node.put("app/other", "1");
    }
    watch.set_paused(false).unwrap();
    watch.await_output("has lost its data");
    assert!(!watch.output().contains("ran"));
}

/// Relays connections to `backend`. Once that has a watcher, the relay drops the responses and sets
/// `has_dropped`, until `is_repaired`.
fn relay_losing_the_watch(backend: &str, flags: &Arc<[AtomicBool; 2]>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let backend = backend.to_owned();
    let flags = flags.clone();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(&backend).unwrap();
            let mut from = client.try_clone().unwrap();
            let mut to = server.try_clone().unwrap();
            thread::spawn(move || io::copy(&mut from, &mut to));
            let backend = backend.clone();
            let flags = flags.clone();
            thread::spawn(move || {
                let [has_dropped, is_repaired] = &*flags;
                let mut buffer = [0; 4096];
                while let Ok(len @ 1..) = server.read(&mut buffer) {
                    if !is_repaired.load(Ordering::SeqCst) {
                        let (_, metrics) = http(&backend, "GET /metrics", "");
                        let has_watcher = !metrics.contains("mvcc_watcher_total 0");
                        if has_dropped.fetch_or(has_watcher, Ordering::SeqCst) || has_watcher {
                            break;
                        }
                    }
                    if client.write_all(&buffer[..len]).is_err() {
                        break;
                    }
                }
                let _closed = [client, server].map(|it| it.shutdown(Shutdown::Both));
            });
        }
    });
    address
}

#[test]
fn watch_whose_creation_fails_misses_no_change() {
    let world = World::new();
    // The client must not discover a way around the relay.
    let _node = world.start("n1", &format!("--advertise-client {}", closed_address()));
    let backend = world.addresses("n1").client.to_string();
    let flags = Arc::<[AtomicBool; 2]>::default();
    let relay = relay_losing_the_watch(&backend, &flags);
    let line = format!("-h {relay} --timeout 2s watch app/ --prefix -- echo ran");
    let mut watch = world.spawn("watch", &mut world.command(cli_binary(), line));
    let [has_dropped, is_repaired] = &*flags;
    wait_for("the confirmation is lost", || {
        has_dropped.load(Ordering::SeqCst)
    });
    world.cli(format!("-h {backend} set app/missed 1")).ok();
    watch.await_output("retrying");
    is_repaired.store(true, Ordering::SeqCst);
    watch.await_output("app/missed");
}

#[test]
fn register_starts_its_program_while_the_store_is_full() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli("config set quota-bytes 4MiB").ok();
    wait_for("the store is full", || {
        let put = node.kv().put("blob", noise(1, 500_000));
        put.is_err_and(|status| status.message().contains("space exceeded"))
    });
    world.file("program", b"touch started; exec sleep 600");
    let _register = node.spawn_cli("register", "register services/a a:80 -- sh program");
    wait_for("the program has started", || world.path("started").exists());
    node.cli("config set quota-bytes 1GiB").ok();
    wait_for("the key is published", || {
        node.cli("get services/a").stdout == "a:80\n"
    });
}
