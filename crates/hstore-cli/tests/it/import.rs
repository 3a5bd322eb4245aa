//! Tests `import --dry-run` as a process, without a node.

use std::process::Stdio;

use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

fn dry_run(output: &str) -> Child {
    Command::new(env!("CARGO_BIN_EXE_hstore-cli"))
        .args(["import", "-", "--dry-run", "--output", output])
        .env_clear()
        // Any attempt to connect would fail on this address.
        .env("HSTORE_HOST", "not a host")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

async fn write(child: &mut Child, text: &str) {
    let stdin = child.stdin.as_mut().unwrap();
    stdin.write_all(text.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn dry_run_prints_pairs_and_warnings() {
    let mut child = dry_run("raw");
    write(&mut child, "key;value;revision\r\na;1,5;30\r\n").await;
    let output = child.wait_with_output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(output.stdout, b"{\"key\":\"a\",\"value\":\"1,5\"}\n");
    assert!(
        output
            .stderr
            .starts_with(b"warning: line 2: revisions are not imported")
    );
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn memory_stays_below_the_size_of_a_piped_input() {
    const RECORDS: usize = 3_000;
    const PEAK_KIB_MAX: u64 = 40 * 1024;
    let value = "QUJD".repeat(4 * 1024);
    assert!((RECORDS * value.len()) as u64 > PEAK_KIB_MAX * 1024);
    for (start, record, end) in [
        (
            "",
            "{\"key\":\"KEY\",\"value\":\"VALUE\"}\n",
            "[\"z\",null,\"\",null]",
        ),
        ("{", r#""KEY":"VALUE","#, r#""z":1}"#),
        (
            r#"{"kvs":["#,
            r#"{"key":"KEY","value":"VALUE"},"#,
            r#"{"key":"eg=="}]}"#,
        ),
        ("key,value\n", "KEY,VALUE\n", "z,1"),
        ("", "KEY=VALUE\n", "z=1"),
    ] {
        let mut child = dry_run("json");
        write(&mut child, start).await;
        let (head, tail) = record.split_once("KEY").unwrap();
        let tail = tail.replace("VALUE", &value);
        for number in 0..RECORDS {
            write(&mut child, &format!("{head}{number:04}{tail}")).await;
        }
        // The process is still waiting for the end of its input.
        let status = format!("/proc/{}/status", child.id().unwrap());
        let status = tokio::fs::read_to_string(status).await.unwrap();
        let peak = status.split("VmHWM:").nth(1).unwrap();
        let peak_kib: u64 = peak.split_whitespace().next().unwrap().parse().unwrap();
        assert!(peak_kib < PEAK_KIB_MAX, "{record}: {peak_kib} KiB");
        write(&mut child, end).await;
        let output = child.wait_with_output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["stored"], RECORDS + 1, "{record}");
    }
}
