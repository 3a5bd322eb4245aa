//! Converts a snapshot of the running etcd in a temporary directory, and compares the result.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hstore_core::auth::TokenKey;
use hstore_core::error::{CodedError, IoContext as _};
use hstore_etcd_snapshot::{Contents, EtcdSnapshot};
use hstore_import::EtcdMember;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::data_dir::DataDirOptions;
use hstore_runtime::scratch::Scratch;
use hstore_storage::disk::Disk as _;
use hstore_storage::os::OsDisk;
use hstore_term::{CommandError, ErrorCode, command_error, output, phrase};
use serde_json::json;

use super::report::Report;
use crate::commands::restore_etcd::{file_error, progress_printer};
use crate::reach::admin_credentials::env_var;
use crate::serve::{Conversion, EtcdData};

/// The part of the pause that does not depend on the data: etcd stops, and the members form a cluster.
const PAUSE_BASE: Duration = Duration::from_millis(1500);
/// The rest of the pause, divided by the time that the rehearsal takes to convert and load the
/// data. A takeover also reads the WAL and compares the data, and a second member loads it.
const PAUSE_FACTOR: f64 = 1.5;
/// The syncs in a row that the members need beyond those of the rehearsal.
const PAUSE_SYNCS: u32 = 100;

const DIR_HINT: &str = "choose another directory with --temp-dir";

pub(super) async fn run(
    etcd: &EtcdMember,
    parent: Option<PathBuf>,
    quota_bytes: Option<u64>,
    report: &mut Report,
) -> Result<(), CommandError> {
    // /tmp is often in memory.
    let parent = parent.unwrap_or(env_var("TMPDIR").as_deref().unwrap_or("/var/tmp").into());
    let dir = Scratch::create(&parent).io_context(parent.display());
    let dir = dir.map_err(|error| error.hint(DIR_HINT))?;
    let file = dir.path().join("etcd.db");
    etcd.download(&file, |bytes| check_space(&parent, bytes))
        .await?;
    let options = DataDirOptions {
        data: Some(dir.path().join("data")),
        name: Some("rehearsal".to_owned()),
        cluster: None,
    };
    let builder = DataDirBuilder::create(&options, "hstore-server migrate", "--check")?;

    let converted = tokio::task::spawn_blocking(move || (convert(&file, &builder), builder)).await;
    let (result, builder) = converted.map_err(|error| command_error!(Internal, "{error}"))?;
    let (contents, warnings, conversion_time) = result?;
    let compared = etcd
        .compare(&builder)
        .await
        .map_err(|error| match error.code {
            ErrorCode::DataCorrupt => {
                error.hint("restart etcd; if this persists, report it as a bug")
            }
            _ => error,
        })?;

    let keys = phrase::count(compared.keys, "key");
    let revision = contents.revision;
    report.pass(
        "rehearsal",
        format!("converted {keys}, equal to etcd's at revision {revision}"),
    );
    report.skip(
        "rehearsal",
        "whether leases and users are the same on all members, and after the conversion",
    );
    for warning in warnings {
        report.warn("rehearsal", warning);
    }
    let size = format!("the data takes {}", output::bytes(compared.stored_bytes));
    if quota_bytes.is_some_and(|quota| compared.stored_bytes > quota) {
        let hint = "raise --quota-backend-bytes, or compact etcd";
        report.fail("limits", format!("{size}, which exceeds the quota"), hint);
    } else {
        report.pass(
            "limits",
            format!("{size}; values, leases and users are within limits"),
        );
    }
    let time = conversion_time + compared.start_time;
    let syncs = PAUSE_SYNCS * sync_time(dir.path()).io_context(parent.display())?;
    let pause = PAUSE_BASE + time.mul_f64(PAUSE_FACTOR) + syncs;
    report.expected_pause_ms = Some(pause.as_millis() as u64);
    report.rehearsal = json!({
        "revision": revision.0,
        "keys": compared.keys,
        "leases": contents.leases,
        "users": contents.users,
        "roles": contents.roles,
        "auth_enabled": contents.is_auth_enabled,
        "snapshot_bytes": contents.len_bytes,
        "duration_ms": time.as_millis() as u64,
    });
    Ok(())
}

/// Returns the shortest of three syncs of a small file in `dir`.
fn sync_time(dir: &Path) -> io::Result<Duration> {
    let mut file = fs::File::create(dir.join("sync"))?;
    (0..3).try_fold(Duration::MAX, |shortest, _| {
        file.write_all(b"\n")?;
        let started_at = Instant::now();
        file.sync_data()?;
        Ok(shortest.min(started_at.elapsed()))
    })
}

/// The disk may be etcd's, so the rehearsal leaves at least half of its free space.
fn check_space(dir: &Path, database_bytes: u64) -> Result<(), CodedError> {
    let shown = dir.display();
    let free = OsDisk.free_bytes(dir).io_context(&shown)?;
    let needed = EtcdData::needed_bytes(database_bytes).saturating_mul(2);
    if free >= needed {
        return Ok(());
    }
    let free = output::bytes(free);
    let needed = output::bytes(needed);
    let message = format!("the rehearsal needs {needed}, but {shown} has {free} free");
    Err(CodedError::new(ErrorCode::DiskFull, message).hint(DIR_HINT))
}

/// Converts and deletes `file`. Returns its contents, warnings about what changes, and the time of
/// the steps that a takeover has too.
fn convert(
    file: &Path,
    builder: &DataDirBuilder,
) -> Result<(Contents, Vec<String>, Duration), CommandError> {
    let disk = builder.disk();
    let mut progress = progress_printer();
    let snapshot = EtcdSnapshot::open(&*disk, file, &mut progress).map_err(file_error)?;
    let key = TokenKey(rand::random());
    let (machine, warnings) = snapshot.machine(key).map_err(file_error)?;
    let started_at = Instant::now();
    let mut conversion = Conversion::start(&builder.data)?;
    snapshot
        .write(&mut conversion.segments, &mut progress)
        .map_err(file_error)?;
    conversion.write_node(machine, builder, None)?;
    let time = started_at.elapsed();
    fs::remove_file(file).io_context(file.display())?;
    Ok((snapshot.contents().clone(), warnings, time))
}
