//! Converts between the peer URLs of etcd's API and the addresses in the membership.
//!
//! Invariant: each node dials an address without a scheme with the scheme of its own peer port, so
//! all members have URLs before any of them uses another scheme.

use hstore_core::error::ErrorCode;
use hstore_core::peer_url::{host_port, is_url, uses_tls, with_scheme};
use hstore_node::Node;
use hstore_tls::{Port, Security};
use tonic::Status;

use crate::errors::{node_error, with_remedy};
use crate::pipeline::call::CallContext;

#[derive(Clone, Copy)]
pub(crate) struct PeerUrls<'a> {
    pub(crate) node: &'a Node,
    pub(crate) security: &'a Security,
}

impl PeerUrls<'_> {
    /// Returns the URL at which a member's address is dialed.
    pub(crate) fn url(self, address: &str) -> String {
        let own = self.security.uses_tls(Port::Peer);
        let uses_tls = match uses_tls(address) {
            Some(listed) if listed || self.security.has_peer_urls() => listed,
            _ => own,
        };
        with_scheme(address, uses_tls)
    }

    /// Returns the address to record for `url`. If `is_lasting` is set, the member cannot override
    /// it, provided that the cluster has etcd's peer URLs.
    pub(crate) fn address(self, url: &str, is_lasting: bool) -> Result<String, Status> {
        let has_urls = self.security.has_peer_urls();
        let is_other = self.is_other_scheme(url);
        if is_other && !has_urls {
            let text = "hstore: the peer URL must have the same scheme as those of the members";
            let detail = format!(
                "schemes can differ only with etcd's command line and without a cluster CA. Use {}",
                self.url(host_port(url))
            );
            return Err(with_remedy(ErrorCode::InvalidArgument, text, detail));
        }
        let keeps_scheme = is_other
            || has_urls
                && (is_lasting
                    || self
                        .node
                        .roster()
                        .peer_addresses()
                        .into_values()
                        .any(is_url));
        Ok(if keeps_scheme { url } else { host_port(url) }.to_owned())
    }

    /// Assigns each member its current URL, if `address` has another scheme. The caller must have
    /// checked for the root role.
    pub(crate) async fn prepare(self, address: &str, call: &CallContext) -> Result<(), Status> {
        if !self.is_other_scheme(address) {
            return Ok(());
        }
        let roster = self.node.roster();
        for (node, current) in roster.peer_addresses() {
            if !is_url(current) {
                let updated = self.node.update_member(
                    &call.principal,
                    node,
                    self.url(current),
                    call.deadline,
                );
                Box::pin(updated).await.map_err(node_error)?;
            }
        }
        Ok(())
    }

    fn is_other_scheme(self, address: &str) -> bool {
        uses_tls(address).is_some_and(|listed| listed != self.security.uses_tls(Port::Peer))
    }
}
