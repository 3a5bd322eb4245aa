//! Tests the inputs that would lose data or need a guess, and the options that accept them.

use std::time::Duration;

use super::{import, import_file};

/// The file's name with options, its text, the line of the error, the option that the error names,
/// and the last pair with that option.
#[rustfmt::skip]
const CASES: &[(&str, &str, u64, &str, &str)] = &[
    ("-", r#"{"key":"a","value":"b","ttl":30}"#, 1, "--accept no-expiry", "a=b"),
    ("-", r#"{"kvs":[{"key":"YQ==","value":"Yg==","lease":7}]}"#, 1, "--accept no-expiry", "a=b"),
    ("-", r#"{"kvs":[{"key":"YQ=="},{"key":"Yg=="}]}"#, 1, "--accept empty-values", "b="),
    ("-", "{\"entries\":[{\"key\":\"a\",\"value\":\"b\"}],\n\"more\":true}", 2, "--accept partial", "a=b"),
    ("-", r#"{"key":"Y2l0eQ==","value":"Yg==","mod_revision":2}"#, 1, "--format etcd", "city=b"),
    ("-", r#"{"key":"a","flags":0,"value":"Yg=="}"#, 1, "--format consul", "a=b"),
    ("-", r#"[{"key":"a/","value":""},{"key":"a/b","value":"Yg=="}]"#, 1, "--format consul", "a/b=b"),
    ("-", r#"[{"key":"a","flags":4,"value":"Yg=="}]"#, 1, "--accept extra-fields", "a=b"),
    ("-", "key,value,owner\na,b,\nc,d,me\n", 3, "--accept extra-fields", "c=d"),
    ("-", "key,value\n#channel,\na,b", 2, "--accept ambiguous", "a=b"),
    ("-", "key,value\na,1.23457E+15\n", 2, "--accept spreadsheet", "a=1.23457E+15"),
    ("-", "key,value\na,1\na,2\n", 3, "--accept repeated-keys", "a=2"),
    ("-", "{\"a\":1,\n\"b\":2,\n\"a\":3}", 3, "--accept repeated-keys", "a=3"),
    ("f.yaml", "a: prod\n---\na: dev", 3, "--accept repeated-keys", "a=dev"),
    ("f.toml --flatten", "'a/b' = 1\na.b = 2", 2, "--accept repeated-keys", "a/b=2"),
    ("php.ini", "a=1\na=2", 2, "--flatten", "a/1=2"),
    ("f.yaml", "a: !secret b", 1, "--accept tags", "a=b"),
    ("f.yaml", "a: 1\n\u{a0}b: 1", 2, "--accept ambiguous", "\u{a0}b=1"),
    (".env", "A=\"b\\\nc\"", 1, "--accept ambiguous", "A=b\\\nc"),
    ("-", "a=1\n//h/:a=b", 2, "--dialect npm", "//h/:a=b"),
    ("f.ini", "[a]\nb=1 ; c", 2, "--dialect generic", "a/b=1 ; c"),
    ("f.ini", "[a]\nb=1\n c=2", 3, "--dialect generic", "a/b=1\nc=2"),
    ("f.ini", "[a]\nb=\"x\\n\"", 2, "--dialect generic", "a/b=x\\n"),
    ("f.ini", "[a]\nb:c=1", 2, "--dialect generic", "a/b=c=1"),
];

#[test]
fn loss_or_guess_is_refused_until_it_is_accepted() {
    for (arguments, text, line, option, pair) in CASES {
        let last = |options: &str| {
            let mut outcome = import_file(text.as_bytes(), &format!("{arguments} {options}"));
            outcome.records.pop().unwrap()
        };
        for error in [last(""), last("--skip-failed")] {
            let is_expected = error.starts_with(&format!("!{line}: ")) && error.contains(option);
            assert!(is_expected, "{text}: {error}");
        }
        assert_eq!(last(option), *pair, "{text}");
    }
}

#[test]
fn defined_and_lossless_inputs_need_no_option() {
    #[rustfmt::skip]
    let cases: &[(&str, &str, &[&str])] = &[
        (".env", "A=1\nA=2\n// B=3", &["A=1", "A=2"]),
        ("-", "key,value\na,1\na,1", &["a=1", "a=1"]),
        ("f.yaml", "a: !!int 1\nb: ~\nc: Note\u{a0}:\u{a0}x", &["a=1", "c=Note\u{a0}:\u{a0}x"]),
        ("- --key-column id --value-column text", "id,text,owner\na,b,me", &["a=b"]),
        ("-", r#"[{"key":"a","value":"Yg=="},{"key":"b","value":"plain text"}]"#, &["a=Yg==", "b=plain text"]),
        ("- --skip-leased", "key,value,ttl\na,b,30\nc,d,", &["c=d"]),
        ("- --accept no-expiry", r#"{"kvs":[{"key":"bC8xZg==","value":"Yg==","lease":"31"}]}"#, &[]),
        ("- --strip-prefix a/ --prefix b/", r#"{"a/":"","a/c":"1"}"#, &["b/c=1"]),
    ];
    for (arguments, text, expected) in cases {
        assert_eq!(
            import_file(text.as_bytes(), arguments).records,
            *expected,
            "{text}"
        );
    }
    assert!(import("A=1", "--strip-prefix a/").records[0].contains("lacks the prefix"));
}

#[test]
fn ttl_belongs_to_its_own_record() {
    let text = "{\"key\":\"a\",\"value\":\"b\",\"hstore_ttl\":30}\n{\"key\":\"c\",\"value\":\"d\"}";
    let pairs = &import(text, "").batches[0].pairs;
    assert_eq!(
        [pairs[0].ttl, pairs[1].ttl],
        [Some(Duration::from_secs(30)), None]
    );
    assert!(import(text.replace("30", "-1"), "").records[0].contains("positive"));
}
