//! Command-line tests that need no running node: exit codes, output streams, text and JSON errors,
//! and setting precedence.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use hstore_client::rustls::{ServerConfig, ServerConnection, StreamOwned};

struct Shell {
    dir: tempfile::TempDir,
}

impl Shell {
    fn new() -> Shell {
        Shell {
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn run(&self, line: &str) -> Output {
        self.run_with(line, &[])
    }

    fn run_with(&self, line: &str, variables: &[(&str, &str)]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_hstore-server"))
            .args(line.split_whitespace())
            .current_dir(self.path())
            .env_clear()
            .env("HSTORE_NO_MDNS", "true")
            .env("HSTORE_RUNTIME_DIR", self.path().join("runtime"))
            .envs(variables.iter().copied())
            .output()
            .unwrap()
    }
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

#[test]
#[cfg(target_os = "linux")]
fn output_that_cannot_be_written_is_a_failure() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hstore-server"));
    command.args(["config", "print"]).env_clear();
    command.stdout(std::fs::File::create("/dev/full").unwrap());
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("cannot write to standard output"));
}

#[test]
fn file_in_place_of_a_directory_is_named_as_the_cause() {
    let shell = Shell::new();
    std::fs::write(shell.path().join("file"), "text").unwrap();
    for (line, cause) in [
        ("migrate --check file", "neither a snapshot"),
        ("config check --data file", "kept settings are left out"),
    ] {
        let message = stderr(&shell.run(line));
        assert!(message.contains(cause), "{line}: {message}");
    }
}

#[test]
fn failures_set_exit_and_error_codes_and_leave_stdout_empty() {
    let shell = Shell::new();
    std::fs::write(shell.path().join("bad.toml"), "cache_bytes = 1").unwrap();
    for (line, exit, code) in [
        ("strat", 2, "invalid_argument"),
        ("stop", 2, "invalid_argument"),
        ("start --cache-bytes lots", 2, "invalid_config"),
        ("start --config bad.toml", 2, "invalid_config"),
        ("start --config absent.toml", 2, "invalid_config"),
        (
            "start --listen 0.0.0.0 --bootstrap-expect 3 --seeds 127.0.0.1:1",
            2,
            "invalid_config",
        ),
        ("start --listen 127.0.0.1:x", 2, "invalid_config"),
        ("start --name a/b", 2, "invalid_config"),
        ("config check --heartbeat 1", 2, "invalid_config"),
        ("list", 3, "node_not_found"),
        ("status", 3, "node_not_found"),
        ("status n1", 3, "node_not_found"),
        ("stop n1", 3, "node_not_found"),
        ("kill n1", 3, "node_not_found"),
        ("restart n1", 3, "node_not_found"),
        ("remove n1 --yes", 3, "node_not_found"),
        ("join --wait=0", 3, "node_not_found"),
        ("join hstjoin1.secret", 2, "invalid_argument"),
        ("logs n1", 3, "node_not_found"),
        ("restart --all", 3, "node_not_found"),
        ("list --context absent", 2, "invalid_argument"),
        ("join no host", 2, "invalid_argument"),
        ("join --wait=0 127.0.0.1:1", 5, "unreachable"),
        ("join --wait=0 --seeds 127.0.0.1:1", 5, "unreachable"),
        ("join --wait=0 http://127.0.0.1:1", 5, "unreachable"),
        ("stop -h 127.0.0.1:1", 5, "unreachable"),
        ("list --host 127.0.0.1:1", 5, "unreachable"),
        ("stop 127.0.0.1:1", 5, "unreachable"),
    ] {
        let output = shell.run(line);
        assert_eq!(
            output.status.code(),
            Some(exit),
            "{line}: {}",
            stderr(&output)
        );
        let prefix = format!("error[{code}]: ");
        assert!(
            stderr(&output).starts_with(&prefix),
            "{line}: {}",
            stderr(&output)
        );
        assert_eq!(stdout(&output), "", "{line}");

        let output = shell.run(&format!("--output json {line}"));
        assert_eq!(output.status.code(), Some(exit), "{line}");
        let error: serde_json::Value = serde_json::from_str(&stderr(&output)).expect(line);
        assert_eq!(error["error"]["code"], code, "{line}");
        assert_eq!(error["error"]["exit"], exit, "{line}");
        assert!(error["error"]["message"].is_string(), "{line}");
    }
    let data_dir = shell.path().join("hstore-data");
    assert!(
        !data_dir.join("n1/identity").exists(),
        "no cluster was created"
    );
}

#[test]
fn unwritable_data_directory_is_reported_as_unusable() {
    let shell = Shell::new();
    let output = shell.run("start --data /proc/hstore --listen 127.0.0.1:0");
    let text = stderr(&output);
    assert!(text.starts_with("error[data_unusable]: "), "{text}");
    std::fs::write(shell.path().join("file"), "").unwrap();
    let output = shell.run("start --data file --listen 127.0.0.1:0");
    assert!(!output.status.success());
    assert!(
        stderr(&output).starts_with("error[data_unusable]: "),
        "{}",
        stderr(&output)
    );
}

#[test]
fn config_print_shows_precedence_and_origin() {
    let shell = Shell::new();
    std::fs::write(
        shell.path().join("hstore.toml"),
        "cluster = \"file\"\nname = \"file\"\nseeds = [\"a:1\"]\n",
    )
    .unwrap();
    let variables = [("HSTORE_CLUSTER", "variable"), ("HSTORE_NAME", "variable")];
    // The default cache size depends on the host's memory, so pin `--memory-bytes`.
    let line =
        "config print --origin --output json --config hstore.toml --name flag --memory-bytes 2GiB";
    let output = shell.run_with(line, &variables);
    let settings: serde_json::Value = serde_json::from_str(&stdout(&output)).unwrap();
    for (key, value, origin) in [
        ("name", "flag", "flag"),
        ("cluster", "variable", "environment HSTORE_CLUSTER"),
        ("cache-bytes", "64MiB", "default"),
    ] {
        assert_eq!(settings[key]["value"], value);
        assert_eq!(settings[key]["origin"], origin);
    }
    assert_eq!(settings["seeds"]["origin"], "file hstore.toml");
    assert!(
        shell
            .run("config check --config hstore.toml")
            .status
            .success()
    );
    let line = "config print --config hstore.toml";
    let printed = stdout(&shell.run(line));
    std::fs::write(shell.path().join("again.toml"), &printed).unwrap();
    let again = stdout(&shell.run("config print --config again.toml"));
    assert_eq!(printed, again, "the output is a valid settings file");
}

#[test]
fn completions_and_man_pages_are_generated() {
    let shell = Shell::new();
    for name in ["bash", "zsh", "fish"] {
        let output = shell.run(&format!("completion {name}"));
        assert!(output.status.success());
        assert!(stdout(&output).contains("snapshot-log-bytes"), "{name}");
    }
    assert!(stdout(&shell.run("man")).contains(".TH hstore-server"));
    assert!(shell.run("man pages").status.success());
    assert!(shell.path().join("pages/hstore-server-join.1").exists());
}

/// Starts an HTTP/1.1 server that answers everything with status 403.
fn refusing_server<S: Read + Write>(wrap: impl Fn(TcpStream) -> S + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(wrap) {
            let response =
                b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
            let _closed = stream
                .read_exact(&mut [0])
                .and_then(|()| stream.write_all(response))
                .and_then(|()| stream.read_to_end(&mut Vec::new()));
        }
    });
    address
}

#[test]
fn s3_may_have_a_self_signed_ca_certificate() {
    let shell = Shell::new();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    std::fs::write(shell.path().join("s3.pem"), certificate.pem()).unwrap();
    let key = key.serialize_der().try_into().unwrap();
    let config = ServerConfig::builder().with_no_client_auth();
    let config = Arc::new(
        config
            .with_single_cert(vec![certificate.into()], key)
            .unwrap(),
    );
    let address = refusing_server(move |stream| {
        StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), stream)
    });
    let variables = [
        ("AWS_ENDPOINT_URL", &*format!("https://{address}")),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("SSL_CERT_FILE", "s3.pem"),
    ];
    let error = stderr(&shell.run_with("backup list s3://bucket/p", &variables));
    assert!(error.contains("403 Forbidden"), "{error}");
}

#[test]
fn proxy_without_http2_is_named_as_the_cause() {
    let address = refusing_server(|stream| stream);
    let error = stderr(&Shell::new().run(&format!("list --host {address}")));
    assert!(error.contains("the response is not HTTP/2"), "{error}");
}
