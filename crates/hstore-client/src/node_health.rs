//! Asks a node for the result of its `/health` endpoint, over the client's own connection.

use hstore_proto::grpc::health::v1::HealthCheckRequest;
use hstore_proto::grpc::health::v1::health_client::HealthClient;
use hstore_proto::metadata::HEALTH;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::client::Client;
use crate::error::Error;
use crate::retry::Kind;

impl Client {
    /// Returns why the responding node's `/health` fails, if it does. A node before 0.5.0 reports
    /// no failure.
    pub async fn health_failure(&self) -> Result<Option<String>, Error> {
        let request = HealthCheckRequest::default();
        let call = self
            .shared
            .call(Kind::Read, self.call_options(), request, check);
        Ok(call.await?.0)
    }
}

async fn check(
    channel: Channel,
    mut request: Request<HealthCheckRequest>,
) -> Result<Response<Option<String>>, Status> {
    request
        .metadata_mut()
        .insert_bin(HEALTH, MetadataValue::from_bytes(&[]));
    let response = HealthClient::new(channel).check(request).await?;
    let reason = response
        .metadata()
        .get_bin(HEALTH)
        .and_then(|it| it.to_bytes().ok());
    Ok(response.map(|_status| reason.map(|it| String::from_utf8_lossy(&it).into_owned())))
}
