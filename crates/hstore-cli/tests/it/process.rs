//! Tests the binary's stdout, stderr and exit codes, against a scripted node or no node at all.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Stdio;

use hstore_client::ErrorCode;
use hstore_fake_node::FakeNode;
use hstore_fake_node::Step::{self, Hang, Reject, Succeed};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// A scripted node and a working directory for the binary.
struct Cli {
    node: FakeNode,
    dir: TempDir,
}

#[derive(Debug)]
struct Output {
    stdout: String,
    stderr: String,
}

impl Cli {
    fn new(steps: &[Step]) -> Cli {
        Cli {
            node: FakeNode::start(steps),
            dir: TempDir::new().unwrap(),
        }
    }

    /// Runs the binary with `input` on stdin, and asserts its exit code.
    async fn pipe(&self, input: &str, arguments: &str, exit: i32) -> Output {
        let mut child = Command::new(env!("CARGO_BIN_EXE_hstore-cli"))
            .args(
                arguments
                    .split_whitespace()
                    .map(|word| word.replace("''", "")),
            )
            .current_dir(&self.dir)
            .env_clear()
            .env("HSTORE_HOST", &self.node.address)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stdin = child.stdin.as_mut().unwrap();
        // The process may close stdin before reading all of it.
        let _ignored = stdin.write_all(input.as_bytes()).await;
        let output = child.wait_with_output().await.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let stdout = text(output.stdout);
        let stderr = text(output.stderr);
        assert_eq!(output.status.code(), Some(exit), "{arguments}: {stderr}");
        Output { stdout, stderr }
    }

    async fn run(&self, arguments: &str, exit: i32) -> Output {
        self.pipe("", arguments, exit).await
    }

    fn store(&self, key: &'static str) {
        let mut state = self.node.state();
        let pair = state.stored.get_or_insert_default();
        pair.key = key.into();
        pair.value = "v".into();
    }

    /// Returns the comma-separated keys of each successful write.
    fn written(&self) -> Vec<String> {
        let written = &self.node.state().written;
        written.iter().map(|keys| keys.join(",")).collect()
    }
}

impl Output {
    /// Parses the JSON error on stderr.
    fn error(&self) -> Value {
        serde_json::from_str::<Value>(&self.stderr).unwrap()["error"].take()
    }
}

/// Returns JSON Lines for comma-separated keys.
fn lines(keys: &str) -> String {
    let line = |key| format!("{{\"key\":\"{key}\",\"value\":\"v\"}}\n");
    keys.split(',').map(line).collect()
}

#[tokio::test]
async fn usage_error_exits_with_2_and_empty_stdout() {
    let cli = Cli::new(&[]);
    for arguments in [
        "nonsense",
        "get",
        "get ''",
        "set k",
        "get k --base64 --timeout x",
        "get * --base64",
        "get k -h not:an:address",
        "cas k v",
    ] {
        let output = cli.run(arguments, 2).await;
        assert_eq!(output.stdout, "");
        assert!(output.stderr.starts_with("error["), "{output:?}");
        let output = cli.run(&format!("{arguments} --output json"), 2).await;
        assert_eq!(output.error()["exit"], 2);
    }
}

#[tokio::test]
async fn unreachable_cluster_exits_with_5() {
    let output = Cli::new(&[]).run("-h 127.0.0.1:1 get k", 5).await;
    let expected = "error[unreachable]: cannot reach any node at 127.0.0.1:1 (";
    assert!(output.stderr.starts_with(expected), "{output:?}");
}

#[tokio::test]
async fn results_go_to_stdout_and_errors_set_exit_code() {
    let cli = Cli::new(&[]);
    let output = cli.run("set k v", 0).await;
    assert_eq!([output.stdout, output.stderr], ["OK  rev 2\n", ""]);
    let output = cli.run("get k", 3).await;
    assert_eq!(output.stderr, "error[key_not_found]: key k not found\n");
    for (code, exit) in [
        (ErrorCode::KeyTooLarge, 2),
        (ErrorCode::Conflict, 4),
        (ErrorCode::Internal, 7),
        (ErrorCode::Unsupported, 1),
    ] {
        let output = Cli::new(&[Reject(code)]).run("set k v -o json", exit).await;
        assert_eq!(output.error()["exit"], exit, "{code}");
    }
}

#[tokio::test]
async fn timeout_exits_with_7() {
    let cli = Cli::new(&[Hang]);
    let output = cli.run("set k v --timeout 300ms -o json", 7).await;
    assert_eq!(output.error()["code"], "outcome_unknown");
}

#[tokio::test]
async fn set_reads_value_from_stdin_unless_script_does() {
    let cli = Cli::new(&[]);
    cli.pipe("from the pipe", "set k -", 0).await;
    cli.pipe("set a -\n", "", 2).await;
    assert_eq!(cli.written(), ["k"]);
}

