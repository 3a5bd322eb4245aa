//! Tests retries and failover against scripted nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_client::{
    Address, Client, Credentials, Dial, Error, ErrorCode, Expect, KeyRange, Read, Wire,
};
use hstore_fake_node::FakeNode;
use hstore_fake_node::Step::{Hang, Reject, Reset, Succeed};
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::{Instant, timeout};

use crate::{LONG, SHORT, client};

fn request_ids(node: &FakeNode) -> Vec<hstore_core::command::RequestId> {
    let ids = &node.state().request_ids;
    ids.iter().map(|id| id.unwrap()).collect()
}

/// Returns a listener that never accepts a connection, as in a hung process, and its address.
async fn hung_host() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Returns a socket that refuses connections, and its address. While the socket is open, no other
/// test can listen on its port.
fn dead_host() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

#[tokio::test]
async fn admin_request_to_a_silent_node_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = hstore_client::AdminClient::lazy(
        listener.local_addr().unwrap(),
        &listener.local_addr().unwrap().to_string(),
        None,
        LONG,
    )
    .unwrap();
    // Either the channel's timer or the client's fires first.
    for _ in 0..20 {
        let result = node.remove_member(1, Duration::from_millis(5)).await;
        assert_eq!(result.unwrap_err().code, ErrorCode::Timeout);
    }
}

#[tokio::test]
async fn retry_reuses_request_id() {
    let cases = [
        Reset,
        Reject(ErrorCode::NoQuorum),
        Reject(ErrorCode::Overloaded),
        Reject(ErrorCode::ShuttingDown),
        Reject(ErrorCode::OutcomeUnknown),
        Reject(ErrorCode::Timeout),
    ];
    for step in cases {
        let node = FakeNode::start(&[step, step]);
        client(&[&node], LONG).put("k", "v").await.unwrap();
        let ids = request_ids(&node);
        assert_eq!(ids.len(), 3, "{step:?}");
        assert_eq!((ids[0].sequence, ids[0].start_index.0), (1, 40), "{step:?}");
        assert!(ids.iter().all(|id| *id == ids[0]), "{step:?}");
    }
}

#[tokio::test]
async fn server_without_change_functions_is_reported() {
    let node = FakeNode::start(&[]);
    let error = client(&[&node], LONG).increment("k", 1).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Unsupported);
    assert!(
        error.to_string().contains("has no change functions"),
        "{error}"
    );
}

#[tokio::test]
async fn write_stops_at_permanent_error() {
    use ErrorCode::{Conflict, KeyTooLarge, OutcomeUnknown, SessionExpired, Unsupported};
    for (steps, expected) in [
        (&[Reject(KeyTooLarge)][..], KeyTooLarge),
        (&[Reject(Conflict)], Conflict),
        (&[Reject(Unsupported)], Unsupported),
        (&[Reject(SessionExpired); 4], SessionExpired),
        // An invalid request also failed in the attempt whose response was lost.
        (&[Reset, Reject(KeyTooLarge)], KeyTooLarge),
        (&[Reset, Reject(SessionExpired)], OutcomeUnknown),
    ] {
        let node = FakeNode::start(steps);
        let error = client(&[&node], LONG).put("k", "v").await.unwrap_err();
        assert_eq!(error.code(), expected, "{steps:?}");
        assert_eq!(node.state().request_ids.len(), steps.len(), "{steps:?}");
    }
}

#[tokio::test]
async fn unknown_outcome_does_not_quote_the_rejection_of_a_retry() {
    for code in [ErrorCode::NoQuorum, ErrorCode::SessionExpired] {
        let mut steps = [Reject(code); 100];
        steps[0] = Reset;
        let node = FakeNode::start(&steps);
        let client = client(&[&node], Duration::from_secs(2));
        let text = client.put("k", "v").await.unwrap_err().to_string();
        assert!(
            text.ends_with(&format!("another failed with {code})")),
            "{text}"
        );
    }
}

