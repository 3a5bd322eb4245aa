//! The standard gRPC health service, which reports whether this node is running.
//!
//! It ignores quorum, because a client gains nothing by switching nodes when quorum is lost.
//! `/readyz` reports whether the cluster is available. A check that carries
//! [`metadata::HEALTH`] gets the result of `/health` in that metadata, which `doctor` uses.

use futures::{StreamExt as _, stream};
use hstore_core::error::ErrorCode;
use hstore_node::Node;
use hstore_proto::grpc::health::v1::health_check_response::ServingStatus;
use hstore_proto::grpc::health::v1::health_server::Health;
use hstore_proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use hstore_proto::{metadata, status};
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response};

use super::availability::health_failure;
use crate::methods::DESCRIPTOR_POOL;
use crate::options::ApiConfig;
use crate::pipeline::call::RpcResult;

#[derive(Clone)]
pub(crate) struct HealthService {
    pub(crate) node: Node,
    pub(crate) options: ApiConfig,
}

impl HealthService {
    fn serving_status(&self) -> ServingStatus {
        if self.node.end_reason()().is_none() {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }
}

implement!(
    #[service]
    impl Health for HealthService {
        type WatchStream = BoxStream<HealthCheckResponse>;

        async fn check(
            &self,
            request: Request<HealthCheckRequest>,
        ) -> RpcResult<HealthCheckResponse> {
            let wants_health = request.metadata().contains_key(metadata::HEALTH);
            let service = request.into_inner().service;
            if !is_known(&service) {
                let detail = format!("unknown service {service}");
                let message = "unknown service";
                let code = ErrorCode::NoSuchPath;
                return Err(status::failure_as(code, Code::NotFound, message, detail));
            }
            let mut response = Response::new(response(self.serving_status()));
            if wants_health
                && let Some(reason) =
                    Box::pin(health_failure(&self.node, &self.options, false, |_| false)).await
            {
                let reason = MetadataValue::from_bytes(reason.as_bytes());
                response.metadata_mut().insert_bin(metadata::HEALTH, reason);
            }
            Ok(response)
        }

        async fn watch(
            &self,
            request: Request<HealthCheckRequest>,
        ) -> RpcResult<Self::WatchStream> {
            if !is_known(&request.into_inner().service) {
                // Keep the stream open, because a later version may add the service.
                let unknown = stream::iter([Ok(response(ServingStatus::ServiceUnknown))]);
                return Ok(Response::new(unknown.chain(stream::pending()).boxed()));
            }
            let node = self.node.clone();
            let end = async move {
                let _reason = node.failed().await;
                Ok(response(ServingStatus::NotServing))
            };
            let current = stream::iter([Ok(response(self.serving_status()))]);
            Ok(Response::new(current.chain(stream::once(end)).boxed()))
        }
    }
);

fn is_known(service: &str) -> bool {
    service.is_empty() || DESCRIPTOR_POOL.get_service_by_name(service).is_some()
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}
