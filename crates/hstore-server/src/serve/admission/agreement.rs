//! An empty node waits until it joins the cluster of its seeds or, with `--bootstrap-expect`, founds
//! it. The rules and their safety argument are in [`crate::discovery::bootstrap`].

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use crate::discovery::bootstrap::{Agreement, Decision, SeedResult};
use futures::future::join_all;
use hstore_api::WaitingApi;
use hstore_client::CLIENT_PORT;
use hstore_client::local::Registry;
use hstore_client::v1::ProbeResponse;
use hstore_core::error::ErrorCode;
use hstore_runtime::data_dir::first_free;
use hstore_term::CommandError;
use hstore_tls::Security;
use tokio::sync::watch;

use crate::ports::{Ports, Purpose, default_port_owner};
use crate::reach::discover::ClusterView;
use crate::serve::decision::HOW_TO_FOUND;
use crate::serve::join::enroll::NodeCredentials;
use crate::serve::progress::Progress;
use crate::serve::run::registration::register_waiting;
use crate::serve::waiting::WaitingListeners;
use crate::serve::waiting::rounds::Rounds;
use crate::settings::Settings;

/// The delay between rounds grows to this, as a tenth of the time spent waiting.
const ROUND_DELAY_MAX: Duration = Duration::from_secs(1);
const ROUND_DELAY_MIN: Duration = Duration::from_millis(50);

/// The result of waiting.
pub(super) struct Outcome {
    /// The cluster to join, or `None` to found it.
    pub(super) view: Option<ClusterView>,
    pub(super) is_forming: bool,
    /// The peer addresses of the nodes that have responded at the seeds.
    pub(super) peers: Vec<String>,
    /// The name to use if the user chose none.
    pub(super) name: String,
}

pub(super) struct Waiter<'a> {
    pub(super) settings: &'a Settings,
    pub(super) ports: &'a Ports,
    pub(super) data: &'a Path,
    pub(super) security: &'a Security,
    pub(super) progress: Progress,
}

