//! Tests of the registry, in temporary directories.

use super::*;

fn record(name: &str, id: u64) -> RunningNode {
    let pid = std::process::id();
    RunningNode {
        name: name.to_owned(),
        pid,
        process_start: process_start(pid).expect("this process is running"),
        client_address: "127.0.0.1:2379".to_owned(),
        peer_address: "127.0.0.1:2380".to_owned(),
        cluster_id: "00000000000000c1".to_owned(),
        cluster_name: "k7f2".to_owned(),
        node_id: id,
        data: PathBuf::from("/tmp/data"),
        version: "0.1.0".to_owned(),
        requires_tls: false,
    }
}

#[test]
fn publishes_and_withdraws_records() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let registry = Registry::at(dir.path().join("below"));
    assert_eq!(registry.running(), vec![]);
    let one = record("n1", 1);
    let two = record("n2", 7);
    registry
        .publish(&two, Details::default())
        .expect("published");
    registry
        .publish(&one, Details::default())
        .expect("published");
    registry
        .publish(&one, Details::default())
        .expect("published again");
    assert_eq!(registry.running(), vec![one.clone(), two.clone()]);
    registry.withdraw(&one).expect("withdrawn");
    registry.withdraw(&one).expect("withdraw is idempotent");
    assert_eq!(registry.known(), vec![two]);
}

#[test]
fn exited_process_is_known_but_not_running() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let registry = Registry::at(dir.path().join("below"));
    let mut exited = record("n1", 1);
    exited.process_start += 1; // Simulate PID reuse.
    registry
        .publish(&exited, Details::default())
        .expect("published");
    assert_eq!(registry.known().len(), 1);
    assert_eq!(registry.running(), vec![]);
}

#[test]
fn withdraw_keeps_record_of_another_process() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let registry = Registry::at(dir.path().join("below"));
    let node = record("n1", 1);
    registry
        .publish(&node, Details::default())
        .expect("published");
    let previous = RunningNode {
        pid: node.pid + 1,
        ..node.clone()
    };
    registry.withdraw(&previous).expect("no error");
    assert_eq!(registry.known(), vec![node]);
}

#[test]
fn failed_publication_leaves_no_temporary_file() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let node = record("n1", 1);
    fs::create_dir(dir.path().join(node.file_name())).expect("created");
    let error = Registry::at(dir.path())
        .publish(&node, Details::default())
        .unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
    assert_eq!(fs::read_dir(&dir).expect("listed").count(), 1);
}

#[test]
fn skips_invalid_files() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let registry = Registry::at(dir.path().join("below"));
    let node = record("n1", 1);
    registry
        .publish(&node, Details::default())
        .expect("published");
    fs::write(registry.dir().join("a.json"), b"{\"name\":").expect("written");
    fs::write(registry.dir().join("b.json"), vec![b' '; 70_000]).expect("written");
    fs::write(registry.dir().join("c.txt"), b"{}").expect("written");
    assert_eq!(registry.known(), vec![node]);
}

#[test]
fn world_writable_directory_is_not_trusted() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("create temp dir");
    let registry = Registry::at(dir.path().join("below"));
    registry
        .publish(&record("n1", 1), Details::default())
        .expect("published");
    fs::set_permissions(registry.dir(), fs::Permissions::from_mode(0o777)).expect("set");
    assert_eq!(registry.known(), vec![]);
    assert!(
        registry
            .publish(&record("n2", 2), Details::default())
            .is_err()
    );
}

#[test]
fn record_of_another_boot_is_known_but_not_running() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let registry = Registry::at(dir.path().join("run"));
    let node = record("n1", 1);
    registry
        .publish(&node, Details::default())
        .expect("published");
    let path = registry.dir().join(node.file_name());
    let text = fs::read_to_string(&path).expect("read");
    fs::write(&path, text.replace(&platform::boot_id(), "earlier")).expect("written");
    assert_eq!(registry.known().len(), 1);
    assert_eq!(registry.running(), vec![]);
}

#[test]
fn earlier_releases_share_the_runtime_directory() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let registry = Registry {
        durable: vec![dir.path().join("home")],
        ..Registry::at(dir.path().join("run"))
    };
    let node = record("n1", 1);
    let exited = RunningNode {
        pid: 0,
        ..node.clone()
    };
    registry
        .publish(&exited, Details::default())
        .expect("published");
    let path = registry.dir().join(node.file_name());
    let text = fs::read(&path).expect("read");
    assert_eq!(serde_json::from_slice(&text).ok(), Some(exited));
    // After a rollback, the node replaces only this copy.
    fs::write(&path, serde_json::to_vec(&node).expect("encoded")).expect("written");
    assert_eq!(registry.known(), vec![node.clone()]);
    registry.withdraw(&node).expect("withdrawn");
    assert_eq!(registry.known(), vec![]);
}

#[test]
fn joining_node_comes_last_until_it_is_ready() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let registry = Registry::at(dir.path().join("registry"));
    let joining = record("a", 2);
    let ready = record("z", 1);
    registry
        .publish(&ready, Details::default())
        .expect("published");
    let details = Details {
        is_joining: true,
        ..Details::default()
    };
    registry.publish(&joining, details).expect("published");
    assert_eq!(registry.running(), [ready.clone(), joining.clone()]);
    registry
        .publish(&joining, Details::default())
        .expect("published");
    assert_eq!(registry.running(), [joining, ready]);
}
