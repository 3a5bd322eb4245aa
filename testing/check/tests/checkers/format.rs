//! Tests that history files round-trip and that invalid input is rejected.

use hstore_check::history::{BadLine, History, LINE_BYTES_MAX, Outcome, ReadError};

use crate::to_text;

const HEADER: &str = r#"{"header":{"version":5}}"#;

fn read(lines: &[&str]) -> Result<History, ReadError> {
    History::read(lines.join("\n").as_bytes())
}

fn read_error(lines: &[&str]) -> (u64, String) {
    match read(lines) {
        Err(ReadError::Line { line, cause }) => (line, cause.to_string()),
        other => panic!("expected a line error, got {other:?}"),
    }
}

/// Asserts that the line `bad` is rejected between two copies of the valid line `good`.
fn assert_rejected(good: &str, bad: &str, expected: &str) {
    let (line, text) = read_error(&[HEADER, good, bad, good]);
    assert_eq!(line, 3, "{bad}: {text}");
    assert!(text.contains(expected), "{bad}: {text}");
}

fn example() -> String {
    let doc =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/history-format.md")).unwrap();
    let blocks: Vec<_> = doc.split("```").collect();
    blocks[1].trim_start().to_owned()
}

#[test]
fn documented_example_round_trips() {
    let text = example();
    let history = History::read(text.as_bytes()).unwrap();
    assert_eq!(history.operations.len(), 6);
    assert_eq!(history.watches.len(), 1);
    assert_eq!(history.locks.len(), 1);
    assert_eq!(history.leases.len(), 1);
    assert_eq!(history.log.len(), 4);
    assert_eq!(to_text(&history), text);
}

#[test]
fn documented_example_has_no_violations() {
    let history = History::read(example().as_bytes()).unwrap();
    let replayed = hstore_check::witness::check(&history);
    assert!(replayed.violations.is_empty(), "{:?}", replayed.violations);
    assert_eq!((replayed.unknown, replayed.resolved), (1, 1));
    let findings = hstore_check::watch::check(&history);
    assert!(findings.violations.is_empty(), "{findings:?}");
    assert_eq!(
        (findings.streams, findings.events, findings.marks),
        (2, 2, 1)
    );
    let findings = hstore_check::lock::check_all(&history);
    assert!(findings.violations.is_empty(), "{findings:?}");
    assert_eq!(
        (findings.grants, findings.writes, findings.unchecked),
        (1, 1, 0)
    );
}

#[test]
fn version_1_is_readable_but_rejects_watches() {
    let header = r#"{"header":{"version":1}}"#;
    let put = r#"{"operation":{"id":1,"client":1,"invoked":1,"returned":2,"call":{"put":{"key":"a","value":"1"}},"outcome":{"answered":{"revision":2,"reply":{"put":{}}}}}}"#;
    assert_eq!(read(&[header, put]).unwrap().operations.len(), 1);
    let watch = r#"{"watch":{"id":1,"client":1,"keys":{"one":"a"},"streams":[]}}"#;
    assert_eq!(read(&[HEADER, watch]).unwrap().watches.len(), 1);
    let expected = "format version 1 does not support watches";
    assert_eq!(read_error(&[header, watch]), (2, expected.to_owned()));
}

