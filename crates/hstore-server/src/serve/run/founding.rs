//! Completes a new cluster once its first node runs: secures it, and waits for the expected members.
//!
//! Invariant: a cluster that is forming acknowledges no write, because too few nodes would have it.

use std::path::Path;
use std::time::Duration;

use hstore_api::enable_authentication;
use hstore_client::local::Registry;
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_node::Node;
use hstore_runtime::data_dir::ETCD_KEPT;
use hstore_term::CommandError;
use hstore_tls::{JoinToken, Trust};
use tokio::time::{Instant, sleep, timeout};

use super::registration::register;
use super::server::RunningServer;
use crate::serve::gate::Cause;
use crate::serve::join::RETRY_DELAY;
use crate::serve::progress::Progress;
use crate::serve::security::trust_error;
use crate::serve::waiting::rounds::Rounds;
use crate::settings::Settings;

const TOKEN_LIFETIME: Duration = Duration::from_hours(1);

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Enables authentication and replicates the CA, if this node created one and has not done so yet.
/// Returns a join token if `wants_token` is set.
pub(crate) async fn replicate_ca(
    server: &RunningServer,
    wants_token: bool,
) -> Result<Option<JoinToken>, CommandError> {
    let Some((0, trust)) = server.security.trust() else {
        return Ok(None);
    };
    let mut trust = Trust::clone(&trust);
    let hosts = vec![server.member.client_address.clone()];
    let token = wants_token.then(|| trust.create_token(TOKEN_LIFETIME, hosts));
    let token = token.transpose().map_err(trust_error)?;
    let node = &server.node;
    let bytes = trust.encode();
    loop {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        // The document comes last, because its version records that both steps are done.
        let steps = async {
            enable_authentication(node, deadline).await?;
            node.replace_trust(&Principal::Node, 0, bytes.clone(), deadline)
                .await
        };
        match steps.await {
            Ok(_version) => return Ok(token.map(|(token, _info)| token)),
            // An earlier attempt or process succeeded, with a token that may be another one.
            Err(error) if error.code() == ErrorCode::Conflict => return Ok(None),
            Err(error) => tracing::warn!(%error, "cannot replicate the CA yet; retrying"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Waits until the cluster has had the expected number of voters, and then admits clients.
pub(crate) async fn wait_for_members(
    server: &RunningServer,
    registry: &Registry,
    progress: Progress,
) {
    let expected = server.initial_voters.unwrap_or(1);
    let mut state = server.node.leader_state();
    let mut rounds = Rounds::new(progress);
    loop {
        let formed = state.wait_for(|state| match &state.membership.voters[..] {
            [voters] => voters.len() >= expected,
            _joint => false,
        });
        if timeout(ATTEMPT_TIMEOUT, formed).await.is_ok() {
            break;
        }
        let reason = format!("the cluster has fewer than {expected} voters");
        rounds.next(Some(reason), Duration::ZERO).await;
    }
    resume_leases(&server.node, &server.data, &server.settings);
    let entry = server.registry_entry();
    register(registry, &entry, server.registry_details(registry, &entry));
    server.listeners.gate.set(Cause::Forming, false);
}

/// Lets leases age. After a takeover, first waits for two of etcd's election timeouts: for so long,
/// a leader of etcd that has lost its quorum still acknowledges renewals.
pub(crate) fn resume_leases(node: &Node, data: &Path, settings: &Settings) {
    let was_etcd = data.join(ETCD_KEPT).exists();
    node.pause_leases(was_etcd);
    if was_etcd {
        // The setting is half of etcd's.
        let node = node.clone();
        let delay = 4 * settings.election;
        tokio::spawn(async move {
            let _running = timeout(delay, node.failed()).await;
            node.pause_leases(false);
        });
    }
}
