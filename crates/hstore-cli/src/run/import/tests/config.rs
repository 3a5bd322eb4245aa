//! Tests configuration files, `--flatten` and `--prefix`.

use std::io::{self, Read as _};

use super::{Outcome, import_file};

/// `arguments` starts with the file's name.
fn import(arguments: &str, text: &str) -> Outcome {
    import_file(text.as_bytes(), arguments)
}

fn numbered(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(line).collect()
}

#[test]
fn files_give_their_pairs_as_written() {
    #[rustfmt::skip]
    let cases: &[(&str, &str, &[&str])] = &[
        ("f.yaml", "a: no\nb: 1.10\nc: 0755\n010: 1e3\nnull: 'null'", &["a=no", "b=1.10", "c=0755", "010=1e3", "null=null"]),
        ("f.YML", "a: {z: [1.10, 0755, no, true, '1', ~], b: !!str 2}", &[r#"a={"z":[1.10,"0755","no",true,"1",null],"b":"2"}"#]),
        ("f.yaml", "a: |\n  {\"key\":\"x\",\"value\":\"y\"}\nb: >-\n  1\n  2\nc: |\n", &["a={\"key\":\"x\",\"value\":\"y\"}\n", "b=1 2", "c="]),
        ("f.yaml --flatten", "a: &a {x: 1, y: 1}\nb:\n  y: 2\n  <<: [*a, {x: 3}]", &["a/x=1", "a/y=1", "b/x=1", "b/y=2"]),
        ("f.yaml", "a: 1\n<<: {a: 2, b: 2, c: 2}\nb: 1\n'<<': 3", &["a=1", "b=1", "<<=3", "c=2"]),
        ("f.yaml --flatten --prefix p/", "a: [x, {b: y}, [], {}, ~, z]", &["p/a/0=x", "p/a/1/b=y", "p/a/2=[]", "p/a/3={}", "p/a/5=z"]),
        ("f.json --flatten --prefix p/", r#"{"a":["x",{"b":"y"},[ ],{},null,"z"]}"#, &["p/a/0=x", "p/a/1/b=y", "p/a/2=[]", "p/a/3={}", "p/a/5=z"]),
        ("f.yaml --flatten", "k: [a: {b: 1, c: 2}, d: [3, 4]]", &["k/0/a/b=1", "k/0/a/c=2", "k/1/d/0=3", "k/1/d/1=4"]),
        ("-", "%YAML 1.2\n---\n  a: 1\n...\n", &["a=1"]),
        ("- --flatten", r#"{"key":"a","value":{"b":1.10,"c":"[1]"}}"#, &["a/b=1.10", "a/c=[1]"]),
        ("-", "{\"key\":\"a\",\"value\":null}\n{\"key\":\"b\",\"value\":1}", &["b=1"]),
        ("f.toml", "z = 1.10\na = 0o755\nt = 1979-05-27 07:32:00z\n[b]\ny = 1_000\nx = 2", &["z=1.10", "a=0o755", "t=1979-05-27 07:32:00z", r#"b={"y":"1_000","x":2}"#]),
        ("f.toml --flatten", "[[s]]\nx = 1\n[a.b]\nx = 2\n[[s]]\nx = 3\n[a]\nx = 4", &["s/0/x=1", "a/b/x=2", "s/1/x=3", "a/x=4"]),
        ("f.toml --flatten", "[\"a.b\"]\nx = 1", &["a.b/x=1"]),
        ("f.cnf --dialect generic", "top=1\n[a] ; [note]\nflag\n  Host: C:\\new\n[b]\nHost = x\n\n # note\n y\n\n", &["top=1", "a/flag=", "a/Host=C:\\new", "b/Host=x\n\ny"]),
        ("f.properties", "# C:\\users\\\na\\ b\\:c = x\\\n  #y\\\\\nd:=\\ud83d\\ude00\\t\ne f\\", &["a b:c=x#y\\", "d==😀\t", "e=f"]),
        // The name does not override these contents.
        ("f.yaml", "{\"key\":\"a\",\"value\":\"b\"}\n", &["a=b"]),
        ("f.properties", "{\"key\":\"a\",\"value\":\"b\"}\n", &["a=b"]),
        ("f.ini", "export a=b # c", &["a=b"]),
        ("-", "a='\n[b]\n'", &["a=\n[b]\n"]),
    ];
    for (arguments, text, expected) in cases {
        assert_eq!(import(arguments, text).records, *expected, "{text}");
    }
}

#[test]
fn interpretations_are_reported() {
    #[rustfmt::skip]
    let cases = [
        ("f.properties", "a=1\na=2", "the last one wins"),
        ("f.yaml", "a: 1\ncolor: #fff\nc:", "line 2: skipped 2 keys with a null value, starting with `color`"),
        ("f.json", r#"{"a":null}"#, "skipped 1 key with a null value"),
        ("f.yaml", "a: [1]", "--flatten"),
        ("f.yaml", "a: 1\n---\nb: 2", "line 3: another YAML document"),
        ("f.ini", "[a]\nb=\"1\"", "quotes"),
        ("f.ini", "[DEFAULT]\nb=1", "inherit"),
        ("f.properties", "a=C:\\data", "backslash is dropped"),
        ("f.properties", "my key=1", "`my` is read as a key"),
        ("-", "a=http\\://b", "--format properties"),
    ];
    for (arguments, text, expected) in cases {
        let outcome = import(arguments, text);
        assert!(outcome.warnings.contains(expected), "{text}: {outcome:?}");
    }
}

/// Asserts that the error comes before any pair.
#[track_caller]
fn assert_rejected(arguments: &str, text: &str, line: u64, cause: &str) {
    let first = &import(arguments, text).records[0];
    let is_expected = first.starts_with(&format!("!{line}: ")) && first.contains(cause);
    assert!(is_expected, "{text:.60}: {first:.200}");
}

#[test]
fn errors_name_the_line_and_the_cause() {
    for (arguments, text, line, cause) in [
        ("f.yaml", "a: 1\rb: c: d", 2, "column 5"),
        ("f.yaml", "a:\n  b: 1\n\t\n\tc: 2\n\td: 3", 4, "use spaces"),
        ("f.yaml", "a: |\n\tb", 2, "use spaces"),
        ("f.yaml", "a: 1\nb: [2", 2, "invalid YAML"),
        ("f.yaml", "a: 1\n\0b: 2", 2, "zero byte"),
        ("f.yaml", "a: 1\na: 2", 2, "already has the key `a`"),
        ("f.yaml", "a:\n  b: 1\n  b: 2", 3, "already has the key `b`"),
        ("f.yaml", "a: {{ b }}", 1, "in quotes"),
        ("f.yaml", "a: &a\n  b: *a", 2, "contains it"),
        ("f.yaml", "a: !!binary '*'", 1, "base64"),
        ("f.yaml", "a: [!!binary /w==]", 1, "--flatten"),
        ("f.yaml", "\na:1", 2, "a space after the colon"),
        ("f.toml", "a = 1\nb = 0755", 2, "invalid TOML at column"),
        ("f.toml", "a = 1\na = 2", 2, "duplicate"),
        ("f.ini", "[a]\n[b\nc=1", 2, "expected [SECTION]"),
        ("f.ini", "[a]\nb 1", 2, "expected NAME = value"),
        ("f.properties", "\na=C:\\users", 2, "Unicode escape"),
        ("f.properties", "a=\\ud83d", 1, "Unicode escape"),
        ("- --skip-failed", "a=1\n[b]\na=2", 1, "--format ini"),
        ("-", "Error: not found", 1, "--format yaml"),
        ("- --prefix p", r#"{"":1}"#, 1, "the key is empty"),
    ] {
        assert_rejected(arguments, text, line, cause);
    }
}

#[test]
fn depth_and_key_growth_are_limited() {
    let brackets = "[".repeat(70) + &"]".repeat(70);
    let name = "n".repeat(8000);
    let chain = numbered(70, |n| format!("a{0}: &a{0} [*a{n}]\n", n + 1));
    #[rustfmt::skip]
    let cases = [
        ("f.yaml", format!("a: {brackets}"), 1, "64 levels"),
        ("f.yaml", format!("a0: &a0 x\n{chain}"), 65, "64 levels"),
        ("f.toml", format!("a = {brackets}"), 1, "64 levels"),
        ("f.toml", format!("a = 1\n{}b = 1", "b.".repeat(99)), 2, "invalid TOML"),
        ("f.json --flatten", format!(r#"{{"a":{brackets}}}"#), 1, "64 levels"),
        ("f.json --flatten", format!(r#"{{"{name}":{{"{name}":1}}}}"#), 1, "8 KiB"),
        ("f.ini", format!("[{name}]\n{name}=1"), 2, "8 KiB"),
        ("f.toml --flatten", format!("{name} = [{}]", "1,".repeat(5000)), 1, "flattened keys"),
    ];
    for (arguments, text, line, cause) in cases {
        assert_rejected(arguments, &text, line, cause);
    }
}

#[test]
fn trees_are_limited() {
    let level = |n: usize| format!("a{0}: &a{0} [{1}]\n", n + 1, format!("*a{n},").repeat(9));
    #[rustfmt::skip]
    let cases = [
        ("f.yaml", format!("a0: &a0 x\n{}", numbered(9, level)), 6, "aliases"),
        ("f.yaml", format!("a: [[{}", ",".repeat(260_000)), 1, "punctuation"),
        ("f.yaml", format!("a: [{}]", "1,".repeat(270_000)), 1, "memory"),
        ("f.toml", format!("a = [{}]", "{},".repeat(70_000)), 1, "brackets"),
        ("f.toml", format!("a = '{}'", "x".repeat(1 << 20)), 1, "1 MiB"),
    ];
    for (arguments, text, line, cause) in cases {
        assert_rejected(arguments, &text, line, cause);
    }
}

#[test]
fn continued_values_are_limited() {
    let lines = format!(" {}\\\n", "x".repeat(1 << 16)).repeat(161);
    assert_rejected("tox.ini", &format!("[a]\nb={lines}"), 2, "10 MiB");
    assert_rejected("f.properties", &format!("b={lines}"), 1, "10 MiB");
    assert_rejected("f.yaml", &format!("b: |\n{lines}"), 161, "10 MiB");
    let endless = import_file(b"a: ".chain(io::repeat(b'x')), "f.yaml");
    assert!(endless.records[0].contains("10 MiB"));
}

#[test]
fn large_yaml_is_streamed_and_a_truncated_value_is_not_stored() {
    let text = format!("a: |\n {0}\nb: |\n {0}\n", "x".repeat(1 << 20));
    let records = import_file(text.as_bytes().chain(&b" \x81\n"[..]), "f.yaml").records;
    let starts: Vec<&str> = records.iter().map(|record| &record[..3]).collect();
    assert_eq!(starts, ["a=x", "!5:"]);
}

#[test]
fn anchors_are_limited_to_the_start() {
    let text = numbered(11, |n| format!("k{n}: |\n {}\n", "x".repeat(1 << 20))) + "a: &a b";
    let last = import("f.yaml", &text).records.pop().unwrap();
    assert!(
        last.starts_with("!23: the text before this anchor"),
        "{last:.80}"
    );
}

#[test]
fn resuming_includes_the_contents_of_later_aliases() {
    let outcome = import("f.yaml --flatten --from-line 3", "a: &a\n  x: 1\nb: *a");
    assert_eq!(outcome.records, ["b/x=1"]);
}
