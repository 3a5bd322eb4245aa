//! What each gRPC method requires. Every dispatcher takes its rules from the rows in `table`.

mod descriptors;
mod elements;
mod table;

use std::sync::LazyLock;

use prost_reflect::MethodDescriptor;

pub(crate) use self::descriptors::DESCRIPTOR_POOL;
pub(crate) use self::elements::{decoded_bytes, elements_max, too_many_elements};
pub(crate) use self::table::METHODS;

#[derive(Debug)]
pub(crate) struct Method {
    /// The position in [`METHODS`].
    pub(crate) index: usize,
    pub(crate) path: &'static str,
    pub(crate) access: AccessLevel,
    pub(crate) class: Class,
    pub(crate) ports: Ports,
    pub(crate) served_by: ServedBy,
    pub(crate) shape: Shape,
    pub(crate) cost: Cost,
    pub(crate) memory: Memory,
    pub(crate) audit: Audit,
    pub(crate) reads: Reads,
}

/// The privileges that a caller needs while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessLevel {
    /// No authentication is required, and any token is ignored.
    Anyone,
    /// A user with the root role or the backup role.
    Backup,
    /// An authenticated user. The store checks the user's key permissions.
    Keys,
    /// An authenticated user. The handler restricts non-root users to their own user and roles.
    SelfOrRoot,
    /// A user with the root role.
    Root,
    /// Any authenticated user.
    User,
}

/// What a method is for, which decides whether a node in trouble still serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// The work of applications. Only this class is refused beyond the connection limit.
    Data,
    /// Administration, logins and health checks.
    Admin,
    /// Can change who has access to the cluster.
    Security,
    /// Controls this process.
    Process,
    /// Reports on this node, and returns no secret.
    Diagnostic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ports {
    Client,
    /// Also the peer port, for joining nodes and members in standby.
    Both,
    /// Both ports, even for a node that has not enrolled.
    Open,
}

/// The learners that serve a method. Voters serve all methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServedBy {
    /// Those that are both active and current.
    Serving,
    /// Those with `serve-as-learner`. etcd's learners refuse the method.
    Active,
    /// Those that are neither catching up nor cut off.
    Current,
    All,
}

/// The messages of a call, and how long it lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Unary,
    /// One response, for which the client waits as long as it likes.
    Blocking,
    /// One large response in many messages.
    Download,
    /// A response for each change.
    Updates,
    /// Streams in both directions.
    Duplex,
    /// A duplex stream of lease renewals, which are urgent.
    Renewals,
    /// A duplex stream of watches. Its service waits for a leader and follows the caller's access.
    Watches,
}

/// How a call counts against the limits of its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    /// Neither measured nor limited.
    Free,
    /// Measured, but never refused, because leases and health checks depend on it.
    Exempt,
    Request,
    /// A request, unless it turns out to be a health check when it is decoded.
    Read,
    /// A request and a watch.
    Watch,
    /// Each watch of the stream has a meter of its own.
    PerWatch,
}

/// The budget that covers a response until it has been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Memory {
    /// That of requests, because the size does not depend on the stored data.
    Small,
    /// That of responses, for which the call waits. The response is encoded as it is sent.
    Streamed,
    /// Like `Streamed`, but the response is encoded whole, and so counts several times.
    Copied,
    /// That of write results. They cannot wait, because the write has already been applied.
    Applied,
    /// That of streams. A message is produced only when the client can accept it, and then counts
    /// as an event, a response or blocked data.
    Paced,
}

/// What the audit log records, besides the keys that any method writes under `audit-prefixes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audit {
    /// Only denials. This includes housekeeping, which would push other changes out of the log.
    Denials,
    /// Denials, and the deletes of key ranges.
    Ranges,
    Change,
    /// Every call, but apart from the changes, because applications compact periodically.
    Compact,
    /// A change, unless the request only lists the alarms.
    Alarm,
    /// A change that ends the process without a response, and so is recorded beforehand.
    Exit,
    Login,
}

