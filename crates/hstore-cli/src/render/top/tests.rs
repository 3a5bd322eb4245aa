//! Rendering tests for `top`. Set `UPDATE_GOLDEN=1` to regenerate `top.golden.txt`, then review the
//! diff.

use hstore_client::v1::{Alarm, CallRate, LoadReport, LoadSource, NodeStats, PeerTiming, Role};
use serde_json::Value;

use super::*;
use crate::fixtures;
use crate::report::top::Action;

fn member(id: u64, requests: f64) -> MemberStatus {
    MemberStatus {
        stats: Some(NodeStats {
            window_ms: 10_000,
            log_sync: Some(timing(900, 4_100 * id)),
            requests: (requests > 0.0).then(|| timing(1_200, 9_000 + id)),
            requests_per_second: requests,
            calls: vec![CallRate {
                call: "etcdserverpb.KV/Put".to_owned(),
                per_second: requests,
                failed_per_second: 0.5,
                timing: Some(timing(1_200, 9_000)),
                ..CallRate::default()
            }],
            peers: vec![PeerTiming {
                node_id: 2,
                count: 9,
                mean_us: 400,
            }],
            resident_bytes: 40 << 20,
            cpu_thousandths: 250,
            watches: 1,
            keys: 12,
            engine_bytes: 7 << 20,
            pid: 4711,
            data_dir: "/var/lib/hstore/data".to_owned(),
            ..NodeStats::default()
        }),
        ..fixtures::member(id, if id == 1 { 'L' } else { 'F' })
    }
}

fn timing(p50_us: u64, p99_us: u64) -> Timing {
    Timing {
        count: 10,
        p50_us,
        p99_us,
    }
}

fn cluster() -> ClusterDescription {
    ClusterDescription {
        members: vec![member(1, 1_800.0), member(2, 3.25), member(3, 0.0)],
        ..fixtures::cluster("")
    }
}

/// Returns the state after one minute, during which the leader was killed.
fn failover_state() -> TopState {
    let mut state = TopState::default();
    for second in 0..60_u64 {
        let mut cluster = cluster();
        let load = [0.2, 0.5, 0.9, 1.0, 0.6][second as usize % 5];
        cluster.members[0] = member(1, 1_800.0 * load);
        if second >= 40 {
            cluster.leader = 2;
            cluster.term = 5;
            cluster.node_id = 2;
            cluster.members[0] = fixtures::member(1, '-');
            cluster.members[0].problem = "status request timed out".to_owned();
            cluster.members[1].role = Role::Leader.into();
        }
        if second == 59 {
            cluster.alarms.push(Alarm {
                node_id: 3,
                kind: "NOSPACE".to_owned(),
            });
        }
        state.update(Duration::from_secs(second), cluster);
    }
    state
}

fn frame(state: &TopState, now: u64, color: bool, area: Rect) -> Buffer {
    let renderer = Renderer {
        state,
        now: Duration::from_secs(now),
        color,
        interactive: true,
    };
    let mut buffer = Buffer::empty(area);
    renderer.draw(area, &mut buffer);
    buffer
}

fn render(state: &TopState, now: u64, width: u16, height: u16) -> String {
    buffer_text(&frame(state, now, false, Rect::new(0, 0, width, height)))
}

#[test]
fn standby_is_not_shown_as_a_failure() {
    let mut state = TopState::default();
    let mut cluster = cluster();
    state.update(Duration::ZERO, cluster.clone());
    cluster.members[2] = fixtures::member(3, '-');
    for (role, cell, event) in [
        (Role::Stopped, "n3   STANDBY", "n3 entered standby"),
        (Role::Unspecified, "n3   DOWN", "n3 left standby"),
    ] {
        cluster.members[2].set_role(role);
        state.update(Duration::from_secs(1), cluster.clone());
        let text = render(&state, 1, 122, 26);
        assert!(text.contains(cell) && text.contains(event), "{text}");
        assert!(!text.contains("n3 is unreachable"), "{text}");
    }
}

#[test]
fn frames_match_golden_file() {
    let mut state = TopState::default();
    state.update(Duration::ZERO, cluster());
    let mut all = vec![("healthy", render(&state, 0, 122, 26))];
    let mut state = failover_state();
    all.push(("after the leader was killed", render(&state, 59, 122, 26)));
    all.push(("an ordinary terminal", render(&state, 59, 80, 24)));
    all.push(("a narrow terminal", render(&state, 59, 60, 16)));
    state.apply(Action::SortNext);
    state.apply(Action::Down);
    state.apply(Action::Down);
    state.record_error(Duration::from_mins(1), "no node is reachable".to_owned());
    all.push(("disconnected, sorted by lag", render(&state, 68, 122, 26)));
    state.apply(Action::Reverse);
    state.apply(Action::Help);
    all.push(("help", render(&state, 60, 80, 24)));
    let mut once = Vec::new();
    table(&mut once, &failover_state()).unwrap();
    all.push(("once", String::from_utf8(once).unwrap()));

    let actual = all.iter().map(|(name, text)| format!("== {name}\n{text}"));
    let actual: String = actual.collect();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/render/top.golden.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &actual).unwrap();
    }
    assert_eq!(actual, std::fs::read_to_string(path).unwrap());
}

