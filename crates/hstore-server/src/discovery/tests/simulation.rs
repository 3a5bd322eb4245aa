//! Drives [`Agreement`] through seeded schedules of delayed and lost probes, partitions, crashes,
//! restarts and wipes.
//!
//! Only the agreement is real. A cluster is just an ID on a disk, and Raft is not simulated. A join
//! needs nothing but a response, however stale, which allows more than the server does.

use std::collections::BTreeSet;

use crate::discovery::bootstrap::{Agreement, Decision, SeedResult};
use hstore_proto::hstore::v1::ProbeResponse;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// The number of machines, and of schedules for that size.
const SIZES: [(usize, u64); 2] = [(3, 6_000), (5, 2_000)];

/// After the faults, all nodes must be members once each has had this many steps.
const CALM_STEPS_MAX: usize = 60;

/// The protocol, or a weakened variant that misinforms the agreement.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Real,
    /// Every node is assumed to have published the set that this node sees.
    NoConfirmation,
    /// Silent seeds are ignored while a majority responds.
    Majority,
    /// A wiped node keeps its incarnation, as if that were derived from its address.
    FixedIncarnation,
}

enum Process {
    Down,
    /// `round` has the results so far, and `pending` the seeds that have yet to respond.
    Empty {
        agreement: Agreement,
        round: Vec<SeedResult>,
        pending: Vec<usize>,
    },
    /// Has decided on this cluster, but not stored it.
    Storing(u64),
    Member,
}

struct Machine {
    incarnation: u64,
    /// The stored cluster ID.
    cluster: Option<u64>,
    process: Process,
    /// Machines reach each other only on the same side of the partition.
    side: bool,
    /// A paused process responds to probes, but its own round does not advance.
    paused: bool,
}

struct Simulation {
    rule: Rule,
    rng: Xoshiro256PlusPlus,
    machines: Vec<Machine>,
    founded: u64,
}