#[tokio::test]
async fn writes_share_session_with_distinct_sequence_numbers() {
    let node = FakeNode::start(&[]);
    let client = client(&[&node], LONG);
    let writes = (0..300).map(|_| client.put("k", "v"));
    for result in futures::future::join_all(writes).await {
        result.unwrap();
    }
    let ids = request_ids(&node);
    let mut sequences: Vec<u64> = ids.iter().map(|id| id.sequence).collect();
    sequences.sort_unstable();
    assert_eq!(sequences, (1..=300).collect::<Vec<u64>>());
    assert!(ids.iter().all(|id| id.client == ids[0].client));
    assert!(ids.iter().all(|id| id.acknowledged_below <= id.sequence));
    assert_eq!(node.state().sessions, 1);
    client.put("k", "v").await.unwrap();
    assert_eq!(request_ids(&node)[300].acknowledged_below, 301);
}

#[tokio::test]
async fn write_without_request_id_is_retried_only_if_definitely_not_applied() {
    for (step, error, attempts) in [
        (Reset, Some(ErrorCode::OutcomeUnknown), 1),
        (Reject(ErrorCode::NoQuorum), None, 2),
    ] {
        let node = FakeNode::start(&[step]);
        node.state().is_etcd = true;
        let result = client(&[&node], LONG).put("k", "v").await;
        assert_eq!(result.err().as_ref().map(Error::code), error);
        assert_eq!(node.state().request_ids, vec![None; attempts]);
    }
}

#[tokio::test]
async fn deadline_yields_unknown_outcome_for_write_and_timeout_for_read() {
    let node = FakeNode::start(&[Hang, Hang]);
    let client = client(&[&node], SHORT);
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::OutcomeUnknown);
    let error = client.get("k", Read::default()).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Timeout);
}

/// A call with a long timeout holds the auth lock while it waits for an unresponsive node.
#[tokio::test]
async fn call_meets_its_deadline_while_another_authenticates() {
    let (_listener, host) = hung_host().await;
    let client = Client::connect(&[host])
        .unwrap()
        .as_user(Credentials::new("alice", "secret"));
    let long = client.clone().with_timeout(LONG);
    let short = client.with_timeout(SHORT);
    let mut authenticating = std::pin::pin!(long.get("k", Read::default()));
    assert!(timeout(SHORT / 4, &mut authenticating).await.is_err());
    tokio::select! {
        _ended = authenticating => panic!("the call with the long timeout finished first"),
        result = short.get("k", Read::default()) => {
            assert_eq!(result.unwrap_err().code(), ErrorCode::Timeout);
        }
    }
}

#[tokio::test]
async fn deadline_returns_last_node_error() {
    let node = FakeNode::start(&[Reject(ErrorCode::NoQuorum); 100]);
    let client = client(&[&node], SHORT);
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::NoQuorum);
    assert!(error.to_string().starts_with("scripted error"), "{error}");
    let error = client.get("k", Read::default()).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::NoQuorum);
}

#[tokio::test]
async fn node_error_takes_precedence_over_connect_error() {
    let node = FakeNode::start(&[Reject(ErrorCode::NoQuorum); 100]);
    let (_socket, dead) = dead_host();
    let client = Client::connect(&[node.address.as_str(), dead.as_str()])
        .unwrap()
        .with_timeout(SHORT);
    let error = client.get("k", Read::default()).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::NoQuorum);
}

#[tokio::test]
async fn no_quorum_after_lost_response_is_unknown_outcome() {
    let mut steps = vec![Reset];
    steps.extend([Reject(ErrorCode::NoQuorum); 100]);
    let node = FakeNode::start(&steps);
    let error = client(&[&node], SHORT).put("k", "v").await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::OutcomeUnknown);
}

#[tokio::test]
async fn conflict_after_lost_response_is_unknown_outcome() {
    let conflict = Reject(ErrorCode::Conflict);
    let node = FakeNode::start(&[Reset, conflict, conflict]);
    let client = client(&[&node], LONG);
    for expected in [ErrorCode::OutcomeUnknown, ErrorCode::Conflict] {
        let result = client.change_settings(Some(3), Vec::new()).await;
        assert_eq!(result.unwrap_err().code(), expected);
    }
}

#[tokio::test]
async fn session_expired_on_first_attempt_is_replaced() {
    let node = FakeNode::start(&[Succeed, Reject(ErrorCode::SessionExpired)]);
    let client = client(&[&node], LONG);
    client.put("k", "v").await.unwrap();
    client.put("k", "v").await.unwrap();
    let ids = request_ids(&node);
    assert_eq!(ids.len(), 3);
    assert_eq!(ids[0].client, ids[1].client);
    assert_ne!(ids[1].client, ids[2].client);
    assert_eq!((ids[2].sequence, node.state().sessions), (1, 2));
}

