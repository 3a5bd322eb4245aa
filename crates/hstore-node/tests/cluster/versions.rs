//! The minimum cluster version, and the releases that may run together.

use std::collections::BTreeSet;

use hstore_core::codec::encode_membership;
use hstore_core::id::{LogId, LogIndex};
use hstore_core::membership::Membership;
use hstore_core::version::ClusterVersion;
use hstore_storage::wal::{LogEntry, Wal, WalOptions};
use prost::Message;

use super::*;

const PROBE: u32 = 16;

#[derive(Message)]
struct Request {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint32, tag = "2")]
    kind: u32,
}

#[derive(Message)]
struct Response {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(bytes = "vec", tag = "2")]
    body: Vec<u8>,
}

fn frame(message: &impl Message) -> Bytes {
    [&[1], &message.encode_to_vec()[..]].concat().into()
}

/// How a node responds to probes.
#[derive(Clone, Copy)]
enum Disguise {
    /// As a release that supports this cluster version at most.
    Supports(u8),
    /// Not at all, so that its release is unknown.
    Silent,
}

/// The disguised nodes, by address.
#[derive(Clone, Default)]
pub(super) struct Releases(Arc<Mutex<BTreeMap<String, Disguise>>>);

impl Releases {
    /// Applies to an existing connection only if the node was disguised when it was opened.
    fn set(&self, addresses: &[&str], disguise: Disguise) {
        let entries = addresses.iter().map(|it| ((*it).to_owned(), disguise));
        self.0.lock().unwrap().extend(entries);
    }

    fn clear(&self) {
        self.0.lock().unwrap().clear();
    }

    /// Returns the end of a control connection to give to the node at `address`.
    pub(super) fn disguise(&self, address: String, mut caller: Duplex) -> Duplex {
        let releases = self.clone();
        let disguise = move || releases.0.lock().unwrap().get(&address).copied();
        if disguise().is_none() {
            return caller;
        }
        let (mut node, far) = Duplex::pair();
        let relay = async move {
            let mut probes = BTreeSet::new();
            loop {
                tokio::select! {
                    biased;
                    sent = node.rx.recv() => {
                        let mut sent = sent?;
                        let mut response = Response::decode(&sent[1..]).unwrap();
                        match disguise().filter(|_| probes.remove(&response.id)) {
                            Some(Disguise::Supports(version)) => {
                                // The last value of a field counts.
                                response.body.extend([8, version]);
                                sent = frame(&response);
                            }
                            Some(Disguise::Silent) => continue,
                            None => {}
                        }
                        caller.tx.send(sent).await.ok()?;
                    }
                    sent = caller.rx.recv() => {
                        let sent = sent?;
                        let request = Request::decode(&sent[1..]).unwrap();
                        probes.extend((request.kind == PROBE).then_some(request.id));
                        node.tx.send(sent).await.ok()?;
                    }
                }
            }
        };
        #[allow(clippy::disallowed_methods, reason = "the link belongs to no node")]
        tokio::spawn(relay.map(|_: Option<()>| ()));
        far
    }
}

/// Returns the stopped voters `a`, `b` and `c` of a cluster whose log has not raised its version.
fn first_release(network: &Arc<Network>) -> Vec<Host> {
    let members = (1..).zip(["a", "b", "c"]).map(|(id, name)| {
        let member = Member {
            name: name.to_owned(),
            peer_address: name.to_owned(),
            client_address: name.to_owned(),
            incarnation: Incarnation(id),
            ..Member::default()
        };
        (NodeId(id), member)
    });
    let members: BTreeMap<_, _> = members.collect();
    let membership = Membership {
        log_id: None,
        voters: vec![members.keys().copied().collect()],
        members,
    };
    let payload = Bytes::from([&[1, 2], &encode_membership(&membership)[..]].concat());
    let hosts = membership.members.iter().map(|(id, member)| {
        let identity = Identity::unassigned(member.incarnation);
        let identity = identity.join(CLUSTER, "test".to_owned(), *id);
        let host = Host::new(network, &member.name, &identity.member(LogIndex(0)));
        let dir = Path::new(DATA).join("wal");
        let options = WalOptions {
            segment_bytes: 1 << 18,
            ..WalOptions::default()
        };
        let (mut wal, _empty) = Wal::open(host.disk.clone(), &dir, options).unwrap();
        let entry = LogEntry {
            id: LogId::default(),
            payload: payload.clone(),
        };
        wal.append(vec![entry]).unwrap();
        wal.close().unwrap();
        host
    });
    hosts.collect()
}

#[tokio::test(start_paused = true)]
async fn old_data_accepts_writes_at_the_minimum_version_with_one_member_dead() {
    let hosts = first_release(&Arc::default());
    let nodes = [hosts[0].start("a").await, hosts[1].start("b").await];
    until(|| nodes[0].leader_state().borrow().quorum).await;
    assert_eq!(replace(&nodes[0], 0, "first").await, Ok(1));
    sleep(Duration::from_secs(30)).await;
    for node in &nodes {
        // The dead member may run the previous release, in its own rollback window.
        assert_eq!(node.cluster_version(), ClusterVersion(5));
    }
    let third = hosts[2].start("c").await;
    until(|| third.cluster_version() >= ClusterVersion::PREVIOUS).await;
}

#[tokio::test(start_paused = true)]
async fn minority_of_this_release_does_not_raise_the_version_of_an_older_majority() {
    let network = Arc::new(Network::default());
    // Each node takes the others for old ones.
    network
        .releases
        .set(&["a", "b", "c"], Disguise::Supports(5));
    let hosts = first_release(&network);
    let upgraded = hosts[0].start("a").await;
    let _old = hosts[1].start("b").await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(upgraded.cluster_version(), ClusterVersion::INITIAL);
    assert_eq!(replace(&upgraded, 0, "x").await, Err(ErrorCode::NoQuorum));
}

