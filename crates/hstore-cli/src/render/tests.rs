//! Byte-exact tests of the output formats.

use hstore_client::etcdserverpb::{AlarmMember, AlarmType, Member};
use hstore_client::v1::Stamp;
use hstore_client::v1::{NodeStatusResponse, Role};
use hstore_client::{Access, History, HistoryEntry, KeyRange, Permission, Revision};
use hstore_doctor::{Takeover, TakeoverPhase};
use serde_json::{Value, json};

use super::*;
use crate::fixtures::{cluster, member};
use crate::report::{AuthData, Hash, HashRow, OpResult, SettingRow, SettingsData, TxnReport};

/// The same output in every format.
struct Output {
    table: String,
    raw: String,
    json: String,
}

impl Output {
    fn capture(view: View, write: impl Fn(&mut dyn Write, View) -> io::Result<()>) -> Output {
        let [table, raw, json] = [Format::Table, Format::Raw, Format::Json].map(|format| {
            let mut out = Vec::new();
            write(&mut out, View { format, ..view }).unwrap();
            String::from_utf8_lossy(&out).into_owned()
        });
        Output { table, raw, json }
    }

    /// Parses the JSON output, which must be one compact line with sorted keys.
    fn value(&self) -> Value {
        let mut value: Value = serde_json::from_str(&self.json).unwrap();
        value.sort_all_objects();
        assert_eq!(self.json, format!("{value}\n"));
        value
    }
}

fn render(result: &Data) -> Output {
    Output::capture(View::default(), |out, view| data(out, view, result))
}

#[track_caller]
fn assert_text(result: &Data, table: &str, raw: &str) -> Value {
    let output = render(result);
    assert_eq!([&output.table, &output.raw], [table, raw]);
    output.value()
}

fn pair(key: &str, value: &[u8]) -> KeyValue {
    KeyValue {
        key: key.to_owned().into(),
        value: value.to_vec().into(),
        create_revision: Revision(2),
        mod_revision: Revision(5),
        version: 3,
        lease: 0,
    }
}

/// Returns the JSON for a `pair`, with additional fields.
fn pair_json(key: &str, fields: &[(&str, &str)]) -> Value {
    let mut value = json!({"create_revision": 2, "key": key, "mod_revision": 5, "version": 3});
    for (name, text) in fields {
        value[name] = json!(text);
    }
    value
}

#[test]
fn single_value_renders_without_decoration() {
    for (value, table, raw, field) in [
        (&b"bar"[..], "bar\n", "bar", ("value", "bar")),
        (b"a\nb", "a\nb\n", "a\nb", ("value", "a\nb")),
        (b"\xffx", "\u{fffd}x\n", "\u{fffd}x", ("value_b64", "/3g=")),
        (b"", "\n", "", ("value", "")),
    ] {
        let json = assert_text(&Data::Value(pair("foo", value)), table, raw);
        assert_eq!(json, pair_json("foo", &[field]));
    }
}

#[test]
fn base64_option_encodes_values() {
    let mut view = View::default();
    let value = Data::Value(pair("foo", b"bar"));
    view.base64 = true;
    let output = Output::capture(view, |out, view| data(out, view, &value));
    assert_eq!([output.table, output.raw], ["YmFy\n", "YmFy"]);
}

#[test]
fn writes_show_revision() {
    let json = assert_text(&Data::Written(2), "OK  rev 2\n", "2\n");
    assert_eq!(json, json!({"revision": 2}));
    let deleted = Data::Deleted {
        count: 1,
        revision: 9,
    };
    let json = assert_text(&deleted, "OK  1 key deleted  rev 9\n", "1\n");
    assert_eq!(json, json!({"deleted": 1, "revision": 9}));
}

