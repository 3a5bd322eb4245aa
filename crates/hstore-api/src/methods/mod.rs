//! The names and streaming kinds of the gRPC methods, indexed like `ACCESS_TABLE`.

mod descriptors;
mod elements;

use std::sync::LazyLock;

use prost_reflect::MessageDescriptor;

pub(crate) use self::descriptors::DESCRIPTOR_POOL;
pub(crate) use self::elements::{decoded_bytes, elements_max, too_many_elements};
use crate::auth::access::ACCESS_TABLE;

pub(crate) const METHOD_COUNT: usize = ACCESS_TABLE.len();

/// A gRPC method served on the client port.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    /// The fully qualified service name.
    pub(crate) service: &'static str,
    pub(crate) name: &'static str,
    /// The streaming kind, as spelled in the `grpc_type` metric label.
    pub(crate) kind: &'static str,
}

static ALL: LazyLock<Vec<Method>> = LazyLock::new(|| {
    let paths = ACCESS_TABLE.iter().map(|(path, _)| *path);
    paths.map(Method::from_path).collect()
});

static INPUT_TYPES: LazyLock<Vec<MessageDescriptor>> = LazyLock::new(|| {
    let input = |method: &Method| {
        let service = DESCRIPTOR_POOL.get_service_by_name(method.service)?;
        Some(
            service
                .methods()
                .find(|found| found.name() == method.name)?
                .input(),
        )
    };
    ALL.iter()
        .map(|method| input(method).expect("every method has a descriptor"))
        .collect()
});

/// Returns the request type of the method at `index`.
pub(crate) fn input_type(index: usize) -> &'static MessageDescriptor {
    &INPUT_TYPES[index]
}

/// Returns all methods in `ACCESS_TABLE` order.
pub(crate) fn methods() -> &'static [Method] {
    &ALL
}

/// Returns whether the method at `index` streams in either direction.
pub(crate) fn is_stream(index: usize) -> bool {
    ALL[index].kind != UNARY
}

/// The kind of a method with one request and one response.
pub(crate) const UNARY: &str = "unary";

impl Method {
    fn from_path(path: &'static str) -> Method {
        let full_name = path.trim_start_matches('/');
        let (service, name) = full_name.split_once('/').unwrap_or((full_name, ""));
        let descriptor = DESCRIPTOR_POOL.get_service_by_name(service);
        let descriptor = descriptor.and_then(|service| {
            let mut methods = service.methods();
            methods.find(|method| method.name() == name)
        });
        let streams =
            descriptor.map(|method| (method.is_client_streaming(), method.is_server_streaming()));
        let kind = match streams {
            None | Some((false, false)) => UNARY,
            Some((true, false)) => "client_stream",
            Some((false, true)) => "server_stream",
            Some((true, true)) => "bidi_stream",
        };
        Method {
            service,
            name,
            kind,
        }
    }
}
