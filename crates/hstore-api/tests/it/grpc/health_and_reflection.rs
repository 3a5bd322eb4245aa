//! Tests of the standard gRPC health and reflection services.

use futures::{StreamExt as _, stream};
use hstore_proto::etcdserverpb::alarm_request::AlarmAction;
use hstore_proto::etcdserverpb::{AlarmRequest, AlarmType};
use hstore_proto::grpc::health::v1::HealthCheckRequest;
use hstore_proto::grpc::health::v1::health_check_response::ServingStatus;
use hstore_proto::grpc::health::v1::health_client::HealthClient;
use hstore_proto::grpc::reflection::v1::ServerReflectionRequest;
use hstore_proto::grpc::reflection::v1::server_reflection_client::ServerReflectionClient;
use hstore_proto::grpc::reflection::v1::server_reflection_request::MessageRequest;
use hstore_proto::grpc::reflection::v1::server_reflection_response::MessageResponse;
use hstore_proto::grpc::reflection::v1alpha;
use hstore_proto::grpc::reflection::v1alpha::server_reflection_client::ServerReflectionClient as AlphaClient;
use hstore_proto::metadata::HEALTH;
use prost::Message as _;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};

use crate::testing::*;

fn health_request(service: &str) -> HealthCheckRequest {
    HealthCheckRequest {
        service: service.to_owned(),
    }
}

#[tokio::test]
async fn health_is_serving_until_node_stops() {
    let world = world().await;
    let mut health = HealthClient::new(world.channel.clone());
    for service in ["", "etcdserverpb.KV", "grpc.health.v1.Health"] {
        let response = ok(health.check(health_request(service)).await);
        assert_eq!(response.status(), ServingStatus::Serving, "{service}");
    }
    let error = health.check(health_request("no.Such")).await.unwrap_err();
    assert_eq!(error.code(), Code::NotFound);
    let mut unknown = ok(health.watch(health_request("no.Such")).await);
    let response = unknown.message().await.unwrap().unwrap();
    assert_eq!(response.status(), ServingStatus::ServiceUnknown);
    let mut updates = ok(health.watch(health_request("")).await);
    let response = updates.message().await.unwrap().unwrap();
    assert_eq!(response.status(), ServingStatus::Serving);
    world.node.abort();
    let response = next_message(&mut updates).await;
    assert_eq!(response.status(), ServingStatus::NotServing);
}

#[tokio::test]
async fn health_check_reports_a_failure_of_the_http_endpoint_on_request() {
    let world = world().await;
    let failure = async || {
        let mut request = Request::new(health_request(""));
        request
            .metadata_mut()
            .insert_bin(HEALTH, MetadataValue::from_bytes(&[]));
        let mut health = HealthClient::new(world.channel.clone());
        let response = health.check(request).await.unwrap();
        assert_eq!(response.get_ref().status(), ServingStatus::Serving);
        response
            .metadata()
            .get_bin(HEALTH)
            .map(|it| it.to_bytes().unwrap())
    };
    assert_eq!(failure().await, None);
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 5,
        alarm: AlarmType::Nospace.into(),
    };
    ok(world.maintenance().alarm(alarm).await);
    assert_eq!(failure().await.unwrap(), "ALARM NOSPACE");
}

fn query(request: MessageRequest) -> ServerReflectionRequest {
    ServerReflectionRequest {
        host: "here".to_owned(),
        message_request: Some(request),
    }
}

#[tokio::test]
async fn reflection_v1_and_v1alpha_describe_services() {
    let world = world().await;
    let symbol = |name: &str| query(MessageRequest::FileContainingSymbol(name.to_owned()));
    let requests = vec![
        query(MessageRequest::ListServices(String::new())),
        symbol("etcdserverpb.KV"),
        symbol("etcdserverpb.KV.Put"),
        symbol("etcdserverpb.RangeRequest.SortOrder"),
        symbol("mvccpb.KeyValue.lease"),
        symbol("etcdserverpb.KV.Never"),
        query(MessageRequest::FileByFilename("etcd/kv.proto".to_owned())),
        query(MessageRequest::FileByFilename("never.proto".to_owned())),
        query(MessageRequest::AllExtensionNumbersOfType("x".to_owned())),
        ServerReflectionRequest::default(),
    ];
    let expected = [
        "services", "rpc+kv", "rpc+kv", "rpc+kv", "kv", "5", "kv", "5", "5", "3",
    ];
    let mut client = ServerReflectionClient::new(world.channel.clone());
    let input = stream::iter(requests.clone());
    let responses = ok(client.server_reflection_info(input).await);
    let responses: Vec<_> = responses.map(Result::unwrap).collect().await;
    for ((response, expected), request) in responses.iter().zip(expected).zip(&requests) {
        assert_eq!(response.original_request.as_ref(), Some(request));
        let actual = match response.message_response.clone().unwrap() {
            MessageResponse::ListServicesResponse(list) => {
                let names: Vec<_> = list.service.into_iter().map(|it| it.name).collect();
                assert!(names.is_sorted() && names.contains(&"etcdserverpb.KV".to_owned()));
                "services".to_owned()
            }
            MessageResponse::FileDescriptorResponse(files) => {
                let names = files.file_descriptor_proto.iter().map(|file| {
                    let file = prost_types::FileDescriptorProto::decode(file.clone()).unwrap();
                    let name = file.name().strip_prefix("etcd/").unwrap();
                    name.strip_suffix(".proto").unwrap().to_owned()
                });
                names.collect::<Vec<_>>().join("+")
            }
            MessageResponse::ErrorResponse(error) => error.error_code.to_string(),
            other @ MessageResponse::AllExtensionNumbersResponse(_) => panic!("{other:?}"),
        };
        assert_eq!(actual, expected, "{request:?}");
    }
    assert_eq!(responses.len(), expected.len());

    let mut alpha_client = AlphaClient::new(world.channel.clone());
    let input = stream::iter(requests).map(|request| {
        v1alpha::ServerReflectionRequest::decode(request.encode_to_vec().as_slice()).unwrap()
    });
    let actual = ok(alpha_client.server_reflection_info(input).await);
    let actual: Vec<_> = actual.map(Result::unwrap).collect().await;
    for (actual, response) in actual.iter().zip(&responses) {
        assert_eq!(actual.encode_to_vec(), response.encode_to_vec());
    }
    assert_eq!(actual.len(), responses.len());
}
