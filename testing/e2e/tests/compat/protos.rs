//! Dynamic protobuf messages, based on the repository's `.proto` files as compiled at test start.
//!
//! A decoded response retains all fields, including those missing from these files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, ServiceDescriptor,
};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use super::script::Case;

const PROTO_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto");

const ETCD_DIR: &str = "etcd";

/// The standard gRPC health service, which etcd also serves.
const HEALTH: &str = "grpc/health.proto";

/// No etcd version under test implements this RPC yet, so it cannot be compared.
const UNSUPPORTED_BY_ETCD: &str = "KV.RangeStream";

/// The first field number used by hstore's extensions.
const EXTENSION_FIELD_MIN: u32 = 1000;

/// Descriptors of etcd's messages and services.
pub(super) struct Protos {
    pool: DescriptorPool,
}

impl Protos {
    pub(super) fn load() -> Protos {
        let root = Path::new(PROTO_DIR);
        let files: Vec<PathBuf> = fs::read_dir(root.join(ETCD_DIR))
            .expect("the etcd proto directory exists")
            .map(|entry| entry.expect("the directory is readable").path())
            .filter(|path| path.extension().is_some_and(|end| end == "proto"))
            .chain([root.join(HEALTH)])
            .collect();
        let files = protox::compile(files, [root]).expect("the protos are valid");
        Protos {
            pool: DescriptorPool::from_file_descriptor_set(files).expect("all imports resolve"),
        }
    }

    /// Looks up `Service.Method`.
    pub(super) fn method(&self, name: &str) -> Option<MethodDescriptor> {
        let (service, method) = name.split_once('.')?;
        let service = self.services().find(|found| found.name() == service)?;
        service.methods().find(|found| found.name() == method)
    }

    /// Returns the methods that the reference etcd implements.
    pub(super) fn methods(&self) -> Vec<MethodDescriptor> {
        let all = self
            .services()
            .flat_map(|service| service.methods().collect::<Vec<_>>());
        all.filter(|method| !method.full_name().ends_with(UNSUPPORTED_BY_ETCD))
            .collect()
    }

    pub(super) fn has_method(&self, method: &str) -> bool {
        self.method(method).is_some()
    }

    pub(super) fn assert_all_methods_covered(&self, cases: &[Case]) {
        let called: BTreeSet<_> = cases.iter().flat_map(Case::methods).collect();
        let mut missing = Vec::new();
        for service in self.services() {
            for method in service.methods() {
                let name = format!("{}.{}", service.name(), method.name());
                if !called.contains(name.as_str()) {
                    missing.push(name);
                }
            }
        }
        assert!(missing.is_empty(), "no case calls {missing:?}");
    }

    /// Asserts that every request field that etcd supports is set by at least one case.
    pub(super) fn assert_all_fields_covered(&self, cases: &[Case]) {
        let mut missing = Vec::new();
        for method in self
            .services()
            .flat_map(|service| service.methods().collect::<Vec<_>>())
        {
            let name = format!("{}.{}", method.parent_service().name(), method.name());
            if name == UNSUPPORTED_BY_ETCD {
                continue;
            }
            let requests = cases.iter().flat_map(Case::requests);
            let requests = requests.filter(|(called, _)| *called == name);
            let used: BTreeSet<&str> = requests.flat_map(|(_, text)| field_names(text)).collect();
            let mut fields = BTreeSet::new();
            collect_fields(&method.input(), &mut BTreeSet::new(), &mut fields);
            let unused = fields.iter().filter(|field| !used.contains(field.as_str()));
            missing.extend(unused.map(|field| format!("{name}: {field}")));
        }
        assert!(missing.is_empty(), "no case sets {missing:?}");
    }

    fn services(&self) -> impl Iterator<Item = ServiceDescriptor> + '_ {
        self.pool.services()
    }
}

/// Collects field names recursively, excluding hstore's extensions.
fn collect_fields(
    message: &MessageDescriptor,
    seen: &mut BTreeSet<String>,
    names: &mut BTreeSet<String>,
) {
    if !seen.insert(message.full_name().to_owned()) {
        return;
    }
    for field in message
        .fields()
        .filter(|field| field.number() < EXTENSION_FIELD_MIN)
    {
        names.insert(field.name().to_owned());
        if let Kind::Message(inner) = field.kind() {
            collect_fields(&inner, seen, names);
        }
    }
}

/// Returns the identifiers in a text-format request that precede a colon or a brace.
fn field_names(text: &str) -> impl Iterator<Item = &str> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let ends = text.match_indices([':', '{']).map(move |(end, _)| {
        let before = text[..end].trim_end();
        let start = before.rfind(|c: char| !is_part(c));
        &before[start.map_or(0, |at| at + 1)..]
    });
    ends.filter(|name| !name.is_empty())
}

/// A codec for the messages of one RPC.
#[derive(Clone)]
pub(super) struct DynamicCodec {
    pub(super) output: MessageDescriptor,
}

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = DynamicEncoder;
    type Decoder = DynamicCodec;

    fn encoder(&mut self) -> DynamicEncoder {
        DynamicEncoder
    }

    fn decoder(&mut self) -> DynamicCodec {
        self.clone()
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        DynamicMessage::decode(self.output.clone(), bytes)
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

pub(super) struct DynamicEncoder;

impl Encoder for DynamicEncoder {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, message: DynamicMessage, bytes: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message
            .encode(bytes)
            .map_err(|error| Status::internal(error.to_string()))
    }
}
