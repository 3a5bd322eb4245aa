//! Renders the failover results. Every value is a measured gap, never an average.

use std::fmt::Write as _;
use std::time::Duration;

use super::events::NODES;
use super::events::{Event, Gaps};
use super::load::WRITE_INTERVAL;

/// Renders the results as a Markdown table.
pub(super) fn render(columns: &[(&str, Gaps)], rounds: usize, notes: &[String]) -> String {
    let mut text = format!(
        "Longest time without an acknowledged write, in milliseconds. {NODES} nodes on one \
         machine, default settings, one small write every {} ms sent round-robin, {rounds} \
         rounds.\n\
         \n| event |",
        WRITE_INTERVAL.as_millis()
    );
    for (name, _) in columns {
        for label in ["p50", "p99", "max"] {
            // Writing to a string does not fail.
            let _result = write!(text, " {name} {label} |");
        }
    }
    text.push_str("\n| --- |");
    text.push_str(&" ---: |".repeat(columns.len() * 3));
    for event in Event::ALL {
        let _result = write!(text, "\n| {} |", event.name());
        for (_, gaps) in columns {
            let mut gaps = gaps.get(event).cloned().unwrap_or_default();
            gaps.sort_unstable();
            for per_mille in [500, 990, 1_000] {
                let _result = match quantile(&gaps, per_mille) {
                    Some(gap) => write!(text, " {} |", gap.as_millis()),
                    None => write!(text, " not run |"),
                };
            }
        }
    }
    for note in notes {
        let _result = write!(text, "\n\n{note}");
    }
    text
}

/// Returns the nearest-rank quantile.
fn quantile(sorted: &[Duration], per_mille: usize) -> Option<Duration> {
    let rank = (sorted.len() * per_mille).div_ceil(1_000).max(1);
    sorted.get(rank - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_is_a_measured_value() {
        let gaps: Vec<_> = (1..=10).map(Duration::from_millis).collect();
        let ranks = [500, 990, 1_000].map(|part| quantile(&gaps, part).unwrap().as_millis());
        assert_eq!(ranks, [5, 10, 10]);
        assert_eq!(quantile(&[], 500), None);
    }

    #[test]
    fn missing_measurements_are_marked_not_run() {
        let gaps = Gaps::from([(Event::Killed, vec![Duration::from_millis(7)])]);
        let text = render(&[("hstore", gaps)], 1, &["etcd: not run".to_owned()]);
        assert!(
            text.contains("| leader killed (kill -9) | 7 | 7 | 7 |"),
            "{text}"
        );
        assert!(text.contains("| partition healed | not run |"), "{text}");
        assert!(text.ends_with("etcd: not run"), "{text}");
    }
}
