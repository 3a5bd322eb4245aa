//! Tests the translation through the public API, and the table against the documentation.

use std::fmt::Write as _;
use std::path::Path;

use crate::table::{Flag, Handling, ROWS};
use crate::{Error, Invocation, Start, Translation};

const THREE: &str = "--name b --listen-peer-urls http://0.0.0.0:2 \
    --initial-cluster a=http://a:1,b=http://b:2,a=http://other:1,c=http://[::1]:3";

/// Translates space-separated words. Those that begin with `ETCD_` are variables.
fn translate_as(line: &str, is_member: bool) -> Result<Translation, Error> {
    let words = line.split_whitespace().map(str::to_owned);
    let (variables, arguments): (Vec<_>, Vec<_>) = words.partition(|w| w.starts_with("ETCD_"));
    let variables = variables.iter().map(|word| {
        let (name, value) = word.split_once('=').unwrap();
        (name.to_owned(), value.to_owned())
    });
    match Invocation::parse(&arguments, variables)? {
        Invocation::Run(options) => options.translate(is_member),
        other => panic!("{line}: {other:?}"),
    }
}

fn translate(line: &str) -> Result<Translation, Error> {
    translate_as(line, false)
}

fn with_file(content: impl AsRef<[u8]>, line: &str) -> Result<Translation, Error> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    translate(&format!("--config-file {} {line}", file.path().display()))
}

/// Checks semicolon-separated `key=value` pairs. A key alone must be unset.
#[track_caller]
fn assert_settings(translation: &Translation, expected: &str) {
    for pair in expected.split("; ") {
        let mut parts = pair.splitn(2, '=');
        let key = parts.next().unwrap();
        let settings = translation.settings.iter().filter(|s| s.key == key);
        let values: Vec<&str> = settings.map(|setting| setting.value.as_str()).collect();
        assert_eq!(values, Vec::from_iter(parts.next()), "{key}");
    }
}

#[test]
fn defaults_are_those_of_etcd() {
    let translation = translate("").unwrap();
    assert_settings(
        &translation,
        "name=default; data=default.etcd; listen-client-urls=http://localhost:2379; \
         listen-peer-urls=http://localhost:2380; auto-compaction=off; max-key-bytes=1572864; \
         allowed-hosts=*; quota-bytes=2GiB; heartbeat=100ms; election=500ms; insecure=true; \
         no-mdns=true; snapshot-format=etcd; password-hash=bcrypt; bootstrap-expect; seeds; cluster",
    );
    assert!(translation.settings.iter().all(|s| s.origin.is_none()));
    assert!(translation.warnings.is_empty());
}