impl Audit {
    pub(crate) fn records_every_call(self) -> bool {
        !matches!(self, Audit::Denials | Audit::Ranges)
    }
}

/// The stored values that a caller can obtain, which the audit log records under
/// `audit-read-prefixes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reads {
    Nothing,
    /// Those of the keys that the call returns, compares or passes to a function.
    Values,
    /// All of them.
    Store,
}

impl Method {
    pub(crate) fn find(path: &str) -> Option<&'static Method> {
        let index = METHODS.binary_search_by_key(&path, |method| method.path);
        Some(&METHODS[index.ok()?])
    }

    /// Returns the fully qualified name of the service, and the name of the method.
    pub(crate) fn names(&self) -> (&'static str, &'static str) {
        self.path[1..].rsplit_once('/').unwrap_or_default()
    }

    pub(crate) fn descriptor(&self) -> &'static MethodDescriptor {
        static ALL: LazyLock<Vec<MethodDescriptor>> = LazyLock::new(|| {
            let all = METHODS.iter().map(Method::names).map(|(service, name)| {
                let service = DESCRIPTOR_POOL.get_service_by_name(service)?;
                service.methods().find(|method| method.name() == name)
            });
            all.collect::<Option<_>>()
                .expect("every method has a descriptor")
        });
        &ALL[self.index]
    }

    /// Returns whether a call waits until the cluster has formed and this node has caught up.
    /// Operators need the other methods during an outage.
    pub(crate) fn needs_current_state(&self) -> bool {
        self.access != AccessLevel::Anyone
            && !matches!(self.class, Class::Process | Class::Diagnostic)
    }

    /// Returns whether a call lasts as long as the client likes.
    pub(crate) fn is_long(&self) -> bool {
        self.shape != Shape::Unary
    }

    pub(crate) fn streams_requests(&self) -> bool {
        matches!(self.shape, Shape::Duplex | Shape::Renewals | Shape::Watches)
    }

    pub(crate) fn streams_responses(&self) -> bool {
        !matches!(self.shape, Shape::Unary | Shape::Blocking)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost_reflect::{Kind, MessageDescriptor};

    use super::*;

    #[test]
    fn table_matches_proto_definitions() {
        let mut defined = BTreeSet::new();
        for service in DESCRIPTOR_POOL.services() {
            defined.extend(service.methods().map(|it| {
                let path = format!("/{}/{}", service.full_name(), it.name());
                (path, it.is_client_streaming(), it.is_server_streaming())
            }));
        }
        let listed = METHODS.iter().map(|it| {
            (
                it.path.to_owned(),
                it.streams_requests(),
                it.streams_responses(),
            )
        });
        assert_eq!(listed.collect::<Vec<_>>(), Vec::from_iter(defined));
    }

    #[test]
    fn methods_that_control_access_or_the_process_need_root_and_are_recorded() {
        for method in METHODS {
            if matches!(method.class, Class::Security | Class::Process) {
                assert_eq!(method.access, AccessLevel::Root, "{method:?}");
                assert!(method.audit.records_every_call(), "{method:?}");
            }
        }
    }

    #[test]
    fn methods_that_can_return_a_value_are_audited() {
        fn has_value(message: &MessageDescriptor, depth: usize) -> bool {
            message.fields().any(|field| match field.kind() {
                Kind::Bytes => ["value", "result", "blob"].contains(&field.name()),
                Kind::Message(inner) => depth > 0 && has_value(&inner, depth - 1),
                _ => false,
            })
        }
        for method in METHODS {
            let can_return = has_value(&method.descriptor().output(), 4);
            assert_eq!(method.reads != Reads::Nothing, can_return, "{method:?}");
        }
    }

    #[test]
    fn unknown_paths_have_no_row() {
        for path in ["", "/", "/etcdserverpb.KV/", "/etcdserverpb.KV/Put/"] {
            assert!(Method::find(path).is_none(), "{path}");
        }
    }
}
