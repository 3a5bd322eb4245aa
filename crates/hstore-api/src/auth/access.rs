//! The access level required by each gRPC method on the client port.
//!
//! The dispatcher looks up every RPC here first, so a new method cannot be called until it has an
//! entry. Roles apply only while authentication is enabled.
//!
//! Invariants:
//! - Paths are unique and sorted.
//! - The table lists exactly the methods defined in `proto/`. A test enforces this.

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

/// The path and access level of every gRPC method.
pub(crate) const ACCESS_TABLE: &[(&str, AccessLevel)] = &[
    ("/etcdserverpb.Auth/AuthDisable", AccessLevel::Root),
    ("/etcdserverpb.Auth/AuthEnable", AccessLevel::Root),
    ("/etcdserverpb.Auth/AuthStatus", AccessLevel::Anyone),
    ("/etcdserverpb.Auth/Authenticate", AccessLevel::Anyone),
    ("/etcdserverpb.Auth/RoleAdd", AccessLevel::Root),
    ("/etcdserverpb.Auth/RoleDelete", AccessLevel::Root),
    ("/etcdserverpb.Auth/RoleGet", AccessLevel::SelfOrRoot),
    ("/etcdserverpb.Auth/RoleGrantPermission", AccessLevel::Root),
    ("/etcdserverpb.Auth/RoleList", AccessLevel::Root),
    ("/etcdserverpb.Auth/RoleRevokePermission", AccessLevel::Root),
    ("/etcdserverpb.Auth/UserAdd", AccessLevel::Root),
    ("/etcdserverpb.Auth/UserChangePassword", AccessLevel::Root),
    ("/etcdserverpb.Auth/UserDelete", AccessLevel::Root),
    ("/etcdserverpb.Auth/UserGet", AccessLevel::SelfOrRoot),
    ("/etcdserverpb.Auth/UserGrantRole", AccessLevel::Root),
    ("/etcdserverpb.Auth/UserList", AccessLevel::Root),
    ("/etcdserverpb.Auth/UserRevokeRole", AccessLevel::Root),
    ("/etcdserverpb.Cluster/MemberAdd", AccessLevel::Root),
    ("/etcdserverpb.Cluster/MemberList", AccessLevel::User),
    ("/etcdserverpb.Cluster/MemberPromote", AccessLevel::Root),
    ("/etcdserverpb.Cluster/MemberRemove", AccessLevel::Root),
    ("/etcdserverpb.Cluster/MemberUpdate", AccessLevel::Root),
    ("/etcdserverpb.KV/Compact", AccessLevel::Root),
    ("/etcdserverpb.KV/DeleteRange", AccessLevel::Keys),
    ("/etcdserverpb.KV/Put", AccessLevel::Keys),
    ("/etcdserverpb.KV/Range", AccessLevel::Keys),
    ("/etcdserverpb.KV/RangeStream", AccessLevel::Keys),
    ("/etcdserverpb.KV/Txn", AccessLevel::Keys),
    ("/etcdserverpb.Lease/LeaseGrant", AccessLevel::User),
    ("/etcdserverpb.Lease/LeaseKeepAlive", AccessLevel::User),
    ("/etcdserverpb.Lease/LeaseLeases", AccessLevel::User),
    ("/etcdserverpb.Lease/LeaseRevoke", AccessLevel::Keys),
    ("/etcdserverpb.Lease/LeaseTimeToLive", AccessLevel::Keys),
    ("/etcdserverpb.Maintenance/Alarm", AccessLevel::User),
    ("/etcdserverpb.Maintenance/Defragment", AccessLevel::Root),
    ("/etcdserverpb.Maintenance/Downgrade", AccessLevel::Root),
    ("/etcdserverpb.Maintenance/Hash", AccessLevel::Root),
    ("/etcdserverpb.Maintenance/HashKV", AccessLevel::Root),
    ("/etcdserverpb.Maintenance/MoveLeader", AccessLevel::Root),
    ("/etcdserverpb.Maintenance/Snapshot", AccessLevel::Backup),
    ("/etcdserverpb.Maintenance/Status", AccessLevel::User),
    ("/etcdserverpb.Watch/Watch", AccessLevel::Keys),
    ("/grpc.health.v1.Health/Check", AccessLevel::Anyone),
    ("/grpc.health.v1.Health/Watch", AccessLevel::Anyone),
    (
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        AccessLevel::Anyone,
    ),
    (
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        AccessLevel::Anyone,
    ),
    ("/hstore.v1.Backup/GetBackupStatus", AccessLevel::User),
    ("/hstore.v1.Cluster/AddMember", AccessLevel::Root),
    ("/hstore.v1.Cluster/AllocateNode", AccessLevel::Root),
    ("/hstore.v1.Cluster/Describe", AccessLevel::User),
    ("/hstore.v1.Cluster/RemoveMember", AccessLevel::Root),
    ("/hstore.v1.Cluster/TransferLeader", AccessLevel::Root),
    (
        "/hstore.v1.Credentials/CreateSingleUseToken",
        AccessLevel::Root,
    ),
    (
        "/hstore.v1.Credentials/GetSecurityStatus",
        AccessLevel::Root,
    ),
    ("/hstore.v1.Credentials/IssueCredentials", AccessLevel::Root),
    ("/hstore.v1.Credentials/ListCredentials", AccessLevel::Root),
    (
        "/hstore.v1.Credentials/RevokeCredentials",
        AccessLevel::Root,
    ),
    ("/hstore.v1.Credentials/RotateSigningKey", AccessLevel::Root),
    // The handler checks the join token, the pre-shared secret or the root role.
    ("/hstore.v1.Discovery/Enroll", AccessLevel::Anyone),
    ("/hstore.v1.Discovery/Probe", AccessLevel::Anyone),
    ("/hstore.v1.Functions/AddFunction", AccessLevel::Root),
    ("/hstore.v1.Functions/Change", AccessLevel::Keys),
    ("/hstore.v1.Functions/ListFunctions", AccessLevel::User),
    ("/hstore.v1.Functions/RemoveFunction", AccessLevel::Root),
    ("/hstore.v1.Kv/History", AccessLevel::Keys),
    ("/hstore.v1.Load/GetLoad", AccessLevel::Root),
    ("/hstore.v1.Node/Examine", AccessLevel::Root),
    ("/hstore.v1.Node/Kill", AccessLevel::Root),
    ("/hstore.v1.Node/Logs", AccessLevel::Root),
    ("/hstore.v1.Node/Past", AccessLevel::User),
    ("/hstore.v1.Node/Restart", AccessLevel::Root),
    ("/hstore.v1.Node/Start", AccessLevel::Root),
    ("/hstore.v1.Node/Status", AccessLevel::User),
    ("/hstore.v1.Node/Stop", AccessLevel::Root),
    ("/hstore.v1.Quorum/CheckStop", AccessLevel::User),
    ("/hstore.v1.Scrub/GetScrub", AccessLevel::User),
    ("/hstore.v1.Scrub/StartScrub", AccessLevel::Root),
    ("/hstore.v1.Settings/Change", AccessLevel::Root),
    ("/hstore.v1.Settings/Get", AccessLevel::User),
    ("/hstore.v1.Standby/EnterStandby", AccessLevel::Root),
    // The handler also requires the member's own peer connection.
    ("/hstore.v1.Standby/FollowCluster", AccessLevel::Root),
    ("/hstore.v1.Standby/GetStandby", AccessLevel::User),
    ("/hstore.v1.Trust/ChangeTrust", AccessLevel::Root),
    ("/hstore.v1.Trust/CreateToken", AccessLevel::Root),
    ("/hstore.v1.Trust/GetTrust", AccessLevel::Root),
    ("/hstore.v1.Trust/IssueCertificate", AccessLevel::Root),
    ("/hstore.v1.Trust/RevokeToken", AccessLevel::Root),
    ("/v3electionpb.Election/Campaign", AccessLevel::Keys),
    ("/v3electionpb.Election/Leader", AccessLevel::Keys),
    ("/v3electionpb.Election/Observe", AccessLevel::Keys),
    ("/v3electionpb.Election/Proclaim", AccessLevel::Keys),
    ("/v3electionpb.Election/Resign", AccessLevel::Keys),
    ("/v3lockpb.Lock/Lock", AccessLevel::Keys),
    ("/v3lockpb.Lock/Unlock", AccessLevel::Keys),
];