#[tokio::test]
async fn fails_over_from_dead_host_and_stays() {
    let node = FakeNode::start(&[]);
    let (_socket, dead) = dead_host();
    let client = Client::connect(&[dead.as_str(), node.address.as_str()])
        .unwrap()
        .with_timeout(LONG);
    client.put("k", "v").await.unwrap();
    assert_eq!(client.address().to_string(), node.address);
    client.get("k", Read::default()).await.unwrap();
    assert_eq!(node.state().request_ids.len(), 1);
    assert_eq!(node.state().reads, 1);
}

#[tokio::test]
async fn failover_reuses_request_id() {
    let one = FakeNode::start(&[Reject(ErrorCode::ShuttingDown)]);
    let two = FakeNode::start(&[]);
    client(&[&one, &two], LONG)
        .delete(KeyRange::all())
        .await
        .unwrap();
    assert_eq!(one.state().request_ids, two.state().request_ids);
    assert_eq!(one.state().request_ids.len(), 1);
}

#[tokio::test]
async fn unresponsive_host_does_not_consume_whole_deadline() {
    let one = FakeNode::start(&[Hang]);
    let two = FakeNode::start(&[]);
    let client = client(&[&one, &two], Duration::from_secs(4));
    client.get("k", Read::default()).await.unwrap();
    assert_eq!((one.state().reads, two.state().reads), (1, 1));
}

/// Waiting for a share of the deadline, or for the connection's keepalive, would exceed `LONG`.
#[tokio::test]
async fn hung_hosts_are_skipped_regardless_of_the_timeout() {
    let node = FakeNode::start(&[]);
    let hung = futures::future::join_all((0..3).map(|_| hung_host())).await;
    let hosts: Vec<_> = hung.iter().map(|it| &it.1).chain([&node.address]).collect();
    let client = Client::connect(&hosts).unwrap().with_timeout(100 * LONG);
    timeout(LONG, client.put("k", "v")).await.unwrap().unwrap();
    assert_eq!(client.address().to_string(), node.address);
}

/// Waiting for the hung host again after each refusal would take 10 s, twice the call's timeout.
#[tokio::test]
async fn dead_hosts_after_a_hung_one_add_no_delay() {
    let node = FakeNode::start(&[]);
    let (_listener, hung) = hung_host().await;
    let dead = [(); 40].map(|()| dead_host());
    let mut hosts = vec![hung];
    hosts.extend(dead.iter().map(|(_, address)| address.clone()));
    hosts.push(node.address.clone());
    let client = Client::connect(&hosts).unwrap();
    client.get("k", Read::default()).await.unwrap();
}

#[tokio::test]
async fn write_is_not_sent_to_a_hung_host_after_a_failover() {
    let node = FakeNode::start(&[Reject(ErrorCode::NoQuorum)]);
    // Without a request ID, a write that a hung host received could not be retried.
    node.state().is_etcd = true;
    let (_listener, hung) = hung_host().await;
    let client = Client::connect(&[&node.address, &hung]).unwrap();
    client.with_timeout(LONG).put("k", "v").await.unwrap();
    assert_eq!(node.state().request_ids.len(), 2);
}

#[tokio::test]
async fn hung_host_does_not_turn_a_rejected_write_into_an_unknown_outcome() {
    let node = FakeNode::start(&[Reject(ErrorCode::NoQuorum); 100]);
    let (_listener, hung) = hung_host().await;
    let client = Client::connect(&[&node.address, &hung]).unwrap();
    let client = client.with_timeout(Duration::from_secs(2));
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::NoQuorum);
}

#[tokio::test]
async fn connection_refused_is_unreachable_not_unknown_outcome() {
    let (_first, one) = dead_host();
    let (_second, two) = dead_host();
    let client = Client::connect(&[&one, &two]).unwrap().with_timeout(LONG);
    let started_at = Instant::now();
    for error in [
        client.put("k", "v").await.unwrap_err(),
        client.get("k", Read::default()).await.unwrap_err(),
    ] {
        assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
        let text = error.to_string();
        assert!(
            text.contains(&one) && text.contains(&two) && text.contains("refused"),
            "{text}"
        );
    }
    assert!(
        started_at.elapsed() < LONG,
        "calls should fail before the deadline"
    );
}

