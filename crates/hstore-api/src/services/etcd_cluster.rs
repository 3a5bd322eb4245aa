//! etcd's Cluster service.
//!
//! A member that was added but has not started is only an ID, reserved for the node that starts at
//! its peer address. It has no name and does not count toward quorum.

use std::time::Duration;

use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_core::peer_url::{host_port, is_url, uses_tls, with_scheme};
use hstore_core::topology::URLS_MAX;
use hstore_core::validate;
use hstore_node::{Node, NodeError};
use hstore_proto::etcdserverpb::cluster_server::Cluster;
use hstore_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use hstore_proto::status;
use hstore_tls::{Port, Security};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::peer_urls::PeerUrls;
use super::{catch_up, render};
use crate::errors::{invalid_request, node_error};
use crate::pipeline::authorize::require_root;
use crate::pipeline::call::{CallContext, RpcResult};

/// etcd's error message for invalid member URLs.
const BAD_URLS: &str = "etcdserver: given member URLs are invalid";

/// How long to wait for a committed membership change to be applied locally.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct EtcdClusterService {
    pub(crate) node: Node,
    pub(crate) security: Security,
}

impl EtcdClusterService {
    fn header(&self) -> ResponseHeader {
        render::header_without_revision(&self.node.status())
    }

    fn urls(&self) -> PeerUrls<'_> {
        let node = &self.node;
        let security = &self.security;
        PeerUrls { node, security }
    }

    /// Returns all members sorted by ID, including unstarted ones.
    fn members(&self) -> Vec<Member> {
        let roster = self.node.roster();
        let membership = &roster.membership;
        let client_tls = self.security.uses_tls(Port::Client);
        let topology = self.node.topology();
        let peer_urls = |node, address: &str| {
            let scheme = uses_tls(&self.urls().url(address)) == Some(true);
            let urls = topology.peer_urls(node, address);
            urls.iter().map(|url| with_scheme(url, scheme)).collect()
        };
        let client_url = |address: &String| {
            if address.contains("://") {
                address.to_owned()
            } else {
                with_scheme(address, client_tls)
            }
        };
        let started = membership.members.iter().map(|(node, member)| Member {
            id: node.0,
            name: member.name.clone(),
            peer_ur_ls: peer_urls(*node, &member.peer_address),
            client_ur_ls: topology
                .client_urls(*node, &member.client_address)
                .iter()
                .map(client_url)
                .collect(),
            is_learner: !membership.is_voter(*node),
        });
        let unstarted = roster.reserved.iter().map(|(node, reserved)| Member {
            id: node.0,
            name: String::new(),
            peer_ur_ls: peer_urls(*node, &reserved.peer_address),
            client_ur_ls: Vec::new(),
            is_learner: reserved.learner,
        });
        let mut members: Vec<Member> = started.chain(unstarted).collect();
        members.sort_by_key(|member| member.id);
        members
    }

    /// Parses the peer URLs for `node`, or else for a new member, and checks that they are free.
    async fn new_urls(
        &self,
        node: Option<NodeId>,
        urls: &[String],
        call: &CallContext,
    ) -> Result<Vec<String>, Status> {
        let urls = peer_urls(urls)?;
        if urls.len() > 1 {
            let checked = self.node.check_peer_urls(node, &urls, call.deadline);
            checked.await.map_err(node_error)?;
        }
        Ok(urls)
    }

    async fn assign(
        &self,
        node: NodeId,
        urls: Vec<String>,
        call: &CallContext,
    ) -> Result<(), Status> {
        let assigned = self
            .node
            .assign_peer_urls(&call.principal, node, urls, call.deadline);
        assigned.await.map_err(node_error)
    }

    /// Returns the members after waiting for a committed change to be applied locally. Failing to
    /// catch up is not an error: the change has taken effect, and may have removed this node.
    async fn updated_members(&self, call: CallContext) -> Vec<Member> {
        let deadline = call.deadline.min(Instant::now() + CATCH_UP_TIMEOUT);
        if let Err(error) = self.node.caught_up(deadline).await {
            tracing::debug!("member list may be stale: {error}");
        }
        self.members()
    }
}

