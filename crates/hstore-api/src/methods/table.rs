//! One row for each gRPC method. A method without a row cannot be called.
//!
//! Invariant: the rows are sorted by path, and match the definitions in `proto/`.

use super::AccessLevel::{self, Anyone, Backup, Keys, Root, SelfOrRoot, User};
use super::Audit::{self, Alarm, Change, Compact, Denials, Exit, Login, Ranges};
use super::Class::{self, Admin, Data, Diagnostic, Process, Security};
use super::Cost::{self, Exempt, Free, PerWatch, Read, Request, Watch};
use super::Memory::{self, Applied, Copied, Paced, Small, Streamed};
use super::Method;
use super::Ports::{self, Both, Client, Open};
use super::Reads::{self, Nothing, Store, Values};
use super::ServedBy::{self, Active, All, Current, Serving};
use super::Shape::{self, Blocking, Download, Duplex, Renewals, Unary, Updates, Watches};

#[rustfmt::skip]
pub(crate) static METHODS: &[Method] = &numbered([
    //  access      class       ports   learners shape     cost      memory    audit    reads
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/AuthDisable"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/AuthEnable"),
    row(Anyone,     Admin,      Client, Serving, Unary,    Free,     Small,    Denials, Nothing, "/etcdserverpb.Auth/AuthStatus"),
    row(Anyone,     Admin,      Client, Serving, Unary,    Free,     Small,    Login,   Nothing, "/etcdserverpb.Auth/Authenticate"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/RoleAdd"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/RoleDelete"),
    row(SelfOrRoot, Admin,      Client, Serving, Unary,    Request,  Copied,   Denials, Nothing, "/etcdserverpb.Auth/RoleGet"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/RoleGrantPermission"),
    row(Root,       Admin,      Client, Serving, Unary,    Request,  Copied,   Denials, Nothing, "/etcdserverpb.Auth/RoleList"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/RoleRevokePermission"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/UserAdd"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/UserChangePassword"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/UserDelete"),
    row(SelfOrRoot, Admin,      Client, Serving, Unary,    Request,  Copied,   Denials, Nothing, "/etcdserverpb.Auth/UserGet"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/UserGrantRole"),
    row(Root,       Admin,      Client, Serving, Unary,    Request,  Copied,   Denials, Nothing, "/etcdserverpb.Auth/UserList"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Auth/UserRevokeRole"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Cluster/MemberAdd"),
    row(User,       Diagnostic, Client, Active,  Unary,    Free,     Small,    Denials, Nothing, "/etcdserverpb.Cluster/MemberList"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Cluster/MemberPromote"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Cluster/MemberRemove"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Cluster/MemberUpdate"),
    row(Root,       Admin,      Client, Serving, Unary,    Request,  Small,    Compact, Nothing, "/etcdserverpb.KV/Compact"),
    row(Keys,       Data,       Client, Serving, Unary,    Request,  Applied,  Ranges,  Values,  "/etcdserverpb.KV/DeleteRange"),
    row(Keys,       Data,       Client, Serving, Unary,    Request,  Applied,  Denials, Values,  "/etcdserverpb.KV/Put"),
    // The handler applies `Serving` to a linearizable read.
    row(Keys,       Data,       Client, All,     Unary,    Read,     Streamed, Denials, Values,  "/etcdserverpb.KV/Range"),
    row(Keys,       Data,       Client, Serving, Download, Request,  Paced,    Denials, Values,  "/etcdserverpb.KV/RangeStream"),
    // The handler applies `Serving` unless all operations are serializable reads.
    row(Keys,       Data,       Client, All,     Unary,    Request,  Copied,   Ranges,  Values,  "/etcdserverpb.KV/Txn"),
    row(User,       Data,       Client, Serving, Unary,    Request,  Small,    Denials, Nothing, "/etcdserverpb.Lease/LeaseGrant"),
    row(User,       Data,       Client, Serving, Renewals, Exempt,   Paced,    Denials, Nothing, "/etcdserverpb.Lease/LeaseKeepAlive"),
    row(User,       Data,       Client, Serving, Unary,    Request,  Copied,   Denials, Nothing, "/etcdserverpb.Lease/LeaseLeases"),
    row(Keys,       Data,       Client, Serving, Unary,    Request,  Small,    Denials, Nothing, "/etcdserverpb.Lease/LeaseRevoke"),
    row(Keys,       Data,       Client, Serving, Unary,    Request,  Streamed, Denials, Nothing, "/etcdserverpb.Lease/LeaseTimeToLive"),
    row(User,       Admin,      Client, Serving, Unary,    Exempt,   Small,    Alarm,   Nothing, "/etcdserverpb.Maintenance/Alarm"),
    row(Root,       Admin,      Client, Active,  Unary,    Request,  Small,    Denials, Nothing, "/etcdserverpb.Maintenance/Defragment"),
    row(Root,       Admin,      Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Maintenance/Downgrade"),
    row(Root,       Admin,      Client, Active,  Unary,    Request,  Small,    Denials, Nothing, "/etcdserverpb.Maintenance/Hash"),
    row(Root,       Admin,      Client, Active,  Unary,    Request,  Small,    Denials, Nothing, "/etcdserverpb.Maintenance/HashKV"),
    row(Root,       Admin,      Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/etcdserverpb.Maintenance/MoveLeader"),
    row(Backup,     Admin,      Client, All,     Download, Request,  Paced,    Change,  Store,   "/etcdserverpb.Maintenance/Snapshot"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/etcdserverpb.Maintenance/Status"),
    row(Keys,       Data,       Client, Serving, Watches,  PerWatch, Paced,    Denials, Values,  "/etcdserverpb.Watch/Watch"),
    row(Anyone,     Admin,      Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/grpc.health.v1.Health/Check"),
    row(Anyone,     Data,       Client, All,     Updates,  Free,     Paced,    Denials, Nothing, "/grpc.health.v1.Health/Watch"),
    row(Anyone,     Data,       Client, All,     Duplex,   Free,     Paced,    Denials, Nothing, "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"),
    row(Anyone,     Data,       Client, All,     Duplex,   Free,     Paced,    Denials, Nothing, "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"),
    row(Root,       Security,   Client, Serving, Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Accounts/ChangeAccounts"),
    row(Root,       Admin,      Client, Serving, Unary,    Request,  Copied,   Denials, Nothing, "/hstore.v1.Accounts/ListAccounts"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Backup/GetBackupStatus"),
    row(Root,       Security,   Both,   All,     Updates,  Request,  Paced,    Change,  Nothing, "/hstore.v1.Cluster/AddMember"),
    row(Root,       Security,   Both,   All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Cluster/AllocateNode"),
    row(User,       Diagnostic, Both,   All,     Updates,  Free,     Paced,    Denials, Nothing, "/hstore.v1.Cluster/Describe"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Cluster/RemoveMember"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Cluster/TransferLeader"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Credentials/CreateSingleUseToken"),
    row(Root,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Credentials/GetSecurityStatus"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Credentials/IssueCredentials"),
    row(Root,       Admin,      Client, All,     Unary,    Request,  Copied,   Denials, Nothing, "/hstore.v1.Credentials/ListCredentials"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Credentials/RevokeCredentials"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Credentials/RotateSigningKey"),
    // The handler checks the join token, the pre-shared secret or the root role.
    row(Anyone,     Admin,      Open,   All,     Unary,    Free,     Small,    Change,  Nothing, "/hstore.v1.Discovery/Enroll"),
    row(Anyone,     Admin,      Open,   All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Discovery/Probe"),
    row(Root,       Admin,      Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Erasure/Erase"),
    row(Root,       Admin,      Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Functions/AddFunction"),
    row(Keys,       Data,       Client, Current, Unary,    Request,  Applied,  Denials, Values,  "/hstore.v1.Functions/Change"),
    row(User,       Admin,      Client, All,     Unary,    Request,  Small,    Denials, Nothing, "/hstore.v1.Functions/ListFunctions"),
    row(Root,       Admin,      Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Functions/RemoveFunction"),
    row(Root,       Admin,      Client, All,     Unary,    Request,  Small,    Denials, Nothing, "/hstore.v1.JoinTokens/ListJoinTokens"),
    row(Keys,       Data,       Client, Current, Unary,    Request,  Small,    Denials, Nothing, "/hstore.v1.Kv/GetLeases"),
    row(Keys,       Data,       Client, Current, Unary,    Request,  Streamed, Denials, Values,  "/hstore.v1.Kv/History"),
    row(Keys,       Data,       Client, Current, Unary,    Request,  Copied,   Denials, Nothing, "/hstore.v1.Kv/ListChanges"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Lineage/ListAncestors"),
    row(Root,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Load/GetLoad"),
    row(User,       Admin,      Client, Serving, Unary,    Exempt,   Small,    Denials, Nothing, "/hstore.v1.Login/GetAuthorities"),
    row(Anyone,     Admin,      Client, Serving, Unary,    Free,     Small,    Login,   Nothing, "/hstore.v1.Login/LogIn"),
    row(User,       Admin,      Client, Serving, Unary,    Exempt,   Small,    Login,   Nothing, "/hstore.v1.Login/RenewCertificate"),
    row(Root,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Node/Examine"),
    row(Root,       Process,    Client, All,     Unary,    Free,     Small,    Exit,    Nothing, "/hstore.v1.Node/Kill"),
    row(Root,       Diagnostic, Client, All,     Unary,    Free,     Copied,   Denials, Nothing, "/hstore.v1.Node/Logs"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Copied,   Denials, Nothing, "/hstore.v1.Node/Past"),
    row(Root,       Process,    Client, All,     Unary,    Free,     Small,    Change,  Nothing, "/hstore.v1.Node/Restart"),
    row(Root,       Process,    Client, All,     Unary,    Free,     Small,    Change,  Nothing, "/hstore.v1.Node/Start"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Node/Status"),
    row(Root,       Process,    Client, All,     Unary,    Free,     Small,    Change,  Nothing, "/hstore.v1.Node/Stop"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Quorum/CheckStop"),
    row(User,       Data,       Client, Current, Unary,    Request,  Small,    Denials, Nothing, "/hstore.v1.Revisions/FindRevision"),
    row(Keys,       Data,       Client, Current, Unary,    Request,  Small,    Denials, Nothing, "/hstore.v1.Revisions/GetStamps"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Scrub/GetScrub"),
    row(Root,       Admin,      Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Scrub/StartScrub"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Settings/Change"),
    row(User,       Admin,      Client, All,     Unary,    Request,  Small,    Denials, Nothing, "/hstore.v1.Settings/Get"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Space/ListQuotas"),
    row(Keys,       Data,       Client, Current, Updates,  Request,  Paced,    Denials, Nothing, "/hstore.v1.Space/MeasureUsage"),
    row(Root,       Process,    Client, All,     Unary,    Free,     Small,    Change,  Nothing, "/hstore.v1.Standby/EnterStandby"),
    // The handler also requires the member's own peer connection.
    row(Root,       Process,    Both,   All,     Updates,  Free,     Paced,    Change,  Nothing, "/hstore.v1.Standby/FollowCluster"),
    row(User,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Standby/GetStandby"),
    row(User,       Data,       Client, Current, Unary,    Request,  Small,    Denials, Nothing, "/hstore.v1.Times/SelectRevision"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Trust/ChangeTrust"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Trust/CreateToken"),
    row(Root,       Diagnostic, Client, All,     Unary,    Free,     Small,    Denials, Nothing, "/hstore.v1.Trust/GetTrust"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Trust/IssueCertificate"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Trust/RevokeToken"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Upgrade/FinishUpgrade"),
    row(User,       Admin,      Client, All,     Unary,    Request,  Small,    Denials, Nothing, "/hstore.v1.Upgrade/GetUpgrade"),
    row(Root,       Admin,      Client, All,     Unary,    Request,  Copied,   Denials, Nothing, "/hstore.v1.Workloads/ListWorkloads"),
    row(Root,       Security,   Client, All,     Unary,    Request,  Small,    Change,  Nothing, "/hstore.v1.Workloads/SetWorkloads"),
    row(Keys,       Data,       Client, Serving, Blocking, Request,  Small,    Denials, Nothing, "/v3electionpb.Election/Campaign"),
    row(Keys,       Data,       Client, Serving, Unary,    Request,  Copied,   Denials, Values,  "/v3electionpb.Election/Leader"),
    row(Keys,       Data,       Client, Serving, Updates,  Watch,    Paced,    Denials, Values,  "/v3electionpb.Election/Observe"),
    row(Keys,       Data,       Client, Serving, Unary,    Request,  Small,    Denials, Nothing, "/v3electionpb.Election/Proclaim"),
    row(Keys,       Data,       Client, Serving, Unary,    Request,  Small,    Denials, Nothing, "/v3electionpb.Election/Resign"),
    row(Keys,       Data,       Client, Serving, Blocking, Request,  Small,    Denials, Nothing, "/v3lockpb.Lock/Lock"),
    row(Keys,       Data,       Client, Serving, Unary,    Request,  Small,    Denials, Nothing, "/v3lockpb.Lock/Unlock"),
]);

#[expect(clippy::too_many_arguments, reason = "each column has its own type")]
const fn row(
    access: AccessLevel,
    class: Class,
    ports: Ports,
    served_by: ServedBy,
    shape: Shape,
    cost: Cost,
    memory: Memory,
    audit: Audit,
    reads: Reads,
    path: &'static str,
) -> Method {
    Method {
        index: 0,
        path,
        access,
        class,
        ports,
        served_by,
        shape,
        cost,
        memory,
        audit,
        reads,
    }
}

const fn numbered<const N: usize>(mut rows: [Method; N]) -> [Method; N] {
    let mut index = 0;
    while index < N {
        rows[index].index = index;
        index += 1;
    }
    rows
}
