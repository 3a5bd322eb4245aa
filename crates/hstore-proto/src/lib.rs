//! The gRPC API: types generated from `proto/`, conversions to and from `hstore-core` types, and
//! error mapping. This crate performs no I/O and does not depend on the node.
//!
//! Invariants:
//! - A request becomes a command only after it has passed all validation.
//! - Errors are mapped to gRPC statuses only in [`status`].

pub mod convert;
pub mod metadata;
mod secret;
pub mod status;

/// The encoded `google.protobuf.FileDescriptorSet` for `proto/`.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// Declares a module that contains the generated code of a protobuf package, which
/// `tests/generated.rs` keeps up to date.
macro_rules! package {
    ($module:ident, $package:tt, $doc:literal) => {
        #[doc = $doc]
        #[allow(
            missing_docs,
            unreachable_pub,
            clippy::all,
            clippy::pedantic,
            reason = "generated code"
        )]
        pub mod $module {
            include!(concat!("generated/", $package, ".rs"));
        }
    };
}

package!(authpb, "authpb", "etcd's permissions.");
package!(etcdserverpb, "etcdserverpb", "etcd's main services.");
package!(mvccpb, "mvccpb", "etcd's key-value pair.");
package!(v3electionpb, "v3electionpb", "etcd's Election service.");
package!(v3lockpb, "v3lockpb", "etcd's Lock service.");

/// Standard gRPC services.
pub mod grpc {
    /// The health checking service.
    pub mod health {
        package!(v1, "grpc.health.v1", "Version 1.");
    }

    /// The server reflection service.
    pub mod reflection {
        package!(v1, "grpc.reflection.v1", "Version 1.");
        package!(
            v1alpha,
            "grpc.reflection.v1alpha",
            "The predecessor of version 1."
        );
    }
}

/// hstore's own services and messages.
pub mod hstore {
    package!(v1, "hstore.v1", "Version 1.");
}
