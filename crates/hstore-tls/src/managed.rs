//! The configuration of a node whose cluster has its own CA. The node issues its certificate
//! itself, so it can renew it without a quorum.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::id::{ClusterId, NodeId};
use hstore_net::tls::NODE_NAME;
use hstore_proto::hstore::v1::TlsMode;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::authority::parse_certificates;
use crate::caller::{Access, CertificateRule, Grant, member_name};
use crate::certificate::describe;
use crate::config::{Config, PortConfig, Protocol, Server};
use crate::error::SecurityError;
use crate::trust::Trust;

/// The contents of a node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeNames {
    /// The member that it is bound to, or `None` before the node has an ID.
    pub member: Option<(ClusterId, NodeId)>,
    /// The host names and IP addresses under which clients reach the node.
    pub hosts: Vec<String>,
    /// How long it is valid.
    pub lifetime: Duration,
}

pub(crate) fn config(
    version: u64,
    trust: Arc<Trust>,
    names: &NodeNames,
    protocol: &Protocol,
) -> Result<Config, SecurityError> {
    let mut hosts = names.hosts.clone();
    hosts.retain(|host| ServerName::try_from(host.as_str()).is_ok());
    hosts.extend([NODE_NAME, "localhost", "127.0.0.1", "::1"].map(str::to_owned));
    hosts.extend(
        names
            .member
            .map(|(cluster, node)| member_name(cluster, node)),
    );
    hosts.sort();
    hosts.dedup();
    let issued = trust.issue_node(NODE_NAME, hosts, names.lifetime)?;
    let roots = parse_certificates(&trust.ca_pem())?;
    // Clients with a password and joining nodes have no certificate.
    let verifier = protocol.client_verifier(&roots, false)?;
    let server = protocol.server(Arc::clone(&verifier), issued.parse()?)?;
    let servers = protocol.server_verifier(&roots)?;
    let dialer = protocol.client(servers, Some(issued.parse()?))?;
    let mode = trust.mode();
    let port = |grant, without_certificate, required_from| PortConfig {
        server: Some(Server {
            config: Arc::clone(&server),
            verifier: Arc::clone(&verifier),
            with_certificate: CertificateRule {
                grant,
                ..CertificateRule::default()
            },
            without_certificate,
        }),
        dialer: (mode >= TlsMode::Prefer).then(|| Arc::clone(&dialer)),
        rejects_plaintext: mode >= required_from,
        trusted_ca: None,
    };
    let anonymous = match mode {
        TlsMode::Required => Access::Anonymous,
        _ => Access::Open,
    };
    let enrolling = Access::Enrolling { has_secret: false };
    let chain = issued.parse()?.cert;
    let own = ["client-port", "peer-port"].map(|role| describe(role, "", &chain[0]));
    let authorities = roots.iter().map(|root| describe("ca", "", root));
    Ok(Config {
        client: port(Grant::User, anonymous, TlsMode::Required),
        peer: port(Grant::PeerIfNode, enrolling, TlsMode::Peers),
        certificates: own.into_iter().chain(authorities).collect(),
        trust: Some((version, trust)),
    })
}
