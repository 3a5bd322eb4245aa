//! Ends logins: on this node at once, and on all members as soon as the cluster can commit that.
//!
//! Invariant: a login that was ended here is refused here until the node restarts, or until
//! [`ENDED_MAX`] later sign-outs have displaced it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_node::Node;
use hyper::HeaderMap;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::identity::claimed_login;
use crate::pipeline::write::submit;

/// Beyond this number, the oldest sign-out is forgotten.
const ENDED_MAX: usize = 1024;

/// The time limit of one attempt to commit a sign-out, and the pause after a failed one.
const ATTEMPT: Duration = Duration::from_secs(2);

/// The sign-outs that this node has received.
#[derive(Debug, Default)]
pub(crate) struct SignOuts(watch::Sender<VecDeque<SignOut>>);

#[derive(Clone, Debug)]
struct SignOut {
    user: Arc<str>,
    login: u64,
    is_committed: bool,
}

impl SignOuts {
    /// Returns whether the token of a request belongs to a login that was ended here.
    pub(crate) fn has_ended(&self, headers: &HeaderMap) -> bool {
        claimed_login(headers).is_some_and(|login| contains(&self.0.borrow(), login))
    }

    /// Resolves once [`SignOuts::has_ended`] holds.
    pub(crate) async fn ended(&self, headers: &HeaderMap) {
        let Some(login) = claimed_login(headers) else {
            return std::future::pending().await;
        };
        // `self` keeps the channel open.
        drop(self.0.subscribe().wait_for(|it| contains(it, login)).await);
    }

    /// Ends a login, and returns whether that is committed. If not, [`SignOuts::run`] continues.
    pub(crate) async fn end(&self, node: &Node, user: Arc<str>, login: u64) -> bool {
        let sign_out = SignOut {
            user,
            login,
            is_committed: false,
        };
        self.0.send_modify(|ended| {
            ended.truncate(ENDED_MAX - 1);
            ended.push_front(sign_out.clone());
        });
        self.commit(node, sign_out).await
    }

    /// Commits the sign-outs that lacked a quorum or the cluster version. Never returns.
    pub(crate) async fn run(&self, node: &Node) {
        let mut changes = self.0.subscribe();
        loop {
            let is_pending = |it: &SignOut| !it.is_committed;
            drop(changes.wait_for(|it| it.iter().any(is_pending)).await);
            sleep(ATTEMPT).await;
            let pending: Vec<_> = self
                .0
                .borrow()
                .iter()
                .filter(|it| is_pending(it))
                .cloned()
                .collect();
            for sign_out in pending {
                if !self.commit(node, sign_out).await {
                    break;
                }
            }
        }
    }

    async fn commit(&self, node: &Node, SignOut { user, login, .. }: SignOut) -> bool {
        let command = Command::EndLogin { user, login };
        if node.cluster_version() < command.since() {
            return false;
        }
        // The only refusal is for a user who no longer exists, and so has no logins.
        let proposal = Proposal::new(Principal::Node, command);
        let submitted = Box::pin(submit(node, None, proposal, Instant::now() + ATTEMPT));
        if submitted.await.is_err() {
            return false;
        }
        self.0.send_modify(|ended| {
            for sign_out in ended.iter_mut().filter(|it| it.login == login) {
                sign_out.is_committed = true;
            }
        });
        true
    }
}

fn contains(ended: &VecDeque<SignOut>, login: u64) -> bool {
    ended.iter().any(|it| it.login == login)
}