/// Returns whether a method only inspects or controls the node. Operators need these during an
/// outage, so they do not wait for the node to catch up after a crash.
pub(crate) fn is_diagnostic(path: &str) -> bool {
    path.starts_with("/hstore.v1.Node/")
        || path.starts_with("/hstore.v1.Standby/")
        || matches!(
            path,
            "/etcdserverpb.Cluster/MemberList"
                | "/etcdserverpb.Maintenance/Status"
                | "/hstore.v1.Backup/GetBackupStatus"
                | "/hstore.v1.Cluster/Describe"
                | "/hstore.v1.Credentials/GetSecurityStatus"
                | "/hstore.v1.Load/GetLoad"
                | "/hstore.v1.Quorum/CheckStop"
                | "/hstore.v1.Scrub/GetScrub"
                | "/hstore.v1.Trust/GetTrust"
        )
}

/// Returns whether a method that needs the root role changes nothing, and returns no secret.
pub(crate) fn only_inspects(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.Auth/RoleList"
            | "/etcdserverpb.Auth/UserList"
            | "/etcdserverpb.Maintenance/Hash"
            | "/etcdserverpb.Maintenance/HashKV"
            | "/hstore.v1.Credentials/GetSecurityStatus"
            | "/hstore.v1.Credentials/ListCredentials"
            | "/hstore.v1.Load/GetLoad"
            | "/hstore.v1.Node/Examine"
            | "/hstore.v1.Node/Logs"
            | "/hstore.v1.Trust/GetTrust"
    )
}

