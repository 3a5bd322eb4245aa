//! One takeover, and the checks of its result.
//!
//! The log is read back from hstore from the first revision, so the checkers also compare etcd's
//! responses and events with the converted history.

use std::collections::BTreeSet;
use std::{fmt, fs};

use anyhow::{Result, ensure};
use hstore_check::checker::{Report, check_history};
use hstore_harness::fleet::{Fleet, FleetConfig};
use hstore_harness::shell;
use hstore_proto::etcdserverpb::MemberListRequest;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use tokio::time::timeout;

use super::clients::{Clients, STEP_REVISIONS};
use super::member::check_etcd_refuses;
use super::operator::{Event, Operator};
use super::plan::{Fault, Plan};
use super::removed::RemovedMember;
use super::{DEADLINE, Programs};
use crate::chaos::log_reader::LogReader;
use crate::chaos::nemesis::World;
use crate::chaos::summary::Summary;
use crate::chaos::users::Connector;
use crate::chaos::{load, recovery, write};

pub(super) struct Outcome {
    pub(super) summary: Summary,
    pub(super) events: Vec<Event>,
}

/// Runs a round, and saves its plan, history and logs if it fails.
pub(super) async fn run(programs: &Programs, seed: u64) -> Result<Outcome> {
    let plan = Plan::new(seed);
    let mut fleet = start_etcd(programs, &plan)?;
    let removed = match plan.fault {
        Some(Fault::Removed { was_down }) => Some(RemovedMember::take(&mut fleet, was_down).await?),
        _ => None,
    };
    // The removed member's process must end before the fleet deletes its directory.
    let world = World::new(fleet);
    let removed = removed;
    let fleet = &world.fleet;
    let mut summary = Summary {
        seed,
        nodes: plan.order.len() as u32,
        ..Summary::default()
    };
    let mut events = Vec::new();
    let takeover = async {
        fleet.wait_until_healthy(plan.order.len()).await?;
        let clients = Clients::start(&world, seed).await?;
        let before = members(fleet).await?;
        let operator = Operator {
            fleet,
            programs,
            plan: &plan,
            clients: &clients,
            removed: removed.as_ref(),
            events: &mut events,
            faulty: None,
            clusters: BTreeSet::new(),
        };
        operator.run().await?;
        check_cluster(&world, clients).await?;
        let after = members(fleet).await?;
        ensure!(
            before == after,
            "the members were {before:?}, and are {after:?}"
        );
        check_directories(fleet, programs).await
    };
    summary.check(Box::pin(takeover).await);
    summary.duration = std::time::Duration::from_nanos(world.recorder.now().0);
    summary.errors.extend(world.recorder.violations());
    let history = world.recorder.history();
    // Without the log, which a failed round may lack, each lease expiry would look like a violation.
    if !history.log.is_empty() {
        summary.report = check_history(&history);
    }
    if summary.passed() {
        summary.check(check_coverage(&summary.report, &plan, &events));
    }
    if !summary.passed() {
        let dir = shell::target()?.join(format!("takeover/{seed}"));
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("plan.txt"), format!("{plan:#?}\n"))?;
        fs::write(dir.join("failures.txt"), summary.findings().join("\n"))?;
        write(&history, &dir.join("history.jsonl"))?;
        fleet.save_logs(&dir).await?;
        println!(
            "takeover: seed {seed}: the history and logs are in {}",
            dir.display()
        );
    }
    Ok(Outcome { summary, events })
}

fn start_etcd(programs: &Programs, plan: &Plan) -> Result<Fleet> {
    let members = plan.order.len() + usize::from(matches!(plan.fault, Some(Fault::Removed { .. })));
    let config = FleetConfig {
        proxied: matches!(plan.fault, Some(Fault::NoIncoming | Fault::NoOutgoing)),
        ..programs.etcd_fleet(members)
    };
    let mut fleet = Fleet::prepare(&config, plan.uses_tls)?;
    // Only peers use the proxy.
    fleet.endpoints = fleet.addresses().iter().map(|node| node.client).collect();
    for index in 0..members {
        let mut node = fleet.node(index);
        node.addresses.client_told = node.addresses.client;
        node.hide_origin();
        node.flags.extend(
            plan.takes_snapshots
                .then(|| "--snapshot-count=15".to_owned()),
        );
        drop(node);
        fleet.start_node(index)?;
    }
    Ok(fleet)
}

/// Returns the name and the peer URLs of each member.
async fn members(fleet: &Fleet) -> Result<Vec<(String, Vec<String>)>> {
    let mut client = ClusterClient::new(fleet.connections[0].channel());
    let response = client.member_list(MemberListRequest { linearizable: true });
    let members = timeout(DEADLINE, response).await??.into_inner().members;
    let mut members: Vec<_> = members
        .into_iter()
        .map(|member| (member.name, member.peer_ur_ls))
        .collect();
    members.sort();
    Ok(members)
}

/// Ends the load, checks that all members are voters with the same state, and records their log.
async fn check_cluster(world: &World, mut clients: Clients) -> Result<()> {
    let fleet = &world.fleet;
    let connector = Connector::new(&world.fleet, false);
    clients.stop_workers().await?;
    fleet.wait_until_healthy(fleet.nodes.len()).await?;
    clients.end_long_lease(&connector).await?;
    load::wait_for_expiry(&connector).await?;
    clients.check_member(0).await?;
    clients.drain_watchers().await?;
    recovery::converge(world).await?;
    let mut reader = LogReader::default();
    for (number, node) in (1..).zip(&fleet.connections) {
        reader.read_back(node, &format!("n{number}")).await?;
    }
    let (log, violations) = reader.finish();
    world.recorder.log(log);
    ensure!(violations.is_empty(), "{}", violations.join("\n"));
    Ok(())
}

async fn check_directories(fleet: &Fleet, programs: &Programs) -> Result<()> {
    for index in 0..fleet.nodes.len() {
        let mut node = fleet.node(index);
        check_etcd_refuses(&mut node, &programs.etcd).await?;
        let database = node.data().join("before-hstore/member/snap/db");
        ensure!(database.is_file(), "{} was not kept", database.display());
    }
    Ok(())
}

/// Fails unless the checkers have verified the load of every step, and every watcher's events.
fn check_coverage(report: &Report, plan: &Plan, events: &[Event]) -> Result<()> {
    let lacks_quorum = |event: &&Event| matches!(event, Event::Blocked(_) | Event::HalfReplaced);
    let steps = plan.steps.len() - events.iter().filter(lacks_quorum).count();
    let revisions_min = u64::from(STEP_REVISIONS) * (steps as u64 + 1);
    ensure!(
        report.log_entries.min(report.answered) >= revisions_min
            && report.watch_events >= report.log_entries * (plan.order.len() as u64 + 1)
            && report.unchecked + report.watch_unchecked == 0
            && report.windows > 0,
        "the round checked too little:\n{report}"
    );
    Ok(())
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary {
            seed,
            nodes,
            duration,
            report,
            ..
        } = &self.summary;
        write!(
            f,
            "seed {seed}: {nodes} members, {duration:.0?}, {} responses, {} unknown, {} revisions, \
             {} events, faults {:?}",
            report.answered, report.unknown, report.log_entries, report.watch_events, self.events
        )?;
        for finding in self.summary.findings() {
            // Further lines quote the logs.
            write!(
                f,
                "\nFAILURE {}",
                finding.lines().next().unwrap_or_default()
            )?;
        }
        Ok(())
    }
}
