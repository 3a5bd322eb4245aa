//! Finds a cluster with this node's own credentials instead of a user's: a join token, the
//! pre-shared secret or a peer certificate. Such a node joins through the members' peer ports.
//!
//! Invariant: addresses from seeds, DNS and the local network are only hints. A secret is sent only
//! over a connection whose server proved that it belongs to the cluster.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use hstore_client::Credentials;
use hstore_client::v1::{EnrollResponse, ProbeResponse};
use hstore_client::{AdminClient, CLIENT_PORT, Race, Tls, UNKNOWN_CA_HINT};
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_core::peer_url::{host_port, is_url, uses_tls, with_scheme};
use hstore_term::{CommandError, command_error};
use hstore_tls::{JoinToken, Port, Security, Trust};
use tokio::time::timeout;

use crate::discovery::Candidate;
use crate::reach::connect::resolve_host;
use crate::reach::discover::ClusterView;
use crate::serve::security::certificates::use_provisionally;
use crate::serve::security::{security_error, trust_error};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The outcome of probing one address.
pub(crate) type Probed = (Candidate, Result<ProbeResponse, CommandError>);

/// The credentials with which a node contacts others.
#[derive(Clone, Copy)]
pub(crate) struct NodeCredentials<'a> {
    pub(crate) security: &'a Security,
    pub(crate) token: Option<&'a JoinToken>,
}