#[test]
fn layout_fits_any_area() {
    let mut state = failover_state();
    state.apply(Action::Help);
    for width in [0, 1, 7, 40, 300] {
        for height in [0, 1, 2, 3, 5, 9, 60] {
            let text = render(&state, 59, width, height);
            assert_eq!(
                text.lines().count(),
                usize::from(height) * usize::from(width > 0),
                "{width}x{height}"
            );
        }
    }
    assert!(render(&TopState::default(), 0, 30, 3).contains("no data yet"));
}

#[test]
fn numbers_are_never_truncated() {
    let state = failover_state();
    let n3_cells = |width| {
        let text = render(&state, 59, width, 24);
        let mut lines = text.lines();
        let line = lines.find(|line| line.starts_with("  n3")).unwrap();
        line.split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let all = n3_cells(122);
    for width in 4..122 {
        let mut expected = all.iter();
        let visible = n3_cells(width);
        for word in &visible {
            assert!(expected.any(|other| other == word), "{width}: {visible:?}");
        }
    }
}

#[test]
fn selection_stays_visible_and_names_sort_naturally() {
    let mut state = TopState::default();
    let mut cluster = cluster();
    cluster.members = (1..=50).map(|id| member(id, 0.0)).collect();
    state.update(Duration::ZERO, cluster);
    for _ in 0..80 {
        state.apply(Action::Down);
    }
    assert!(render(&state, 0, 100, 24).contains("> n50"));
    state.apply(Action::Reverse);
    state.apply(Action::Down);
    assert!(render(&state, 0, 100, 24).contains("> n49 "));
}

#[test]
fn selection_follows_node_until_it_is_removed() {
    let mut state = TopState::default();
    let mut cluster = cluster();
    state.update(Duration::ZERO, cluster.clone());
    while state.sort.as_str() != "requests" {
        state.apply(Action::SortNext);
    }
    assert_eq!(state.selected, 0);
    cluster.members[1] = member(2, 5_000.0);
    state.update(Duration::from_secs(1), cluster.clone());
    assert_eq!(state.selected, 1);
    assert!(render(&state, 1, 100, 24).contains("> n1 "));
    cluster.members.remove(0);
    state.update(Duration::from_secs(2), cluster.clone());
    assert!(render(&state, 2, 100, 24).contains("> n3 "));
    cluster.members.truncate(1);
    state.update(Duration::from_secs(3), cluster);
    assert!(render(&state, 3, 100, 24).contains("> n2 "));
}

#[test]
fn color_is_used_only_when_enabled() {
    let state = failover_state();
    for color in [false, true] {
        let buffer = frame(&state, 59, color, Rect::new(0, 0, 122, 26));
        let colored = buffer.content.iter().any(|cell| cell.fg != Color::Reset);
        assert_eq!(colored, color);
    }
}

#[test]
fn json_output_is_one_object() {
    let value = json(&failover_state());
    assert_eq!(value["leader"], 2);
    assert_eq!(value["told_by"], 2);
    assert_eq!(value["nodes"][0]["vitals"], Value::Null);
    assert_eq!(value["nodes"][1]["vitals"]["log_sync"]["p99_us"], 8_200);
    assert_eq!(value["alarms"][0]["kind"], "NOSPACE");
    assert_eq!(value["health"], "degraded; 2 of 3 voters are ok");
}

#[test]
fn load_is_summed_over_nodes_and_names_are_escaped() {
    let mut state = failover_state();
    let source = |name: &'static [u8], cost| LoadSource {
        name: name.into(),
        cost,
        ..LoadSource::default()
    };
    for local in [b"a/", b"b/"] {
        let prefixes = vec![source(local, 30.0), source(b"\x1b[2J\n\xff", 20.0)];
        state.load.add(LoadReport {
            cost: 50.0,
            prefixes,
            ..LoadReport::default()
        });
    }
    state.load.missing.push("n1".to_owned());
    let mut once = Vec::new();
    table(&mut once, &state).unwrap();
    for text in [
        render(&state, 59, 80, 24),
        render(&state, 59, 40, 19),
        String::from_utf8(once).unwrap(),
    ] {
        let first = text.lines().find(|line| line.contains("prefix")).unwrap();
        assert!(
            first.starts_with(" 40 %") && first.ends_with(r"\x1b[2J\n\xff"),
            "{text}"
        );
        assert!(text.contains("load, without n1"), "{text}");
    }
    assert_eq!(json(&state)["load"]["prefixes"][1]["name"], "a/");
}
