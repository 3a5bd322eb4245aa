//! Tests of the Election service.

use std::time::Duration;

use hstore_proto::v3electionpb::election_client::ElectionClient;
use hstore_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use super::locks::world_with_leases;
use crate::testing::*;

type CampaignResult = Result<(LeaderKey, i64), Status>;

impl World {
    fn elections(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel.clone())
    }

    fn campaign(
        &self,
        lease: i64,
        value: &str,
        time_limit: Option<Duration>,
    ) -> JoinHandle<CampaignResult> {
        let mut request = Request::new(CampaignRequest {
            name: text("e"),
            lease,
            value: text(value),
        });
        if let Some(time_limit) = time_limit {
            request.set_timeout(time_limit);
        }
        let mut elections = self.elections();
        tokio::spawn(async move {
            let response = elections.campaign(request).await?.into_inner();
            Ok((response.leader.unwrap(), response.header.unwrap().revision))
        })
    }

    async fn proclaim(&self, leader: Option<LeaderKey>, value: &str) -> Result<i64, Status> {
        let request = ProclaimRequest {
            leader,
            value: text(value),
        };
        let proclaimed = self.elections().proclaim(request).await?;
        Ok(proclaimed.into_inner().header.unwrap().revision)
    }

    async fn resign(&self, leader: Option<LeaderKey>) -> Result<i64, Status> {
        let resigned = self.elections().resign(ResignRequest { leader }).await?;
        Ok(resigned.into_inner().header.unwrap().revision)
    }

    async fn leader(&self) -> Result<LeaderResponse, Status> {
        let request = LeaderRequest { name: text("e") };
        Ok(self.elections().leader(request).await?.into_inner())
    }

    async fn observe(&self) -> Streaming<LeaderResponse> {
        let request = LeaderRequest { name: text("e") };
        ok(self.elections().observe(request).await)
    }
}

async fn join(waiting: JoinHandle<CampaignResult>) -> CampaignResult {
    within(waiting).await.unwrap()
}

async fn next_leader(stream: &mut Streaming<LeaderResponse>) -> (String, String) {
    let response = within(stream.message()).await;
    let pair = response.unwrap().unwrap().kv.unwrap();
    let decode = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (decode(&pair.key), decode(&pair.value))
}

fn pair(key: &str, value: &str) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

const NOT_LEADER: Expected = (Code::Unknown, "election: not leader", "election_lost");
const NO_LEADER: Expected = (Code::Unknown, "election: no leader", "nobody_elected");

#[tokio::test]
async fn leader_proclaims_resigns_and_is_succeeded() {
    let world = world_with_leases().await;
    assert_error(&world.leader().await.unwrap_err(), NO_LEADER);
    let (one, revision) = join(world.campaign(1, "a", None)).await.unwrap();
    let expected = LeaderKey {
        name: text("e"),
        key: text("e/1"),
        rev: 2,
        lease: 1,
    };
    assert_eq!((&one, revision), (&expected, 2));
    let second = world.campaign(2, "b", None);
    world.await_queue("e/", &["e/1", "e/2"]).await;
    assert_eq!(world.proclaim(Some(one.clone()), "c").await.unwrap(), 4);
    let leader = world.leader().await.unwrap().kv.unwrap();
    assert_eq!((leader.key, leader.value), (text("e/1"), text("c")));
    assert_eq!((leader.create_revision, leader.lease), (2, 1));

    assert_eq!(world.resign(Some(one.clone())).await.unwrap(), 5);
    let (two, revision) = join(second).await.unwrap();
    assert_eq!((&two.key[..], two.rev, revision), (&b"e/2"[..], 3, 3));
    let late = world.proclaim(Some(one.clone()), "d").await.unwrap_err();
    assert_error(&late, NOT_LEADER);
    // Resigning again succeeds and does not affect the successor.
    world.resign(Some(one)).await.unwrap();
    assert_eq!(world.queue("e/").await, ["e/2"]);
}

#[tokio::test]
async fn repeated_campaign_updates_value() {
    let world = world().await;
    world.lease(1).await;
    join(world.campaign(1, "a", None)).await.unwrap();
    let (again, _) = join(world.campaign(1, "b", None)).await.unwrap();
    assert_eq!(again.rev, 2, "the candidate keeps its position");
    let leader = world.leader().await.unwrap().kv.unwrap();
    assert_eq!(
        (leader.value, leader.version, leader.lease),
        (text("b"), 2, 1)
    );
}

#[tokio::test]
async fn candidate_with_revoked_lease_is_never_elected() {
    let world = world_with_leases().await;
    join(world.campaign(1, "a", None)).await.unwrap();
    let second = world.campaign(2, "b", None);
    world.await_queue("e/", &["e/1", "e/2"]).await;
    world.revoke(2).await;
    assert_error(&join(second).await.unwrap_err(), NOT_LEADER);
    let third = world.campaign(1, "z", Some(Duration::from_secs(5)));
    assert_eq!(join(third).await.unwrap().0.rev, 2);
}

#[tokio::test]
async fn timed_out_candidate_leaves_queue() {
    let world = world_with_leases().await;
    join(world.campaign(1, "a", None)).await.unwrap();
    let late = world.campaign(2, "b", Some(Duration::from_millis(500)));
    // Either side may time out first, because tonic's client also enforces the deadline.
    let late = join(late).await.unwrap_err();
    assert!(matches!(
        late.code(),
        Code::DeadlineExceeded | Code::Cancelled
    ));
    world.await_queue("e/", &["e/1"]).await;
}

#[tokio::test]
async fn observers_receive_every_leader_and_proclamation() {
    let world = world_with_leases().await;
    let mut early = world.observe().await;
    let (one, _) = join(world.campaign(1, "a", None)).await.unwrap();
    assert_eq!(next_leader(&mut early).await, pair("e/1", "a"));
    let second = world.campaign(2, "b", None);
    world.await_queue("e/", &["e/1", "e/2"]).await;
    world.proclaim(Some(one.clone()), "c").await.unwrap();
    assert_eq!(next_leader(&mut early).await, pair("e/1", "c"));
    let mut late = world.observe().await;
    assert_eq!(next_leader(&mut late).await, pair("e/1", "c"));
    world.resign(Some(one)).await.unwrap();
    join(second).await.unwrap();
    // The successor is reported even though its key predates the last proclamation.
    assert_eq!(next_leader(&mut early).await, pair("e/2", "b"));
    assert_eq!(next_leader(&mut late).await, pair("e/2", "b"));

    world.revoke(2).await;
    world.lease(3).await;
    join(world.campaign(3, "d", None)).await.unwrap();
    assert_eq!(next_leader(&mut early).await, pair("e/3", "d"));
    world.stop().await;
    let end = within(early.message()).await.unwrap_err();
    assert_error(&end, STOPPED);
}

#[tokio::test]
async fn errors_match_etcd() {
    let world = world().await;
    let missing = (
        Code::Unknown,
        "\"leader\" field must be provided",
        "invalid_argument",
    );
    let no_leader = world.proclaim(None, "x").await.unwrap_err();
    assert_error(&no_leader, missing);
    assert_error(&world.resign(None).await.unwrap_err(), missing);
    let empty_key = Some(LeaderKey::default());
    let empty = EMPTY_KEY;
    let error = world.proclaim(empty_key.clone(), "x").await.unwrap_err();
    assert_error(&error, empty);
    assert_error(&world.resign(empty_key).await.unwrap_err(), empty);
    let unknown = join(world.campaign(7, "x", None)).await.unwrap_err();
    assert_error(&unknown, LEASE_NOT_FOUND);
}
