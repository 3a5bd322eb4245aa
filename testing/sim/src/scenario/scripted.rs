//! The plans of [`crate::scripted`], which chooses its own faults and workload.

use super::{Scenario, swarm};
use crate::plan::Plan;
use crate::scripted::{CLOCKS, FOLLOWER_COMMIT, LINKS, LOSSES, PROGRESS, SLOW_DISKS};

pub(super) fn all() -> [Scenario; 6] {
    [
        Scenario {
            name: CLOCKS,
            about: "times select the right revisions, or are refused, while wall clocks step",
            plan: |seed| Plan {
                nodes: [1, 3, 2, 3, 5][(seed % 5) as usize],
                ..plan(CLOCKS, seed)
            },
        },
        Scenario {
            name: FOLLOWER_COMMIT,
            about: "a leader fails while one condition for a follower's commit does not hold",
            plan: |seed| Plan {
                nodes: 3,
                ..plan(FOLLOWER_COMMIT, seed)
            },
        },
        Scenario {
            name: LINKS,
            about: "a member catches up over a link with a random bandwidth, delay, queue and loss",
            plan: |seed| plan(LINKS, seed),
        },
        Scenario {
            name: LOSSES,
            about: "disks lose sectors and tails or are rolled back, also those of a majority",
            plan: |seed| plan(LOSSES, seed),
        },
        Scenario {
            name: PROGRESS,
            about: "clients keep their rates while disks, links or memory are half broken",
            plan: |seed| Plan {
                nodes: if seed.is_multiple_of(5) { 5 } else { 3 },
                ..plan(PROGRESS, seed)
            },
        },
        Scenario {
            name: SLOW_DISKS,
            about: "the leader changes while every sync takes up to 3 s",
            plan: |seed| Plan {
                nodes: match seed % 25 {
                    0 => 11,
                    1..8 => 5,
                    _ => 3,
                },
                ..plan(SLOW_DISKS, seed)
            },
        },
    ]
}

fn plan(name: &str, seed: u64) -> Plan {
    Plan {
        scenario: name.to_owned(),
        nodes: [1, 3, 2, 3, 1, 3, 5][(seed % 7) as usize],
        strikes: Vec::new(),
        ..swarm::plan(seed)
    }
}
