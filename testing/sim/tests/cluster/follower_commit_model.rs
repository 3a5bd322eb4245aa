//! Explores every state of a small model of follower commit (ADR 0037).
//!
//! Nodes 0 to 2 start as the voters, and node 3 as a learner that may replace node 2. Messages are
//! implicit: a node may act on anything that a leader has ever sent, in any order and repeatedly.
//! An election is one step.

use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    LeaderSynced,
    FollowerSynced,
    SameVote,
    OwnTerm,
    Quorum,
    ReadCovers,
    SameEntry,
}

#[derive(Clone, Copy, Debug)]
struct Model {
    nodes: usize,
    terms: u8,
    entries: u8,
    /// Whether syncs take time, and power losses discard what is not synced.
    has_crashes: bool,
    removed: Option<Condition>,
}

const CRASHES: Model = Model {
    nodes: 3,
    terms: 2,
    entries: 2,
    has_crashes: true,
    removed: None,
};
const ELECTIONS: Model = Model {
    terms: 3,
    has_crashes: false,
    ..CRASHES
};
const MEMBERS: Model = Model {
    nodes: 4,
    entries: 3,
    has_crashes: false,
    ..CRASHES
};

/// Four bits per entry, the first one lowest: its term, plus `CHANGE` for a membership entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Log(u16);

const CHANGE: u8 = 8;

impl Log {
    fn len(self) -> u8 {
        (16 - self.0.leading_zeros()).div_ceil(4) as u8
    }

    fn prefix(self, len: u8) -> Log {
        Log(self.0 & ((1 << (4 * len)) - 1))
    }

    fn has(self, other: Log) -> bool {
        self.prefix(other.len()) == other
    }

    /// The term and index of the last entry.
    fn last(self) -> (u8, u8) {
        (
            (self.0 >> (4 * self.len().saturating_sub(1))) as u8 % CHANGE,
            self.len(),
        )
    }

    fn changes(self) -> usize {
        (self.0 & 0x888).count_ones() as usize
    }

