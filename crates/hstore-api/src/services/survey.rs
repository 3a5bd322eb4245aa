//! Collects the status of all members, and finds those that do not catch up.
//!
//! One sample cannot distinguish a stalled member from a healthy one under load: both lag a little.
//! A lagging member is therefore sampled again until it reaches the first sample's commit index.

use std::collections::BTreeSet;
use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_node::{MemberStatus, Node};
use hstore_proto::hstore::v1::ClusterDescription;
use tokio::time::{Instant, sleep_until};

use super::{render, standby};

/// Members that take longer than this to report their status are shown as unreachable.
pub(crate) const MEMBER_REPORT_TIMEOUT: Duration = Duration::from_millis(800);

/// The timeout of further samples. It is shorter because each one waits for unreachable members.
const RESAMPLE_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a member has to apply committed entries before it counts as stalled.
const CATCH_UP: Duration = Duration::from_secs(1);

/// When lagging members are sampled again, measured from the start of the survey.
const RESAMPLE_AT: [Duration; 3] = [
    Duration::from_millis(20),
    Duration::from_millis(250),
    CATCH_UP,
];

/// Describes the cluster as `node` sees it, within about 1.6 s or by `deadline`.
pub(crate) async fn describe(
    node: &Node,
    with_stats: bool,
    deadline: Option<Instant>,
) -> ClusterDescription {
    let lags = async {
        let membership = node.leader_state().borrow().membership.clone();
        membership
            .members
            .keys()
            .find(|it| !membership.is_voter(**it))?;
        let until = Instant::now() + MEMBER_REPORT_TIMEOUT;
        node.learner_lags(until.min(deadline.unwrap_or(until)))
            .await
    };
    let ((members, stalled), lags) =
        tokio::join!(survey(|until| node.cluster(until), deadline), lags);
    let lags = lags.unwrap_or_default();
    let mut description = render::description(node.status(), members, with_stats);
    for row in &mut description.members {
        let id = NodeId(row.member.as_ref().map_or(0, |member| member.node_id));
        if !row.reachable {
            row.lag = lags.get(&id.0).copied().unwrap_or(0);
        } else if node.is_short_of_space(id) {
            "too little free disk space".clone_into(&mut row.problem);
        } else if stalled.contains(&id) {
            row.problem = format!("did not apply committed entries within {CATCH_UP:?}");
        }
    }
    standby::mark_followers(&mut description);
    description
}

/// Returns the first sample and the members that were observed to be stalled.
async fn survey<F: Future<Output = Vec<MemberStatus>>>(
    sample: impl Fn(Instant) -> F,
    deadline: Option<Instant>,
) -> (Vec<MemberStatus>, BTreeSet<NodeId>) {
    let start = Instant::now();
    let capped = |time: Instant| deadline.map_or(time, |deadline| deadline.min(time));
    let members = sample(capped(start + MEMBER_REPORT_TIMEOUT)).await;
    let reports = members.iter().filter_map(|row| row.answer.as_ref());
    let target = reports.map(|report| report.committed).max();
    let below_target = |rows: &[MemberStatus]| -> BTreeSet<NodeId> {
        let lagging = rows.iter().filter(|row| {
            let report = row.answer.as_ref();
            report.is_some_and(|report| report.leader.is_some() && Some(report.applied) < target)
        });
        lagging.map(|row| row.node).collect()
    };
    let mut lagging = below_target(&members);
    for offset in RESAMPLE_AT {
        let due = Instant::now().max(start + offset);
        if lagging.is_empty() || capped(due) < due {
            break;
        }
        sleep_until(due).await;
        let resampled = sample(capped(due + RESAMPLE_TIMEOUT)).await;
        lagging = &lagging & &below_target(&resampled);
        if due >= start + CATCH_UP {
            return (members, lagging);
        }
    }
    (members, BTreeSet::new())
}

#[cfg(test)]
mod tests {
    use hstore_core::id::LogIndex;
    use hstore_core::membership::Member;
    use hstore_node::MemberReport;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn distinguishes_stalled_member_from_lag_under_load() {
        let start = Instant::now();
        let row = |node, index| MemberStatus {
            node: NodeId(node),
            member: Member::default(),
            voter: true,
            answer: Some(MemberReport {
                leader: Some(NodeId(1)),
                applied: LogIndex(index),
                committed: LogIndex(index),
                ..MemberReport::default()
            }),
        };
        let sample = |_deadline| {
            let head = 1_000 + start.elapsed().as_millis() as u64;
            std::future::ready(vec![row(1, head), row(2, head - 600), row(3, 999)])
        };
        assert_eq!(survey(sample, None).await.1, BTreeSet::from([NodeId(3)]));

        let deadline = Instant::now() + CATCH_UP / 2;
        assert_eq!(survey(sample, Some(deadline)).await.1, BTreeSet::new());
        assert!(Instant::now() <= deadline);
    }
}
