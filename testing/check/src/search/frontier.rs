//! The search frontier: every configuration a key may be in after the events so far.
//!
//! Invariants:
//!
//! - A configuration represents all orders that lead to it. A viable one is dropped only if another
//!   subsumes it.
//! - An in-flight read is linearized as soon as it matches, which is safe because it changes
//!   nothing.
//! - A write with an unknown outcome is linearized only where it satisfies the precondition of an
//!   in-flight operation. Elsewhere it would be unobservable.

use std::collections::BTreeSet;

use super::Limits;
use super::project::{ABSENT, ANY, Event, KeyHistory, OTHER, State, Transition};

/// Maximum in-flight operations per key, including those with an unknown outcome.
const SLOTS: usize = 64;

/// The responses on its key after which an optimistic search drops an unknown operation.
const UNKNOWN_AGE_MAX: u8 = 50;

/// The result of processing an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Consistent,
    /// A limit was hit, so the key may now be in any state.
    Undecided,
    /// No configuration remains.
    Impossible,
}

/// A configuration: a state of the key and the operations linearized to reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Config {
    state: State,
    /// Slot mask of the in-flight operations already linearized.
    done: u64,
    /// The number of interchangeable unknown writes consumed: puts of unobserved values, and
    /// deletes.
    puts: u32,
    deletes: u32,
}

pub(super) struct Frontier<'h> {
    history: &'h KeyHistory,
    limits: Limits,
    configs: Vec<Config>,
    /// The step indexes of in-flight operations.
    slots: [Option<u32>; SLOTS],
    /// Slot masks, in order: occupied, has a precondition, is a read, has an unknown outcome, was
    /// in flight when the search gave up.
    used: u64,
    conditional: u64,
    reads: u64,
    unknown: u64,
    exempt: u64,
    /// The number of interchangeable unknown puts and deletes invoked so far.
    puts: u32,
    deletes: u32,
    /// States that may be written at any time and any number of times, because their writes did not
    /// fit in a slot.
    overflow: BTreeSet<State>,
    steps: u64,
    /// Assumes that old operations with an unknown outcome take no further effect. An order that
    /// is found is still valid, but a contradiction proves nothing.
    pub(super) is_optimistic: bool,
    ages: [u8; SLOTS],
}

