//! Tests of etcd's Cluster and Maintenance services.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hstore_core::error::ErrorCode;
use hstore_node::{Executor, ExecutorClosed, Executors, InlineExecutors, Job};
use hstore_proto::etcdserverpb::alarm_request::AlarmAction;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::etcdserverpb::downgrade_request::DowngradeAction;
use hstore_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest, DowngradeRequest,
    HashKvRequest, HashRequest, LeaseGrantRequest, MemberAddRequest, MemberListRequest,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest,
    StatusRequest, TxnRequest,
};
use hstore_proto::status;
use tonic::Code::{FailedPrecondition, InvalidArgument};
use tonic::{Code, Status};

use crate::testing::*;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn assert_status<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, message: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, message));
}

async fn put(world: &World, key: &str, value: &str) -> Result<i64, Status> {
    let put = put_request(key, value);
    let response = world.kv().put(put).await?.into_inner();
    Ok(response.header.unwrap().revision)
}

async fn alarm(
    world: &World,
    action: AlarmAction,
    member: u64,
    alarm: AlarmType,
) -> Vec<AlarmMember> {
    let request = AlarmRequest {
        action: action.into(),
        member_id: member,
        alarm: alarm.into(),
    };
    let response = ok(world.maintenance().alarm(request).await);
    assert!(response.header.unwrap().revision > 0);
    response.alarms
}

#[tokio::test]
async fn nospace_alarm_rejects_only_requests_that_add_data() {
    let world = world().await;
    put(&world, "k", "v").await.unwrap();
    let raised = AlarmMember {
        member_id: 5,
        alarm: AlarmType::Nospace.into(),
    };
    let activated = alarm(&world, AlarmAction::Activate, 5, AlarmType::Nospace).await;
    assert_eq!(activated, [raised]);
    for listed in [AlarmType::None, AlarmType::Nospace] {
        let alarms = alarm(&world, AlarmAction::Get, 0, listed).await;
        assert_eq!(alarms, [raised]);
    }
    let others = alarm(&world, AlarmAction::Get, 0, AlarmType::Corrupt).await;
    assert_eq!(others, []);
    let status = ok(world.maintenance().status(StatusRequest {}).await);
    assert_eq!(status.errors, ["memberID:5 alarm:NOSPACE ".to_owned()]);

    let code = Code::ResourceExhausted;
    let failed = put(&world, "k", "w").await;
    let failure = status::read(failed.as_ref().unwrap_err());
    assert_eq!(failure.code, ErrorCode::NoSpace);
    assert_status(failed, code, NO_SPACE);
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let mut leases = world.leases();
    assert_status(leases.lease_grant(grant).await, code, NO_SPACE);

    let write = Op::RequestPut(put_request("k", ""));
    let read = Op::RequestRange(get_request("k"));
    let txn = |failure| TxnRequest {
        success: vec![request_op(read.clone())],
        failure,
        ..TxnRequest::default()
    };
    assert_status(
        world.kv().txn(txn(vec![request_op(write)])).await,
        code,
        NO_SPACE,
    );
    world.kv().txn(txn(Vec::new())).await.unwrap();
    let delete = delete_request("k", "");
    let deleted = ok(world.kv().delete_range(delete).await);
    let revision = deleted.header.unwrap().revision;
    for physical in [false, true] {
        let revision = if physical { revision } else { revision - 1 };
        let compact = CompactionRequest { revision, physical };
        world.kv().compact(compact).await.unwrap();
    }

    let cleared = alarm(&world, AlarmAction::Deactivate, 5, AlarmType::Nospace).await;
    assert_eq!(cleared, [raised]);
    let cleared = alarm(&world, AlarmAction::Deactivate, 5, AlarmType::Nospace).await;
    assert_eq!(cleared, []);
    put(&world, "k", "w").await.unwrap();
    // Activating or deactivating `AlarmType::None` is a no-op.
    for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
        assert_eq!(alarm(&world, action, 5, AlarmType::None).await, []);
    }
    for (action, kind) in [(9, 1), (1, 9)] {
        let request = AlarmRequest {
            action,
            member_id: 1,
            alarm: kind,
        };
        let failed = world.maintenance().alarm(request).await.unwrap_err();
        assert_eq!(failed.code(), InvalidArgument);
    }
}