#[test]
#[rustfmt::skip]
fn flags_and_variables_become_settings() {
    for (line, expected) in [
        ("-name a --name=b --", "name=b; data=b.etcd"),
        ("--name a --name= --data-dir --odd", "name=default; data=--odd"),
        ("ETCD_NAME=a ETCD_DATA_DIR= --data-dir=d=e", "name=a; data=d=e"),
        ("--client-cert-auth -peer-client-cert-auth=F", "client-cert-auth=true; peer-client-cert-auth=false"),
        ("ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION=1", "peer-skip-client-san-verification=true"),
        ("--experimental-watch-progress-notify-interval=5s", "watch-progress-interval=5s"),
        ("--watch-progress-notify-interval=1ms", "watch-progress-interval=100ms"),
        ("--watch-progress-notify-interval=0", "watch-progress-interval"),
        ("--grpc-keepalive-interval=45s", "keepalive-interval=45s; keepalive-timeout=20s"),
        ("--grpc-keepalive-timeout=5s", "keepalive-interval=120m; keepalive-timeout=5s"),
        ("--grpc-keepalive-interval=2h --grpc-keepalive-timeout=0s", "keepalive-interval=off"),
        ("--heartbeat-interval=250 --election-timeout=5000", "heartbeat=250ms; election=2500ms"),
        ("--election-timeout=500", "election=300ms"),
        ("--heartbeat-interval=1 --election-timeout=5", "heartbeat=10ms; election=50ms"),
        ("--quota-backend-bytes=8589934592", "quota-bytes=8589934592"),
        ("--quota-backend-bytes -1", "quota-bytes=off"),
        ("--max-request-bytes=2048 --max-txn-ops=7", "max-request-bytes=2048; max-key-bytes=2048; max-txn-ops=7"),
        ("--auto-compaction-retention=8", "auto-compaction=8h"),
        ("--auto-compaction-retention=1h30m", "auto-compaction=90m"),
        ("--auto-compaction-mode=revision --auto-compaction-retention=8", "auto-compaction=8 revisions"),
        ("--auto-compaction-mode=revision --auto-compaction-retention=5m", "auto-compaction=off"),
        ("--host-whitelist=a,::1,10.0.0.1,b", "allowed-hosts=a,b"),
        ("--host-whitelist=a,*", "allowed-hosts=*"),
        ("--log-level=fatal --log-format=console", "log-level=error; log-format=text"),
        ("--enable-distributed-tracing --distributed-tracing-sampling-rate=100", "otlp-endpoint=http://localhost:4317; trace-ratio=0.0001"),
        ("--listen-client-urls=http://:1,https://[::1]:2,http://:1 --listen-client-http-urls=http://a:3",
         "listen-client-urls=http://*:1,https://[::1]:2,http://a:3; advertise-client"),
        ("--advertise-client-urls=http://b:1,http://a:1", "advertise-client=b:1"),
        ("--initial-cluster=default=http://a:1", "advertise-peer=a:1; bootstrap-expect; seeds"),
        ("--log-format=json --max-concurrent-streams=3", "log-format=etcd; max-concurrent-streams=3"),
        ("--max-concurrent-streams=0 --auto-tls", "max-concurrent-streams; cert-file"),
        ("--auto-tls --listen-client-urls=https://a:1 --client-cert-auth --trusted-ca-file=c --peer-trusted-ca-file=p",
         "key-file=default.etcd/fixtures/client/key.pem; skip-server-verification=true; trusted-ca-file; client-cert-auth; peer-trusted-ca-file=p"),
        ("--peer-auto-tls --listen-peer-urls=https://a:1 --peer-cert-file=c --peer-trusted-ca-file=p",
         "peer-cert-file=c; peer-trusted-ca-file=p; peer-skip-server-verification"),
        ("--auth-token=jwt,sign-method=RS256,priv-key=k,pub-key=", "jwt-private-key-file=k; jwt-public-key-file; auth-token-lifetime=300s"),
        ("--debug --logger=capnslog --log-output=stderr --next-cluster-version-compatible", "log-level=debug; log-format=text"),
        ("--debug=false --log-level=warn --experimental-backend-bbolt-freelist-type=map", "log-level=warn"),
        ("--listen-client-urls=unix:/a,unixs://0.0.0.0:1 --auto-tls --advertise-client-urls=unix://a:1,https://b:1",
         "listen-client-urls=unix:///a,unixs://0.0.0.0:1; skip-server-verification=true; advertise-client=b:1"),
        ("--initial-cluster=default=http://a:1 --initial-advertise-peer-urls=http://10.0.0.1:1", "advertise-peer=http://a:1"),
        ("--auto-tls=0 --cors=* --auth-token=simple --proxy=off --version=false", "name=default"),
    ] {
        assert_settings(&translate(line).expect(line), expected);
    }
}

