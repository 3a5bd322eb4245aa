//! Reports the cluster settings that are expected but missing, for `doctor` and the metrics.

use std::time::Duration;

use hstore_doctor::problem::{self, NodeProblem, ProblemCode};
use hstore_node::Node;
use hstore_runtime::dynamic_settings::env_var_of;
use hstore_runtime::dynamic_settings::expected::{self, Missing};
use tokio::time::Instant;

/// How long a status request waits for a change that was made through another node.
const CATCH_UP_WAIT: Duration = Duration::from_millis(500);

/// Returns the missing settings, or none while the node replays its log or joins.
pub(crate) fn list(node: &Node, variables: &[&'static str]) -> Vec<Missing> {
    if !node.is_recovered() {
        return Vec::new();
    }
    expected::missing(&node.options(), variables)
}

/// Describes the missing settings as problems of this node.
pub(crate) async fn problems(node: &Node, variables: &[&'static str]) -> Vec<NodeProblem> {
    let has_quorum = node.leader_state().borrow().quorum;
    // `doctor` must pass as soon as the command that it has suggested returns.
    if has_quorum && !expected::missing(&node.options(), variables).is_empty() {
        let _stale = Box::pin(node.caught_up(Instant::now() + CATCH_UP_WAIT)).await;
    }
    let describe = |missing: Missing| match missing {
        Missing::Backup(location) => {
            let detail = format!("before the restore, its location was {location}");
            problem::new(ProblemCode::BackupStopped, detail)
        }
        Missing::Variable(name) => {
            let detail = format!(
                "the cluster has never had {name}, and {} applies only when a cluster is founded",
                env_var_of(name)
            );
            problem::new(ProblemCode::SettingMissing, detail)
        }
    };
    list(node, variables).into_iter().map(describe).collect()
}
