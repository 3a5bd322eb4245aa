//! Network faults.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::{FaultEvent, Kind, Nemesis};
use crate::net::Rule;

/// Injects a network fault and returns whether it had an effect.
pub(super) async fn inject(
    nemesis: &Nemesis,
    event: &FaultEvent,
    host: usize,
    rng: &mut StdRng,
) -> bool {
    match event.kind {
        Kind::HalfOpen => {
            let address = nemesis.world.address(host);
            nemesis.world.net.blackhole(&address) > 0
        }
        Kind::Flap => flap(nemesis, event, host, rng).await,
        Kind::Swizzle => swizzle(nemesis, event, rng).await,
        _ => apply_rules(nemesis, event.lasts_ms, &rules(nemesis, event, host, rng)).await,
    }
}

/// Applies rules for `millis` and returns whether any had an effect.
async fn apply_rules(nemesis: &Nemesis, millis: u64, rules: &[Rule]) -> bool {
    let net = &nemesis.world.net;
    let ids: Vec<u64> = rules
        .iter()
        .map(|rule| net.add_rule(rule.clone()))
        .collect();
    nemesis.wait_ms(millis).await;
    let effects = ids.into_iter().map(|id| net.remove_rule(id));
    effects.sum::<u64>() > 0
}

fn rules(nemesis: &Nemesis, event: &FaultEvent, host: usize, rng: &mut StdRng) -> Vec<Rule> {
    let all = nemesis.world.addresses();
    let mut others = all.clone();
    let target = others.remove(host);
    let other = others
        .get(rng.random_range(0..others.len().max(1)))
        .cloned()
        .unwrap_or_default();
    let strength = event.strength;
    let millis = |ms: u32| Duration::from_millis(u64::from(ms));
    match event.kind {
        Kind::Delay => vec![Rule::Delay {
            min: millis(strength),
            max: millis(strength + 20),
        }],
        Kind::Jitter => vec![Rule::Delay {
            min: Duration::ZERO,
            max: millis(8 * strength + 20),
        }],
        Kind::Break => vec![Rule::Break {
            ppm: 500 * strength + 2_000,
        }],
        Kind::Lose => vec![Rule::Lose {
            ppm: 3_000 * strength + 5_000,
            max: millis(20 * strength + 300),
        }],
        Kind::Echo => vec![
            Rule::Echo {
                percent: strength.max(40),
                late: millis(20 * strength + 1),
            },
            // Only new connections are replayed, so force reconnects.
            Rule::Break { ppm: 20_000 },
        ],
        Kind::Isolate => partition(&[target], &others),
        Kind::Split => {
            let (left, right) = halves(&all, rng);
            partition(&left, &right)
        }
        Kind::OneWay => {
            let inbound = rng.random_bool(0.5);
            let cut = |other: &String| {
                let (from, to) = if inbound {
                    (other, &target)
                } else {
                    (&target, other)
                };
                Rule::Cut {
                    from: from.clone(),
                    to: to.clone(),
                }
            };
            others.iter().map(cut).collect()
        }
        Kind::Bridge => {
            let (left, right) = halves(&others, rng);
            partition(&left, &right)
        }
        Kind::Ring => ring(&all, rng),
        Kind::Pair => partition(&[target], &[other]),
        Kind::Clog => vec![Rule::Clog {
            from: target,
            to: other,
        }],
        Kind::Refuse => vec![
            Rule::Refuse { at: target },
            // The refusal only matters if nodes have to reconnect.
            Rule::Break { ppm: 10_000 },
        ],
        Kind::Reset => {
            let reset = |(from, to): (&String, &String)| Rule::Reset {
                from: from.clone(),
                to: to.clone(),
            };
            [(&target, &other), (&other, &target)].map(reset).to_vec()
        }
        _ => Vec::new(),
    }
}

fn partition(left: &[String], right: &[String]) -> Vec<Rule> {
    let mut rules = Vec::new();
    for one in left {
        for other in right {
            for (from, to) in [(one, other), (other, one)] {
                rules.push(Rule::Cut {
                    from: from.clone(),
                    to: to.clone(),
                });
            }
        }
    }
    rules
}

fn halves(all: &[String], rng: &mut StdRng) -> (Vec<String>, Vec<String>) {
    let mut all = all.to_vec();
    all.shuffle(rng);
    let middle = all.len().div_ceil(2);
    let right = all.split_off(middle);
    (all, right)
}

/// Cuts all links except those between neighbors on a ring. With five nodes, each reaches a
/// different majority and no majority is fully connected. A ring of three has no such link, so one
/// pair is cut instead.
fn ring(all: &[String], rng: &mut StdRng) -> Vec<Rule> {
    let mut ring = all.to_vec();
    ring.shuffle(rng);
    let len = ring.len();
    let mut rules = Vec::new();
    for one in 0..len {
        for other in one + 1..len {
            let distance = (other - one).min(len - (other - one));
            let cut = if len > 3 {
                distance > 1
            } else {
                (one, other) == (0, 1)
            };
            if cut {
                rules.extend(partition(&ring[one..=one], &ring[other..=other]));
            }
        }
    }
    rules
}

/// Isolates and reconnects one host, at least once.
async fn flap(nemesis: &Nemesis, event: &FaultEvent, host: usize, rng: &mut StdRng) -> bool {
    let mut others = nemesis.world.addresses();
    let rules = partition(&[others.remove(host)], &others);
    let mut had_effect = false;
    let mut left_ms = event.lasts_ms.max(300);
    while left_ms > 0 && !nemesis.is_stopped() {
        let cut_ms = rng.random_range(50..700);
        let healed_ms = rng.random_range(20..700);
        had_effect |= apply_rules(nemesis, cut_ms, &rules).await;
        nemesis.wait_ms(healed_ms).await;
        left_ms = left_ms.saturating_sub(cut_ms + healed_ms);
    }
    had_effect
}

/// Stalls links one by one and resumes them in a different order.
async fn swizzle(nemesis: &Nemesis, event: &FaultEvent, rng: &mut StdRng) -> bool {
    let net = &nemesis.world.net;
    let all = nemesis.world.addresses();
    let mut rules = Vec::new();
    for from in &all {
        for to in &all {
            if from != to && rng.random_bool(0.5) {
                rules.push(Rule::Clog {
                    from: from.clone(),
                    to: to.clone(),
                });
            }
        }
    }
    rules.shuffle(rng);
    let step = Duration::from_millis(event.lasts_ms / (2 * rules.len().max(1) as u64));
    let mut ids = Vec::new();
    for rule in rules {
        ids.push(net.add_rule(rule));
        nemesis.wait(step).await;
    }
    ids.shuffle(rng);
    let mut effects = 0;
    for id in ids {
        nemesis.wait(step).await;
        effects += net.remove_rule(id);
    }
    effects > 0
}