#[test]
#[rustfmt::skip]
fn errors_name_the_option_as_it_was_written() {
    for (line, expected) in [
        ("--cert-fil=x", "etcd has no flag --cert-fil; did you mean --cert-file?"),
        ("--data=x", "did you mean --data-dir?"),
        ("--experimental-pre-vote", "did you mean --pre-vote?"),
        ("--name", "--name needs a value"),
        ("--client-cert-auth=", "--client-cert-auth needs a value"),
        ("--client-cert-auth false", "unexpected argument \"false\""),
        ("ETCD_CLIENT_CERT_AUTH=yes", "invalid ETCD_CLIENT_CERT_AUTH \"yes\": use true or false"),
        ("--name=a ETCD_NAME=a", "both --name and ETCD_NAME are set"),
        ("--heartbeat-interval=100ms", "invalid --heartbeat-interval \"100ms\": use a number of milli"),
        ("--heartbeat-interval=201", "at least five times"),
        ("--listen-peer-urls=10.0.0.1:2380", "use http://HOST:PORT"),
        ("--listen-client-urls=http://a:1/path", "use http://HOST:PORT"),
        ("--listen-peer-urls=unix://a:1", "no Unix sockets"),
        ("ETCD_DISCOVERY=a", "ETCD_DISCOVERY is not supported: hstore does not"),
        ("--discovery-srv=a", "have not been resolved"),
        ("--discovery-srv=a --initial-cluster=default=http://a:1", "remove one of them"),
        ("--auto-tls --self-signed-cert-validity=0", "a number of years"),
        ("--auth-token=jwt,priv-key=k", "sign-method=NAME"),
        ("--auth-token=jwt,sign-method=HS256,ttl=5", "ttl=5m"),
        ("--auth-token=jwt,ttl=1s,ttl=2s", "set ttl only once"),
        ("grpc-proxy start", "does not provide etcd grpc-proxy"),
        ("--initial-cluster-state=old", "use new or existing"),
        ("--initial-cluster-state=existing", "names no other member"),
        ("--initial-cluster=a=http://a:1", "no member named default"),
        ("--initial-cluster=http://a:1", "is not NAME=http(s)://HOST:PORT"),
        ("--initial-cluster=default=http://a:1,b=http://a:1", "two members have the URL"),
        ("--initial-cluster=default=https://a:1,b=http://b:1", "need the same scheme"),
        ("--initial-cluster=default=http://a:1,b=https://b:1", "pass --peer-cert-file"),
        ("--initial-advertise-peer-urls=https://a:1", "need the same scheme"),
        ("--initial-cluster=default=http://10.0.0.1:1 --initial-advertise-peer-urls=http://10.0.0.2:1", "make them equal"),
        ("--config-file=/nonexistent/etcd.yml", "cannot use the configuration file /nonexistent"),
    ] {
        let message = translate(line).expect_err(line).to_string();
        assert!(message.contains(expected), "{line}: {message}");
    }
}

#[test]
fn options_without_effect_cause_one_warning() {
    for (line, expected) in [
        ("--snapshot-count=10000", "--snapshot-count is ignored"),
        ("--bcrypt-cost=99", "no such cost"),
        ("--log-package-levels=a=DEBUG", "use --log-level"),
        ("--peer-election-timeout=5", "as in etcd"),
        ("ETCD_SERVICE_HOST=a", "ETCD_SERVICE_HOST is ignored"),
        ("--log-outputs=/var/log/etcd", "--log-outputs is ignored"),
        ("--advertise-client-urls=https://a:1", "has a scheme"),
    ] {
        let warnings = translate(line).unwrap().warnings;
        assert!(matches!(&warnings[..], [one] if one.contains(expected)));
    }
}

#[test]
fn security_flag_is_honored_or_refused() {
    for flag in Flag::all() {
        let words = ["cert", "key", "tls", "auth", "crl", "-ca", "cipher", "cors"];
        let looks_like_security = words.iter().any(|word| flag.name.contains(word));
        let is_exception =
            flag.name == "snapshot-catchup-entries" || flag.name.starts_with("discovery-");
        assert!(flag.row.is_security || !looks_like_security || is_exception);
        if !flag.row.is_security {
            continue;
        }
        let text = match (flag.placeholder, flag.row.handling) {
            (None, Handling::RefusedUnless("true")) => "false",
            (None, _) => "true",
            (Some("SECONDS" | "YEARS"), Handling::Translated) => "77",
            (Some("N"), _) => "7",
            (Some("TYPE"), _) => "jwt,sign-method=HS256",
            (Some(_), _) => "s3cret",
        };
        let argument = format!("--{}={text}", flag.name);
        match translate(&argument) {
            // `flags_and_variables_become_settings` covers the flags whose value is not copied.
            Ok(_) if flag.row.flags.starts_with("auto-tls") || flag.name == "auth-token" => {}
            Ok(translation) => {
                let mut settings = translation.settings.iter();
                assert!(settings.any(|s| s.origin.is_some() && s.value.starts_with(text)));
            }
            Err(error @ Error::Refused { .. }) => assert!(!error.to_string().contains("s3cret")),
            Err(error) => panic!("{argument}: {error}"),
        }
        let shadowed = with_file("", &argument);
        assert!(matches!(shadowed, Err(Error::ShadowedByFile { .. })));
    }
}