impl<'h> Frontier<'h> {
    pub(super) fn new(history: &'h KeyHistory, limits: &Limits) -> Frontier<'h> {
        Frontier {
            history,
            limits: *limits,
            configs: vec![Config {
                state: history.initial,
                done: 0,
                puts: 0,
                deletes: 0,
            }],
            slots: [None; SLOTS],
            used: 0,
            conditional: 0,
            reads: 0,
            unknown: 0,
            exempt: 0,
            puts: 0,
            deletes: 0,
            overflow: BTreeSet::new(),
            steps: 0,
            is_optimistic: false,
            ages: [0; SLOTS],
        }
    }

    /// Resets the step budget.
    pub(super) fn next_window(&mut self) {
        self.steps = 0;
    }

    pub(super) fn process(&mut self, event: Event) -> Verdict {
        let had_slot = if event.is_return {
            if self.is_optimistic {
                self.age_unknown();
            }
            match self.on_return(event.step) {
                Ok(()) => true,
                Err(verdict) => return verdict,
            }
        } else {
            self.on_invoke(event.step)
        };
        if had_slot && self.overflow.is_empty() {
            Verdict::Consistent
        } else {
            Verdict::Undecided
        }
    }

    /// Handles an invocation. Returns `false` if no slot was free and precision was lost.
    fn on_invoke(&mut self, step: u32) -> bool {
        let history = self.history;
        let transitions = &history.steps[step as usize].transitions;
        let is_unknown = history.steps[step as usize].is_unknown();
        if let (true, [t]) = (is_unknown, &transitions[..])
            && t.requires.is_empty()
        {
            match t.sets {
                Some(ABSENT) => {
                    self.deletes += 1;
                    return true;
                }
                Some(OTHER) => {
                    self.puts += 1;
                    return true;
                }
                _ => {}
            }
        }
        let slot = self.slots.iter().position(Option::is_none);
        let had_slot = slot.is_some();
        let slot = slot.or_else(|| self.evict_unknown());
        let Some(slot) = slot else {
            // Every slot awaits a response, so allow this operation's writes at any later time.
            self.overflow
                .extend(transitions.iter().filter_map(|t| t.sets));
            self.give_up();
            return false;
        };
        let bit = 1 << slot;
        self.slots[slot] = Some(step);
        self.ages[slot] = 0;
        self.used |= bit;
        if transitions.iter().any(|t| !t.requires.is_empty()) {
            self.conditional |= bit;
        }
        if is_unknown {
            self.unknown |= bit;
        } else if transitions.iter().all(|t| t.sets.is_none()) {
            self.reads |= bit;
            for config in &mut self.configs {
                if transitions.iter().any(|t| t.accepts(config.state)) {
                    config.done |= bit;
                }
            }
        }
        had_slot
    }

    /// Counts a response, and drops the unknown operations that have seen too many.
    fn age_unknown(&mut self) {
        for slot in bits(self.unknown) {
            self.ages[slot] += 1;
            if self.ages[slot] > UNKNOWN_AGE_MAX {
                self.clear(slot);
            }
        }
    }

    /// Frees the slot of the oldest unknown operation and moves its writes to `overflow`.
    fn evict_unknown(&mut self) -> Option<usize> {
        let slot = bits(self.unknown).min_by_key(|slot| self.slots[*slot])?;
        if let Some(step) = self.slots[slot] {
            let transitions = &self.history.steps[step as usize].transitions;
            self.overflow
                .extend(transitions.iter().filter_map(|t| t.sets));
        }
        self.clear(slot);
        Some(slot)
    }

    fn clear(&mut self, slot: usize) {
        self.slots[slot] = None;
        let bit = 1 << slot;
        self.used &= !bit;
        self.conditional &= !bit;
        self.reads &= !bit;
        self.unknown &= !bit;
        self.exempt &= !bit;
        for config in &mut self.configs {
            config.done &= !bit;
        }
    }

    /// Handles a response, keeping only the configurations in which the operation is linearized.
    fn on_return(&mut self, step: u32) -> Result<(), Verdict> {
        let Some(slot) = self.slots.iter().position(|slot| *slot == Some(step)) else {
            // The operation never got a slot.
            return Ok(());
        };
        let bit = 1 << slot;
        // An operation in flight when the search gave up may have been linearized before that
        // point, or after it like any other.
        let unchanged = if self.exempt & bit != 0 {
            self.configs.clone()
        } else {
            Vec::new()
        };
        let Some(mut reached) = self.linearize(slot) else {
            self.give_up();
            self.clear(slot);
            self.prune();
            return Err(Verdict::Undecided);
        };
        reached.extend(unchanged);
        if reached.is_empty() {
            return Err(Verdict::Impossible);
        }
        self.configs = reached;
        self.clear(slot);
        self.prune();
        if self.configs.len() > self.limits.states_max {
            self.give_up();
            return Err(Verdict::Undecided);
        }
        Ok(())
    }

    /// Returns every reachable configuration in which the operation in `slot` has just been, or
    /// already was, linearized. Returns `None` if a limit is hit.
    fn linearize(&mut self, slot: usize) -> Option<Vec<Config>> {
        let bit = 1u64 << slot;
        // Spend less on a key that is already undecided.
        let steps_max = if self.overflow.is_empty() {
            self.limits.steps_max
        } else {
            self.limits.steps_max / 16
        };
        let mut reached: BTreeSet<Config> = BTreeSet::new();
        let mut visited: BTreeSet<Config> = BTreeSet::new();
        let mut stack: Vec<Config> = Vec::new();
        for config in std::mem::take(&mut self.configs) {
            if config.done & bit != 0 {
                reached.insert(config);
            } else {
                stack.push(config);
            }
        }
        while let Some(config) = stack.pop() {
            self.steps += 1;
            if self.steps > steps_max || visited.len() > self.limits.states_max {
                return None;
            }
            self.successors(config, &mut |next| {
                if next.done & bit != 0 {
                    reached.insert(next);
                } else if visited.insert(next) {
                    stack.push(next);
                }
            });
        }
        Some(reached.into_iter().collect())
    }

    /// Visits each configuration reachable by linearizing one more operation.
    fn successors(&self, config: Config, visit: &mut impl FnMut(Config)) {
        for slot in bits(self.used & !self.reads & !config.done) {
            let bit = 1u64 << slot;
            for t in self.transitions(slot) {
                if !t.accepts(config.state) {
                    continue;
                }
                let mut next = config;
                next.done |= bit;
                next.state = t.sets.unwrap_or(config.state);
                if self.unknown & bit == 0 || self.enables_pending(next) {
                    visit(self.with_reads(next));
                }
            }
        }
        let mut optional = |next: Config| {
            if next.state != config.state && self.enables_pending(next) {
                visit(self.with_reads(next));
            }
        };
        if config.puts < self.puts {
            optional(Config {
                state: OTHER,
                puts: config.puts + 1,
                ..config
            });
        }
        if config.deletes < self.deletes {
            optional(Config {
                state: ABSENT,
                deletes: config.deletes + 1,
                ..config
            });
        }
        for state in &self.overflow {
            optional(Config {
                state: *state,
                ..config
            });
        }
    }

    /// Returns whether the state satisfies the precondition of an operation that is not yet
    /// linearized.
    fn enables_pending(&self, config: Config) -> bool {
        let fits = |t: &Transition| !t.requires.is_empty() && t.accepts(config.state);
        bits(self.conditional & !config.done).any(|slot| self.transitions(slot).iter().any(fits))
    }

    /// Linearizes all in-flight reads that match the state.
    fn with_reads(&self, mut config: Config) -> Config {
        for slot in bits(self.reads & !config.done) {
            let mut transitions = self.transitions(slot).iter();
            if transitions.any(|t| t.accepts(config.state)) {
                config.done |= 1 << slot;
            }
        }
        config
    }

    fn transitions(&self, slot: usize) -> &'h [Transition] {
        let step = self.slots[slot].map(|step| &self.history.steps[step as usize]);
        step.map_or(&[], |step| &step.transitions)
    }