/// Returns whether a method that needs the root role can change who has access to the cluster.
pub(crate) fn controls_access(path: &str) -> bool {
    const SERVICES: [&str; 6] = [
        "/etcdserverpb.Auth/",
        "/etcdserverpb.Cluster/",
        "/hstore.v1.Cluster/",
        "/hstore.v1.Credentials/",
        "/hstore.v1.Settings/",
        "/hstore.v1.Trust/",
    ];
    SERVICES.iter().any(|service| path.starts_with(service)) && !only_inspects(path)
}

/// Returns the index of `path` in `ACCESS_TABLE`, or `None` for an unknown method.
pub(crate) fn method_index(path: &str) -> Option<usize> {
    ACCESS_TABLE
        .binary_search_by_key(&path, |(path, _)| path)
        .ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    fn proto_method_paths() -> BTreeSet<String> {
        let set = FileDescriptorSet::decode(hstore_proto::DESCRIPTORS).unwrap();
        let mut paths = BTreeSet::new();
        for file in &set.file {
            for service in &file.service {
                let name = format!("{}.{}", file.package(), service.name());
                for method in &service.method {
                    paths.insert(format!("/{name}/{}", method.name()));
                }
            }
        }
        paths
    }

    #[test]
    fn table_matches_proto_definitions() {
        let listed: BTreeSet<String> = ACCESS_TABLE
            .iter()
            .map(|(path, _)| (*path).to_owned())
            .collect();
        let defined = proto_method_paths();
        let missing: Vec<_> = defined.difference(&listed).collect();
        let extra: Vec<_> = listed.difference(&defined).collect();
        assert!(defined.len() > 20);
        assert!(missing.is_empty(), "no access level for {missing:?}");
        assert!(extra.is_empty(), "not defined in proto/: {extra:?}");
    }

    #[test]
    fn table_is_sorted_and_searchable() {
        assert!(ACCESS_TABLE.is_sorted_by(|(a, _), (b, _)| a < b));
        for (path, level) in ACCESS_TABLE {
            let actual = method_index(path).map(|index| ACCESS_TABLE[index].1);
            assert_eq!(actual, Some(*level), "{path}");
        }
    }

    #[test]
    fn unknown_paths_have_no_index() {
        for path in [
            "",
            "/",
            "/etcdserverpb.KV",
            "/etcdserverpb.KV/",
            "/etcdserverpb.KV/Put/",
        ] {
            assert_eq!(method_index(path), None, "{path}");
        }
    }
}
