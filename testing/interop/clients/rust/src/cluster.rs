//! Membership and maintenance.

use etcd_client::{AlarmAction, AlarmType, Error, MemberAddOptions};

use crate::World;

/// The peer URL of a member that is never started.
const UNUSED_PEER_URL: &str = "http://127.0.0.1:1";

pub(crate) async fn members(world: &mut World) -> Result<(), Error> {
    let nodes = world.endpoints.len();
    // This client's member lists are not linearizable. Only the node that handled a change is
    // certain to have applied it.
    let client = &mut world.other;
    let checks = &mut world.checks;
    let listed = client.member_list().await?;
    checks.equal("member count", listed.members().len(), nodes);
    let all_complete = listed.members().iter().all(|member| {
        !member.name().is_empty()
            && !member.client_urls().is_empty()
            && !member.peer_urls().is_empty()
            && !member.is_learner()
    });
    checks.is_true("members have names and URLs", all_complete);
    let learner = MemberAddOptions::new().with_is_learner();
    let added = client.member_add([UNUSED_PEER_URL], Some(learner)).await?;
    let member = added.member().expect("the response includes the member");
    let id = member.id();
    let urls = member.peer_urls().to_vec();
    checks.equal(
        "learner is added",
        (member.is_learner(), urls),
        (true, vec![UNUSED_PEER_URL.to_owned()]),
    );
    let listed = client.member_list().await?;
    checks.equal("member count after add", listed.members().len(), nodes + 1);
    let result = client.member_promote(id).await;
    let message = "etcdserver: can only promote a learner member which is in sync with leader";
    checks.fails("promote an unstarted learner", message, result);
    let new_url = "http://127.0.0.1:2";
    client.member_update(id, vec![new_url.to_owned()]).await?;
    let listed = client.member_list().await?;
    let actual = listed.members().iter().find(|member| member.id() == id);
    let urls = actual.map(|member| member.peer_urls().to_vec());
    checks.equal("peer URL is updated", urls, Some(vec![new_url.to_owned()]));
    client.member_remove(id).await?;
    let listed = client.member_list().await?;
    checks.equal("member count after remove", listed.members().len(), nodes);
    let result = client.member_remove(id).await;
    checks.is_true("second remove fails", result.is_err());
    Ok(())
}

pub(crate) async fn maintenance(world: &mut World) -> Result<(), Error> {
    let World { client, checks, .. } = world;
    let alarms = client
        .alarm(AlarmAction::Get, AlarmType::None, None)
        .await?;
    checks.equal("no alarm", alarms.alarms().len(), 0);
    let status = client.status().await?;
    checks.is_true("status version", status.version().starts_with("3."));
    checks.is_true("status database size", status.db_size() > 0);
    checks.is_true(
        "status Raft index and term",
        status.raft_index() > 0 && status.raft_term() > 0,
    );
    checks.is_true(
        "node is a healthy voter",
        status.errors().is_empty() && !status.is_learner(),
    );
    client.defragment().await?;
    client.hash().await?;
    let mut hashes = Vec::new();
    let revision = client.put("rs/hash", "x", None).await?;
    let revision = revision.header().map_or(0, |header| header.revision());
    for endpoint in &world.endpoints {
        let mut node_client = etcd_client::Client::connect([endpoint], None).await?;
        // A linearizable read ensures that the node has applied the revision.
        node_client.get("rs/hash", None).await?;
        hashes.push(node_client.hash_kv(revision).await?.hash());
    }
    hashes.dedup();
    let World { client, checks, .. } = world;
    checks.equal("hashes match on all nodes", hashes.len(), 1);
    let mut snapshot = client.snapshot().await?;
    let mut bytes = 0;
    let mut last = Vec::new();
    while let Some(chunk) = snapshot.message().await? {
        bytes += chunk.blob().len();
        last = chunk.blob().to_vec();
    }
    checks.equal(
        "snapshot ends with a checksum",
        (last.len(), bytes % 512),
        (32, 32),
    );
    client.delete("rs/hash", None).await.map(drop)
}

pub(crate) async fn leadership(world: &mut World) -> Result<(), Error> {
    // Only the leader can transfer leadership, so connect to it directly.
    let World { client, checks, .. } = world;
    let members = client.member_list().await?;
    let leader = client.status().await?.leader();
    let next = members.members().iter().map(|member| member.id());
    let next = next.filter(|id| *id != leader).min().unwrap_or(leader);
    let leader_member = members
        .members()
        .iter()
        .find(|member| member.id() == leader);
    let leader_urls = leader_member
        .map(|member| member.client_urls().to_vec())
        .unwrap_or_default();
    let mut leader_client = etcd_client::Client::connect(&leader_urls, None).await?;
    leader_client.move_leader(next).await?;
    let actual = leader_client.status().await?.leader();
    checks.equal("leadership is transferred", actual, next);
    if next != leader {
        let result = leader_client.move_leader(leader).await;
        checks.fails(
            "leadership transfer on a follower",
            "etcdserver: not leader",
            result,
        );
    }
    Ok(())
}
