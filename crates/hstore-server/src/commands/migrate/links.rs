//! Finds the voters behind slow links, which should not be in the majority that takes over.
//!
//! During the pause, the founder sends its last segment to the others in that majority. Only the
//! links of this host can be measured, so they stand for those between the voters.

use std::time::Duration;

use hstore_import::EtcdMember;
use hstore_storage::store::SEGMENT_BYTES;
use hstore_term::CommandError;

use super::report::Report;

/// How long a link is measured. One that carries a segment in this time is fast.
const SAMPLE_TIME: Duration = Duration::from_secs(2);

/// The voters with a slow link to this host, each with the time to transfer a segment.
#[derive(Default)]
pub(super) struct SlowLinks {
    voters: usize,
    slow: Vec<(String, Duration)>,
}

impl SlowLinks {
    /// Measures one link at a time, because they may share a bottleneck.
    pub(super) async fn measure(
        voters: &[(String, EtcdMember)],
    ) -> Result<SlowLinks, CommandError> {
        let mut slow = Vec::new();
        // A single voter transfers nothing.
        for (name, client) in voters.iter().filter(|_| voters.len() > 1) {
            let time = client.transfer_time(SEGMENT_BYTES, SAMPLE_TIME).await?;
            if time > SAMPLE_TIME {
                slow.push((name.clone(), time));
            }
        }
        slow.sort_by_key(|(_name, time)| *time);
        let voters = voters.len();
        Ok(SlowLinks { voters, slow })
    }

    /// Returns whether a voter is outside the larger group. If most links are slow, this host is
    /// probably the distant one.
    pub(super) fn is_distant(&self, voter: &str) -> bool {
        let is_slow = self.slow.iter().any(|(name, _time)| name == voter);
        is_slow != (2 * self.slow.len() > self.voters)
    }

    /// Returns the transfer time of the slowest link that a majority with this host would need.
    pub(super) fn delay(&self) -> Duration {
        let fast = self.voters - self.slow.len();
        let needed = (self.voters / 2).checked_sub(fast);
        let link = needed.and_then(|index| self.slow.get(index));
        link.map_or(Duration::ZERO, |(_name, time)| *time)
    }

    pub(super) fn warn(&self, report: &mut Report) {
        for (name, time) in &self.slow {
            let seconds = time.as_secs_f64().ceil();
            report.warn(
                "links",
                format!(
                    "the link to {name} is slow: a takeover across it pauses writes about \
                     {seconds} s longer, so distant members are replaced last"
                ),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smaller_group_is_distant_and_delays_only_a_majority_that_needs_it() {
        let plan = |voters: &str, slow: &str| {
            let times = (10..).map(Duration::from_secs);
            let links = SlowLinks {
                voters: voters.len(),
                slow: slow.chars().map(String::from).zip(times).collect(),
            };
            let mut distant = voters.to_owned();
            distant.retain(|name| links.is_distant(&name.to_string()));
            (distant, links.delay().as_secs())
        };
        assert_eq!(plan("", ""), (String::new(), 0));
        assert_eq!(plan("abc", ""), (String::new(), 0));
        assert_eq!(plan("abc", "b"), ("b".into(), 0));
        assert_eq!(plan("abc", "ac"), ("b".into(), 10));
        assert_eq!(plan("abc", "abc"), (String::new(), 11));
        assert_eq!(plan("abcd", "cd"), ("cd".into(), 10));
        assert_eq!(plan("abcde", "ab"), ("ab".into(), 0));
    }
}
