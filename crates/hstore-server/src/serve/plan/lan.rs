//! Tells a `join` without credentials how to join the clusters on the local network.
//!
//! Any machine can advertise anything. Invariants:
//! - No advertised node is joined, or receives a credential.
//! - A suggested command contains only a parsed address and a parsed cluster ID.

use std::net::SocketAddr;
use std::time::Duration;

use crate::discovery::LanNode;
use futures::future::join_all;
use hstore_client::AdminClient;
use hstore_core::id::ClusterId;
use hstore_core::settings::is_node_name;
use hstore_proto::metadata::decode_cluster_id;
use hstore_term::{CommandError, ErrorCode};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Further clusters are only counted.
const SHOWN_MAX: usize = 5;

struct Found {
    id: ClusterId,
    name: String,
    address: SocketAddr,
    uses_tls: bool,
}

/// Rewrites `error`, which says that this machine has no cluster, with the advertised `nodes`.
pub(super) async fn explain(
    error: CommandError,
    mut nodes: Vec<LanNode>,
    wanted: Option<&str>,
) -> CommandError {
    nodes.retain(|node| wanted.is_none_or(|it| it == node.cluster_name || it == node.cluster_id));
    let mut found: Vec<Found> = join_all(nodes.into_iter().map(probe))
        .await
        .into_iter()
        .flatten()
        .collect();
    // A plaintext impostor must not hide the instructions for a secure cluster.
    found.sort_by_key(|cluster| (!cluster.uses_tls, cluster.id));
    found.dedup_by_key(|cluster| (cluster.uses_tls, cluster.id));
    let (message, hint) = match found.len() {
        0 => (
            format!("{error}, and none was found on the local network"),
            error.hint_text().unwrap_or_default().to_owned(),
        ),
        count => {
            let clusters = if count == 1 {
                "a cluster"
            } else {
                &format!("{count} clusters")
            };
            let steps: Vec<String> = found.iter().take(SHOWN_MAX).map(Found::steps).collect();
            (
                format!(
                    "found {clusters} on the local network, but joining needs a token or --insecure"
                ),
                steps.join("\n"),
            )
        }
    };
    CommandError::new(error.code, message).hint(hint)
}

async fn probe(node: LanNode) -> Option<Found> {
    let id = decode_cluster_id(&node.cluster_id).ok()?;
    let client =
        AdminClient::lazy(node.address, &node.address.to_string(), None, PROBE_TIMEOUT).ok()?;
    let uses_tls = match client.probe().await {
        Ok(identity) if identity.cluster_id == id.0 => false,
        Err(error) if error.code == ErrorCode::TlsFailed => true,
        _ => return None,
    };
    Some(Found {
        id,
        name: node.cluster_name,
        address: node.address,
        uses_tls,
    })
}

impl Found {
    fn steps(&self) -> String {
        let Found {
            id, name, address, ..
        } = self;
        let label = if is_node_name(name) {
            name.clone()
        } else {
            id.to_string()
        };
        let ip = address.ip();
        if self.uses_tls {
            return format!(
                "cluster {label} at {address} uses TLS. Unless it has certificates of yours, run on {ip}:\n  \
                 hstore-server token create --cluster {id}\n\
                 and then here, the command that it prints:\n  \
                 HSTORE_TOKEN=TOKEN hstore-server join"
            );
        }
        // A shell would expand the brackets of an IPv6 address.
        let quote = if ip.is_ipv6() { "'" } else { "" };
        format!(
            "cluster {label} at {address} has no encryption, and is not verified. If you trust this network:\n  \
             hstore-server join {quote}http://{address}{quote} --cluster {id} --insecure"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_name_is_shown_only_if_it_is_plain() {
        for (name, is_shown) in [
            ("prod", true),
            ("a; reboot", false),
            ("$(id)", false),
            ("a\u{202e}b", false),
        ] {
            for uses_tls in [false, true] {
                let address = "[2001:db8::1]:7".parse().unwrap();
                let found = Found {
                    id: ClusterId(1),
                    name: name.to_owned(),
                    address,
                    uses_tls,
                };
                assert_eq!(found.steps().contains(name), is_shown, "{name}");
            }
        }
    }
}
