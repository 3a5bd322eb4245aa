//! Tests for the `Disk` implementation of `OsDisk` and for data directory locking.

use std::io::ErrorKind::{AlreadyExists, NotFound, UnexpectedEof};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::disk::{Disk, OpenMode};
use hstore_storage::os::{LockError, OsDisk};

/// Runs `check` on `MemoryDisk` and `OsDisk`, so that their behavior cannot diverge.
fn on_both_disks(check: impl Fn(&dyn Disk, &Path)) {
    let memory = MemoryDisk::new();
    memory.create_dir_all(Path::new("/top")).unwrap();
    check(&memory, Path::new("/top"));
    let dir = tempfile::tempdir().unwrap();
    check(&OsDisk::new(), dir.path());
}

fn error_kind<T>(result: io::Result<T>) -> io::ErrorKind {
    result.err().expect("an error").kind()
}

#[test]
fn open_honors_mode() {
    on_both_disks(|disk, root| {
        let open = |mode| disk.open(&root.join("a"), mode);
        assert_eq!(error_kind(open(OpenMode::Read)), NotFound);
        assert_eq!(error_kind(open(OpenMode::Write)), NotFound);
        let file = open(OpenMode::CreateNew).unwrap();
        file.write_at(0, b"x").unwrap();
        assert_eq!(error_kind(open(OpenMode::CreateNew)), AlreadyExists);
        assert_eq!(open(OpenMode::Create).unwrap().len().unwrap(), 1);
        open(OpenMode::Read).unwrap().write_at(0, b"y").unwrap_err();
        let no_parent = disk.open(&root.join("missing/a"), OpenMode::Create);
        assert_eq!(error_kind(no_parent), NotFound);
    });
}

#[test]
fn reads_return_written_data_and_zeros_for_holes() {
    on_both_disks(|disk, root| {
        let file = disk.open(&root.join("a"), OpenMode::Create).unwrap();
        assert!(file.is_empty().unwrap());
        file.write_at(1000, b"tail").unwrap();
        let mut bytes = [7; 1010];
        assert_eq!(file.read_at(0, &mut bytes).unwrap(), 1004);
        assert_eq!(bytes[..1004], [&[0; 1000][..], b"tail"].concat());
        assert_eq!(error_kind(file.read_exact_at(0, &mut bytes)), UnexpectedEof);
        assert_eq!(file.read_at(2000, &mut bytes).unwrap(), 0);
        file.set_len(1002).unwrap();
        file.allocate(5000).unwrap();
        file.allocate(100).unwrap();
        assert_eq!(file.len().unwrap(), 5000);
        assert_eq!(file.read_at(1000, &mut bytes[..4]).unwrap(), 4);
        assert_eq!(&bytes[..4], b"ta\0\0");
        file.sync_data().unwrap();
    });
}

#[test]
fn directories_can_be_created_listed_renamed_and_removed() {
    on_both_disks(|disk, root| {
        let deep = root.join("x/y/z");
        disk.create_dir_all(&deep).unwrap();
        disk.create_dir_all(&deep).unwrap();
        for name in ["b", "a", "c"] {
            disk.open(&deep.join(name), OpenMode::Create).unwrap();
        }
        assert_eq!(disk.list(&deep).unwrap(), ["a", "b", "c"]);
        disk.rename(&deep.join("c"), &deep.join("a")).unwrap();
        disk.remove_file(&deep.join("b")).unwrap();
        assert_eq!(disk.list(&deep).unwrap(), ["a"]);
        disk.rename(&root.join("x/y"), &root.join("w")).unwrap();
        assert!(disk.exists(&root.join("w/z/a")).unwrap());
        assert!(!disk.exists(&deep).unwrap());
        disk.sync_dir(root).unwrap();
        disk.remove_dir_all(&root.join("w")).unwrap();
        assert_eq!(disk.list(root).unwrap(), ["x"]);
        for missing in [root.join("w"), root.join("w/z")] {
            assert_eq!(error_kind(disk.list(&missing)), NotFound);
            assert_eq!(error_kind(disk.remove_file(&missing)), NotFound);
        }
        assert!(disk.free_bytes(root).unwrap() > 0);
    });
}

#[test]
fn removed_file_stays_readable_through_open_handle() {
    on_both_disks(|disk, root| {
        let path = root.join("a");
        let file = disk.open(&path, OpenMode::Create).unwrap();
        file.write_at(0, b"x").unwrap();
        disk.remove_file(&path).unwrap();
        let mut byte = [0];
        file.read_exact_at(0, &mut byte).unwrap();
        assert_eq!(&byte, b"x");
    });
}

#[test]
fn data_directory_is_private_and_exclusively_locked() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data/node");
    let disk = OsDisk::new();
    let lock = disk.lock(&dir).unwrap();
    for (path, mode) in [(&dir, 0o700), (&dir.join("LOCK"), 0o600)] {
        assert_eq!(
            fs::metadata(path).unwrap().permissions().mode() & 0o777,
            mode
        );
    }
    let error = disk.lock(&dir).unwrap_err();
    let LockError::DataInUse { pid, .. } = &error else {
        panic!("{error}")
    };
    assert_eq!(*pid, Some(std::process::id()));
    let text = error.to_string();
    assert!(text.contains("in use by process"), "{text}");
    assert!(text.contains(dir.to_str().unwrap()), "{text}");
    drop(lock);
    disk.lock(&dir).unwrap();
}

#[test]
fn directory_creation_error_includes_path() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("file");
    fs::write(&file, b"").unwrap();
    let error = OsDisk::new().lock(&file.join("data")).unwrap_err();
    assert!(matches!(error, LockError::Io { .. }), "{error}");
    assert!(error.to_string().contains("file/data"), "{error}");
}

#[test]
fn uncached_reads_accept_any_range() {
    on_both_disks(|disk, root| {
        let path = root.join("a");
        let data = b"1234567".repeat(1500);
        assert_eq!(error_kind(disk.open_uncached(&path)), NotFound);
        let file = disk.open(&path, OpenMode::Create).unwrap();
        file.write_at(0, &data).unwrap();
        let file = disk.open_uncached(&path).unwrap();
        for (offset, len) in [(0, 4096), (4095, 2), (5, 20_000), (10_501, 1), (20_000, 1)] {
            let mut buffer = vec![0; len];
            let bytes = file.read_at(offset as u64, &mut buffer).unwrap();
            assert!(data.iter().skip(offset).take(len).eq(&buffer[..bytes]));
        }
    });
}
