//! Decides which of several empty nodes founds a cluster. It does no I/O and reads no clock.
//!
//! # Protocol
//!
//! Each data directory has a random *incarnation*; a wiped node returns with a new one. An empty
//! node probes all seeds in rounds, and publishes the set of incarnations that it saw in its last
//! round. If a response shows a cluster, the node joins it. It founds one only if every seed
//! responded, it saw exactly the expected number of nodes, all of them are empty and published
//! exactly that set, and its own incarnation is the lowest in the set.
//!
//! The caller must keep these rules:
//! - Rounds are sequential, and a round contains only responses to its own probes.
//! - After [`Decision::Found`] or [`Decision::Join`], the node runs no round and does not respond
//!   as empty. It may start over only if it has stored nothing of the cluster and stopped trying.
//! - A node that has stored a cluster is never empty again under the same incarnation.
//!
//! # Safety
//!
//! If the seeds name the same `expect` machines on every node, then no two machines ever hold
//! different clusters, whatever is delayed, lost, restarted or wiped.
//!
//! Call a set *confirmed* if a node founded a cluster with it. All of its incarnations existed at
//! one instant: they were published before the first response of the founder's last round, and
//! responded no earlier than that. So confirmed sets are ordered in time. A set founds at most one
//! cluster, because only its lowest node may do so, and that node is not empty afterwards.
//!
//! Let S be confirmed. Every node in S was still empty after a round that saw exactly S, because it
//! published S. Its later rounds reach only incarnations in S or newer ones, as do all rounds of
//! newer incarnations. So none of these nodes can confirm an older set, and none can be the first
//! of them to join an older set's cluster. They occupy all machines, so older clusters are gone.
//!
//! Counting empty nodes is not enough. Responses are stale by the time they are used: after a wipe,
//! two nodes could each be the lowest of the set that it saw, or a node that responded as empty
//! could be about to join. `tests/simulation.rs` checks the rule, and that weaker ones fail.
//!
//! Machines that the seeds do not name are outside this guarantee, such as members added later or
//! nodes missing from DNS.

use std::collections::{BTreeMap, BTreeSet};

use hstore_proto::hstore::v1::ProbeResponse;

use crate::discovery::Candidate;

/// One empty node's view of a bootstrap. It is not stored; a restarted node begins with a new one.
#[derive(Clone, Debug)]
pub(crate) struct Agreement {
    incarnation: u64,
    expect: u32,
    /// Empty if any name is acceptable.
    cluster_name: String,
    /// The sorted incarnations of the last round, or none unless all seeds responded as empty.
    observed: Vec<u64>,
}

/// The responses from one seed in one round.
#[derive(Clone, Debug, Default)]
pub(crate) struct SeedResult {
    /// The seed, as shown in the log.
    pub(crate) seed: String,
    /// Empty if the seed did not resolve or respond.
    pub(crate) responses: Vec<ProbeResponse>,
}

/// The outcome of a round.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Decision {
    /// This node founds the cluster.
    Found,
    /// The cluster exists. These responses are from its nodes.
    Join(Vec<ProbeResponse>),
    /// Run another round, for this reason.
    Wait(String),
    /// The seeds show a wrong cluster or several. Run another round; an operator must intervene.
    Conflict(String),
}

impl Agreement {
    /// Starts a bootstrap of `expect` nodes. An empty `cluster_name` joins a cluster of any name.
    /// A node that expects 0 nodes only joins, and keeps the nodes whose seed it is from founding.
    pub(crate) fn new(own_incarnation: u64, expect: u32, cluster_name: String) -> Self {
        Self {
            incarnation: own_incarnation,
            expect,
            cluster_name,
            observed: Vec::new(),
        }
    }

    /// Returns the value to publish in [`ProbeResponse::observed`] after each round.
    pub(crate) fn observed(&self) -> Vec<u64> {
        self.observed.clone()
    }

    /// Decides on the results of probing every seed once.
    pub(crate) fn round(&mut self, results: &[SeedResult]) -> Decision {
        let published = std::mem::take(&mut self.observed);
        if let Some(decision) = self.existing_cluster(results) {
            return decision;
        }
        match self.may_found(results, &published) {
            Ok(()) => Decision::Found,
            Err(reason) => Decision::Wait(reason),
        }
    }

