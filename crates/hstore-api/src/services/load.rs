//! hstore's Load service: reports this node's heaviest users, clients and key prefixes.

use hstore_proto::hstore::v1::load_server::Load;
use hstore_proto::hstore::v1::{GetLoadRequest, LoadReport};
use tonic::{Request, Response};

use crate::pipeline::call::{RpcResult, connection};

pub(crate) struct LoadService;

implement!(
    #[service]
    impl Load for LoadService {
        async fn get_load(&self, request: Request<GetLoadRequest>) -> RpcResult<LoadReport> {
            Ok(Response::new(connection(&request)?.client.report()))
        }
    }
);
