//! gRPC server reflection, for tools that do not have hstore's `.proto` files.
//!
//! v1 and v1alpha differ only in name, so the dispatcher routes both to this service.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::StreamExt as _;
use hstore_proto::grpc::reflection::v1::server_reflection_request::MessageRequest;
use hstore_proto::grpc::reflection::v1::server_reflection_response::MessageResponse;
use hstore_proto::grpc::reflection::v1::server_reflection_server::ServerReflection;
use hstore_proto::grpc::reflection::v1::{
    ErrorResponse, FileDescriptorResponse, ListServiceResponse, ServerReflectionRequest,
    ServerReflectionResponse, ServiceResponse,
};
use prost_reflect::FileDescriptor;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Streaming};

use crate::methods::{DESCRIPTOR_POOL, METHODS};
use crate::pipeline::call::RpcResult;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReflectionService;

implement!(
    #[service]
    impl ServerReflection for ReflectionService {
        type ServerReflectionInfoStream = BoxStream<ServerReflectionResponse>;

        async fn server_reflection_info(
            &self,
            request: Request<Streaming<ServerReflectionRequest>>,
        ) -> RpcResult<Self::ServerReflectionInfoStream> {
            let responses = request.into_inner().map(|query| query.map(respond));
            Ok(Response::new(responses.boxed()))
        }
    }
);

fn respond(query: ServerReflectionRequest) -> ServerReflectionResponse {
    let response = match &query.message_request {
        Some(MessageRequest::FileByFilename(name)) => {
            file_response(DESCRIPTOR_POOL.get_file_by_name(name), name)
        }
        Some(MessageRequest::FileContainingSymbol(name)) => file_response(find_file(name), name),
        Some(MessageRequest::ListServices(_)) => list_services(),
        Some(MessageRequest::FileContainingExtension(query)) => error_response(
            Code::NotFound,
            &format!("{} has no extensions", query.containing_type),
        ),
        Some(MessageRequest::AllExtensionNumbersOfType(name)) => {
            error_response(Code::NotFound, &format!("{name} has no extensions"))
        }
        None => error_response(Code::InvalidArgument, "the reflection request is empty"),
    };
    ServerReflectionResponse {
        valid_host: query.host.clone(),
        original_request: Some(query),
        message_response: Some(response),
    }
}

fn list_services() -> MessageResponse {
    let names: BTreeSet<&str> = METHODS.iter().map(|method| method.names().0).collect();
    let service = names.into_iter().map(|name| ServiceResponse {
        name: name.to_owned(),
    });
    MessageResponse::ListServicesResponse(ListServiceResponse {
        service: service.collect(),
    })
}

/// Returns the file that defines the named service, method, message, field or enum.
fn find_file(name: &str) -> Option<FileDescriptor> {
    let pool = &*DESCRIPTOR_POOL;
    let find = |name: &str| {
        let service = pool.get_service_by_name(name).map(|it| it.parent_file());
        service
            .or_else(|| Some(pool.get_message_by_name(name)?.parent_file()))
            .or_else(|| Some(pool.get_enum_by_name(name)?.parent_file()))
    };
    find(name).or_else(|| {
        let (parent, part) = name.rsplit_once('.')?;
        let method = DESCRIPTOR_POOL
            .get_service_by_name(parent)
            .is_some_and(|service| service.methods().any(|method| method.name() == part));
        let field = DESCRIPTOR_POOL
            .get_message_by_name(parent)
            .is_some_and(|message| message.get_field_by_name(part).is_some());
        if method || field { find(parent) } else { None }
    })
}

/// Returns a response with `root` followed by its transitive imports, without duplicates.
fn file_response(root: Option<FileDescriptor>, name: &str) -> MessageResponse {
    let Some(root) = root else {
        return error_response(Code::NotFound, &format!("{name} not found"));
    };
    let mut descriptors: Vec<FileDescriptor> = vec![root];
    let mut next = 0;
    while next < descriptors.len() {
        let imports: Vec<FileDescriptor> = descriptors[next].dependencies().collect();
        for import in imports {
            if !descriptors.contains(&import) {
                descriptors.push(import);
            }
        }
        next += 1;
    }
    let file_descriptor_proto = descriptors
        .iter()
        .map(|file| Bytes::from(file.encode_to_vec()));
    MessageResponse::FileDescriptorResponse(FileDescriptorResponse {
        file_descriptor_proto: file_descriptor_proto.collect(),
    })
}

fn error_response(code: Code, message: &str) -> MessageResponse {
    MessageResponse::ErrorResponse(ErrorResponse {
        error_code: code as i32,
        error_message: message.to_owned(),
    })
}
