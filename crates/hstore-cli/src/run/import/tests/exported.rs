//! Tests that the output of `export` is read back exactly, and that nothing in it can run.

use std::collections::BTreeMap;
use std::process::Command;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;

use super::import;
use crate::args::ExportFormat::{self, Csv, Env, Json, Jsonl, Yaml};
use crate::run::export::encode::Encoder;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Text that means something to one of the readers.
#[rustfmt::skip]
const PIECES: &[&str] = &[
    " ", "\t", "\n", "\"", "'", "\\", ",", ";", ": ", " #", "=", "-", "+1", "$(echo x)", "`echo x`",
    "$", "$HOME", "<<", "~", "null", "key", "value", "é", "\u{85}", "\u{a0}", "\u{feff}", "\u{ffff}", "\x1a",
    "```", "\n---\n", "\n[a]\n", ",key,value,", "\n[null,null,null,null]\n", "Y2l0eQ==",
];

fn text() -> impl Strategy<Value = Vec<u8>> {
    vec(select(PIECES), 0..4).prop_map(|pieces| pieces.concat().into())
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        text(),
        vec(any::<u8>(), 0..4),
        "[\r\n\0a]{0,9}|\\PC{0,4}".prop_map(String::into_bytes)
    ]
}

fn export(format: ExportFormat, pairs: &Pairs) -> Result<String, &'static str> {
    let mut encoder = Encoder::new(format);
    pairs
        .iter()
        .try_for_each(|(key, value)| encoder.push(key, value, None))?;
    Ok(String::from_utf8(encoder.finish()).unwrap())
}

fn one(key: &str, value: impl Into<Vec<u8>>) -> Pairs {
    [(key.into(), value.into())].into()
}

fn assert_round_trip(format: ExportFormat, pairs: &Pairs) {
    let file = export(format, pairs).unwrap();
    let outcome = import(&file, "");
    let read = outcome.batches.iter().flat_map(|batch| &batch.pairs);
    let read: Pairs = read
        .map(|pair| (pair.key.to_vec(), pair.value.to_vec()))
        .collect();
    let is_same = read == *pairs && outcome.records.len() == pairs.len();
    assert!(is_same, "{file:.300}\n{:.300}", outcome.records.join("\n"));
}

proptest! {
    #[test]
    fn any_pairs_round_trip(mut pairs in btree_map(bytes(), bytes(), 0..5)) {
        pairs.remove(&b""[..]);
        for format in [Jsonl, Json, Yaml, Csv] {
            assert_round_trip(format, &pairs);
        }
    }

    #[test]
    fn unfinished_output_is_invalid_after_every_write(values in vec((bytes(), 1..900_usize), 1..5)) {
        for format in [Jsonl, Json, Yaml, Csv, Env] {
            let mut encoder = Encoder::new(format);
            let mut file = Vec::new();
            for (n, (value, times)) in values.iter().enumerate() {
                let _may_be_refused = encoder.push(format!("k{n}").as_bytes(), &value.repeat(*times), None);
            }
            encoder.drain(|part| {
                file.extend_from_slice(part);
                let records = import(&file, "").records;
                prop_assert!(records.iter().any(|it| it.starts_with('!')), "{format:?}: {records:?}");
                Ok(())
            })?;
        }
    }

    #[test]
    fn variables_round_trip_or_are_refused(name in "sep|export|[a-c_][A0]?", text in text(), value in bytes()) {
        assert_round_trip(Env, &one(&name, text));
        let pairs = one(&name, value);
        if export(Env, &pairs).is_ok() {
            assert_round_trip(Env, &pairs);
        }
    }
}

#[test]
fn ambiguous_and_long_pairs_round_trip() {
    for pairs in [
        one("Y2l0eQ==", "Yg=="),
        one("password", "aHVudGVyMg=="),
        [
            ("a".into(), Vec::new()),
            ("b".into(), "aHVudGVyMg==".into()),
        ]
        .into(),
        one("a", "1.5E+15"),
        one(" ", ""),
        one("a", *b"\xf8"),
        one(&"k".repeat(8192), ",".repeat(260_000)),
    ] {
        for format in [Jsonl, Json, Yaml, Csv] {
            assert_round_trip(format, &pairs);
        }
    }
}

#[test]
fn pairs_that_a_format_cannot_hold_are_refused() {
    for (format, pairs, cause) in [
        (Env, one("größe", ""), "ASCII"),
        (Env, one("ld/preload", ""), "which code"),
        (
            Env,
            ["a/b", "a-b"].map(|key| (key.into(), Vec::new())).into(),
            "same variable",
        ),
        (Env, one("a", "\r"), "carriage"),
        (Env, one("a", "\0"), "binary"),
        (Env, one("a", *b"\xff"), "binary"),
        (Env, one("RANDOM", "a[$(true)]"), "could run"),
        (Env, one("ENV", "$(true)"), "could run"),
        (Json, one("a", vec![0xff; 8 << 20]), "too large"),
        (Jsonl, one("", "a"), "empty"),
    ] {
        assert!(
            export(format, &pairs).is_err_and(|reason| reason.contains(cause)),
            "{cause}"
        );
    }
}

#[test]
fn no_cell_starts_a_formula_with_any_separator() {
    let formulas = [
        "=A1", "+A1", "-1+A1", "@A1", " =A1", "\r=A1", "a;=A1", "a\t=A1", "a\n\"=A1",
    ];
    let cells = formulas.map(Vec::from).into_iter().chain([vec![0xf8]]);
    let file = export(Csv, &cells.map(|cell| (cell.clone(), cell)).collect()).unwrap();
    for cell in file.split([',', ';', '\t', '\r', '\n']) {
        let cell = cell.trim_start_matches([' ', '"']);
        assert!(!cell.starts_with(['=', '+', '-', '@']), "{file}");
    }
    assert!(
        export(Csv, &one("a", "-1.5"))
            .unwrap()
            .ends_with("\"a\",\"-1.5\",,\n")
    );
}

#[test]
fn a_shell_reads_values_as_they_are() {
    for value in [
        PIECES.concat(),
        PIECES.concat().replace('\'', ""),
        "'\\\n\\".to_owned(),
    ] {
        let script = export(Env, &one("A", &*value)).unwrap() + "printf %s \"$A\"";
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), value);
    }
}

#[test]
fn values_that_dotenv_libraries_misread_are_reported() {
    for (value, written, is_reported) in [
        (r"$a\b", r"'$a\b'", false),
        ("it's 5$ or 6$", r#""it's 5$ or 6$""#, false),
        ("it's $a", r#""it's \$a""#, true),
        ("${a}", "'${a}'", true),
        (r"\\host", r"'\\host'", true),
        (r"C:\", r"'C:\' # ends with '\'.", true),
    ] {
        let mut encoder = Encoder::new(Env);
        encoder.push(b"A", value.as_bytes(), None).unwrap();
        assert_eq!(encoder.warning().is_some(), is_reported, "{value}");
        assert!(
            encoder
                .take()
                .ends_with(format!("A={written}\n").as_bytes()),
            "{value}"
        );
    }
}