#[tokio::test]
async fn corrupt_alarm_rejects_writes_but_not_reads() {
    let world = world().await;
    alarm(&world, AlarmAction::Activate, 1, AlarmType::Corrupt).await;
    let message = "etcdserver: corrupt cluster";
    let failed = put(&world, "k", "v").await;
    let failure = status::read(failed.as_ref().unwrap_err());
    assert_eq!(failure.code, ErrorCode::ClusterCorrupt);
    assert!(failure.code.definitely_not_applied());
    assert_status(failed, Code::DataLoss, message);
    let range = get_request("k");
    world.kv().range(range).await.unwrap();
    alarm(&world, AlarmAction::Deactivate, 1, AlarmType::Corrupt).await;
    put(&world, "k", "v").await.unwrap();
}

#[tokio::test]
async fn status_reports_fields_that_etcd_clients_need() {
    let world = world_with(|config| config.quota_bytes = Some(1 << 30)).await;
    put(&world, "k", "v").await.unwrap();
    let status = ok(world.maintenance().status(StatusRequest {}).await);
    let header = status.header.unwrap();
    assert_eq!((header.member_id, header.revision), (1, 2));
    // Kubernetes requires at least 3.5.13.
    let version: Vec<u32> = status
        .version
        .split('.')
        .map(|part| part.parse().unwrap())
        .collect();
    assert!(version.len() == 3 && version >= vec![3, 5, 13]);
    assert_eq!(status.storage_version, status.version);
    assert_eq!(status.db_size_quota, 1 << 30);
    assert!(status.db_size_in_use <= status.db_size);
    assert!(!status.downgrade_info.unwrap().enabled);
    assert!(status.errors.is_empty());
}

#[tokio::test]
async fn hash_kv_covers_requested_revision() {
    let world = world().await;
    for n in 0..5 {
        put(&world, "k", &n.to_string()).await.unwrap();
    }
    world.compact(3).await;
    let mut client = world.maintenance();
    let mut hash = async |revision| {
        let response = client.hash_kv(HashKvRequest { revision }).await?;
        Ok::<_, Status>(response.into_inner())
    };
    let current = hash(0).await.unwrap();
    assert_eq!((current.hash_revision, current.compact_revision), (6, 3));
    assert_eq!(current.header.unwrap().revision, 6);
    assert_eq!(hash(6).await.unwrap().hash, current.hash);
    let older = hash(4).await.unwrap();
    assert_eq!((older.hash_revision, older.compact_revision), (4, 3));
    assert_ne!(older.hash, current.hash);
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_status(hash(2).await, Code::OutOfRange, compacted);
    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_status(hash(7).await, Code::OutOfRange, future);
    let whole = ok(world.maintenance().hash(HashRequest {}).await);
    assert_eq!(whole.hash, current.hash);
}

#[tokio::test]
async fn defragment_succeeds_and_downgrade_is_rejected() {
    let world = world().await;
    let mut client = world.maintenance();
    let response = ok(client.defragment(DefragmentRequest {}).await);
    assert_eq!(response.header, None);
    let target = "etcdserver: invalid downgrade target version";
    let format = "etcdserver: wrong downgrade target version format";
    let idle = "etcdserver: no inflight downgrade job";
    for (action, version, code, message) in [
        (DowngradeAction::Validate, "3.5.0", InvalidArgument, target),
        (DowngradeAction::Enable, "3.5", InvalidArgument, target),
        (DowngradeAction::Enable, "old", InvalidArgument, format),
        (DowngradeAction::Cancel, "", FailedPrecondition, idle),
    ] {
        let request = DowngradeRequest {
            action: action.into(),
            version: version.to_owned(),
        };
        assert_status(client.downgrade(request).await, code, message);
    }
}