    /// Resets the key to `ANY`. In-flight operations may or may not have been linearized.
    fn give_up(&mut self) {
        self.configs = vec![Config {
            state: ANY,
            done: 0,
            puts: 0,
            deletes: 0,
        }];
        self.exempt |= self.used & !self.unknown;
    }

    /// Drops subsumed configurations, and frees the slots of unknown operations that are linearized
    /// in every configuration.
    fn prune(&mut self) {
        let always_done = self
            .configs
            .iter()
            .fold(self.unknown, |all, config| all & config.done);
        for slot in bits(always_done) {
            self.clear(slot);
        }
        self.configs.sort_unstable();
        self.configs.dedup();
        if self.configs.len() < 2 {
            return;
        }
        let optional = self.unknown;
        let key = |config: &Config| (config.state, config.done & !optional);
        self.configs
            .sort_unstable_by_key(|config| (key(config), config.done.count_ones()));
        let mut retained: Vec<Config> = Vec::with_capacity(self.configs.len());
        let mut group = 0;
        for config in &self.configs {
            if retained
                .get(group)
                .is_none_or(|first| key(first) != key(config))
            {
                group = retained.len();
            }
            let is_subsumed = retained[group..].iter().any(|other| {
                other.done & !config.done == 0
                    && other.puts <= config.puts
                    && other.deletes <= config.deletes
            });
            if !is_subsumed {
                retained.push(*config);
            }
        }
        self.configs = retained;
    }
}

/// Iterates over the indexes of the set bits.
fn bits(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let slot = (mask != 0).then(|| mask.trailing_zeros() as usize)?;
        mask &= mask - 1;
        Some(slot)
    })
}
