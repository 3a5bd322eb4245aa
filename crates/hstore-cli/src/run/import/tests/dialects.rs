//! Tests that configuration files are read as their own programs read them.

use super::import_file;

#[test]
fn values_are_those_of_the_owning_program() {
    #[rustfmt::skip]
    let cases: &[(&str, &str, &[&str])] = &[
        ("php.ini", "a = 128M ; it's\nb = x#y", &["a=128M", "b=x#y"]),
        ("- --dialect php", "a = \"x\\\";\n;y\" z\nb = \"C:\\new\\\"\nc = '\\\\'", &["a=x\";\n;yz", "b=C:\\new\\", "c=\\\\"]),
        ("/etc/php/8/x.ini --flatten", "a[]=1\nb[]=2\na[]=3", &["a/0=1", "b/0=2", "a/1=3"]),
        ("my.cnf", "[s]\na=1# n\n  b # n=1\nc= # n\nd='#\\s\\d' # n\ne=x;y", &["s/a=1", "s/b=", "s/c=", "s/d=# \\d", "s/e=x;y"]),
        ("My.cnf", "!includedir /x\n", &[]),
        ("my.cnf --dialect python", "a: '1' # x\n b", &["a='1' # x\nb"]),
        (".git/config", "[s]\na = x\" ;\\t\"\\\n y ; n\\\n\tb", &["s/a=x ;\t y", "s/b=true"]),
        (".npmrc", "//h/:a=b\nc=it's\\;;n\nd=\"#\\n\"", &["//h/:a=b", "c=it's;", "d=#\n"]),
        ("mysql/openssl.cnf", ".include x\n[ s ]\na = \\#'\\n#'\\n\t# n", &["s/a=#n#\n"]),
        ("a.service --flatten", "[S]\nA=\"x\"\\\n# n\ny ; z\nB=1\n[S]\nA=2", &["S/A/0=\"x\" y ; z", "S/B=1", "S/A/1=2"]),
        ("a.service --flatten --from-line 2", "A=1\nA=2", &["A/1=2"]),
        ("supervisord.conf", "[p:a]\nb=x;y ; n\n z # n", &["p:a/b=x;y\nz"]),
        ("f.ini --dialect generic", "[s]\na = \"x\" ; n\nb = \"x\";\"y\"", &["s/a=x", "s/b=\"x\";\"y\""]),
        ("php.ini", r#"{"key":"a","value":"b"}"#, &["a=b"]),
        (".env.service", "A: 'x\ny'\nB=1", &["A=x\ny", "B=1"]),
        ("-", "A=`x\n'y'` # n\nB=`x\nC=`pwd`/x\nD=`", &["A=x\n'y'", "B=`x", "C=`pwd`/x", "D=`"]),
        ("f.yml --flatten", "a:\n  - b: &b [ # it's\n    \"]\",\nit's\n    ]\nc: {\n\t\"d\":\"}\"\n}", &["a/0/b/0=]", "a/0/b/1=it's", "c/d=}"]),
        ("f.yml", "a:\t1\nb: \"x\\\"\ny:\tz\"\nc: 'x''\ny'", &["a=1", "b=x\" y:\tz", "c=x' y"]),
        ("f.yml", "a: |\n x:\t[\n\n \"\nb: x [\n 'y\nc:\t1", &["a=x:\t[\n\n\"\n", "b=x [ 'y", "c=1"]),
    ];
    for (arguments, text, expected) in cases {
        for text in [(*text).to_owned(), text.replace('\n', "\r\n")] {
            let records = import_file(text.as_bytes(), arguments).records;
            assert_eq!(records, *expected, "{text}");
        }
    }
}

#[test]
fn ambiguous_and_skipped_text_is_reported() {
    for (arguments, text, expected) in [
        ("my.cnf", "!include x", "skipped `!include`"),
        ("php.ini", "a=${B}", "not expanded"),
        (".env", "A=`x`", "backticks"),
        (".env", "A=x#y", "part of the value"),
    ] {
        let warnings = import_file(text.as_bytes(), arguments).warnings;
        assert!(warnings.contains(expected), "{text}: {warnings}");
    }
    assert_eq!(import_file(&b"a='1' # n\n b"[..], "my.cnf").warnings, "");
}

#[test]
fn invalid_files_are_refused() {
    for (arguments, text, expected) in [
        ("php.ini", "a=1\nb=\"x\nc=2", "!2: a quote"),
        (".gitconfig", "[s]\na=\"x\nb=y\"", "!2: a quote"),
        ("my.cnf", &"a=1\n".repeat(90_000), "10 MiB"),
        ("- --format env --dialect php", "a=1", "only to INI"),
        ("-", "a=1\nError: not found", "!2: expected NAME=value"),
        ("f.yml", "a:\n  b: [\n@]", "!3: invalid YAML at column 1:"),
        ("f.yml", "a: 'x\n---\nb'", "invalid YAML"),
    ] {
        let records = import_file(text.as_bytes(), arguments).records.concat();
        assert!(records.contains(expected), "{text:.60}: {records:.200}");
    }
}