    /// Returns whether a bit set of nodes is a quorum of the old, joint or new voters.
    fn is_quorum(self, nodes: u8) -> bool {
        let sets = [[0b0111, 0b0111], [0b0111, 0b1011], [0b1011, 0b1011]][self.changes()];
        sets.iter().all(|voters| (voters & nodes).count_ones() >= 2)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Replica {
    term: u8,
    log: Log,
    synced: u8,
    /// The length of the prefix that the node accepted in `term`.
    matched: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Leader {
    node: usize,
    is_running: bool,
    log: Log,
    announced: u8,
    committed: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    nodes: [Replica; 4],
    /// By term, from 1.
    leaders: [Leader; 4],
    term: u8,
    /// The longest log that any node has committed.
    committed: Log,
}

impl Model {
    fn requires(self, condition: Condition) -> bool {
        self.removed != Some(condition)
    }

    fn nodes_where(self, state: &State, holds: impl Fn(Replica) -> bool) -> u8 {
        (0..self.nodes)
            .filter(|it| holds(state.nodes[*it]))
            .map(|it| 1 << it)
            .sum()
    }

    /// Returns the number of states, or a violation.
    fn explore(self) -> Result<usize, &'static str> {
        let mut seen = BTreeSet::new();
        let mut open = vec![State::default()];
        while let Some(mut state) = open.pop() {
            self.announce(&mut state);
            if seen.contains(&state) {
                continue;
            }
            self.commit_on_followers(&mut state)?;
            if seen.insert(state) {
                self.check(&state)?;
                for node in 0..self.nodes {
                    self.elect(state, node, &mut open);
                    self.follow(state, node, &mut open);
                    self.lead(state, node, &mut open)?;
                }
            }
        }
        Ok(seen.len())
    }

    fn announce(self, state: &mut State) {
        for (number, node) in state.nodes.iter_mut().enumerate() {
            if !self.has_crashes {
                node.synced = node.log.len();
            }
            let leader = &mut state.leaders[usize::from(node.term)];
            if leader.node == number && leader.is_running {
                leader.announced = if self.requires(Condition::LeaderSynced) {
                    node.synced
                } else {
                    node.log.len()
                };
            }
        }
    }

    /// The rule under test. Followers use it as early as they can, which is the worst case.
    fn commit_on_followers(self, state: &mut State) -> Result<(), &'static str> {
        for (number, node) in state.nodes.into_iter().enumerate() {
            for (term, leader) in (0..).zip(state.leaders) {
                for len in 1..=leader.announced.min(node.matched) {
                    let log = leader.log.prefix(len);
                    let conditions = [
                        (Condition::FollowerSynced, node.synced >= len),
                        (Condition::SameVote, node.term == term),
                        (Condition::OwnTerm, log.last().0 == term),
                        (
                            Condition::Quorum,
                            node.log.is_quorum(1 << number | 1 << leader.node),
                        ),
                    ];
                    if number != leader.node
                        && node.log.has(log)
                        && conditions
                            .iter()
                            .all(|(it, holds)| *holds || !self.requires(*it))
                    {
                        state.commit(log)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn check(self, state: &State) -> Result<(), &'static str> {
        for Replica { log, .. } in &state.nodes[..self.nodes] {
            if log.is_quorum(self.nodes_where(state, |it| it.log.last() <= log.last()))
                && !log.has(state.committed)
            {
                return Err("lost entry");
            }
        }
        for (term, leader) in (0..).zip(state.leaders) {
            let followers = self.nodes_where(state, |it| it.term <= term);
            let serves = leader.is_running
                && leader.committed > 0
                && followers & 1 << leader.node != 0
                && leader.log.is_quorum(followers);
            let covered = if self.requires(Condition::ReadCovers) {
                leader.announced
            } else {
                0
            };
            if serves && leader.committed.max(covered) < state.committed.len() {
                return Err("stale read");
            }
            for len in 1..=leader.log.len().min(state.committed.len()) {
                let proposed = leader.log.prefix(len);
                let applied = state.committed.prefix(len);
                if (proposed.last() == applied.last() || !self.requires(Condition::SameEntry))
                    && proposed != applied
                {
                    return Err("wrong outcome");
                }
            }
        }
        Ok(())
    }

    fn elect(self, state: State, node: usize, open: &mut Vec<State>) {
        let log = state.nodes[node].log;
        let term = state.term + 1;
        // At the start, node 0 stands for every voter that is not replaced.
        if term > self.terms || term == 1 && node != 0 && (node, self.nodes) != (2, 4) {
            return;
        }
        let willing = self.nodes_where(&state, |it| it.log.last() <= log.last());
        for voters in (0..=willing)
            .filter(|it| it & !willing == 0 && it & 1 << node != 0 && log.is_quorum(*it))
        {
            let mut next = State { term, ..state };
            (0..self.nodes)
                .filter(|it| voters & 1 << it != 0)
                .for_each(|it| next.accept(it, term));
            next.leaders[usize::from(term)] = Leader {
                node,
                is_running: true,
                log,
                ..Leader::default()
            };
            open.push(next);
        }
    }

    /// Syncs, loses power, or receives entries.
    fn follow(self, state: State, node: usize, open: &mut Vec<State>) {
        let own = state.nodes[node];
        if self.has_crashes {
            let mut synced = state;
            let mut crashed = state;
            synced.nodes[node].synced = own.log.len().min(own.synced + 1);
            crashed.nodes[node].log = own.log.prefix(own.synced);
            crashed.accept(node, own.term);
            open.extend([synced, crashed]);
        }
        for term in own.term.max(1)..=state.term {
            let leader = state.leaders[usize::from(term)];
            let first = if term == own.term { own.matched + 1 } else { 0 };
            for len in (first..=leader.log.len()).filter(|_| leader.node != node) {
                let mut next = state;
                let log = leader.log.prefix(len);
                if term > own.term {
                    next.accept(node, term);
                }
                let own = &mut next.nodes[node];
                if !own.log.has(log) {
                    own.synced = (0..=own.synced)
                        .rfind(|it| log.has(own.log.prefix(*it)))
                        .unwrap();
                    own.log = log;
                }
                own.matched = own.matched.max(len);
                open.push(next);
            }
        }
    }

    /// Appends or commits an entry, as in plain Raft.
    fn lead(self, state: State, node: usize, open: &mut Vec<State>) -> Result<(), &'static str> {
        let Replica { term, log, .. } = state.nodes[node];
        let leader = state.leaders[usize::from(term)];
        if leader.node != node || !leader.is_running {
            return Ok(());
        }
        let may_change = self.nodes == 4
            && leader.committed > 0
            && log.changes() < 2
            && log.prefix(leader.committed).changes() == log.changes();
        for kind in [0, CHANGE]
            .into_iter()
            .filter(|it| log.len() < self.entries && (*it == 0 || may_change))
        {
            let mut next = state;
            let log = Log(log.0 | u16::from(term + kind) << (4 * log.len()));
            (next.nodes[node].log, next.nodes[node].matched) = (log, log.len());
            next.leaders[usize::from(term)].log = log;
            open.push(next);
        }
        for len in leader.committed + 1..=log.len() {
            let holders = self.nodes_where(&state, |it| {
                it.term == term && it.matched.min(it.synced) >= len
            });
            if log.prefix(len).last().0 == term && log.is_quorum(holders) {
                let mut next = state;
                next.leaders[usize::from(term)].committed = len;
                next.commit(log.prefix(len))?;
                open.push(next);
            }
        }
        Ok(())
    }
}

impl State {
    /// Ends the node's part in its term. Saving a vote also syncs the log.
    fn accept(&mut self, node: usize, term: u8) {
        let Replica {
            term: previous,
            log,
            ..
        } = self.nodes[node];
        let leader = &mut self.leaders[usize::from(previous)];
        if leader.node == node {
            leader.is_running = false;
            leader.committed = 0;
        }
        self.nodes[node] = Replica {
            term,
            log,
            synced: log.len(),
            matched: 0,
        };
    }

    fn commit(&mut self, log: Log) -> Result<(), &'static str> {
        if log.has(self.committed) {
            self.committed = log;
        }
        self.committed.has(log).then_some(()).ok_or("lost entry")
    }
}

#[test]
fn no_state_violates_safety() {
    for model in [CRASHES, ELECTIONS, MEMBERS] {
        let states = model.explore();
        assert!(states.is_ok_and(|it| it > 5_000), "{model:?}: {states:?}");
    }
}

#[test]
fn each_condition_is_necessary() {
    for (removed, model, violation) in [
        (Condition::LeaderSynced, CRASHES, "lost entry"),
        (Condition::FollowerSynced, CRASHES, "lost entry"),
        (Condition::SameVote, ELECTIONS, "lost entry"),
        (Condition::OwnTerm, ELECTIONS, "lost entry"),
        (Condition::Quorum, MEMBERS, "lost entry"),
        (Condition::ReadCovers, CRASHES, "stale read"),
        (Condition::SameEntry, CRASHES, "wrong outcome"),
    ] {
        let removed = Some(removed);
        assert_eq!(
            Model { removed, ..model }.explore(),
            Err(violation),
            "{removed:?}"
        );
    }
}