/// Returns the leader and the follower of old data, which know nothing of each other's release.
async fn elect_before_any_probe(network: &Arc<Network>) -> [Node; 2] {
    network.releases.set(&["a", "b"], Disguise::Silent);
    let hosts = first_release(network);
    let mut nodes = [hosts[0].start("a").await, hosts[1].start("b").await];
    let leader = |node: &Node| node.leader_state().borrow().leader;
    until(|| nodes.iter().all(|node| leader(node).is_some())).await;
    nodes.sort_by_key(|node| leader(node) != Some(node.id()));
    nodes
}

#[tokio::test(start_paused = true)]
async fn leader_raises_the_version_only_once_it_knows_the_release_of_a_quorum() {
    let network = Arc::default();
    let [leader, _follower] = elect_before_any_probe(&network).await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(leader.leader_state().borrow().leader, Some(leader.id()));
    assert_eq!(leader.cluster_version(), ClusterVersion::INITIAL);
    network.releases.clear();
    until(|| leader.cluster_version() == ClusterVersion::MINIMUM).await;
}

#[tokio::test(start_paused = true)]
async fn write_below_the_minimum_version_is_refused_under_a_leader_of_the_previous_release() {
    let network = Arc::default();
    let [leader, follower] = elect_before_any_probe(&network).await;
    let address = leader.status().member.peer_address;
    network.releases.set(&[&address], Disguise::Supports(6));
    sleep(Duration::from_secs(30)).await;
    let write = follower.replace_trust(&Principal::Node, 0, "x".into(), deadline());
    let message = write.await.unwrap_err().to_string();
    assert!(message.contains("or upgrade the leader"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn member_that_does_not_support_the_cluster_version_is_not_made_the_leader() {
    let (hosts, nodes) = cluster().await;
    until(|| nodes[0].cluster_version() == ClusterVersion::SUPPORTED).await;
    let releases = &hosts[0].network.releases;
    nodes[2].stop(deadline()).await;
    releases.set(&["c"], Disguise::Supports(6));
    let old = hosts[2].start("c").await;
    old.caught_up(deadline()).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let transfer = || nodes[0].transfer_leader(Some(old.id()), deadline());
    assert!(transfer().await.is_err());
    releases.clear();
    sleep(Duration::from_secs(10)).await;
    assert_eq!(transfer().await.unwrap(), old.id());
}

#[tokio::test(start_paused = true)]
async fn peer_before_the_previous_release_is_refused_until_it_is_upgraded() {
    let (hosts, nodes) = cluster().await;
    let network = &hosts[0].network;
    let hello = Hello {
        cluster: CLUSTER,
        from: nodes[2].id(),
        incarnation: Incarnation(3),
        to: nodes[0].id(),
        class: Class::Forward,
        membership: None,
    };
    let refusal = || nodes[0].accept(&hello, Duplex::pair().0).err();
    nodes[2].stop(deadline()).await;
    network.releases.set(&["c"], Disguise::Supports(5));
    let old = hosts[2].start("c").await;
    until(|| refusal().is_some()).await;
    let message = refusal().unwrap().to_string();
    assert!(
        message.contains("upgrade to each release in turn"),
        "{message}"
    );
    assert_eq!(replace(&nodes[0], 0, "first").await, Ok(1));
    sleep(Duration::from_secs(10)).await;
    assert_eq!(replace(&old, 1, "second").await, Err(ErrorCode::NoQuorum));
    let status = nodes[0].upgrade_status(deadline()).await.unwrap();
    assert_eq!(status.outdated, ["c"]);

    old.stop(deadline()).await;
    network.releases.clear();
    let upgraded = hosts[2].start("c").await;
    until(|| upgraded.leader_state().borrow().quorum).await;
    assert_eq!(replace(&upgraded, 1, "second").await, Ok(2));
}

/// The fields of a probe's response without which 0.5.0 assumes an earlier release.
#[derive(Message)]
struct Report {
    #[prost(bytes = "vec", optional, tag = "20")]
    space: Option<Vec<u8>>,
    #[prost(bool, optional, tag = "33")]
    is_caught_up: Option<bool>,
    #[prost(bool, tag = "34")]
    stores_stamps: bool,
    #[prost(uint64, optional, tag = "37")]
    index_peak_bytes: Option<u64>,
    #[prost(bytes = "vec", optional, tag = "41")]
    clock: Option<Vec<u8>>,
}

#[tokio::test(start_paused = true)]
async fn probe_response_has_the_fields_that_the_previous_release_expects() {
    let hosts = first_release(&Arc::default());
    let alone = hosts[0].start("a").await;
    let hello = Hello {
        cluster: CLUSTER,
        from: NodeId(2),
        incarnation: Incarnation(2),
        to: NodeId(1),
        class: Class::Control,
        membership: Some(LogIndex(0)),
    };
    let (mut near, far) = Duplex::pair();
    alone.accept(&hello, far).unwrap();
    near.tx
        .send(frame(&Request { id: 1, kind: PROBE }))
        .await
        .unwrap();
    let response = Response::decode(&near.rx.recv().await.unwrap()[1..]).unwrap();
    let report = Report::decode(&response.body[1..]).unwrap();
    assert_eq!(report.is_caught_up, Some(false));
    assert!(report.stores_stamps && report.index_peak_bytes.is_some());
    assert!(report.space.is_some() && report.clock.is_some());
}
