//! Tests the reader with whole inputs, as tools and people write them.

mod config;
mod dialects;
mod exported;
mod refusals;

use std::io::{self, Read};

use clap::Parser;
use proptest::prelude::*;

use super::reader::read;
use super::sink::{Batch, Item, Prefixes};
use crate::args::Import;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    import: Import,
}

#[derive(Debug, Default)]
struct Outcome {
    batches: Vec<Batch>,
    /// Each pair as `key=value`, and each error as `!line: reason`.
    records: Vec<String>,
    warnings: String,
}

fn import_from(input: impl Read, flags: &str) -> Outcome {
    import_file(input, &format!("- {flags}"))
}

fn import_file(input: impl Read, arguments: &str) -> Outcome {
    let args =
        Arguments::parse_from(["import"].into_iter().chain(arguments.split_whitespace())).import;
    let [added, stripped] = [&args.prefix, &args.strip_prefix]
        .map(|it| it.clone().unwrap_or_default().into_encoded_bytes().into());
    let mut outcome = Outcome::default();
    read(input, &args, &Prefixes { added, stripped }, &mut |item| {
        match item {
            Item::Batch(batch) => {
                for pair in &batch.pairs {
                    let [key, value] =
                        [&pair.key, &pair.value].map(|bytes| String::from_utf8_lossy(bytes));
                    outcome.records.push(format!("{key}={value}"));
                }
                outcome.batches.push(batch);
            }
            Item::Invalid { line, reason } | Item::Malformed { line, reason } => {
                outcome.records.push(format!("!{line}: {reason}"));
            }
            Item::ReadError { line, error } => outcome.records.push(format!("!{line}: {error}")),
            Item::Warning(warning) => outcome.warnings += &warning,
            Item::Format(_) | Item::Unterminated => {}
        }
        true
    });
    outcome
}

fn import(input: impl AsRef<[u8]>, flags: &str) -> Outcome {
    import_from(input.as_ref(), flags)
}

/// Returns one byte per read, so that every token crosses the end of the lookahead.
struct Trickle<'a>(&'a [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(1).read(buffer)
    }
}

const PAIRS: [&str; 2] = ["city=Zürich", "zip=08001"];