#[test]
fn history_includes_deletions() {
    let entry = |modified, created, version, value| HistoryEntry {
        mod_revision: Revision(modified),
        create_revision: Revision(created),
        version,
        value,
        lease: 0,
    };
    let history = Data::History(
        History {
            revision: Revision(9),
            compacted: Revision(1),
            records: vec![entry(9, 0, 0, None), entry(4, 2, 12, Some("a\n".into()))],
            more: true,
        },
        vec![
            Stamp {
                time_ms: 1_700_000_000_250,
                user: "a\x1b".into(),
                lease_ended: true,
                time_doubtful: true,
            },
            Stamp::default(),
        ],
    );
    let table = r"REV  VERSION  TIME                                 USER                 VALUE
  9           2023-11-14T22:13:20.250Z (doubtful)  a\x1b (lease ended)  (deleted)
  4       12  -                                    -                    a\n
";
    let expected = json!({"compacted_revision": 1, "more": true, "revision": 9, "records": [
        {"create_revision": 0, "deleted": true, "mod_revision": 9, "version": 0,
         "time": "2023-11-14T22:13:20.250Z", "user": "a\x1b", "lease_ended": true,
         "time_doubtful": true},
        {"create_revision": 2, "deleted": false, "mod_revision": 4, "value": "a\n", "version": 12},
    ]});
    let json = assert_text(&history, table, "9\t0\t\n4\t12\ta\n\n");
    assert_eq!(json, expected);
}

#[test]
fn unreachable_nodes_are_listed_and_highlighted() {
    let mut cluster = cluster("L-");
    cluster.members.push(member(12, 'l'));
    let nodes = Data::Nodes(cluster);
    let mut view = View::default();
    let table = "\
NAME  ID  ADDRESS          HEALTH       TYPE     TERM  LAG  REV       UPTIME  VERSION
n1     1  192.0.2.1:2379   ok           leader      4    0    7    1 min 1 s  0.1.0
n2     2  192.0.2.2:2379   unreachable  voter       -    -    -            -  -
n12   12  192.0.2.12:2379  ok           learner     4   11    7  12 min 12 s  0.1.0
";
    let json = assert_text(&nodes, table, table);
    assert_eq!(json["health"], "no quorum; 1 of 2 voters responding");
    assert_eq!(json["nodes"][1]["reachable"], false);
    assert_eq!(json["cluster_id"], "00000000000000c1");
    view.color = true;
    let colored = Output::capture(view, |out, view| data(out, view, &nodes)).table;
    let is_red = colored.lines().map(|line| line.contains("\x1b[31m"));
    assert!(is_red.eq([false, false, true, false]), "{colored}");
}

#[test]
fn status_shows_cache_hit_rate() {
    let mut node = NodeStatusResponse {
        cluster_id: 0xc1,
        cluster_name: "dev".to_owned(),
        member: member(1, 'L').member,
        role: Role::Leader.into(),
        problems: vec!["the disk is slow".to_owned()],
        ..NodeStatusResponse::default()
    };
    let store = node.store.get_or_insert_default();
    store.cache_bytes = 1024;
    store.cache_capacity_bytes = 64 << 20;
    store.cache_hits = 3;
    store.cache_misses = 1;
    let output = render(&Data::Status {
        node: Box::new(node),
        address: "127.0.0.1:2379".to_owned(),
        cluster: Some(cluster("L-l")),
        takeover: None,
    });
    for line in [
        "cluster  dev (00000000000000c1)",
        "health   no quorum; 1 of 2 voters responding",
        "node     n1 (id 1, leader) at 127.0.0.1:2379",
        "cache    1.0 KiB of 64.0 MiB; hit rate 75.0 % over 4 reads",
        "problem  the disk is slow",
    ] {
        assert!(output.table.lines().any(|actual| actual == line), "{line}");
    }
    assert_eq!(output.value()["store"]["cache_hits"], 3);
    assert_eq!(output.value()["cluster"]["cluster_name"], "dev");
}

#[test]
fn founder_is_not_healthy_before_it_serves() {
    let is_healthy = |phase| {
        let output = render(&Data::Status {
            node: Box::default(),
            address: "127.0.0.1:2379".to_owned(),
            cluster: Some(cluster("L")),
            takeover: Some(Box::new(Takeover {
                phase,
                voters: 3,
                on_etcd: Vec::new(),
                tolerated_failures: 0,
                next_step: String::new(),
                problem: None,
            })),
        });
        output.table.contains("healthy")
    };
    assert!(!is_healthy(TakeoverPhase::Converting));
    assert!(is_healthy(TakeoverPhase::Joining));
}

