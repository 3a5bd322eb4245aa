//! Tests of what a member reports during a takeover from etcd.

use std::net::SocketAddr;
use std::sync::Arc;

use hstore_api::{Takeover, TakeoverPhase, WaitingApi};
use hstore_client::Client;
use hstore_doctor::{Code, Diagnosis, Finding, Severity, gather};
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_tls::{Port, Security};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::testing::*;

fn takeover(phase: TakeoverPhase) -> Takeover {
    Takeover {
        phase,
        voters: 3,
        on_etcd: vec!["b".to_owned(), "ç\"\n".to_owned()],
        tolerated_failures: 0,
        next_step: "replace b".to_owned(),
        problem: None,
    }
}

async fn waiting_node(phase: TakeoverPhase) -> SocketAddr {
    let lifecycle = Arc::new(MockLifecycle::default());
    *lifecycle.takeover.lock().unwrap() = Some(takeover(phase));
    let (_identity, published) = watch::channel(ProbeResponse::default());
    let api = WaitingApi::new(Security::default(), published).with_lifecycle(lifecycle);
    let (listener, address) = bind().await;
    tokio::spawn(api.serve(listener, Port::Client, true, CancellationToken::new()));
    address
}

async fn findings(address: SocketAddr) -> Vec<Finding> {
    let client = Client::from_addresses(vec![address.to_string().parse().unwrap()]).unwrap();
    Diagnosis::new(Box::pin(gather(&client, None, client.addresses(), &[])).await).findings
}

#[tokio::test]
async fn doctor_reports_an_outage_only_while_the_takeover_is_paused() {
    for (phase, severity) in [
        (TakeoverPhase::Forwarding, Severity::Problem),
        (TakeoverPhase::Paused, Severity::Outage),
    ] {
        let findings = findings(waiting_node(phase).await).await;
        let [finding] = &findings[..] else {
            panic!("{findings:?}")
        };
        assert_eq!(
            (finding.code, finding.severity),
            (Code::TakeoverUnfinished, severity)
        );
        assert!(finding.message.ends_with(&takeover(phase).to_string()));
        assert_eq!(finding.help, "replace b");
    }
}

#[tokio::test]
async fn waiting_node_names_the_takeover_in_metrics_and_errors() {
    let address = waiting_node(TakeoverPhase::Forwarding).await;
    let metrics = get(address, "/metrics").await.body;
    for line in [
        r#"hstore_takeover_phase{phase="forwarding"} 1"#,
        r#"hstore_takeover_phase{phase="paused"} 0"#,
        r#"hstore_takeover_member_on_etcd{member="ç\"\n"} 1"#,
        r#"hstore_takeover_info{next_step="replace b"} 1"#,
        "hstore_takeover_tolerated_failures 0",
    ] {
        assert!(metrics.lines().any(|actual| actual == line), "{line}");
    }
    let foreign = send(address, "GET", "/metrics", &["host: any.example"], b"").await;
    assert_eq!(foreign.code(), "unknown_host");
    let error = get(address, "/read/k").await;
    error.assert_problem(503, "no_quorum");
    let end = r#"(forwarding; 3 voters; still on etcd: b, \u{e7}"\n; tolerates no failure). Next step: replace b."#;
    assert!(
        error.json()["detail"].as_str().unwrap().ends_with(end),
        "{error:?}"
    );
}

#[tokio::test]
async fn running_node_reports_a_problem_of_any_length() {
    let world = world().await;
    assert!(
        !get(world.address, "/metrics")
            .await
            .body
            .contains("takeover")
    );
    *world.lifecycle.takeover.lock().unwrap() = Some(Takeover {
        problem: Some("€".repeat(100_000)),
        ..takeover(TakeoverPhase::Complete)
    });
    let codes: Vec<_> = findings(world.address)
        .await
        .iter()
        .map(|it| it.code)
        .collect();
    assert!(codes.contains(&Code::TakeoverProblem) && !codes.contains(&Code::TakeoverUnfinished));
    let metrics = get(world.address, "/metrics").await.body;
    assert!(metrics.contains("\nhstore_takeover_problem 1\n"));
}