/// Files that hold `PAIRS`, with the flags that they need.
#[rustfmt::skip]
const FILES: &[(&str, &str)] = &[
    ("{\"key\":\"city\",\"value\":\"Zürich\"}\n\n# note\n{\"key_b64\":\"emlw\",\"value\":\"08001\"}", ""),
    ("{\"Key\":\"city\",\"VALUE\":\"Zürich\"}\n{\"key\":\"zip\",\"value_base64\":\"MDgwMDE=\"}\n", ""),
    ("{\n \"key\": \"city\",\n \"value\": \"Zürich\"\n}\n{\n \"key\": \"zip\",\n \"value\": \"08001\"\n}\n", ""),
    ("{\n  \"city\": \"Zürich\",\n  \"zip\": \"08001\"\n}\n", ""),
    ("[\n{\"name\":\"city\",\"value\":\"Zürich\"},\n{\"name\":\"zip\",\"value\":\"08001\"}\n]", ""),
    (r#"[["city","Z\u00fcrich"],["zip","08001"]]"#, ""),
    (r#"[{"id":"city","text":"Zürich"},{"id":"zip","text":"08001"}]"#, "--key-column id --value-column text"),
    ("{\"entries\":[{\"key\":\"city\",\"value\":\"Zürich\"},\n{\"key\":\"zip\",\"value\":\"08001\"}],\"more\":false}\n", ""),
    (r#"{"header":{"cluster_id":1},"kvs":[{"key":"Y2l0eQ==","value":"WsO8cmljaA=="},{"key":"emlw","value":"MDgwMDE="}],"count":2}"#, ""),
    ("{\"key\":\"Y2l0eQ==\",\"value\":\"WsO8cmljaA==\"}\n{\"key\":\"emlw\",\"value\":\"MDgwMDE=\"}\n", "--format etcd"),
    (r#"[{"key":"city","flags":0,"value":"WsO8cmljaA=="},{"key":"zip","flags":0,"value":"MDgwMDE="}]"#, ""),
    ("key,value\ncity,Zürich\nzip,08001", ""),
    ("Value\tKEY\nZürich\tcity\n\t\n08001\tzip\n", ""),
    ("sep=:\n\"key\":\"value\"\n\"city\":\"Zürich\"\n\"zip\":\"08001\"\n", ""),
    ("Addresses, 2nd draft;;\n;;\n;Key;Value;\n;city;Zürich;\n\n;;\n;Key;Value;\n;zip;08001;\n", ""),
    ("key , value\ncity , \"Zürich\" \n# note\nzip  , 08001\n", ""),
    ("Feld;Größe\ncity;Zürich\nzip;08001\n", "--key-column feld --value-column Größe"),
    ("```json\n{\"city\":\"Zürich\",\"zip\":\"08001\"}\n```\n", ""),
    ("```csv\nkey,value\ncity,Zürich\nzip,08001\n```\n", ""),
    (r#"[{"Key":"city","Flags":"0","Value":"WsO8cmljaA=="},{"Key":"zip","Value":"MDgwMDE="}]"#, ""),
    ("city;Zürich\nzip;08001\n", "--no-header"),
    ("# it's a note\nexport city = 'Zürich' # note\n\n  zip=\"08001\"", ""),
    ("---\ncity: &a Zürich # note\nzip: |-\n  08001\n", ""),
    ("```yaml\n- {name: city, value: 'Zürich'}\n- name: zip\n  value: 08001\n```\n", "--format yaml --flatten"),
    ("city = 'Zürich' # note\nzip = \"\"\"\n08001\"\"\"", "--format toml"),
    ("; note\ncity: Zürich\n\nzip = \"08001\"\n[empty]\n", "--format ini"),
    ("! note\n\\u0063ity : Zürich\nzip=08\\\n  001", "--format properties"),
];

#[test]
fn every_format_gives_the_same_pairs_in_every_encoding() {
    for (file, flags) in FILES {
        for newline in ["\n", "\r\n", "\r"] {
            let text = file.replace('\n', newline);
            let marked = format!("\u{feff}{text}");
            let encodings: [(Vec<u8>, &str); 5] = [
                (text.clone().into(), ""),
                (marked.clone().into(), "--encoding latin1"),
                (
                    marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                    "",
                ),
                (
                    text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                    "--encoding utf-16be",
                ),
                (
                    text.chars().map(|c| u8::try_from(c).unwrap()).collect(),
                    "--encoding latin1",
                ),
            ];
            for (bytes, option) in &encodings {
                let records = import(bytes, &format!("{flags} {option}")).records;
                assert_eq!(records, PAIRS, "{}", bytes.escape_ascii());
            }
            for (bytes, _) in &encodings[3..] {
                let last = import(bytes, flags).records.pop().unwrap();
                assert!(
                    last.contains("--encoding") || text.is_ascii() && last == PAIRS[1],
                    "{last}"
                );
            }
            assert_eq!(
                import_from(Trickle(&encodings[2].0), flags).records,
                PAIRS,
                "{text:?}"
            );
        }
    }
}

#[test]
fn values_are_stored_as_written() {
    #[rustfmt::skip]
    let cases: &[(&str, &[&str])] = &[
        (r#"{"a":123456789012345678901234567890,"b":1.10,"c":1e999,"d":true}"#, &["a=123456789012345678901234567890", "b=1.10", "c=1e999", "d=true"]),
        (r#"{"key":7,"value":{"z": [1.0, "x ]"], "a": null}}"#, &[r#"7={"z":[1.0,"x ]"],"a":null}"#]),
        (r#"{"name":"a","entries":["b"]}"#, &["name=a", r#"entries=["b"]"#]),
        ("key,value\na,\"1,\"\"2\"\"\r\n3 \"\nb,5\" disk\nc,007\n", &["a=1,\"2\"\r\n3 ", "b=5\" disk", "c=007"]),
        ("key;value\na;1,5\n", &["a=1,5"]),
        ("key,value,value_b64\na,,Yg==\nc,d,\n", &["a=b", "c=d"]),
        ("A=#fff\nB=C:\\new\nC='x\\n\ny'\nD=\"\\\"\\d\"\nE=a=b\nF=\n", &["A=#fff", "B=C:\\new", "C=x\\n\ny", "D=\"\\d", "E=a=b", "F="]),
        (r#"{"header":{"cluster_id":1,"revision":1}}"#, &[]),
        (" \n", &[]),
    ];
    for (input, expected) in cases {
        assert_eq!(import(input, "").records, *expected, "{input}");
    }
}

#[test]
fn json_lines_keep_their_released_meaning() {
    #[rustfmt::skip]
    let cases = [
        (r#" {"key":"a","value":"b","mod_revision":7,"version":1} "#, "", "a=b"),
        (r#"{"Value":"x","name":"y","key":"a","value":"b","value_base64":"eA=="}"#, "--accept extra-fields", "a=b"),
        (r#"{"key":"a","key_b64":null,"value":null,"value_b64":"Yg=="}"#, "", "a=b"),
        (r#"{"kvs":[],"header":{"cluster_id":1},"key":"a","value":"b"}"#, "--accept extra-fields", "a=b"),
        (r#"{"key":"Y2l0eQ==","value":"Yg==","mod_revision":2}"#, "--format jsonl", "Y2l0eQ===Yg=="),
        (r#"{"key":"a","flags":0,"value":"Yg=="}"#, "--format jsonl", "a=Yg=="),
        (r#"["a",null,"b",null]"#, "", "a=b"),
        ("key,value\nx=y\n{\"key\":\"a\",\"value\":\"b\"}\n", "--from-line 3", "a=b"),
        ("[\n{\"key\":\"x\",\"value\":\"y\"}\n{\"key\":\"a\",\"value\":\"b\"}\n", "--from-line 3", "a=b"),
    ];
    for (input, flags, expected) in cases {
        assert_eq!(import(input, flags).records, [expected], "{input}");
    }
    let value = "x".repeat(11 << 20);
    let outcome = import(format!(r#"{{"key":"a","value":"{value}"}}"#), "");
    assert_eq!(outcome.batches[0].pairs[0].value.len(), value.len());
}

#[test]
fn every_interpretation_and_omission_is_reported() {
    #[rustfmt::skip]
    let cases: &[(&[u8], &str)] = &[
        (br#"{"kvs":[{"key":"YQ=="},{"key":"Yg==","value":"Yg=="}]}"#, "`a` has no value"),
        (b"A=1\nA=2\n", "line 2: the key `A` is repeated"),
        (br#"{"a":{"b":1}}"#, "nested"),
        (b"Title\nkey,value\na,b\n", "line 1: skipped the text"),
        (b"key, value\na, b\n", "removed"),
        (b"key,value\na, b\n", "kept"),
        (b"key,value\n", "no pairs"),
        (b"A=b #c\n", "read as a comment; quote the value of `A`"),
        (b"A=${B}\n", "not expanded"),
        (b"A=\"C:\\new\"\n", "converted"),
    ];
    for (input, expected) in cases {
        let outcome = import(input, "");
        assert!(
            outcome.warnings.contains(expected),
            "{expected}: {outcome:?}"
        );
    }
    for (file, flags) in [FILES[0], FILES[3], FILES[8], FILES[11]] {
        assert_eq!(import(file, flags).warnings, "", "{file}");
    }
}

#[test]
fn messages_never_quote_a_value() {
    #[rustfmt::skip]
    let cases: &[(&[u8], &str)] = &[
        (b"DB_PASSWORD hunter2", ""),
        (b"password: hunter2", ""),
        (b"a,hunter2\nb,c\n", ""),
        (b"A=1\nB hunter2", "--format env"),
        (b"A='x'hunter2\nB=x #hunter2", "--format env --skip-failed"),
        (b"A=hunter2\xe9", ""),
        (b"hunter2\nkey,value\n#hunter2\na, hunter2\nb,c,hunter2\n", "--skip-failed"),
        (b"value,key\nhunter2\n", ""),
        (b"key,value\na,\"hunter2\n", ""),
        (br#"{"a":"hunter2",}"#, ""),
        (br#"["hunter2"]"#, ""),
        (br#"{"key":"a","value_b64":"hunter2*"}"#, ""),
        (br#"{"key":"a","value":"hunter2\ud800"}"#, ""),
        (b"[]\n/ hunter2", ""),
        (b"a: !hunter2 b", "--format yaml"),
        (b"a = hunter2", "--format toml"),
        (b"[a]\nb hunter2", "--format ini"),
        (b"[hunter2", "--format ini"),
        (b"a=\\uhunter2", "--format properties"),
    ];
    for (input, flags) in cases {
        let outcome = import(input, flags);
        let errors = outcome.records.iter().filter(|it| it.starts_with('!'));
        let messages = errors.fold(outcome.warnings.clone(), |all, error| all + error);
        assert!(
            !messages.is_empty() && !messages.contains("hunter2"),
            "{outcome:?}"
        );
    }
}

#[test]
fn errors_name_the_line_and_the_cause() {
    #[rustfmt::skip]
    let cases: &[(&[u8], u64, &str)] = &[
        (br#"{"key":"a"}"#, 1, "no `value`"),
        (br#"{"key":"","value":"b"}"#, 1, "the key is empty"),
        (br#"{"key":null,"value":"b"}"#, 1, "null"),
        (br#"{"key":"a","value":"b","value":"c"}"#, 1, "both"),
        (br#"{"key":"a","value_b64":"*"}"#, 1, "not valid base64"),
        (br#"{"key":"a","value":"\ud800"}"#, 1, "Unicode"),
        (b"{\"k\":\"a\",\"v\":1}\n{\"k\":\"b\",\"v\":2}\n", 1, "--key-column"),
        (b"[\n{\"key\":\"Y2l0eQ==\",\"value\":\"Yg==\",\"mod_revision\":2}]", 2, "--format etcd"),
        (b"{\r\"a\":1,\r}", 3, "a comma precedes"),
        (b"{\n\"a\":\"C:\\data\"}", 2, "backslash"),
        (b"[{\"key\":\"a\",\n\"value\":\"b\"}", 2, "ends before"),
        (br#"["a","b"]"#, 1, "expected an object"),
        (br#"{"status":404,"code":"x","detail":"y"}"#, 1, "error response"),
        (b"key\na\n", 1, "no header with `key` and `value`"),
        (b"[]\n/ x {\"a\":1}", 2, "expected JSON"),
        (b"a,b\nc,d\n", 1, "--no-header"),
        (b"key,value\r\r\na,1,5\r\r\n", 2, "a cell is beyond the last column"),
        (b"key,value\n\nTotal\n", 3, "1 of 2 cells"),
        (b"key,value\na,\"b\nc,d\n", 2, "closing quote"),
        (b"key,value\na,\"b\nc,\"d\"\n", 2, "closing quote"),
        (b"key,value,Value\na,b,c\n", 2, "both"),
        (b"key,value\na,\xe9\nb,\xc3\xa9\n", 2, "not valid UTF-8"),
        (b"\nA=\"b\nC=d\n", 2, "never closed"),
        (b"A='b'c\n", 1, "follows the closing quote"),
        (b"\nname value\n", 2, "cannot recognize"),
        (b"PK\x03\x04", 1, "save the sheet as CSV"),
        (b"\xff\xfeA\0=\0\n\0\0\xd8b\0", 2, "UTF-16LE"),
    ];
    for (input, line, cause) in cases {
        let records = import(input, "").records;
        let is_expected =
            records[0].starts_with(&format!("!{line}: ")) && records[0].contains(cause);
        assert!(is_expected, "{}: {records:?}", input.escape_ascii());
    }
}

#[test]
fn assignments_are_not_mistaken_for_a_table() {
    #[rustfmt::skip]
    let cases: &[(&str, &[&str])] = &[
        ("# name, value\nA=1,2\nB=x,y", &["A=1,2", "B=x,y"]),
        ("DB=x\nSORT_COLUMNS=id,name,value", &["DB=x", "SORT_COLUMNS=id,name,value"]),
        ("sep=,\n# name,value\na=1,2\n", &["a=1=2"]),
        ("key,value\na=1,2\n", &["a=1=2"]),
    ];
    for (input, expected) in cases {
        assert_eq!(import(input, "").records, *expected, "{input}");
    }
    // The sample ends inside a name.
    let long = format!("A=id,name,value\n{}=1\n", "B".repeat(200_000));
    assert_eq!(import(long, "").records[0], "A=id,name,value");
}

#[test]
fn v0_records_are_decoded_unless_they_are_json_lines() {
    let line = r#"{"create_revision":2,"key":"YWJj","revision":2,"value":"AA==","version":1}"#;
    assert!(import(line, "").records[0].contains("--format etcd"));
    assert_eq!(import(line, "--format etcd").records, ["abc=\0"]);
    for document in [line.replace(',', ",\n"), format!("[{line}]")] {
        let outcome = import(&document, "");
        assert_eq!(outcome.records, ["abc=\0"]);
        assert!(outcome.warnings.contains("--format json"), "{outcome:?}");
        let binary = document.replace("YWJj", "AAE=");
        assert_eq!(import(binary, "").records, ["\0\x01=\0"]);
        // `/read` has the same fields, as text.
        let text = document.replace("YWJj", "name");
        assert_eq!(import(text, "").records, ["name=AA=="]);
    }
}

#[test]
fn only_the_final_end_of_file_mark_is_dropped() {
    for start in ["key,value\na,", "a="] {
        for (end, expected) in [
            ("b\x1a", "a=b"),
            ("\"b\"\x1a", "a=b"),
            ("b\r\n\x1a", "a=b"),
            ("b\x1a\x1a", "a=b\x1a"),
            ("b\x1a\n", "a=b\x1a"),
        ] {
            let input = format!("{start}{end}");
            assert_eq!(import(&input, "").records, [expected], "{input:?}");
            let trickled = import_from(Trickle(input.as_bytes()), "");
            assert_eq!(trickled.records, [expected], "{input:?}");
        }
    }
}

#[test]
fn without_a_header_the_first_separator_wins() {
    assert_eq!(import("a,b;c", "--no-header").records, ["a=b;c"]);
    assert_eq!(import("a;1,5", "--no-header").records, ["a=1,5"]);
}

#[test]
fn a_declared_encoding_is_used() {
    let outcome = import(b"key,value\na,\xe4\xe0\n", "--encoding windows-1251");
    assert_eq!(outcome.records, ["a=да"]);
}

#[test]
fn an_endless_record_is_rejected() {
    for start in ["key,value\na,\"", "A=\"", "[{\"key\":\"", "{\"a\":\""] {
        let outcome = import_from(start.as_bytes().chain(io::repeat(b'x')), "");
        assert!(
            outcome.records[0].contains("10 MiB limit"),
            "{start}: {outcome:?}"
        );
    }
}

fn lines(keys: &str) -> String {
    let line = |key| format!("{{\"key\":\"{key}\",\"value\":\"v\"}}\n");
    keys.chars().map(line).collect()
}

#[test]
fn batches_split_on_count_size_and_duplicate_keys() {
    let sizes = |input: &str, flags| -> Vec<usize> {
        let batches = import(input, flags).batches;
        batches.iter().map(|batch| batch.pairs.len()).collect()
    };
    assert_eq!(sizes(&lines("abcaad"), ""), [3, 1, 2]);
    assert_eq!(sizes(&lines("abcaad"), "--batch 2"), [2, 2, 2]);
    assert_eq!(sizes(&lines("abcaad"), "--from-line 5"), [2]);
    let long = format!("\"{}\"", "x".repeat(512 * 1024));
    assert_eq!(sizes(&lines("abc").replace("\"v\"", &long), ""), [1, 1, 1]);
}

#[test]
fn resuming_never_skips_a_pair_that_shares_a_line() {
    let batches = import("{\"a\":1,\"b\":2,\n\"c\":3}", "--batch 1").batches;
    let next: Vec<u64> = batches.iter().map(|batch| batch.next_line).collect();
    assert_eq!(next, [1, 2, 3]);
    let table = "key,value\na,\"1\n2\"\nb,3\n";
    assert_eq!(import(table, "--from-line 3").records, ["b=3"]);
}

#[test]
fn errors_are_reported_in_input_order() {
    let input = format!("{{\"key\":\n{}nonsense\n{}", lines("a"), lines("b"));
    // Reading a directory fails.
    let broken = std::fs::File::open(".").unwrap();
    let valid = lines("c");
    let records = import_from(valid.as_bytes().chain(input.as_bytes()).chain(broken), "").records;
    let starts: Vec<&str> = records.iter().map(|record| &record[..3]).collect();
    assert_eq!(starts, ["c=v", "!2:", "a=v", "!4:", "b=v", "!6:"]);
}

#[test]
fn reading_stops_with_the_importer() {
    let args = Arguments::parse_from(["import", "-", "--batch", "1"]).import;
    let mut batches = 0;
    read(
        lines("abc").as_bytes(),
        &args,
        &Prefixes::default(),
        &mut |item| {
            batches += usize::from(matches!(item, Item::Batch(_)));
            false
        },
    );
    assert_eq!(batches, 1);
}

proptest! {
    #[test]
    fn any_quoted_cell_round_trips(value in "[a ,;\"\r\n\té]{0,12}") {
        let table = format!("key,value\na,\"{}\"\nb,c", value.replace('"', "\"\""));
        prop_assert_eq!(import(table, "").records, [format!("a={value}"), "b=c".to_owned()]);
    }

    #[test]
    fn a_damaged_file_never_panics(
        (file, flags) in prop::sample::select(FILES),
        edits: [(prop::sample::Index, prop::sample::Index); 3],
        end: prop::sample::Index,
    ) {
        let mut bytes = file.as_bytes().to_vec();
        for (at, byte) in edits {
            *at.get_mut(&mut bytes) = *byte.get(b"\"'\\{}[],:=# \r\n\0\xc3\xff");
            import(&bytes, flags);
        }
        import(&bytes[..end.index(bytes.len())], flags);
    }
}

#[test]
fn json_documents_may_have_comments() {
    let object =
        "/* a\n b */ { // \"c\n \"city\": \"Zürich\", /**/ \"zip\": /* } */ \"08001\" } // end";
    let array = "[ // all\n{\"key\":\"city\",\"value\":\"Zürich\"}, /*,*/\n{\"key\":\"zip\",\"value\":\"08001\"}\n]";
    for input in [object, array] {
        assert_eq!(import(input, "").records, PAIRS);
        // The padding moves the comments beyond the sample.
        let padded = input.replacen(
            "\"Zürich\"",
            &format!("\"Zürich\"{}", " ".repeat(70_000)),
            1,
        );
        assert_eq!(import_from(Trickle(padded.as_bytes()), "").records, PAIRS);
    }
    assert_eq!(
        import(r#"{"url": "http://a/*b"}"#, "").records,
        ["url=http://a/*b"]
    );
    assert!(import("{\"a\": 1} /* {\"b\": 2}", "").records[1].contains("has no end"));
}