/// Lists `pairs` in pages of two.
fn list(pairs: &[KeyValue], keys_only: bool) -> Output {
    Output::capture(View::default(), |out, view| {
        let mut listing = Listing::new(view, keys_only);
        let mut pages = pairs.chunks(2);
        pages.try_for_each(|page| listing.write_page(out, page))
    })
}

#[test]
fn listing_aligns_keys_with_one_pair_per_line() {
    let pairs = [pair("a", b"1"), pair("grün", b"2\n"), pair("a\tb", b"\xff")];
    let full = list(&pairs, false);
    let keys = list(&pairs, true);
    assert_eq!(full.table, "a     1\ngrün  2\\n\na\\tb  \\xff\n");
    assert_eq!(full.raw, "a\t1\ngrün\t2\n\na\tb\t\u{fffd}\n");
    assert_eq!(keys.table, "a\ngrün\na\\tb\n");
    let lines = ["a", "grün", "a\tb"].map(|key| format!("{}\n", pair_json(key, &[])));
    assert_eq!(keys.json, lines.concat());
}

#[test]
fn long_key_shifts_only_its_own_value() {
    let long = "x".repeat(50);
    let table = list(&[pair(&long, b"1"), pair("short", b"2")], false).table;
    assert_eq!(table, format!("{long}  1\nshort{}2\n", " ".repeat(37)));
}

#[test]
fn watch_event_is_one_line_in_all_formats() {
    let event = |value: &[u8], deleted, previous| {
        let event = Change {
            pair: pair("k", value),
            deleted,
            previous,
        };
        Output::capture(View::default(), |out, view| change(out, view, &event))
    };
    let put = event(b"v", false, None);
    assert_eq!(put.table, "       5  put     k  v\n");
    assert_eq!(put.raw, "put\tk\tv\n");
    let fields = [("type", "put"), ("value", "v")];
    assert_eq!(put.value(), pair_json("k", &fields));
    let replaced = event(b"v", false, Some(pair("k", b"\xff")));
    assert_eq!(replaced.table, "       5  put     k  v  (was \\xff)\n");
    assert_eq!(replaced.raw, "put\tk\tv\t\u{fffd}\n");
    assert_eq!(replaced.value()["previous"]["value_b64"], "/w==");
    let deleted = event(b"", true, None);
    assert_eq!(deleted.table, "       5  delete  k\n");
    assert_eq!(deleted.raw, "delete\tk\t\n");
    let expected = json!({"type": "delete", "key": "k", "mod_revision": 5});
    assert_eq!(deleted.value(), expected);
}

#[test]
fn acquired_lock_shows_key_and_token() {
    let key = "l/7f".into();
    let token = 12;
    let lease = 0x7f;
    let held = Data::Acquired { key, token, lease };
    let json = assert_text(&held, "OK  l/7f  token 12  lease 7f\n", "l/7f\t12\n");
    assert_eq!(json, json!({"key": "l/7f", "lease": "7f", "token": 12}));
    let leader = Data::ElectionLeader(pair("e/7f", b"host-a"));
    let json = assert_text(&leader, "       5  e/7f  host-a\n", "e/7f\thost-a\n");
    assert_eq!(json, pair_json("e/7f", &[("value", "host-a")]));
}

#[test]
fn txn_shows_branch_and_operation_results() {
    use OpResult::{Deleted, Get, Set};
    let report = |succeeded, results| TxnReport {
        succeeded,
        revision: 9,
        results,
    };
    let results = vec![Set, Get(vec![pair("k", b"v")]), Get(Vec::new()), Deleted(2)];
    let table = "OK  then  rev 9\nset\nk  v\nnot found\n2 keys deleted\n";
    assert_text(&Data::Txn(report(true, results)), table, "then\nk\tv\n2\n");
    let output = render(&Data::Txn(report(false, vec![Set, Deleted(1)])));
    let steps = json!([{"done": "set"}, {"deleted": 1, "done": "delete"}]);
    let expected = json!({"revision": 9, "steps": steps, "succeeded": false});
    assert_eq!(output.value(), expected);
}

