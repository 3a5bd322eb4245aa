//! Tests of the summaries and the rate limit, with explicit times.

use std::time::Duration;

use hstore_core::auth::{Identity, Principal, Proof};
use hstore_runtime::telemetry::logging::{self, LogFormat, RECENT};

use super::summary::{Summary, Work};
use super::tracker::prefix_of;
use super::*;
use crate::testing::*;

fn bytes(bytes: u64) -> Work {
    Work::default().with(|work| work.bytes = bytes)
}

#[test]
fn late_heavy_source_is_found_among_many_and_never_overstated() {
    let mut summary = Summary::default();
    for n in 0..50_000 {
        summary.add(format!("light-{n}").as_bytes(), &bytes(100));
        if n >= 25_000 && n % 50 == 0 {
            summary.add(b"heavy", &bytes(90));
        }
    }
    assert_eq!(summary.iter().count(), 256);
    let (name, work) = summary.iter().max_by_key(|(_, work)| work.cost()).unwrap();
    assert!(
        name == b"heavy" && (40_000..=45_000).contains(&work.bytes),
        "{work:?}"
    );
}

#[test]
fn report_covers_only_the_recent_window() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut tracker = Tracker::new(start);
    for (second, name) in [(1, b"old"), (6, b"new"), (11, b"new")] {
        tracker.add(at(second), [Some(name), None, None], &bytes(400));
    }
    let users = tracker.report(at(13)).users;
    assert_eq!((users.len(), users[0].bytes as u64), (1, 100));
    assert_eq!(tracker.report(at(20)), LoadReport::default());
    assert_eq!(
        [1, 1, 1, 2].map(|second| tracker.admit_log(at(second))),
        [Some(0), None, None, Some(2)]
    );
}

#[test]
fn prefixes_omit_ids() {
    for (key, prefix) in [
        ("/registry/pods/default/web", "/registry/pods/"),
        ("k8s/user17/name", "k8s/"),
        ("session:abc", "session:"),
        ("key0017", "key"),
        ("1234", "1"),
        ("/", "/"),
        ("\0", ""),
    ] {
        assert_eq!(prefix_of(key.as_bytes()), prefix.as_bytes(), "{key}");
    }
    assert_eq!(prefix_of(&[b'x'; 999]).len(), 64);
}

#[tokio::test]
async fn rate_allows_a_burst_of_one_second_and_ignores_refused_requests() {
    let (world, _root) = world_with_auth().await;
    world
        .set_option("user-request-rate", "10,plain=20,root=1")
        .await;
    let limiter = Limiter::new(world.node.clone());
    let start = Instant::now();
    let admitted = |name: &str, ms, delay_s| {
        let user = Principal::User(Identity::new(
            name.into(),
            Proof::Password(world.node.auth().revision()),
        ));
        let now = start + Duration::from_millis(ms);
        let delay = Duration::from_secs(delay_s);
        (0..99)
            .filter(|_| limiter.admit(&user, now, delay).is_ok())
            .count()
    };
    assert_eq!(
        ["writer", "plain", "root"].map(|user| admitted(user, 0, 0)),
        [10, 20, 99]
    );
    assert_eq!([300, 9000].map(|ms| admitted("writer", ms, 0)), [3, 10]);
    assert_eq!(admitted("writer", 9000, 2), 20);
    world.set_option("user-request-rate", "10,writer=off").await;
    assert_eq!(admitted("writer", 9000, 0), 99);
}

#[tokio::test(start_paused = true)]
async fn abandoned_slow_request_logs_its_source_and_the_heaviest_ones_as_text() {
    if rerun_alone() {
        return;
    }
    logging::start("off,hstore_api::usage=warn", LogFormat::Text, None);
    let (api, _lifecycle) = api_context_with(|_config| {}).await;
    let client = Client::new(api.node).for_connection("192.0.2.1:7".parse().ok());
    let meter = |user: &str, key| {
        let user = Principal::User(Identity::new(user.into(), Proof::OtherCertificate));
        Meter::new(&client, user, Some("Example")).with(|meter| meter.key = text(key))
    };
    let slow = meter("vic\ntim", "k'\x1b");
    meter("noisy", "big/1").add_keys(784);
    tokio::time::advance(Duration::from_millis(300)).await;
    drop(slow);
    let lines = RECENT.after(0, 100).lines;
    let line = &lines
        .iter()
        .find(|it| it.text.contains("Example"))
        .unwrap()
        .text;
    for part in [
        r"user='vic\ntim' client=192.0.2.1:7 key='k\'\x1b'",
        "top_users=['noisy' 99%, ",
        "top_clients=['192.0.2.1' 100%]",
        "top_prefixes=['big/' 99%, ",
    ] {
        assert!(line.contains(part), "{line}");
    }
}
