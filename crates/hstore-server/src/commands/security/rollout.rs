//! Changes the trust document step by step, and waits for every member after each step.
//!
//! Every request uses a new connection, because a step can close the current one and replace the
//! local administrator's certificate.

use std::time::Duration;

use futures::future::join_all;
use hstore_client::AdminClient;
use hstore_client::MemberRef;
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_proto::hstore::v1::GetTrustResponse;
use hstore_proto::hstore::v1::change_trust_request::Step;
use hstore_term::{CommandError, command_error};
use tokio::time::{Instant, sleep};

use crate::args::ClusterSelector;
use crate::reach::connect::connect_member;
use crate::reach::discover::find_cluster;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const RESUME_HINT: &str = "start the member or remove it, then run the same command again";

/// The members of a cluster.
pub(super) struct Members {
    pub(super) cluster: String,
    members: Vec<MemberRef>,
}

impl Members {
    pub(super) async fn find(selector: &ClusterSelector) -> Result<Members, CommandError> {
        let view = find_cluster(selector, None).await?;
        Ok(Members {
            members: view.member_refs().await,
            cluster: view.description.cluster_name,
        })
    }

    /// Queries the state in effect on each member.
    pub(super) async fn states(&self) -> Vec<(&MemberRef, Result<GetTrustResponse, CommandError>)> {
        let query = async |member: &MemberRef| Ok(connect_member(member).await?.trust().await?);
        let states = join_all(self.members.iter().map(query)).await;
        self.members.iter().zip(states).collect()
    }

    /// Like `states`, but fails unless every member responds.
    pub(super) async fn all_states(
        &self,
    ) -> Result<Vec<(&MemberRef, GetTrustResponse)>, CommandError> {
        let states = self.states().await.into_iter();
        states
            .map(|(member, state)| Ok((member, state.map_err(|error| blame(member, &error))?)))
            .collect()
    }

    /// Takes a step, and returns once it is in effect on every member.
    pub(super) async fn take(&mut self, step: Step, limit: Duration) -> Result<(), CommandError> {
        let deadline = Instant::now() + limit;
        let request = async |node: &AdminClient| node.change_trust(step).await;
        let (node, version) = self.submit(request, deadline).await?;
        // A node may have joined since the previous step.
        if let Ok(description) = node.describe().await {
            self.members = node.members_of(&description).await;
        }
        self.wait_for(version, deadline).await
    }

    /// Sends a request that is safe to repeat to each member in turn, until one confirms it.
    pub(super) async fn submit<T>(
        &self,
        request: impl AsyncFn(&AdminClient) -> Result<T, CodedError>,
        deadline: Instant,
    ) -> Result<(AdminClient, T), CommandError> {
        for member in self.members.iter().cycle() {
            let error = match connect_member(member).await {
                Ok(node) => match request(&node).await {
                    Ok(response) => return Ok((node, response)),
                    Err(error) if is_transient(error.code) => error.into(),
                    Err(error) => return Err(error.into()),
                },
                Err(error) => error,
            };
            if Instant::now() >= deadline {
                return Err(blame(member, &error));
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(command_error!(NodeNotFound, "the cluster has no members"))
    }

    /// Waits until every member has put `version` or a later one into effect.
    pub(super) async fn wait_for(
        &self,
        version: u64,
        deadline: Instant,
    ) -> Result<(), CommandError> {
        loop {
            let error = match self.all_states().await {
                Ok(states) => match states.iter().find(|(_, state)| state.version < version) {
                    Some((member, _)) => lagging(member, "the change"),
                    None => return Ok(()),
                },
                Err(error) => error,
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the error for a member that responds, but has not applied `change`.
pub(super) fn lagging(member: &MemberRef, change: &str) -> CommandError {
    let name = &member.name;
    command_error!(Timeout, "member {name} has not applied {change} yet")
        .hint("check its log and hstore-cli doctor, then run the same command again")
}

/// Names the member that a request failed on.
fn blame(member: &MemberRef, error: &CommandError) -> CommandError {
    let message = format!("cannot query member {}: {}", member.name, error.message());
    CommandError::new(error.code, message).hint(match error.code {
        ErrorCode::AuthFailed | ErrorCode::UserEmpty => {
            "the change may have invalidated your credentials; run hstore-server tls status on a \
             member's machine"
        }
        ErrorCode::Unreachable | ErrorCode::Timeout => RESUME_HINT,
        _ => error.hint_text().unwrap_or(RESUME_HINT),
    })
}

/// `AuthFailed` is transient while the local administrator's certificate is being replaced.
fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::AuthFailed
            | ErrorCode::NoQuorum
            | ErrorCode::OutcomeUnknown
            | ErrorCode::Overloaded
            | ErrorCode::ShuttingDown
            | ErrorCode::Timeout
            | ErrorCode::Unreachable
    )
}