#[test]
fn role_permissions_render_in_all_formats() {
    let name = "r".into();
    let start = "a".into();
    let end = "f".into();
    let permission = |access, keys| Permission { keys, access };
    let permissions = vec![
        permission(Access::Read, KeyRange::One("k".into())),
        permission(Access::Write, KeyRange::prefix(&"app/".into())),
        permission(Access::ReadWrite, KeyRange::Span { start, end }),
        permission(Access::Read, KeyRange::From("z".into())),
        permission(Access::Read, KeyRange::all()),
    ];
    let output = render(&Data::Auth(AuthData::Role { name, permissions }));
    let table = "role   r\nread   k\nwrite  app/... (prefix)\nboth   a up to f\n\
                 read   z and all after it\nread   every key\n";
    assert_eq!(output.table, table);
    assert!(output.raw.starts_with("read\tk\nwrite\tapp/"));
    let permissions = &output.value()["permissions"];
    assert_eq!(permissions[0], json!({"access": "read", "key": "k"}));
    assert_eq!(permissions[2]["end"], "f");
    assert_eq!(permissions[3].get("end"), Some(&Value::Null));
}

#[test]
fn settings_render_in_all_formats() {
    let row = |key: &str, node: Option<&str>, version| SettingRow {
        key: key.to_owned(),
        node: node.map(str::to_owned),
        value: "x".to_owned(),
        version,
    };
    let rows = vec![row("type", None, 2), row("name", Some("n1"), 7)];
    let settings = Data::Settings(SettingsData::All { version: 7, rows });
    let table = "SETTING  NODE  VALUE  SINCE\n\
                 type     all   x          2\n\
                 name     n1    x          7\n";
    let json = assert_text(&settings, table, "type\t\tx\t2\nname\tn1\tx\t7\n");
    assert_eq!(json["version"], 7);
    assert_eq!(json["settings"][0]["node"], Value::Null);
    assert_eq!(json["settings"][1]["node"], "n1");
}

#[test]
fn members_render_as_raw_and_json() {
    let member = |id, name: &str, is_learner, client_ur_ls| Member {
        id,
        name: name.to_owned(),
        peer_ur_ls: vec![format!("http://a:{id}")],
        client_ur_ls,
        is_learner,
    };
    let started = member(1, "n1", false, vec!["http://a:2".to_owned()]);
    let output = render(&Data::Members(vec![started, member(7, "", true, vec![])]));
    let raw = "1\tn1\tvoter\ta:1\ta:2\n7\t\tlearner, not started\ta:7\t-\n";
    assert_eq!(output.raw, raw);
    assert_eq!(output.value()["members"][1]["started"], false);
    assert_eq!(output.value()["members"][0]["client_address"], "a:2");
}

#[test]
fn missing_hash_shows_error() {
    let row = |hash: Option<u32>| HashRow {
        node: 3,
        name: "n3".to_owned(),
        revision: 9,
        hash: hash.map(|hash| Hash { hash, compacted: 4 }),
        problem: "timed out".to_owned(),
    };
    let output = render(&Data::Hashes(vec![row(Some(0xab)), row(None)]));
    assert_eq!(output.raw, "3\t9\t4\t000000ab\n3\t9\t0\ttimed out\n");
    assert_eq!(output.value()["members"][1]["hash"], Value::Null);
}

#[test]
fn alarms_use_etcd_names() {
    let member_id = 5;
    let alarm = AlarmType::Nospace.into();
    let output = render(&Data::Alarms(vec![AlarmMember { member_id, alarm }]));
    assert_eq!(output.raw, "NOSPACE\t5\n");
    assert_eq!(output.value()["alarms"][0]["alarm"], "NOSPACE");
}
