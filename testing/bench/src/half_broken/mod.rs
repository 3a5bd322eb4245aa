//! `cargo xtask bench half-broken`: measures the service while a part is slow or half dead.

mod load;
mod members;
mod network;

use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use futures::future::join_all;
use hstore_proto::etcdserverpb::MoveLeaderRequest;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::{Instant, sleep, timeout};

use self::load::Request;
use self::members::{Members, member_id};
use self::network::{HOSTS, Network};
use crate::cgroup::MemoryCgroup;
use crate::etcd;
use crate::markdown::LiveTable;
use crate::runner::Runner;
use crate::system::System;

/// The time for which a new cluster runs without faults.
const SETTLING_TIME: Duration = Duration::from_secs(4);

const SMALL_MEMORY_BYTES: u64 = 256 << 20;

/// Delays system calls as the next argument says. strace needs to stop a new thread once before it
/// can filter its calls, and both servers call `sigaltstack` when a thread starts.
const STRACE: &str = "strace -D -f -qq --seccomp-bpf -o /dev/null -e signal=none \
    -e trace=fsync,fdatasync,sigaltstack -e";

const SMALL_PUT: Request = Request::Put { value_bytes: 16 };

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Condition {
    Healthy,
    SilentNameServer,
    SilentIpv6,
    UnevenSyncs,
    SlowDisks,
    WrongMtu,
    SmallFollower,
    FullLogPipes,
    LaggingTarget,
}

impl Condition {
    /// Returns the command under which every member runs.
    fn wrapper(self) -> Vec<String> {
        let delay = match self {
            Condition::UnevenSyncs => "inject=fdatasync:delay_enter=100000:when=2+2",
            Condition::SlowDisks => "inject=fsync,fdatasync:delay_enter=600000",
            _ => return Vec::new(),
        };
        let words = STRACE.split(' ').chain([delay]);
        words.map(str::to_owned).collect()
    }
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Measure only this condition, and update no document.
    #[arg(long)]
    condition: Option<Condition>,
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of `configured_by`")]
pub(crate) fn configure(runner: &mut Runner, options: &Options) -> Result<()> {
    runner.needs_own_network = true;
    if options.condition.is_some() {
        runner.section = None;
    }
    Ok(())
}

pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let mut network = Network::create(&runner.binaries)?;
    let mut table = LiveTable::new(
        "condition | leader killed | store | failed puts: | mean put, ms: | failed gets: | \
         mean get, ms: | new terms: | serving at the end:",
    );
    let conditions = options.condition.as_slice();
    let all = Condition::value_variants();
    for &condition in if conditions.is_empty() {
        all
    } else {
        conditions
    } {
        let name = condition
            .to_possible_value()
            .context("a hidden condition")?;
        for (kills_leader, answer) in [(false, "no"), (true, "yes")] {
            for &system in &runner.systems {
                let cells = run(runner, &mut network, system, condition, kills_leader).await?;
                table.push(&format!(
                    "`{}` | {answer} | {system} | {cells}",
                    name.get_name()
                ));
            }
        }
    }
    Ok(table.text)
}

/// The parts that the hosts play when the condition begins.
#[derive(Clone, Copy)]
struct Roles {
    leader: usize,
    /// The follower that restarts under the condition.
    restarted: usize,
    /// The follower that the clients use.
    serving: usize,
}