#[tokio::test]
async fn script_stops_at_first_failure() {
    let script = "# a comment\n\nset a 1\nget a\nset 'b c' 2\n";
    let cli = Cli::new(&[]);
    let Output { stdout, stderr } = cli.pipe(script, "", 3).await;
    assert_eq!(stdout, "OK  rev 2\n");
    assert_eq!(stderr, "line 4: error[key_not_found]: key a not found\n");
    let output = cli.pipe(script, "--keep-going", 3).await;
    assert_eq!(output.stdout, "OK  rev 3\nOK  rev 4\n");
    assert_eq!(cli.written(), ["a", "a", "b c"]);
    cli.pipe("set a 1\nexit\nnonsense\n", "", 0).await;
}

#[tokio::test]
async fn import_stores_all_pairs_in_batches() {
    let cli = Cli::new(&[]);
    let keys: Vec<String> = (0..300).map(|number| format!("k{number:03}")).collect();
    let input = lines(&keys.join(","));
    let output = cli.pipe(&input, "import - -o json", 0).await;
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(report["stored"], 300);
    assert_eq!(report["resume_line"], Value::Null);
    let mut written = cli.node.state().written.clone();
    written.sort();
    assert_eq!(written, keys.chunks(128).collect::<Vec<_>>());
}

#[tokio::test]
async fn import_preserves_order_of_duplicate_keys() {
    let cli = Cli::new(&[]);
    cli.pipe(&lines("a,b,a,a,c"), "import -", 0).await;
    assert_eq!(cli.written(), ["a,b", "a", "a,c"]);
}

#[tokio::test]
async fn import_splits_oversized_batch() {
    let cli = Cli::new(&[Reject(ErrorCode::RequestTooLarge); 2]);
    cli.pipe(&lines("a,b,c,d"), "import -", 0).await;
    assert_eq!(cli.written(), ["a", "b", "c,d"]);
}

#[tokio::test]
async fn import_stops_at_invalid_line_after_storing_earlier_lines() {
    let input = format!("{}nonsense\n{}", lines("a,b"), lines("c"));
    let cli = Cli::new(&[]);
    let details = &cli.pipe(&input, "import - -o json", 8).await.error()["details"];
    assert_eq!(details["stored"], 2);
    assert_eq!(details["failed"], 1);
    assert_eq!(details["resume_line"], 3);
    let failure = details["first_failure"].as_str().unwrap();
    assert!(failure.starts_with("line 3: "), "{failure}");
    let output = cli.pipe(&input, "import - -o json --skip-failed", 8).await;
    assert_eq!(output.error()["details"]["stored"], 3);
    assert_eq!(output.error()["details"]["resume_line"], Value::Null);
    cli.pipe(&input, "import - --from-line 4", 0).await;
    assert_eq!(cli.written(), ["a,b", "a,b", "c", "c"]);
}

#[tokio::test]
async fn import_reports_line_of_rejected_pair() {
    // A pair is tried with and without the comparison of its lease.
    let too_large = Reject(ErrorCode::RequestTooLarge);
    let cli = Cli::new(&[Succeed, too_large, too_large]);
    let import = "import - --batch 1 --in-flight 1";
    let stderr = cli.pipe(&lines("a,b,c"), import, 8).await.stderr;
    let summary = "error[partial]: 1 pair stored, 1 failed in ";
    assert!(stderr.starts_with(summary), "{stderr}");
    assert!(stderr.contains("line 2: "), "{stderr}");
    assert!(stderr.ends_with("--from-line 2\n"), "{stderr}");
    assert_eq!(cli.written(), ["a"]);
}

#[tokio::test]
async fn import_that_stores_nothing_exits_with_first_error() {
    let cli = Cli::new(&[Reject(ErrorCode::NoQuorum); 200]);
    cli.pipe(&lines("a"), "import - --timeout 500ms", 5).await;
    cli.pipe("nonsense\n", "import -", 2).await;
    cli.run("import nonexistent", 1).await;
    assert!(cli.written().is_empty());
}

#[tokio::test]
async fn failed_export_preserves_existing_file() {
    let cli = Cli::new(&[]);
    let file = cli.dir.path().join("all");
    fs::write(&file, "former").unwrap();
    cli.run("export --file all -h 127.0.0.1:1", 5).await;
    assert_eq!(fs::read_to_string(&file).unwrap(), "former");
    cli.store("k");
    cli.run("export --file all", 0).await;
    assert_eq!(fs::read_to_string(&file).unwrap(), lines("k"));
    assert_eq!(fs::read_dir(&cli.dir).unwrap().count(), 1);
}

#[tokio::test]
async fn snapshot_save_rejects_non_regular_file() {
    let output = Cli::new(&[]).run("snapshot save --force .", 1).await;
    assert!(output.stderr.contains("not a regular file"), "{output:?}");
}

#[tokio::test]
async fn bench_rejects_prefix_in_use() {
    let cli = Cli::new(&[]);
    cli.store("app/k");
    let bench = "bench --prefix app/ --ops 1 --reads 0";
    cli.run(bench, 4).await;
    assert!(cli.written().is_empty(), "nothing was written or deleted");
    cli.run(&format!("{bench} --keep"), 0).await;
    assert_eq!(cli.written().len(), 1);
}