impl Waiter<'_> {
    /// Waits without a time limit. `own` is this node's response to probes.
    pub(super) async fn wait(&self, own: ProbeResponse) -> Result<Outcome, CommandError> {
        let credentials = NodeCredentials {
            security: self.security,
            token: None,
        };
        register_waiting(&own, self.data);
        let name = own.cluster_name.clone();
        let mut agreement = Agreement::new(own.incarnation, own.bootstrap_expect, name);
        let published = watch::Sender::new(own.clone());
        let _metrics = self.serve(&published, true)?;
        let mut listeners = self.serve(&published, false)?;
        let mut rounds = Rounds::new(self.progress);
        // A node closes its ports just before it joins, so the last round may lack it.
        let mut peers = BTreeSet::new();
        loop {
            let (results, rejection) = self.probe_seeds(credentials, &own).await;
            let responses = results.iter().flat_map(|seed| &seed.responses);
            peers.extend(responses.map(|node| node.peer_address.clone()));
            let decision = agreement.round(&results);
            published.send_modify(|own| own.observed = agreement.observed());
            let reason = match decision {
                Decision::Found => {
                    listeners.shutdown().await;
                    return Ok(outcome(&own, &results, peers, None, true));
                }
                Decision::Join(members) => {
                    listeners.shutdown().await;
                    // A node that expects no size joins as `join` does.
                    let is_forming =
                        own.bootstrap_expect > 0 && members.iter().all(|member| member.forming);
                    match credentials.enter(&members).await {
                        Ok(view) => {
                            return Ok(outcome(&own, &results, peers, Some(view), is_forming));
                        }
                        Err(error) => {
                            listeners = self.serve(&published, false)?;
                            format!("cannot join yet: {error}")
                        }
                    }
                }
                Decision::Wait(reason) => self
                    .explain_port(&own, &results)
                    .or(rejection)
                    .unwrap_or_else(|| with_advice(reason, own.bootstrap_expect)),
                Decision::Conflict(reason) => reason,
            };
            let delay = (rounds.elapsed() / 10).clamp(ROUND_DELAY_MIN, ROUND_DELAY_MAX);
            rounds.next(Some(reason), delay).await;
        }
    }

    /// Explains the wait if the seeds expect the default ports, and this node had to choose others.
    fn explain_port(&self, own: &ProbeResponse, results: &[SeedResult]) -> Option<String> {
        let mut client = self.ports.client.bound;
        let mut peer = self.ports.peer.bound;
        let port = client.port();
        let is_default = |result: &SeedResult| {
            let seed = result.seed.trim_end_matches(')');
            (CLIENT_PORT..=CLIENT_PORT + 1).any(|port| seed.ends_with(&format!(":{port}")))
        };
        let mut responses = results.iter().flat_map(|result| &result.responses);
        if port == CLIENT_PORT
            || own.bootstrap_expect == 0
            || self.settings.listen.iter().any(|on| on.port.is_some())
            || !results.iter().any(is_default)
            || responses.any(|node| node.incarnation == own.incarnation)
        {
            return None;
        }
        let cause = default_port_owner(&Registry::for_current_user().known()).map_or_else(
            || "was taken".to_owned(),
            |data| format!("is reserved for the node in {data}"),
        );
        client.set_port(CLIENT_PORT);
        peer.set_port(CLIENT_PORT + 1);
        Some(format!(
            "no seed names this node, which uses port {port} because {CLIENT_PORT} {cause}; stop \
             it and start it with --listen {client} --peer-listen {peer}, or put {} in every \
             node's --seeds",
            own.client_address
        ))
    }

    /// Returns the results of one round, and the first failure that waiting will not fix.
    async fn probe_seeds(
        &self,
        credentials: NodeCredentials<'_>,
        own: &ProbeResponse,
    ) -> (Vec<SeedResult>, Option<String>) {
        let seeds = &self.settings.seeds;
        // Many systems resolve their own name to loopback, where this node may not listen.
        let is_own = |seed: SocketAddr| {
            let mut bound = [self.ports.client.bound, self.ports.peer.bound].into_iter();
            seed.ip().is_loopback()
                && bound.any(|bound| bound.port() == seed.port() && !bound.ip().is_loopback())
        };
        let probed = join_all(seeds.iter().map(|seed| credentials.probe(seed))).await;
        let mut results = Vec::new();
        let mut rejection = None;
        for (seed, probes) in seeds.iter().zip(probed) {
            let mut responses = Vec::new();
            for (candidate, result) in probes.unwrap_or_default() {
                if let Err(error) = &result
                    && matches!(error.code, ErrorCode::AuthFailed | ErrorCode::TlsFailed)
                {
                    let hint = error.hint_text().unwrap_or_default();
                    rejection.get_or_insert_with(|| format!("{error}; {hint}"));
                }
                let fallback = is_own(candidate.address).then(|| own.clone());
                responses.push((candidate, result.ok().or(fallback)));
            }
            responses.sort_by_key(|(candidate, _)| candidate.address);
            // A node's own name may enter DNS only later, or lead to it only from outside.
            if [&own.client_address, &own.peer_address].contains(&seed)
                && responses.len() < 2
                && responses.iter().all(|(_, response)| response.is_none())
            {
                let seed = seed.clone();
                let responses = vec![own.clone()];
                results.push(SeedResult { seed, responses });
            } else {
                results.extend(SeedResult::per_address(seed, &responses));
            }
        }
        (results, rejection)
    }

    /// Serves either the metrics ports or the others, until the result is dropped.
    fn serve(
        &self,
        published: &watch::Sender<ProbeResponse>,
        metrics: bool,
    ) -> Result<WaitingListeners, CommandError> {
        let api = WaitingApi::new(self.security.clone(), published.subscribe());
        let is_wanted = |purpose: &Purpose| matches!(purpose, Purpose::Metrics { .. }) == metrics;
        WaitingListeners::start(&api, self.ports, self.settings, self.data, is_wanted)
    }
}

/// Adds how to found a cluster, where the user may have expected that to happen at once.
fn with_advice(reason: String, expect: u32) -> String {
    match expect {
        0 => {
            format!("{reason}; this node is empty and will join its seeds' cluster; {HOW_TO_FOUND}")
        }
        1 => format!("{reason}; to found a new cluster regardless, remove the seeds"),
        _ => reason,
    }
}

/// Names the node after the member that had its address, which it replaces, or else after its
/// position among the seeds, so that nodes that join together choose different names.
fn outcome(
    own: &ProbeResponse,
    results: &[SeedResult],
    peers: BTreeSet<String>,
    view: Option<ClusterView>,
    is_forming: bool,
) -> Outcome {
    let previous = view
        .iter()
        .flat_map(ClusterView::members)
        .find(|member| member.peer_address == own.peer_address);
    let previous = previous.map(|member| match &member.started_as {
        original if original.is_empty() => member.name.clone(),
        original => original.clone(),
    });
    let taken = view
        .as_ref()
        .map(ClusterView::member_names)
        .unwrap_or_default();
    let is_own = |node: &ProbeResponse| node.incarnation == own.incarnation;
    let position = results
        .iter()
        .position(|seed| seed.responses.iter().any(is_own));
    let by_position = position.map(|index| format!("n{}", index + 1));
    let name = previous
        .or(by_position.filter(|name| !taken.contains(name)))
        .unwrap_or_else(|| first_free(|name| taken.iter().any(|other| other == name)));
    Outcome {
        view,
        is_forming,
        peers: peers.into_iter().filter(|_| is_forming).collect(),
        name,
    }
}