#[tokio::test]
async fn defragment_succeeds_if_it_outlasts_the_timeout() {
    #[derive(Default)]
    struct StalledReads(Mutex<Vec<Job>>);
    impl Executors for StalledReads {
        fn executor(&self, name: &'static str) -> Executor {
            InlineExecutors.executor(name)
        }

        fn read(&self, job: Job) -> Result<(), ExecutorClosed> {
            self.0.lock().unwrap().push(job);
            Ok(())
        }
    }
    let world = world_on(Arc::new(StalledReads::default()), |_config| {}).await;
    let start = tokio::time::Instant::now();
    let timeout = Duration::from_secs(5);
    let request = tonic::Request::new(DefragmentRequest {}).with(|it| it.set_timeout(timeout));
    ok(world.maintenance().defragment(request).await);
    assert!(start.elapsed() > timeout / 2);
}

#[tokio::test]
async fn move_leader_requires_voter() {
    let world = world().await;
    let mut client = world.maintenance();
    let response = client.move_leader(MoveLeaderRequest { target_id: 1 }).await;
    assert_eq!(response.unwrap().into_inner().header, None);
    let response = client.move_leader(MoveLeaderRequest { target_id: 9 }).await;
    assert_status(
        response,
        FailedPrecondition,
        "etcdserver: bad leader transferee",
    );
}

#[tokio::test]
async fn members_are_added_updated_and_removed_as_in_etcd() {
    let world = world().await;
    let mut client = ClusterClient::new(world.channel.clone());
    let urls = |url: &str| vec![url.to_owned()];
    let add = |url: &str, is_learner| MemberAddRequest {
        peer_ur_ls: urls(url),
        is_learner,
    };
    let added = client.member_add(add("http://127.0.0.1:9", true)).await;
    let added = added.unwrap().into_inner();
    let member = added.member.unwrap();
    assert_eq!(added.header.unwrap().revision, 0);
    assert!(member.is_learner && member.name.is_empty() && member.id > 1);
    assert!(member.client_ur_ls.is_empty());
    assert_eq!(added.members.len(), 2);
    assert_eq!(added.members[1], member);
    for url in ["http://127.0.0.1:9", "http://127.0.0.1:12380"] {
        let message = "etcdserver: Peer URLs already exists";
        let result = client.member_add(add(url, false)).await;
        assert_status(result, FailedPrecondition, message);
    }
    for request in [add("127.0.0.1:9", false), MemberAddRequest::default()] {
        let message = "etcdserver: given member URLs are invalid";
        let result = client.member_add(request).await;
        assert_status(result, InvalidArgument, message);
    }
    let update = |id, url: &str| MemberUpdateRequest {
        id,
        peer_ur_ls: urls(url),
    };
    let updated = client.member_update(update(member.id, "http://127.0.0.1:8"));
    let updated = ok(updated.await);
    assert_eq!(updated.members[1].peer_ur_ls, ["http://127.0.0.1:8"]);
    let promote = |id| MemberPromoteRequest { id };
    let result = client.member_promote(promote(member.id)).await;
    assert_status(
        result,
        FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader",
    );
    let result = client.member_promote(promote(1)).await;
    assert_status(
        result,
        FailedPrecondition,
        "etcdserver: can only promote a learner member",
    );
    let remove = |id| MemberRemoveRequest { id };
    let removed = ok(client.member_remove(remove(member.id)).await);
    assert_eq!(removed.members.len(), 1);
    let unknown = "etcdserver: member not found";
    let result = client.member_remove(remove(member.id)).await;
    assert_status(result, Code::NotFound, unknown);
    let result = client.member_promote(promote(member.id)).await;
    assert_status(result, Code::NotFound, unknown);
    let result = client.member_update(update(99, "http://127.0.0.1:7")).await;
    assert_status(result, Code::NotFound, unknown);
    let too_few = "etcdserver: re-configuration failed due to not enough started members";
    let result = client.member_remove(remove(1)).await;
    assert_status(result, FailedPrecondition, too_few);
    // A single voter allows one unstarted voter to be added, but not two.
    client
        .member_add(add("http://127.0.0.1:6", false))
        .await
        .unwrap();
    let result = client.member_add(add("http://127.0.0.1:5", false)).await;
    assert_status(result, FailedPrecondition, too_few);
    let linearizable = true;
    let list = client.member_list(MemberListRequest { linearizable }).await;
    assert_eq!(list.unwrap().into_inner().members.len(), 2);
}