#[tokio::test]
async fn help_completion_and_manual_need_no_cluster() {
    let cli = Cli::new(&[]);
    for (arguments, word) in [
        ("--help", "Exit codes"),
        ("help set", "--file"),
        ("--version", env!("CARGO_PKG_VERSION")),
        ("completion bash", "hstore-cli"),
        ("completion zsh", "#compdef hstore-cli"),
        ("man", ".TH"),
        ("man --dir .", "man pages"),
    ] {
        let output = cli.run(&format!("-h not:an:address {arguments}"), 0).await;
        assert!(output.stdout.contains(word), "{arguments}");
        assert_eq!(output.stderr, "");
    }
    assert!(cli.dir.path().join("hstore-cli-set.1").exists());
}

#[tokio::test]
async fn leftover_temporary_file_is_not_reused() {
    for link in [fs::hard_link, symlink] {
        let cli = Cli::new(&[]);
        let path = |name| cli.dir.path().join(name);
        for (name, mode) in [("all", 0o600), ("other", 0o666)] {
            fs::write(path(name), "former").unwrap();
            fs::set_permissions(path(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        link(path("other"), path("all.part")).unwrap();
        cli.run("export --file all --allow-empty", 0).await;
        let mode = fs::metadata(path("all")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_to_string(path("other")).unwrap(), "former");
    }
}

#[tokio::test]
async fn hash_authenticates_and_compares_every_pair_of_members() {
    let cli = Cli::new(&[]);
    let two = FakeNode::start(&[]);
    let three = FakeNode::start(&[]);
    for (node, compacted) in [(&cli.node, 1), (&two, 5), (&three, 5)] {
        cli.node.state().members.push(node.address.clone());
        node.state().hash.compact_revision = compacted;
        node.state().auth_enabled = true;
    }
    cli.run("hash --user root:secret", 0).await;
    three.state().hash.hash = 1;
    let output = cli.run("hash --user root:secret --json", 1).await;
    assert_eq!(output.error()["code"], "data_corrupt");
    // Like an earlier release, the fake ignores the IDs in a request, so only the sender can notice.
    three.state().cluster_id = 7;
    cli.run("hash --user root:secret", 8).await;
}

#[tokio::test]
async fn oversized_input_is_reported() {
    let padding = "#".repeat(65 << 20);
    for (start, arguments, exit) in [
        ("then set a 1\n", "txn", 2),
        (&lines("a"), "import -", 8),
        ("", "--keep-going", 1),
    ] {
        let cli = Cli::new(&[]);
        let input = format!("{start}{padding}");
        let stderr = cli.pipe(&input, arguments, exit).await.stderr;
        assert!(stderr.contains("exceeds the 64 MiB limit"), "{stderr}");
    }
}

#[tokio::test]
async fn errors_name_the_flag_that_helps() {
    let cli = Cli::new(&[Reject(ErrorCode::NoQuorum); 200]);
    for (command, helps) in [("get k", true), ("del k", false)] {
        let output = cli.run(&format!("{command} --timeout 1s"), 5).await;
        assert_eq!(output.stderr.contains("--serializable"), helps, "{command}");
    }
    cli.node.state().auth_enabled = true;
    assert!(cli.run("get k", 6).await.stderr.contains("pass --user"));
}

#[tokio::test]
async fn json_error_of_a_script_has_its_line() {
    let output = Cli::new(&[]).pipe("\nset 'a\n", "--json", 2).await;
    assert_eq!(output.error()["line"], 2);
}

#[tokio::test]
async fn export_format_ignores_the_name_and_a_refusal_keeps_the_file() {
    let cli = Cli::new(&[]);
    cli.store("app/k");
    let read = || fs::read_to_string(cli.dir.path().join("out.json")).unwrap();
    let output = cli.run("export --file out.json", 0).await;
    assert!(output.stderr.contains("--format json"), "{output:?}");
    let output = cli
        .run("export app/k --strip-prefix --file out.json", 2)
        .await;
    assert!(output.stderr.contains("the key app/k"), "{output:?}");
    assert_eq!(read(), lines("app/k"));
    let output = cli.run("export app/ --strip-prefix --format env", 0).await;
    cli.pipe(&output.stdout, "import - --prefix new/", 0).await;
    assert_eq!(cli.written(), ["new/k"]);
}

#[tokio::test]
async fn import_resumes_at_the_start_of_a_malformed_record() {
    let cli = Cli::new(&[]);
    let input = "[{\"key\":\"a\",\"value\":1}]\n[{\"key\":\"b\",\n\"value\":x}]";
    let error = cli.pipe(input, "import - --json", 8).await.error();
    assert_eq!(error["details"]["resume_line"], 2);
}

#[tokio::test]
async fn deepest_toml_is_an_error() {
    let name = "a.".repeat(78) + "a = ";
    let input = format!(
        "{}{name}1{}",
        format!("{name}{{").repeat(79),
        "}".repeat(79)
    );
    let output = Cli::new(&[])
        .pipe(&input, "import - --format toml", 2)
        .await;
    assert!(output.stderr.contains("64 levels"), "{output:?}");
}