#[tokio::test]
async fn discovers_members_from_one_address() {
    let one = FakeNode::start(&[]);
    let two = FakeNode::start(&[]);
    one.state().members = vec![one.address.clone(), two.address.clone()];
    let client = client(&[&one], LONG);
    let discovery = async {
        while client.addresses().len() < 2 {
            client.get("k", Read::default()).await.unwrap();
        }
    };
    timeout(LONG, discovery).await.unwrap();
    one.state().steps.extend([Reset; 100]);
    client.put("k", "v").await.unwrap();
    assert_eq!(client.address().to_string(), two.address);
}

#[tokio::test]
async fn sends_first_discovered_cluster_id() {
    let node = FakeNode::start(&[]);
    node.state().members = vec![node.address.clone()];
    node.state().cluster_id = 0xabc;
    let client = client(&[&node], LONG);
    let last_cluster_id = || node.state().cluster_ids.last().cloned().flatten();
    let discovery = async {
        while last_cluster_id().is_none() {
            client.get("k", Read::default()).await.unwrap();
        }
    };
    timeout(LONG, discovery).await.unwrap();
    assert_eq!(node.state().cluster_ids[0], None);
    node.state().cluster_id = 0xdef;
    client.put("k", "v").await.unwrap();
    assert_eq!(last_cluster_id().unwrap(), "0000000000000abc");
}

#[tokio::test]
async fn skips_node_of_another_cluster() {
    let one = FakeNode::start(&[Reject(ErrorCode::ClusterMismatch)]);
    let two = FakeNode::start(&[]);
    client(&[&one, &two], LONG).put("k", "v").await.unwrap();
    assert_eq!((request_ids(&one).len(), request_ids(&two).len()), (1, 1));
    // With no other node to try, the mismatch is returned as a definite failure.
    let only = FakeNode::start(&[Reject(ErrorCode::ClusterMismatch); 100]);
    let error = client(&[&only], SHORT).put("k", "v").await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::ClusterMismatch);
}

#[tokio::test]
async fn failed_swap_without_range_result_is_internal_error() {
    let node = FakeNode::start(&[]);
    let client = client(&[&node], LONG);
    let error = client
        .swap("k", Expect::Value("v".into()), "w")
        .await
        .unwrap_err();
    assert_eq!(error.code(), ErrorCode::Internal);
    assert_eq!(
        client.update("k", "w").await.unwrap_err(),
        Error::KeyNotFound
    );
}

/// Redirects connections for `from` to `to` and refuses all others.
struct RedirectDialer {
    from: &'static str,
    to: String,
}

impl Dial for RedirectDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        let to = (address == self.from).then(|| self.to.clone());
        async move {
            let to = to.ok_or(io::ErrorKind::ConnectionRefused)?;
            let stream = tokio::net::TcpStream::connect(to).await?;
            Ok(Box::new(stream) as Box<dyn Wire>)
        }
        .boxed()
    }
}

#[tokio::test]
async fn uses_custom_dialer_and_seed() {
    let node = FakeNode::start(&[]);
    let dial = Arc::new(RedirectDialer {
        from: "somewhere:1",
        to: node.address.clone(),
    });
    let connect =
        |host: &str| Client::with_dialer(Address::parse_list(host).unwrap(), dial.clone(), 7);
    let client = connect("somewhere:1").unwrap().with_timeout(LONG);
    client.put("k", "v").await.unwrap();
    let second = connect("somewhere:1").unwrap().with_timeout(LONG);
    second.put("k", "v").await.unwrap();
    let ids = request_ids(&node);
    assert_eq!(ids[0].client, ids[1].client, "same seed, same client ID");
    let unreachable = connect("elsewhere:1").unwrap();
    let error = unreachable.put("k", "v").await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
}

/// The first attempt may have caused the rejection of the second.
#[tokio::test]
async fn rejected_membership_change_after_lost_response_is_unknown_outcome() {
    let [removed, promoted] = [ErrorCode::NodeNotFound, ErrorCode::NotALearner].map(Reject);
    let node = FakeNode::start(&[Reset, removed, Reset, promoted]);
    let admin = client(&[&node], LONG);
    for result in [admin.remove_member(2).await, admin.promote_member(3).await] {
        assert_eq!(result.unwrap_err().code(), ErrorCode::OutcomeUnknown);
    }
}
