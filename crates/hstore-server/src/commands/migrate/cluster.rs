//! Checks that etcd's members are healthy and have the same data, and orders their replacement.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{join_all, try_join_all};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hstore_import::EtcdMember;
use hstore_proto::etcdserverpb::{Member, StatusResponse};
use hstore_term::{CommandError, ErrorCode, command_error, phrase};

use super::dial::Dialer;
use super::links::SlowLinks;
use super::report::{Report, Step};
use crate::serve::EtcdData;

pub(super) struct Cluster {
    /// In the order of replacement: learners, nearby voters and distant voters. In each group, the
    /// leader is last, which avoids elections.
    pub(super) members: Vec<Member>,
    /// The healthy voters with their names, in the same order.
    healthy: Vec<(String, EtcdMember)>,
    /// The versions of those voters, in any order.
    pub(super) versions: Vec<String>,
    pub(super) links: SlowLinks,
}

type Probe = Result<(EtcdMember, StatusResponse), CommandError>;

impl Cluster {
    /// Returns `None` if no endpoint lists the members.
    pub(super) async fn check(dialer: &Dialer, report: &mut Report) -> Option<Cluster> {
        let given = join_all(dialer.endpoints.iter().map(|url| probe(dialer, url))).await;
        let best = given
            .iter()
            .min_by_key(|it| it.as_ref().map_or(2, |it| u8::from(it.1.is_learner)));
        let (seed, status) = report.require("health", best?.clone())?;
        if status.is_learner {
            report.fail(
                "health",
                "a learner cannot list the members",
                "pass a voter's URL with --endpoints",
            );
            return None;
        }
        let cluster_id = ids(&status).0;
        if given.iter().flatten().any(|it| ids(&it.1).0 != cluster_id) {
            report.fail(
                "health",
                "the endpoints belong to different clusters",
                "correct --endpoints",
            );
        }
        let mut members = report
            .require("health", seed.members().await.map_err(Into::into))?
            .members;
        members.sort_by_key(|it| (!it.is_learner, it.id == status.leader, name(it)));
        report.require(
            "voters",
            EtcdData::check_names(members.iter().map(|it| &*it.name)),
        );
        let probes = members
            .iter()
            .map(|it| check_health(dialer, &given, cluster_id, it));
        let mut healthy = Vec::new();
        let mut versions = Vec::new();
        for (member, probe) in members.iter().zip(join_all(probes).await) {
            let name = name(member);
            if member.is_learner {
                report.skip("hashes", format!("the data of the learner {name}"));
                if let Err(error) = probe {
                    report.warn("health", format!("learner {name}: {error}"));
                }
            } else if let Some((client, status)) = report.require("health", probe) {
                report.pass("health", format!("{name} runs etcd {}", status.version));
                healthy.push((name, client));
                versions.push(status.version);
            }
        }
        // Every member reports the alarms of all.
        for alarm in status.errors.iter().filter(|it| it.contains("alarm")) {
            let hint = "correct the cause, and run etcdctl alarm disarm";
            report.fail("health", format!("etcd reports {}", alarm.trim()), hint);
        }
        let links = SlowLinks::measure(&healthy).await.unwrap_or_else(|error| {
            report.skip(
                "links",
                format!("the speed of the links: {}", error.message()),
            );
            SlowLinks::default()
        });
        links.warn(report);
        members.sort_by_key(|it| !it.is_learner && links.is_distant(&name(it)));
        healthy.sort_by_key(|(name, _client)| links.is_distant(name));
        let cluster = Cluster {
            members,
            healthy,
            versions,
            links,
        };
        cluster.plan(report);
        if cluster.healthy.len() > 1
            && let Some(revision) = report.require("hashes", cluster.compare_hashes().await)
        {
            let count = cluster.healthy.len();
            report.pass(
                "hashes",
                format!("{count} voters agree at revision {revision}"),
            );
        }
        Some(cluster)
    }

    /// Prefers a follower, because the load would slow the leader's writes.
    pub(super) fn snapshot_source(&self) -> Option<&EtcdMember> {
        self.healthy.first().map(|(_name, client)| client)
    }