/// Returns the measured cells of one row.
async fn run(
    runner: &Runner,
    network: &mut Network,
    system: System,
    condition: Condition,
    kills_leader: bool,
) -> Result<String> {
    // Declared first, because it must outlive its process.
    let cgroup =
        (condition == Condition::SmallFollower).then(|| MemoryCgroup::create(SMALL_MEMORY_BYTES));
    let cgroup = cgroup.transpose()?;
    network.repair()?;
    let mut members = Members::prepare(system.program(&runner.binaries), &runner.binaries)?;
    for host in 0..HOSTS {
        members.wrappers[host] = condition.wrapper();
        members.start(network, host)?;
    }
    members.wait_until_formed().await?;
    sleep(SETTLING_TIME).await;
    let leader = members.wait_until_formed().await?;
    let roles = Roles {
        leader,
        restarted: (leader + 1) % HOSTS,
        serving: (leader + 2) % HOSTS,
    };
    let before = members.statuses().await.swap_remove(roles.restarted);
    let before = before.context("a member stopped responding")?;
    let mut kv = KvClient::new(members.connect(roles.serving).channel());
    let written = kv.put(etcd::put("history", "old")).await?.into_inner();
    let mut old_read = etcd::get("history");
    old_read.revision = written.header.context("missing response header")?.revision;

    if let Some(cgroup) = &cgroup {
        members.wrappers[roles.restarted] = cgroup.wrapper();
    }
    begin(condition, roles, network, &mut members).await?;
    let client = |request, rate| {
        load::run(
            members.connect(roles.serving),
            request,
            rate,
            runner.duration,
        )
    };
    let clients = futures::future::join3(
        client(
            Request::Put {
                value_bytes: 20_000,
            },
            150,
        ),
        client(SMALL_PUT, 1),
        client(Request::Get, 50),
    );
    let mut maintenance = MaintenanceClient::new(members.connect(leader).channel());
    let transfer = async {
        if condition == Condition::LaggingTarget {
            sleep(runner.duration / 6).await;
            let target_id = member_id(&before);
            let request = maintenance.move_leader(MoveLeaderRequest { target_id });
            let _refusal_is_expected = timeout(3 * load::TIMEOUT, request).await;
        }
    };
    let leader_change = async {
        if !kills_leader {
            return Ok(());
        }
        sleep(runner.duration / 3).await;
        let status = members.statuses().await;
        let is_leader = |host: &usize| {
            status[*host]
                .as_ref()
                .is_some_and(|it| it.leader == member_id(it))
        };
        // Killing the clients' member would measure only its start.
        let victim = if is_leader(&roles.restarted) {
            roles.restarted
        } else {
            leader
        };
        members.kill(victim);
        sleep(Duration::from_secs(2)).await;
        members.start(network, victim)
    };
    let ((puts, _light, gets), (), changed) = tokio::join!(clients, transfer, leader_change);
    changed?;

    let deadline = Instant::now() + load::TIMEOUT;
    let probes =
        (0..HOSTS).map(async |host| SMALL_PUT.send(&members.connect(host), 0, deadline).await);
    let serving = join_all(probes).await.into_iter().filter(|it| *it).count();
    let terms = members.statuses().await.into_iter().flatten();
    let term = terms.map(|status| status.raft_term).max();
    if let Ok(Err(status)) = timeout(load::TIMEOUT, kv.range(old_read)).await {
        anyhow::ensure!(
            status.code() != tonic::Code::OutOfRange,
            "{system} has erased its history"
        );
    }
    Ok(format!(
        "{:.1}% | {:.0} | {:.1}% | {:.0} | {} | {serving}",
        puts.failed_percent,
        puts.mean_ms,
        gets.failed_percent,
        gets.mean_ms,
        term.map_or_else(
            || "-".to_owned(),
            |term| (term - before.raft_term).to_string()
        ),
    ))
}

/// Starts the condition in a running cluster.
async fn begin(
    condition: Condition,
    roles: Roles,
    network: &mut Network,
    members: &mut Members,
) -> Result<()> {
    let leader = members.connect(roles.leader);
    match condition {
        Condition::Healthy | Condition::UnevenSyncs | Condition::SlowDisks => return Ok(()),
        Condition::WrongMtu => return Network::lower_mtu(roles.leader),
        Condition::SilentNameServer => network.silence_first_name_server()?,
        Condition::SilentIpv6 => network.publish_silent_ipv6()?,
        Condition::FullLogPipes => members.fill_log_pipes()?,
        // Long keys stand for many short ones.
        Condition::SmallFollower => load::fill(&leader, 280_000, 240, 1).await?,
        Condition::LaggingTarget => {
            members.kill(roles.restarted);
            load::fill(&leader, 8192, 8, 4096).await?;
            Network::limit_bandwidth(roles.restarted)?;
        }
    }
    members.kill(roles.restarted);
    members.start(network, roles.restarted)
}