impl NodeCredentials<'_> {
    /// Probes every address of a seed, which may be a client or a peer port.
    pub(crate) async fn probe(&self, seed: &str) -> Result<Vec<Probed>, CommandError> {
        let dialer = self.dialer(seed)?;
        // With etcd's peer URLs, every seed is a peer port, and no other scheme may be tried.
        let has_urls = self.security.has_peer_urls();
        let probes = resolve_host(seed)
            .await?
            .into_iter()
            .map(async |candidate| {
                let mut result = if self.security.is_supplied() && !has_urls {
                    self.probe_either_port(&candidate, dialer.as_ref()).await
                } else {
                    self.probe_as_member(seed, &candidate, dialer.as_ref())
                        .await
                };
                if has_urls
                    && let Ok(ProbeResponse { peer_address, .. }) = &mut result
                    && uses_tls(peer_address) != Some(true)
                {
                    *peer_address = with_scheme_of(seed, peer_address);
                }
                let result = result.map_err(|error| self.explain(&candidate.host, error));
                (candidate, result)
            });
        Ok(join_all(probes).await)
    }

    /// Returns the view of the cluster among `hosts`, through its peer ports.
    pub(crate) async fn find(
        &self,
        hosts: &[String],
        cluster: Option<&str>,
    ) -> Result<ClusterView, CommandError> {
        let mut error = command_error!(Unreachable, "no seed belongs to a cluster yet");
        let mut members = Vec::new();
        for probed in join_all(hosts.iter().map(|host| self.probe(host))).await {
            let results = probed.map_or_else(
                |error| vec![Err(error)],
                |all| all.into_iter().map(|(_, result)| result).collect(),
            );
            for result in results {
                match result {
                    Ok(node) => members.extend((node.cluster_id != 0).then_some(node)),
                    // A rejection says more than a timeout.
                    Err(other) if error.code == ErrorCode::Unreachable => error = other,
                    Err(_later) => {}
                }
            }
        }
        let Some(first) = members.first().cloned() else {
            return Err(error);
        };
        members.retain(|node| {
            cluster.is_none_or(|name| {
                name == node.cluster_name || name == format!("{:016x}", node.cluster_id)
            })
        });
        match &members[..] {
            [] => Err(command_error!(
                ClusterMismatch,
                "{} belongs to cluster {}, not {}",
                first.client_address,
                first.cluster_name,
                cluster.unwrap_or_default()
            )),
            [one, rest @ ..] if rest.iter().any(|other| other.cluster_id != one.cluster_id) => Err(
                command_error!(SeveralClusters, "the seeds belong to different clusters")
                    .hint(format!("select one with --cluster {:016x}", one.cluster_id)),
            ),
            _ => self.enter(&members).await,
        }
    }

    /// Obtains the cluster's CA from one of `members`, if that is needed, and describes the cluster.
    pub(crate) async fn enter(
        &self,
        members: &[ProbeResponse],
    ) -> Result<ClusterView, CommandError> {
        let mut last_error = command_error!(Unreachable, "no member responded");
        for ProbeResponse { peer_address, .. } in members {
            let attempt = async {
                if self.token.is_some() || self.security.secret().is_some() {
                    match connect_with(peer_address, self.dialer(peer_address)?.as_ref(), None)
                        .await
                    {
                        Ok(member) => {
                            let secret = self.token.map(JoinToken::secret).unwrap_or_default();
                            adopt(self.security, &member.enroll(secret).await?)?;
                        }
                        Err(_lacks_secret) if self.has_secret_and_ca() => {}
                        Err(error) => return Err(error),
                    }
                }
                describe_peer(self.security, peer_address).await
            };
            match attempt.await {
                Err(error) if super::is_transient(&error) => last_error = error,
                result => return result,
            }
        }
        Err(last_error)
    }

    fn has_secret_and_ca(&self) -> bool {
        self.token.is_none() && self.security.secret().is_some() && self.security.trust().is_some()
    }

    /// Probes with `dialer`, but first with this node's certificate if it has that and a secret. A
    /// member that joined with a token lacks the secret, and a waiting node lacks the CA.
    async fn probe_as_member(
        &self,
        seed: &str,
        candidate: &Candidate,
        dialer: Option<&Tls>,
    ) -> Result<ProbeResponse, CommandError> {
        if self.has_secret_and_ca() {
            let result = probe(candidate, peer_dialer(self.security, seed)?.as_ref()).await;
            if !result
                .as_ref()
                .is_err_and(|it| it.code != ErrorCode::Unreachable)
            {
                return result;
            }
        }
        probe(candidate, dialer).await
    }

    /// Probes with the certificates of both ports. The seed logs every failed handshake, so the one
    /// that last worked for its port number is tried first.
    async fn probe_either_port(
        &self,
        candidate: &Candidate,
        peer: Option<&Tls>,
    ) -> Result<ProbeResponse, CommandError> {
        static IS_CLIENT: Mutex<BTreeMap<u16, bool>> = Mutex::new(BTreeMap::new());
        let known = || IS_CLIENT.lock().unwrap_or_else(PoisonError::into_inner);
        let port = candidate.address.port();
        let client = self.security.dialer(Port::Client);
        let dialer = |is_client| if is_client { client.as_ref() } else { peer };
        let is_client = known().get(&port).copied().unwrap_or(port == CLIENT_PORT);
        let first = match probe(candidate, dialer(is_client)).await {
            Err(error) if error.code != ErrorCode::Unreachable => error,
            result => return result,
        };
        let (as_client, as_peer) = match probe(candidate, dialer(!is_client)).await {
            Ok(response) => {
                known().insert(port, !is_client);
                return Ok(response);
            }
            Err(second) if is_client => (first, second),
            Err(second) => (second, first),
        };
        // The CA that signed the seed's certificate tells which port it is.
        let has_other_ca = |error: &CommandError| error.hint_text() == Some(UNKNOWN_CA_HINT);
        if as_client.code == as_peer.code && has_other_ca(&as_peer) && !has_other_ca(&as_client) {
            return Err(as_client.hint(
                "name the seed's peer port instead (2380 by default); on a client port, this node \
                 presents --cert-file, which must then allow clientAuth",
            ));
        }
        Err(as_peer)
    }

    fn dialer(&self, address: &str) -> Result<Option<Tls>, CommandError> {
        Ok(match (self.token, self.security.secret()) {
            (Some(token), _) => Some(
                token
                    .dialer(self.security.protocol())
                    .map_err(security_error)?,
            ),
            (None, Some(secret)) => Some(secret.dialer()),
            (None, None) => peer_dialer(self.security, address)?,
        })
    }

    /// Replaces the advice about certificate flags, which these credentials do not use.
    fn explain(&self, host: &str, error: CommandError) -> CommandError {
        let (cause, hint) = match (self.token, self.security.secret()) {
            _ if !matches!(error.code, ErrorCode::AuthFailed | ErrorCode::TlsFailed) => {
                return error;
            }
            _ if ["has expired", "not valid yet"]
                .iter()
                .any(|it| error.message().contains(it)) =>
            {
                return error.hint("correct this host's clock, or that of the cluster");
            }
            (Some(_), _) => (
                "does not have the CA of this token, so the token was not sent",
                "create a token on a member of this cluster with hstore-server token create",
            ),
            (None, Some(_)) => (
                "does not have the same pre-shared secret",
                "give all nodes the same --secret-file",
            ),
            (None, None) => return error,
        };
        let message = format!("{host} {cause}");
        CommandError::new(error.code, message).hint(format!("{hint}, and check the clocks"))
    }
}