    fn plan(&self, report: &mut Report) {
        let names: Vec<String> = self.members.iter().map(name).collect();
        let learners = self.members.partition_point(|it| it.is_learner);
        let voters = names.len() - learners;
        let (before, rest) = names.split_at(learners + voters.saturating_sub(1) / 2);
        let count = phrase::count(voters as u64, "voter");
        let message = format!(
            "hstore takes over once it runs on {} of {count}",
            voters / 2 + 1
        );
        let (together, note) = if voters.is_multiple_of(2) {
            report.warn(
                "voters",
                format!("{message}; at half, neither system has a quorum"),
            );
            (
                2,
                "replace both together; writes pause until hstore has taken over",
            )
        } else {
            report.pass("voters", message);
            (1, "writes pause until hstore has taken over")
        };
        let (deciding, after) = rest.split_at(together.min(rest.len()));
        let steps = before
            .chunks(1)
            .map(|one| (one, "wait until it is healthy"));
        let steps = steps.chain([
            (deciding, note),
            (after, "replace as soon as writes resume"),
        ]);
        for (members, note) in steps.filter(|step| !step.0.is_empty()) {
            let members = members.to_vec();
            report.order.push(Step { members, note });
        }
        report.voters = names[learners..].to_vec();
    }

    /// Returns a revision at which the healthy voters have the same history.
    async fn compare_hashes(&self) -> Result<i64, CommandError> {
        let clients = || self.healthy.iter().map(|(_name, client)| client);
        let revisions = || try_join_all(clients().map(EtcdMember::revision));
        // etcd may refuse to hash at the revision of its last compaction, which an idle cluster
        // never leaves. The latest revision is then the same on all members.
        for is_latest in [false, true, false, true] {
            let revision = revisions().await?.into_iter().max().unwrap_or_default();
            // These reads are linearizable and start later, so lag cannot explain a lower revision.
            let reached = revisions().await?.into_iter().map(|it| it.min(revision));
            self.require_equal("revision", reached)?;
            // A hash delays the member's writes, so the others must stay free to serve them.
            let hashes =
                stream::iter(clients()).then(|it| it.hash(if is_latest { 0 } else { revision }));
            let hashes: Vec<_> = match hashes.try_collect().await {
                Err(error) if error.code == ErrorCode::Compacted => continue,
                hashes => hashes?,
            };
            let compactions: BTreeSet<_> = hashes.iter().map(|it| it.compact_revision).collect();
            let mut headers = hashes.iter().filter_map(|it| it.header.as_ref());
            if compactions.len() == 1 && (!is_latest || headers.all(|it| it.revision == revision)) {
                self.require_equal("hash", hashes.iter().map(|it| it.hash.into()))?;
                return Ok(revision);
            }
        }
        Err(command_error!(
            Compacted,
            "the members are compacted to different revisions"
        ))
    }

    fn require_equal(
        &self,
        noun: &str,
        values: impl Iterator<Item = i64>,
    ) -> Result<(), CommandError> {
        let mut groups: BTreeMap<i64, Vec<&str>> = BTreeMap::new();
        for (value, (name, _client)) in values.zip(&self.healthy) {
            groups.entry(value).or_default().push(name);
        }
        if groups.len() == 1 {
            return Ok(());
        }
        let groups = groups
            .iter()
            .map(|(value, names)| format!("{noun} {value} on {}", names.join(", ")));
        let groups = groups.collect::<Vec<_>>().join("; ");
        Err(
            command_error!(DataCorrupt, "etcd's members have diverged: {groups}").hint(
                "save a snapshot of each member, and compare their keys, since a majority may have \
                 copied the wrong data. Then remove the wrong members, and add them again empty",
            ),
        )
    }
}

/// Returns the name, or the ID of a member that has never started.
pub(super) fn name(member: &Member) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => name.to_owned(),
    }
}

/// Finds the member among the `given` endpoints or at its advertised URLs, and reads from it.
async fn check_health(dialer: &Dialer, given: &[Probe], cluster_id: u64, member: &Member) -> Probe {
    // A URL may lead to another member, as localhost or a load balancer does.
    let is_it = |probe: &&(_, StatusResponse)| ids(&probe.1) == (cluster_id, member.id);
    let is_given = given.iter().flatten().any(|it| is_it(&it));
    let urls = member
        .client_ur_ls
        .iter()
        .filter(|url| !is_given && dialer.may_use(url));
    let advertised = join_all(urls.map(|url| probe(dialer, url))).await;
    let Some(found) = given
        .iter()
        .chain(&advertised)
        .flatten()
        .find(is_it)
        .cloned()
    else {
        let unknown = command_error!(
            Unreachable,
            "no usable client URL leads to {}",
            name(member)
        );
        return Err(advertised
            .into_iter()
            .find_map(Result::err)
            .unwrap_or(unknown));
    };
    if !member.is_learner {
        found.0.revision().await?;
    }
    Ok(found)
}

async fn probe(dialer: &Dialer, url: &str) -> Probe {
    let client = dialer.connect(url).await?;
    let status = client.status().await?;
    Ok((client, status))
}

/// Returns the IDs of the cluster and of the member.
fn ids(status: &StatusResponse) -> (u64, u64) {
    let header = status.header.as_ref();
    header.map_or((0, 0), |it| (it.cluster_id, it.member_id))
}
