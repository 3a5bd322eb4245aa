//! Promotes and demotes random members, including the leader.
//!
//! This may leave a single voter, so the fault schedule must not lose disks or remove members.

use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::settings::{ChangeSettings, NodeType, SettingChange, SettingValue};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Operator;

/// Mostly three, with which a leader that counted one learner would have a false majority.
const VOTER_COUNTS: [usize; 6] = [1, 2, 3, 3, 3, 3];

const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Operator {
    /// Changes the set of voters until `stop` is set. The cluster must have several members.
    pub(crate) async fn rotate_voters(self, stop: watch::Receiver<bool>) {
        let mut rng = StdRng::seed_from_u64(self.world.random());
        while !*stop.borrow() {
            let count = VOTER_COUNTS[rng.random_range(0..VOTER_COUNTS.len())];
            let count = count.min(self.world.host_count() - 1);
            // The extra voter changes the set even if its size stays the same.
            for count in [count + 1, count] {
                while !*stop.borrow() && !self.step_toward(count, &mut rng).await {
                    sleep(RETRY_DELAY).await;
                }
            }
            sleep(Duration::from_millis(rng.random_range(500..4_000))).await;
        }
    }

    /// Returns whether the cluster has `count` voters. If not, tries one promotion or demotion.
    async fn step_toward(&self, count: usize, rng: &mut StdRng) -> bool {
        let Some(node) = self.world.leader().and_then(|host| self.world.node(host)) else {
            return false;
        };
        let membership = node.status().leader_state.membership;
        let ids = membership.members.keys().copied();
        let (voters, learners): (Vec<_>, Vec<_>) = ids.partition(|id| membership.is_voter(*id));
        let (candidates, kind) = match voters.len().cmp(&count) {
            std::cmp::Ordering::Equal => return true,
            std::cmp::Ordering::Less => (learners, NodeType::Voter),
            std::cmp::Ordering::Greater => (voters, NodeType::Learner),
        };
        let id = candidates.into_iter().choose(rng);
        let command = ChangeSettings {
            expected: None,
            changes: vec![SettingChange::set(id, SettingValue::Type(kind))],
        };
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let result = node
            .change_settings(&Principal::Node, command, deadline)
            .await;
        self.trace(&format!("make {id:?} a {kind:?}: {result:?}"));
        false
    }
}