impl Simulation {
    /// Runs one schedule, and returns the number of clusters founded, one after another.
    fn run(rule: Rule, size: usize, seed: u64) -> Result<u64, &'static str> {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let machine = |_| Machine {
            incarnation: rng.random(),
            cluster: None,
            process: Process::Down,
            side: false,
            paused: false,
        };
        let machines = (0..size).map(machine).collect();
        let mut world = Simulation {
            rule,
            rng,
            machines,
            founded: 0,
        };
        // A round has a step for each machine, so larger clusters need rarer faults to progress.
        let scale = (size * size) as u32;
        let steps_per_fault = scale * world.rng.random_range(1..4);
        let probes_per_loss = scale * world.rng.random_range(1..20);
        for _ in 0..scale * 30 {
            let node = world.rng.random_range(0..size);
            let machine = &world.machines[node];
            let is_only_member = machine.cluster.is_some() && world.members() == 1;
            if machine.paused {
                world.machines[node].paused = !world.rng.random_ratio(1, 2 * scale);
            } else if world.rng.random_ratio(1, steps_per_fault)
                // Faults matter most just after a cluster is founded.
                || (is_only_member && world.rng.random_ratio(1, 2))
            {
                world.inject_fault(node);
            } else {
                let is_lost = world.rng.random_ratio(1, probes_per_loss);
                world.step(node, is_lost)?;
                // Pauses matter most between a complete round and its decision.
                let machine = &mut world.machines[node];
                if let Process::Empty { pending, .. } = &machine.process {
                    machine.paused =
                        pending.is_empty() && world.rng.random_ratio(1, size as u32 * 2);
                }
            }
        }
        world.heal();
        for _ in 0..CALM_STEPS_MAX {
            if world.members() == size {
                return Ok(world.founded);
            }
            (0..size).try_for_each(|node| world.step(node, false))?;
        }
        Err("a node has no cluster after the faults ended")
    }

    fn members(&self) -> usize {
        self.machines.iter().filter_map(|node| node.cluster).count()
    }

    fn inject_fault(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        match self.rng.random_range(0..10) {
            0 => machine.side = true,
            1..=2 => self.heal(),
            3..=4 => machine.paused = true,
            5 => machine.process = Process::Down,
            _ => {
                machine.process = Process::Down;
                machine.cluster = None;
                if self.rule != Rule::FixedIncarnation {
                    machine.incarnation = self.rng.random();
                }
            }
        }
    }

    fn heal(&mut self) {
        for machine in &mut self.machines {
            machine.side = false;
        }
    }

    /// Advances a node by one step: a start, one probe, a decision or a write to disk.
    fn step(&mut self, node: usize, is_lost: bool) -> Result<(), &'static str> {
        let size = self.machines.len();
        let incarnation = self.machines[node].incarnation;
        let begin_round = |agreement| Process::Empty {
            agreement,
            round: Vec::new(),
            pending: (0..size).collect(),
        };
        let process = std::mem::replace(&mut self.machines[node].process, Process::Down);
        self.machines[node].process = match process {
            Process::Member => Process::Member,
            Process::Down if self.machines[node].cluster.is_some() => Process::Member,
            Process::Down => begin_round(Agreement::new(incarnation, size as u32, String::new())),
            Process::Storing(cluster) => {
                let mut held = self.machines.iter().filter_map(|other| other.cluster);
                if held.any(|other| other != cluster) {
                    return Err("two clusters");
                }
                self.machines[node].cluster = Some(cluster);
                Process::Member
            }
            Process::Empty {
                mut agreement,
                round,
                pending,
            } if pending.is_empty() => match self.decide(incarnation, &mut agreement, round) {
                Decision::Found => {
                    self.founded += 1;
                    Process::Storing(self.founded)
                }
                Decision::Join(members) => Process::Storing(members[0].cluster_id),
                Decision::Wait(_) => begin_round(agreement),
                Decision::Conflict(_) => return Err("a node saw two clusters"),
            },
            Process::Empty {
                agreement,
                round,
                mut pending,
            } => {
                let seed = pending.swap_remove(self.rng.random_range(0..pending.len()));
                // The node is among its own seeds, so its state must be in place for the probe.
                self.machines[node].process = Process::Empty {
                    agreement,
                    round,
                    pending,
                };
                self.probe(node, seed, is_lost);
                return Ok(());
            }
        };
        Ok(())
    }

    fn probe(&mut self, node: usize, seed: usize, is_lost: bool) {
        let target = &self.machines[seed];
        let identity = ProbeResponse {
            incarnation: target.incarnation,
            cluster_id: target.cluster.unwrap_or(0),
            bootstrap_expect: self.machines.len() as u32,
            ..ProbeResponse::default()
        };
        let responses = match &target.process {
            _ if is_lost || target.side != self.machines[node].side => Vec::new(),
            Process::Down | Process::Storing(_) => Vec::new(),
            Process::Member => vec![identity],
            Process::Empty { agreement, .. } => vec![ProbeResponse {
                observed: agreement.observed(),
                ..identity
            }],
        };
        if let Process::Empty { round, .. } = &mut self.machines[node].process {
            let seed = seed.to_string();
            round.push(SeedResult { seed, responses });
        }
    }

    fn decide(&self, own: u64, agreement: &mut Agreement, mut round: Vec<SeedResult>) -> Decision {
        match self.rule {
            Rule::Real | Rule::FixedIncarnation => {}
            Rule::NoConfirmation => {
                let responses = round.iter().flat_map(|result| &result.responses);
                let seen: BTreeSet<u64> = responses.map(|node| node.incarnation).collect();
                for node in round.iter_mut().flat_map(|result| &mut result.responses) {
                    node.observed = seen.iter().copied().collect();
                }
            }
            Rule::Majority => {
                round.retain(|result| !result.responses.is_empty());
                let count = round.len().max(self.machines.len() / 2 + 1) as u32;
                for node in round.iter_mut().flat_map(|result| &mut result.responses) {
                    node.bootstrap_expect = count;
                }
                // A new agreement needs one round to publish its set.
                *agreement = Agreement::new(own, count, String::new());
                agreement.round(&round);
            }
        }
        agreement.round(&round)
    }
}

#[test]
fn every_schedule_ends_with_exactly_one_cluster() {
    for (size, schedules) in SIZES {
        let mut refounded = 0;
        for seed in 0..schedules {
            match Simulation::run(Rule::Real, size, seed) {
                Ok(founded) => refounded += u64::from(founded > 1),
                Err(violation) => panic!("{size} machines, seed {seed}: {violation}"),
            }
        }
        // The risky schedules are those in which a cluster is lost and another is founded.
        assert!(refounded > schedules / 20, "{size} machines: {refounded}");
    }
}

#[test]
fn weakened_rules_found_two_clusters() {
    for (rule, (size, schedules)) in [
        (Rule::NoConfirmation, SIZES[0]),
        (Rule::NoConfirmation, SIZES[1]),
        (Rule::Majority, SIZES[0]),
        (Rule::FixedIncarnation, SIZES[0]),
    ] {
        let splits = |seed| Simulation::run(rule, size, seed) == Err("two clusters");
        assert!((0..schedules).any(splits), "{rule:?}, {size} machines");
    }
}