#[test]
fn new_cluster_expects_all_members() {
    let translation = translate(THREE).unwrap();
    assert_eq!(translation.start, Start::Bootstrap);
    assert_settings(
        &translation,
        "bootstrap-expect=3; seeds=a:1,b:2,[::1]:3; cluster=etcd-cluster; advertise-peer=b:2; \
         join-peers",
    );
}

#[test]
fn existing_cluster_is_joined_through_the_other_members() {
    let translation = translate(&format!("{THREE} ETCD_INITIAL_CLUSTER_STATE=existing")).unwrap();
    assert_eq!(translation.start, Start::Join);
    let expected = "join-peers=true; seeds=a:1,[::1]:3; cluster; bootstrap-expect";
    assert_settings(&translation, expected);
}

#[test]
fn member_resumes_despite_outdated_initial_flags() {
    let outdated = "--initial-cluster=gone=http://a:1 --initial-cluster-state=existing";
    let discovery = Flag::all().filter(|flag| flag.name.starts_with("discovery"));
    let discovery: Vec<String> = discovery.map(|flag| format!("--{}=1", flag.name)).collect();
    for line in [THREE, outdated, &discovery.join(" ")] {
        let translation = translate_as(line, true).unwrap();
        assert_eq!(translation.start, Start::Bootstrap);
        assert_settings(&translation, "cluster");
    }
}

#[test]
fn any_token_gives_a_distinct_valid_cluster_name() {
    let long = "x".repeat(70);
    let tokens = ["a", "a/", "a:", "-a", "ü", &long, &long[1..]];
    let names = tokens.map(|token| {
        let settings = translate(&format!("{THREE} --initial-cluster-token={token}"));
        let mut settings = settings.unwrap().settings.into_iter();
        settings.find(|s| s.key == "cluster").unwrap().value
    });
    for name in &names {
        assert!(name.len() <= 63 && name.starts_with(|c: char| c.is_ascii_alphanumeric()));
        assert_eq!(names.iter().filter(|other| *other == name).count(), 1);
    }
    assert_eq!(names[..2], ["a", "a089bf907b54518f9"]);
}

#[test]
fn file_is_read_in_any_encoding() {
    let yaml = "# comment\nName: a\ndata-dir:\nproxy: 'off'\nauto-compaction-retention: '1'\n\
        watch-progress-notify-interval: 5000000000\ncipher-suites: [A, B]\n\
        client-transport-security: &tls\n  cert-file: c.pem\n  client-cert-auth: yes\n\
        peer-transport-security:\n  cert-file: p.pem\n  <<: *tls\n  allowed-cn:\n    - x\n    - y\n";
    let json = r#"{"name":"a","auto-compaction-retention":"1","cipher-suites":["A","B"],
        "watch-progress-notify-interval":"5s",
        "client-transport-security":{"cert-file":"c.pem","client-cert-auth":true},
        "peer-transport-security":{"cert-file":"p.pem","client-cert-auth":true,"allowed-cn":"x,y"}}"#;
    let marked = format!("\u{feff}{}", yaml.replace('\n', "\r\n"));
    for content in [
        yaml.as_bytes().to_vec(),
        json.replace("    ", "\t").into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into_bytes(),
    ] {
        let translation = with_file(content, "").unwrap();
        assert_settings(
            &translation,
            "data=a.etcd; auto-compaction=1h; watch-progress-interval=5s; cipher-suites=A,B; \
             cert-file=c.pem; client-cert-auth=true; peer-cert-file=p.pem; \
             peer-client-cert-auth=true; peer-cert-allowed-cn=x,y",
        );
        assert!(translation.warnings.is_empty());
    }
}

#[test]
#[rustfmt::skip]
fn file_may_have_any_yaml_that_etcd_reads() {
    for (content, expected) in [
        ("cipher-suites: [\n\"A\", \"B\"\n]", "cipher-suites=A,B"),
        ("name:\ta\ndata-dir: 'b\nc'", "name=a; data=b c"),
        ("name: a\nname: b\ndata-dir: c\ndata-dir:", "data=b.etcd"),
        ("name: a\n---\nname: [", "name=a"),
        ("1: a\nauto-tls: no", "name=default"),
        ("---\n# nothing", "name=default"),
        ("quota-backend-bytes: 8.589934592e+09\nmax-txn-ops: 010", "quota-bytes=8589934592; max-txn-ops=8"),
        ("watch-progress-notify-interval: 5_000_000_000", "watch-progress-interval=5s"),
    ] {
        assert_settings(&with_file(content, "").expect(content), expected);
    }
}