#[test]
fn version_2_is_readable_but_rejects_denied_watches() {
    let header = r#"{"header":{"version":2}}"#;
    let watch_line = |end: &str| {
        format!(
            r#"{{"watch":{{"id":1,"client":1,"keys":{{"one":"a"}},"streams":[{{"asked":1,"told":[{{"created":{{"at":2,"revision":3}}}},{{"canceled":{{"at":4,"revision":3{end}}}}}]}}]}}}}"#
        )
    };
    let ended = watch_line("");
    let denied = watch_line(r#","denied":true"#);
    assert_eq!(read(&[header, &ended]).unwrap().watches.len(), 1);
    assert_eq!(read(&[HEADER, &denied]).unwrap().watches.len(), 1);
    let expected = "format version 2 does not support `denied`";
    assert_eq!(read_error(&[header, &denied]), (2, expected.to_owned()));
}

#[test]
fn version_3_is_readable_but_rejects_locks() {
    let header = r#"{"header":{"version":3}}"#;
    let lock = r#"{"lock":{"line":{"from":{"base64":"/w=="}},"grants":[]}}"#;
    assert_eq!(read(&[header]).unwrap(), read(&[HEADER]).unwrap());
    assert_eq!(read(&[HEADER, lock]).unwrap().locks.len(), 1);
    let expected = "format version 3 does not support locks";
    assert_eq!(read_error(&[header, lock]), (2, expected.to_owned()));
}

#[test]
fn version_4_is_readable_but_rejects_leases() {
    let header = r#"{"header":{"version":4}}"#;
    let lease = r#"{"lease":{"id":7,"until":5,"revoked":3}}"#;
    assert_eq!(read(&[header]).unwrap(), read(&[HEADER]).unwrap());
    assert_eq!(read(&[HEADER, lease]).unwrap().leases.len(), 1);
    let expected = "format version 4 does not support leases or `lingers`";
    assert_eq!(read_error(&[header, lease]), (2, expected.to_owned()));
    let lingers = r#"{"header":{"version":4,"lingers":9}}"#;
    assert_eq!(read_error(&[lingers]), (1, expected.to_owned()));
    let lingers = lingers.replace('4', "5");
    assert_eq!(read(&[lingers.as_str()]).unwrap().max_delay, Some(9));
    let expected = "duplicate lease ID 7";
    assert_eq!(
        read_error(&[HEADER, lease, lease]),
        (3, expected.to_owned())
    );
}

#[test]
fn invalid_lock_is_rejected_with_line_number() {
    let lock = r#"{"lock":{"line":{"span":["l/","l0"]},"protects":"data","grants":[{"key":"l/1","token":2,"at":3}]}}"#;
    assert_eq!(read(&[HEADER, lock]).unwrap().locks.len(), 1);
    let rejects = |from, to, expected| assert_rejected(lock, &lock.replace(from, to), expected);
    rejects("\"token\":2", "\"token\":1", "out of range");
    rejects("\"at\":3", "\"at\":0", "out of range");
    rejects("\"key\":\"l/1\"", "\"key\":\"\"", "empty");
    rejects("\"data\"", "\"\"", "empty");
    rejects("\"protects\"", "\"protect\"", "unknown field");
    rejects(",\"at\":3", "", "missing field");
    assert_eq!(read_error(&[lock]).0, 1);
}

#[test]
fn all_watch_messages_round_trip() {
    let watch = r#"{"watch":{"id":7,"client":1,"keys":{"from":{"base64":"/w=="}},"prev_kv":true,"no_put":true,"no_delete":true,"fragment":true,"streams":[{"asked":1},{"asked":2,"start":5,"ended":9,"told":[{"created":{"at":3,"revision":9}},{"events":{"at":4,"revision":9,"events":[{"put":{"record":{"key":"a","value":"1","create":2,"mod":5,"version":2,"lease":7},"previous":{"key":"a","value":"","create":2,"mod":2,"version":1}}}],"more":true}},{"events":{"at":5,"revision":9,"events":[{"delete":{"key":"a","mod":6,"previous":{"key":"a","value":"1","create":2,"mod":5,"version":2,"lease":7}}},{"delete":{"key":"b","mod":6}}]}},{"progress":{"at":6,"revision":9}},{"canceled":{"at":7,"revision":9,"compacted":8}}]},{"asked":8,"start":8,"told":[{"created":{"at":9,"revision":9}},{"canceled":{"at":10,"revision":9,"denied":true}}]}]}}"#;
    let text = format!("{HEADER}\n{watch}\n");
    let history = History::read(text.as_bytes()).unwrap();
    assert_eq!(to_text(&history), text);
}

#[test]
fn invalid_watch_is_rejected_with_line_number() {
    let watch = r#"{"watch":{"id":1,"client":1,"keys":{"one":"a"},"streams":[{"asked":5,"start":2,"told":[{"created":{"at":6,"revision":3}},{"events":{"at":7,"revision":3,"events":[{"delete":{"key":"a","mod":3}}]}}]}]}}"#;
    assert_eq!(read(&[HEADER, watch]).unwrap().watches.len(), 1);
    let rejects = |from, to, expected| assert_rejected(watch, &watch.replace(from, to), expected);
    assert_rejected(watch, watch, "duplicate watch ID 1");
    rejects("\"at\":6", "\"at\":4", "out of order");
    rejects("\"at\":7", "\"at\":5", "out of order");
    rejects("\"start\":2", "\"start\":-2", "out of range");
    rejects("\"start\":2", "\"start\":2,\"ended\":4", "out of order");
    rejects("\"mod\":3", "\"mod\":-3", "out of range");
    rejects("\"key\":\"a\"", "\"key\":\"\"", "empty");
    rejects("\"client\":1,", "\"client\":1,\"node\":1,", "unknown field");
    rejects("\"delete\":", "\"drop\":", "unknown variant");
    rejects(",\"mod\":3", "", "missing field");
    let canceled = r#""canceled":{"compacted":-9223372036854775808,"#;
    rejects("\"created\":{", canceled, "out of range");
    assert_eq!(read_error(&[watch]).0, 1);
}

#[test]
fn all_calls_and_replies_round_trip() {
    let operations = [
        r#"{"put":{"key":{"base64":"/w=="},"value":"","lease":7,"prev_kv":true,"ignore_value":true,"ignore_lease":true}}"#,
        r#"{"put":{"previous":{"key":"a","value":{"base64":"gA=="},"create":2,"mod":3,"version":2,"lease":7}}}"#,
        r#"{"delete":{"keys":{"from":"a"},"prev_kv":true}}"#,
        r#"{"delete":{"deleted":1,"previous":[{"key":"a","value":"1","create":2,"mod":3,"version":2}]}}"#,
        r#"{"range":{"keys":{"span":["a","b"]},"revision":3,"limit":2,"keys_only":true,"uncounted":true,"serializable":true,"sort":{"by":"mod","descending":true},"filter":{"mod_min":1,"mod_max":2,"create_min":3,"create_max":4}}}"#,
        r#"{"range":{"count":5,"more":true}}"#,
        r#"{"range":{"keys":{"one":"a"},"count_only":true}}"#,
        r#"{"range":{"count":1}}"#,
        r#"{"txn":{"compare":[{"keys":{"one":"a"},"is":"equal","to":{"value":"1"}},{"keys":{"one":"a"},"is":"not_equal","to":{"lease":1}}],"then":[{"put":{"key":"a","value":"2"}},{"txn":{"else":[{"range":{"keys":{"one":"a"}}}]}}],"else":[{"delete":{"keys":{"one":"a"}}}]}}"#,
        r#"{"txn":{"succeeded":true,"replies":[{"put":{}},{"txn":{"succeeded":false,"replies":[{"range":{"count":0}}]}}]}}"#,
        r#"{"compact":{"revision":3}}"#,
        r#"{"compact":{}}"#,
    ];
    let mut text = format!("{HEADER}\n");
    for (id, pair) in operations.chunks(2).enumerate() {
        text += &format!(
            "{{\"operation\":{{\"id\":{id},\"client\":1,\"invoked\":1,\"returned\":2,\"call\":{},\
             \"outcome\":{{\"answered\":{{\"revision\":9,\"reply\":{}}}}}}}}}\n",
            pair[0], pair[1]
        );
    }
    let history = History::read(text.as_bytes()).unwrap();
    assert_eq!(to_text(&history), text);
}

#[test]
fn invalid_line_is_rejected_with_line_number() {
    let put = r#"{"operation":{"id":1,"client":1,"invoked":1,"returned":2,"call":{"put":{"key":"a","value":"1"}},"outcome":{"answered":{"revision":2,"reply":{"put":{}}}}}}"#;
    let rejects = |from, to, expected| assert_rejected(put, &put.replace(from, to), expected);
    assert_rejected(put, "", "EOF");
    assert_rejected(put, "{", "EOF");
    assert_rejected(put, "[1]", "invalid line");
    assert_rejected(put, put, "duplicate operation ID");
    assert_rejected(put, HEADER, "the header");
    rejects("\"client\":1,", "", "client");
    rejects("\"client\":1", "\"client\":-1", "invalid value");
    rejects(
        "\"client\":1",
        "\"client\":1,\"client\":2",
        "duplicate field",
    );
    rejects("\"client\":1", "\"client\":1,\"node\":2", "unknown field");
    rejects("\"returned\":2,", "", "requires `returned`");
    rejects("\"returned\":2", "\"returned\":0", "before it was invoked");
    rejects("\"key\":\"a\"", "\"key\":\"\"", "empty");
    rejects("\"revision\":2", "\"revision\":0", "out of range");
    rejects(
        "\"revision\":2",
        "\"revision\":9223372036854775807",
        "out of range",
    );
    let outcome = r#"{"answered":{"revision":2,"reply":{"put":{}}}}"#;
    rejects(outcome, "{\"refused\":\"gone\"}", "unknown error code");
    rejects(
        outcome,
        "{\"refused\":\"outcome_unknown\"}",
        "record it as `unknown`",
    );
    assert_rejected(
        put,
        r#"{"log":{"revision":1,"records":[]}}"#,
        "out of range",
    );
    assert_rejected(
        put,
        r#"{"log":{"revision":2,"records":[{"key":""}]}}"#,
        "empty",
    );
    let log = r#"{"log":{"revision":2,"records":[]}}"#;
    assert_eq!(read_error(&[HEADER, log, log]).0, 3);
    assert_eq!(read_error(&[put]).0, 1);
    assert_eq!(read_error(&[r#"{"header":{"version":6}}"#]).0, 1);
    assert_eq!(read_error(&[r#"{"header":{"version":0}}"#]).0, 1);
    assert_eq!(read_error(&[]).0, 1);
}

#[test]
fn deep_nesting_is_rejected_without_stack_overflow() {
    let deep = format!(
        "{HEADER}\n{}{}",
        r#"{"operation":{"id":1,"client":1,"invoked":1,"call":"#,
        r#"{"txn":{"then":["#.repeat(100_000)
    );
    assert!(History::read(deep.as_bytes()).is_err());
}

#[test]
fn endless_line_is_rejected_at_length_limit() {
    struct Endless(u64);
    impl std::io::Read for Endless {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            self.0 += buffer.len() as u64;
            assert!(self.0 < LINE_BYTES_MAX * 2, "read past the line limit");
            buffer.fill(b' ');
            Ok(buffer.len())
        }
    }
    let endless = std::io::BufReader::with_capacity(1 << 20, Endless(0));
    let error = History::read(endless).unwrap_err();
    assert_eq!(error.to_string(), format!("line 1: {}", BadLine::TooLong));
}

#[test]
fn rejected_read_may_have_any_error_code() {
    let line = r#"{"operation":{"id":1,"client":1,"invoked":1,"returned":2,"call":{"range":{"keys":{"one":"a"}}},"outcome":{"refused":"internal"}}}"#;
    let history = read(&[HEADER, line]).unwrap();
    assert!(matches!(
        history.operations[0].outcome,
        Outcome::Refused { .. }
    ));
}