/// Puts the CA that a member sent into effect.
pub(crate) fn adopt(security: &Security, response: &EnrollResponse) -> Result<(), CommandError> {
    let trust = Trust::decode(&response.trust).map_err(trust_error)?;
    use_provisionally(security, (response.version, trust))
}

/// Describes a member's cluster through its peer port.
pub(crate) async fn describe_peer(
    security: &Security,
    address: &str,
) -> Result<ClusterView, CommandError> {
    let mut member = connect_peer(security, address).await?;
    let mut description = member.describe().await?;
    if security.has_peer_urls() && uses_tls(address) != Some(security.uses_tls(Port::Peer)) {
        // An address without a scheme has that of the member that lists it.
        let rows = description.members.iter_mut();
        let listed = rows.filter_map(|row| Some(&mut row.member.as_mut()?.peer_address));
        for other in listed
            .chain([&mut member.host])
            .filter(|other| !is_url(other))
        {
            *other = with_scheme_of(address, other);
        }
    }
    // Two nodes that tried to join through each other would wait forever.
    if description.members.is_empty() {
        return Err(command_error!(
            Unreachable,
            "{address} has not finished joining its cluster"
        ));
    }
    Ok(ClusterView {
        description,
        nodes: vec![member],
        is_peer: true,
    })
}

/// Connects to a member's peer port with this node's certificate.
pub(crate) async fn connect_peer(
    security: &Security,
    address: &str,
) -> Result<AdminClient, CommandError> {
    connect_with(address, peer_dialer(security, address)?.as_ref(), None).await
}

fn peer_dialer(security: &Security, address: &str) -> Result<Option<Tls>, CommandError> {
    let dialer = security.peer_dialer(address);
    dialer.map_err(|error| command_error!(TlsFailed, "{error}"))
}

/// Returns `address` with the scheme of `source`, or with none if that has none.
fn with_scheme_of(source: &str, address: &str) -> String {
    match uses_tls(source) {
        Some(uses_tls) => with_scheme(address, uses_tls),
        None => host_port(address).to_owned(),
    }
}

pub(super) async fn connect_with(
    host: &str,
    tls: Option<&Tls>,
    login: Option<Credentials>,
) -> Result<AdminClient, CommandError> {
    let mut last_error = CodedError::unreachable(host, "the name resolves to no address");
    let mut attempts = Vec::new();
    let scheme = if tls.is_none() && host.starts_with("http://") {
        "http://"
    } else {
        ""
    };
    for Candidate { host, address } in resolve_host(host).await? {
        let host = format!("{scheme}{host}");
        let login = login.clone();
        attempts.push(async move { AdminClient::connect(address, &host, tls, login).await });
    }
    let mut race = Race::new(attempts);
    while let Some(result) = race.next().await {
        match result {
            Ok(client) => return Ok(client),
            // A rejection says more than another address that is unreachable.
            Err(_) if last_error.code != ErrorCode::Unreachable => {}
            Err(error) => last_error = error,
        }
    }
    Err(last_error.into())
}

async fn probe(
    Candidate { host, address }: &Candidate,
    tls: Option<&Tls>,
) -> Result<ProbeResponse, CommandError> {
    let request = async {
        AdminClient::connect(*address, host, tls, None)
            .await?
            .probe()
            .await
    };
    let timed_out = |_elapsed| Err(CodedError::unreachable(host, "the request timed out"));
    Ok(timeout(PROBE_TIMEOUT, request)
        .await
        .unwrap_or_else(timed_out)?)
}
