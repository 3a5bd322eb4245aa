//! Asks a node for the state of its takeover from etcd, which `hstore-doctor` decodes.

use bytes::Bytes;
use hstore_proto::hstore::v1::discovery_client::DiscoveryClient;
use hstore_proto::hstore::v1::{ProbeRequest, ProbeResponse};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::client::Client;
use crate::error::Error;
use crate::retry::Kind;

/// The metadata in which a probe asks for the state, and in which its response carries it.
pub const TAKEOVER_METADATA: &str = "hstore-takeover-bin";

impl Client {
    /// Like [`Client::probe`], but also returns the encoded state of a takeover, if there is one.
    pub async fn probe_takeover(&self) -> Result<(ProbeResponse, Option<Bytes>), Error> {
        let call = self
            .shared
            .call(Kind::Read, self.call_options(), ProbeRequest {}, probe);
        Ok(call.await?.0)
    }
}

pub(crate) async fn probe(
    channel: Channel,
    mut request: Request<ProbeRequest>,
) -> Result<Response<(ProbeResponse, Option<Bytes>)>, Status> {
    request
        .metadata_mut()
        .insert_bin(TAKEOVER_METADATA, MetadataValue::from_bytes(&[]));
    let response = DiscoveryClient::new(channel).probe(request).await?;
    let state = response.metadata().get_bin(TAKEOVER_METADATA);
    let state = state.and_then(|state| state.to_bytes().ok());
    Ok(response.map(|identity| (identity, state)))
}