implement!(
    #[service]
    impl Cluster for EtcdClusterService {
        async fn member_add(
            &self,
            request: Request<MemberAddRequest>,
        ) -> RpcResult<MemberAddResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let request = request.into_inner();
            let urls = self.new_urls(None, &request.peer_ur_ls, &call).await?;
            let address = self.urls().address(&urls[0], false)?;
            let node = self
                .node
                .reserve_member(&call.principal, address, request.is_learner, call.deadline)
                .await
                .map_err(node_error)?;
            if urls.len() > 1 {
                self.assign(node, urls.clone(), &call).await?;
            }
            let member = Member {
                id: node.0,
                peer_ur_ls: urls,
                is_learner: request.is_learner,
                ..Member::default()
            };
            Ok(Response::new(MemberAddResponse {
                members: self.updated_members(call).await,
                header: Some(self.header()),
                member: Some(member),
            }))
        }

        async fn member_remove(
            &self,
            request: Request<MemberRemoveRequest>,
        ) -> RpcResult<MemberRemoveResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let node = NodeId(request.into_inner().id);
            require_root(&self.node, &call.principal, call.deadline).await?;
            let result = self.node.remove_member(node, call.deadline).await;
            result.map_err(node_error)?;
            super::trust::record_removal(&self.node, &call).await;
            let mut members = self.updated_members(call).await;
            members.retain(|member| member.id != node.0);
            Ok(Response::new(MemberRemoveResponse {
                header: Some(self.header()),
                members,
            }))
        }

        async fn member_update(
            &self,
            request: Request<MemberUpdateRequest>,
        ) -> RpcResult<MemberUpdateResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let request = request.into_inner();
            let node = NodeId(request.id);
            require_root(&self.node, &call.principal, call.deadline).await?;
            // As in etcd, an unknown member takes precedence over invalid URLs.
            if !self.node.roster().peer_addresses().contains_key(&node) {
                return Err(node_error(NodeError::MemberNotFound(node)));
            }
            let urls = self
                .new_urls(Some(node), &request.peer_ur_ls, &call)
                .await?;
            let peer_address = self.urls().address(&urls[0], true)?;
            self.urls().prepare(&peer_address, &call).await?;
            self.node
                .update_member(&call.principal, node, peer_address, call.deadline)
                .await
                .map_err(node_error)?;
            self.assign(node, urls, &call).await?;
            Ok(Response::new(MemberUpdateResponse {
                members: self.updated_members(call).await,
                header: Some(self.header()),
            }))
        }

        async fn member_list(
            &self,
            request: Request<MemberListRequest>,
        ) -> RpcResult<MemberListResponse> {
            let call = CallContext::new(&request, &self.node)?;
            if request.into_inner().linearizable {
                let result = self.node.caught_up(call.deadline).await;
                result.map_err(node_error)?;
            } else {
                catch_up::wait(&self.node, call.deadline).await?;
            }
            Ok(Response::new(MemberListResponse {
                header: Some(self.header()),
                members: self.members(),
            }))
        }

        async fn member_promote(
            &self,
            request: Request<MemberPromoteRequest>,
        ) -> RpcResult<MemberPromoteResponse> {
            let call = CallContext::new(&request, &self.node)?;
            require_root(&self.node, &call.principal, call.deadline).await?;
            self.node
                .promote_member(NodeId(request.into_inner().id), call.deadline)
                .await
                .map_err(node_error)?;
            Ok(Response::new(MemberPromoteResponse {
                members: self.updated_members(call).await,
                header: Some(self.header()),
            }))
        }
    }
);

fn reject(detail: &str) -> Status {
    status::failure_as(
        ErrorCode::InvalidArgument,
        Code::InvalidArgument,
        BAD_URLS,
        detail,
    )
}

/// Returns at least one URL, in lowercase.
fn peer_urls(urls: &[String]) -> Result<Vec<String>, Status> {
    if !(1..=URLS_MAX).contains(&urls.len()) {
        return Err(reject(&format!("a member needs 1 to {URLS_MAX} peer URLs")));
    }
    let urls: Vec<_> = urls
        .iter()
        .map(|url| peer_url(url))
        .collect::<Result<_, _>>()?;
    if urls.iter().any(|url| uses_tls(url) != uses_tls(&urls[0])) {
        return Err(reject(
            "the peer URLs of a member must have the same scheme",
        ));
    }
    Ok(urls)
}

fn peer_url(url: &str) -> Result<String, Status> {
    validate::address(host_port(url)).map_err(invalid_request)?;
    let url = url.to_ascii_lowercase();
    if !is_url(&url) {
        return Err(reject("the peer URL must start with http:// or https://"));
    }
    let address = host_port(&url);
    let has_port = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    let has_valid_chars = address
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte));
    if !has_port || !has_valid_chars {
        return Err(reject(
            "the peer URL must have a host and a port, and no path",
        ));
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_one_peer_url_with_port_and_no_path() {
        let parse = peer_url;
        for url in [
            "http://127.0.0.1:2380",
            "https://Host.example:1",
            "http://[::1]:2380",
        ] {
            assert_eq!(parse(url).unwrap(), url.to_lowercase());
        }
        let bad = [
            "",
            "127.0.0.1:2380",
            "http://127.0.0.1",
            "http://:2380",
            "http://a:0",
            "http://a:70000",
            "http://a:1/",
            "http://a:1/path",
            "ftp://a:1",
            "http://a b:1",
        ];
        for url in bad {
            let error = parse(url).unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument, "{url}");
            assert_eq!(error.message(), BAD_URLS, "{url}");
        }
        assert!(peer_urls(&[]).is_err());
        let two = ["http://a:1".to_owned(), "http://b:1".to_owned()];
        assert_eq!(peer_urls(&two).unwrap(), two);
        assert!(peer_urls(&[two[0].clone(), "https://b:1".to_owned()]).is_err());
    }
}