    fn existing_cluster(&self, results: &[SeedResult]) -> Option<Decision> {
        let members = || responses(results).filter(|(_, node)| node.cluster_id != 0);
        let clusters: BTreeMap<u64, String> = members()
            .map(|(seed, node)| {
                let name = &node.cluster_name;
                let id = node.cluster_id;
                (
                    id,
                    format!("{seed} belongs to cluster {name:?} ({id:016x})"),
                )
            })
            .collect();
        let (_, first) = members().next()?;
        let found = clusters.values().cloned().collect::<Vec<_>>().join(", ");
        Some(if clusters.len() > 1 {
            Decision::Conflict(format!(
                "the seeds belong to different clusters: {found}; correct --seeds, or stop the \
                 nodes of the unwanted cluster"
            ))
        } else if !self.cluster_name.is_empty() && first.cluster_name != self.cluster_name {
            Decision::Conflict(format!(
                "{found}, not {:?}; correct --seeds or --cluster",
                self.cluster_name
            ))
        } else {
            Decision::Join(members().map(|(_, node)| node.clone()).collect())
        })
    }

    /// Records the set to publish, and returns the reason to wait unless this node is the founder.
    fn may_found(&mut self, results: &[SeedResult], published: &[u64]) -> Result<(), String> {
        let own = self.incarnation;
        let expect = self.expect as usize;
        let silent = results.iter().filter(|result| result.responses.is_empty());
        if let Some(seeds) = list(silent.map(|result| result.seed.as_str())) {
            return Err(format!("no response from {seeds}"));
        }
        if expect == 0 {
            return Err("no seed belongs to a cluster yet".to_owned());
        }
        let others = || responses(results).filter(|(_, node)| node.incarnation != own);
        others().try_for_each(|(seed, node)| self.check_settings(seed, node))?;

        let seen = others().map(|(_, node)| node.incarnation).chain([own]);
        self.observed = seen.collect::<BTreeSet<_>>().into_iter().collect();
        let count = self.observed.len();
        if count != expect {
            return Err(format!(
                "found {count} of {expect} expected nodes, including this one; --seeds must name \
                 exactly {expect} nodes"
            ));
        }
        let unconfirmed = others().filter(|(_, node)| node.observed != self.observed);
        if let Some(seeds) = list(unconfirmed.map(|(seed, _)| seed)) {
            return Err(format!("waiting for {seeds} to find the same nodes"));
        }
        if let Some((seed, _)) = others().find(|(_, node)| node.incarnation == self.observed[0]) {
            return Err(format!("waiting for {seed} to found the cluster"));
        }
        if expect > 1 && published != self.observed {
            return Err("confirming that all nodes are empty".to_owned());
        }
        Ok(())
    }

    fn check_settings(&self, seed: &str, node: &ProbeResponse) -> Result<(), String> {
        if node.bootstrap_expect != self.expect {
            return Err(format!(
                "{seed} expects {} nodes and this node expects {}; pass the same \
                 --bootstrap-expect to all nodes",
                node.bootstrap_expect, self.expect
            ));
        }
        if node.cluster_name != self.cluster_name {
            return Err(format!(
                "{seed} expects cluster {:?} and this node expects {:?}; pass the same --cluster \
                 to all nodes",
                node.cluster_name, self.cluster_name
            ));
        }
        Ok(())
    }
}

impl SeedResult {
    /// Converts the probes of a seed's addresses into results, one for each machine that it may name.
    ///
    /// One name can stand for several machines, and a silent one may hold a cluster, so each address
    /// must respond. The exception is an address family in which a host does not respond at all
    /// while it does in the other, since those are taken to be the same machines.
    pub(crate) fn per_address(
        seed: &str,
        probes: &[(Candidate, Option<ProbeResponse>)],
    ) -> Vec<Self> {
        let responds = |host: &str, is_ipv4: bool| {
            probes.iter().any(|(other, response)| {
                other.host == host && other.address.is_ipv4() == is_ipv4 && response.is_some()
            })
        };
        let mut results = Vec::new();
        for (Candidate { host, address }, response) in probes {
            if responds(host, address.is_ipv4()) || !responds(host, !address.is_ipv4()) {
                let seed = match address.to_string() {
                    address if address == *host => address,
                    address => format!("{host} ({address})"),
                };
                let responses = response.iter().cloned().collect();
                results.push(Self { seed, responses });
            }
        }
        if results.is_empty() {
            let seed = seed.to_owned();
            let responses = Vec::new();
            results.push(Self { seed, responses });
        }
        results
    }
}

/// Returns every response with its seed.
fn responses(results: &[SeedResult]) -> impl Iterator<Item = (&str, &ProbeResponse)> {
    results.iter().flat_map(|result| {
        let seed = result.seed.as_str();
        result.responses.iter().map(move |node| (seed, node))
    })
}

/// Joins the distinct seeds with commas, if there are any.
fn list<'a>(seeds: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut seeds: Vec<&str> = seeds.collect();
    seeds.dedup();
    (!seeds.is_empty()).then(|| seeds.join(", "))
}