#[test]
fn file_that_nests_or_expands_without_bound_is_an_error() {
    let level = |n: usize| format!("a{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(9));
    let aliases = "a0: &a0 x\n".to_owned() + &(1..8).map(level).collect::<String>();
    let wrap = |n: usize| format!("a{n}: &a{n} [*a{}]\n", n - 1);
    let chain = "a0: &a0 x\n".to_owned() + &(1..40).map(wrap).collect::<String>();
    for (content, expected) in [
        ("- ".repeat(400_000), "nested"),
        (chain, "nested"),
        ("a: &a [*a]".to_owned(), "contains itself"),
        (aliases, "expand"),
    ] {
        let message = with_file(content, "").unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn token_ttl_becomes_an_idle_timeout() {
    assert_settings(
        &translate("--auth-token-ttl=60").unwrap(),
        "auth-token-idle-timeout=60s",
    );
    for line in ["--name=a", "--auth-token-ttl=0"] {
        assert_settings(&translate(line).unwrap(), "auth-token-idle-timeout=300s");
    }
}

#[test]
fn file_replaces_flags_and_variables() {
    let content = "name: a\nother: true\nclient-transport-security:\n  cert-file: c";
    let line = "--name=b ETCD_NAME=c ETCD_CERT_FILE=c --client-cert-auth=false";
    let translation = with_file(content, line).unwrap();
    assert_settings(&translation, "name=a");
    assert_eq!(translation.warnings.len(), 3, "{:?}", translation.warnings);
}

#[test]
#[rustfmt::skip]
fn malformed_file_or_misplaced_security_key_is_an_error() {
    for (content, expected) in [
        ("name: [a", "line 2"),
        ("name=a", "`key: value` entries"),
        ("name: {a: b}", "name must be a value or a list"),
        ("peer-client-cert-auth: true", "write it as client-cert-auth in peer-transport-security"),
        ("client-transport-securty:\n  cert-file: c", "misspelled security option"),
        ("cipher-suite: A", "misspelled security option"),
        ("client-transport-security:\n  allowed-cn: [a]", "allowed-cn is not supported"),
        ("peer-transport-security:\n  auto-tls: maybe", "peer-transport-security.auto-tls in"),
    ] {
        let message = with_file(content, "").expect_err(content).to_string();
        assert!(message.contains(expected), "{content}: {message}");
    }
}

#[test]
fn each_flag_has_one_row() {
    for flag in Flag::all() {
        let count = Flag::all().filter(|other| other.name == flag.name).count();
        assert_eq!(count, 1, "{}", flag.name);
    }
}

#[test]
fn guide_has_the_current_table() {
    let mut table = "| Flags | Handling | Notes |\n| --- | --- | --- |\n".to_owned();
    for row in ROWS {
        let names = row.flags.split(' ').filter_map(|f| f.split('=').next());
        let names: Vec<String> = names.map(|name| format!("`--{name}`")).collect();
        let handling = row.handling.describe();
        writeln!(
            table,
            "| {} | {handling} | {} |",
            names.join(", "),
            row.note
        )
        .unwrap();
    }
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/etcd-command-line.md");
    let guide = std::fs::read_to_string(&path).unwrap();
    let (head, _) = guide.split_once("| Flags |").unwrap();
    let expected = format!("{head}{table}");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, expected).unwrap();
    } else {
        assert!(guide == expected, "run this test with UPDATE_GOLDEN=1");
    }
}

#[test]
fn keys_of_earlier_samples_are_accepted_with_warnings() {
    let content = "peer-transport-security:\n  ca-file: ca.pem\n  peer-client-cert-auth: true";
    let options = with_file(content, "").unwrap();
    assert_settings(&options, "peer-client-cert-auth=true");
    let warnings = options.warnings.join("\n");
    assert!(
        warnings.contains("read as client-cert-auth") && warnings.contains("use trusted-ca-file")
    );
}
