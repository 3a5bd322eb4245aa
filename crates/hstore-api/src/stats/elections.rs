//! Counts the changes of the leader, and reports when they are frequent.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hstore_doctor::problem::{self, NodeProblem, ProblemCode};
use hstore_node::LeaderState;
use tokio::sync::watch;
use tokio::time::Instant;

use super::LEADER_CHANGES;

/// This many changes within `WINDOW_MINUTES` are reported.
const CHANGES_MIN: usize = 5;
const WINDOW_MINUTES: u64 = 15;

/// The times of the latest changes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Elections(Mutex<[Option<Instant>; CHANGES_MIN]>);

impl Elections {
    /// Never returns.
    pub(crate) async fn count(&self, mut state: watch::Receiver<LeaderState>) {
        let mut last = None;
        while let Ok(leader) = state
            .wait_for(|it| it.leader.is_some() && it.leader != last)
            .await
            .map(|it| it.leader)
        {
            LEADER_CHANGES.add_one();
            if std::mem::replace(&mut last, leader).is_some() {
                self.record();
            }
        }
        std::future::pending::<()>().await;
    }

    fn record(&self) {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        times[0] = Some(Instant::now());
        times.rotate_left(1);
    }

    pub(crate) fn problem(&self) -> Option<NodeProblem> {
        let oldest = self.0.lock().unwrap_or_else(PoisonError::into_inner)[0]?;
        (oldest.elapsed() < Duration::from_mins(WINDOW_MINUTES)).then(|| {
            let detail =
                format!("at least {CHANGES_MIN} leader changes in {WINDOW_MINUTES} minutes");
            problem::new(ProblemCode::Elections, detail)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_frequent_and_recent_changes_are_a_problem() {
        let elections = Elections::default();
        for _ in 0..CHANGES_MIN {
            assert_eq!(elections.problem(), None);
            elections.record();
        }
        assert!(elections.problem().is_some());
        tokio::time::advance(Duration::from_mins(WINDOW_MINUTES)).await;
        assert_eq!(elections.problem(), None);
    }
}
