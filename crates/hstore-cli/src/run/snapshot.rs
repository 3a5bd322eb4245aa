//! `snapshot`: saves and inspects snapshot files.
//!
//! Invariant: the destination is replaced only after the snapshot is fully verified and synced, so
//! an aborted save leaves the old file intact. Destinations that cannot be replaced atomically are
//! rejected.

use std::io;
use std::path::Path;

use hstore_client::{Cause, SnapshotOptions};
use hstore_core::auth::{PasswordHash, ROOT_USER};
use hstore_core::error::ErrorCode;
use hstore_encryption::Identities;
use hstore_etcd_snapshot::{EtcdSnapshot, Export, password};
use hstore_storage::backup::{Backup, BackupSource as _};
use hstore_storage::disk::{Disk as _, OpenMode};
use hstore_storage::os::OsDisk;
use hstore_storage::snapshot::SnapshotReader;
use hstore_storage::store;
use ring::digest::{self, SHA256};

use crate::args::{Format, Snapshot, SnapshotFormat};
use crate::atomic_file::AtomicFile;
use crate::failure::Failure;
use crate::input::blocking;
use crate::report::{BackupContents, BackupReport, Data, SaveReport};
use crate::run::Context;
use crate::run::auth::new_password;
use crate::run::progress::Progress;

/// Owner-only, because a snapshot exposes all of the cluster's data.
const MODE: u32 = 0o600;

/// The write size when converting a snapshot.
const CHUNK_BYTES: usize = 1 << 20;

/// The changes to authentication in a file for etcd.
struct EtcdAuth {
    root_password: Option<PasswordHash>,
    is_disabled: bool,
}

pub(super) async fn run(context: &Context, command: &Snapshot) -> Result<Data, Failure> {
    match command {
        Snapshot::Save {
            file,
            force,
            format,
            set_root_password,
            disable_auth,
            plaintext,
            serializable,
        } => {
            let is_etcd = *format == SnapshotFormat::Etcd;
            if !is_etcd && (*set_root_password || *disable_auth) {
                let message = "--set-root-password and --disable-auth require --format etcd";
                return Err(Failure::usage(message));
            }
            let options = SnapshotOptions {
                serializable: *serializable,
                plaintext: *plaintext,
            };
            let output = create(file, *force)?;
            let report = if is_etcd {
                let auth = EtcdAuth::read(context, *set_root_password, *disable_auth).await?;
                save_for_etcd(context, file, output, options, auth).await?
            } else {
                save(context, file, output, options).await?
            };
            Ok(Data::SnapshotSaved(report))
        }
        Snapshot::Restore { .. } => Err(Failure::usage(
            "to restore a snapshot, run `hstore-server restore FILE` on the new cluster's first \
             host",
        )),
        Snapshot::Status { file, identity } => {
            let file = file.clone();
            let shows_progress = context.progress;
            let identities = Identities::read(identity)?;
            let report = blocking(move || report(&file, &identities, shows_progress)).await?;
            Ok(Data::SnapshotStatus(Box::new(report)))
        }
    }
}

fn create(file: &Path, force: bool) -> Result<AtomicFile, Failure> {
    let exists = file
        .try_exists()
        .map_err(|error| Failure::file(file, error))?;
    let reject = |kind, message: &str| Err(Failure::file(file, io::Error::new(kind, message)));
    if exists && !file.is_file() {
        let message = "not a regular file; the snapshot must be read back for verification";
        return reject(io::ErrorKind::InvalidInput, message);
    }
    if exists && !force {
        let message = "already exists; use --force to overwrite it";
        return reject(io::ErrorKind::AlreadyExists, message);
    }
    let output = AtomicFile::create(file, MODE)?;
    if !output.is_atomic() {
        let message = "the parent directory is not writable";
        return reject(io::ErrorKind::PermissionDenied, message);
    }
    Ok(output)
}

/// Requests a snapshot. If no node is known to be current, the error names the way to get older data.
async fn start(
    context: &Context,
    options: SnapshotOptions,
) -> Result<hstore_client::Snapshot, Failure> {
    context.client.snapshot(options).await.map_err(|error| {
        let failure = Failure::from(error);
        let cause = match failure.code() {
            _ if options.serializable => return failure,
            // A node that names itself as the cause refuses a serializable snapshot too.
            ErrorCode::NoQuorum if !failure.has_cause(Cause::Specific) => "no quorum",
            ErrorCode::Timeout => "no response in time",
            _ => return failure,
        };
        let message = format!(
            "cannot confirm that a node has every acknowledged write: {cause}. Pass all members \
             with --host, or use --serializable to save possibly stale data"
        );
        Failure::with_code(failure.code(), message)
    })
}

/// Downloads a snapshot in hstore's format. Only an encrypted one is verified, by its checksum.
async fn download(
    context: &Context,
    mut snapshot: hstore_client::Snapshot,
    file: &Path,
    output: &mut AtomicFile,
) -> Result<(SaveReport, Progress), Failure> {
    let is_encrypted = snapshot.is_encrypted();
    let len = snapshot.remaining_bytes;
    let mut hasher = digest::Context::new(&SHA256);
    let mut checksum = None;
    let progress = Progress::bytes(context.progress, Some(snapshot.remaining_bytes));
    progress.set_message(format!("from {}", snapshot.address));
    while let Some(chunk) = snapshot.next().await? {
        if is_encrypted && output.written == len {
            checksum = Some(chunk);
            continue;
        }
        if is_encrypted {
            hasher.update(&chunk);
        }
        output.write(&chunk)?;
        progress.set_position(output.written);
    }
    if is_encrypted && checksum.as_deref() != Some(hasher.finish().as_ref()) {
        let message = "the snapshot was damaged in transit; save it again";
        return Err(Failure::with_code(ErrorCode::DataCorrupt, message));
    }
    progress.set_message("verifying".to_owned());
    let report = SaveReport {
        file: file.to_owned(),
        bytes: output.written,
        revision: snapshot.revision.0,
        applied: snapshot.applied.0,
        node: snapshot.address.to_string(),
        is_encrypted,
        etcd_warnings: None,
    };
    Ok((report, progress))
}

fn open(file: &Path) -> Result<SnapshotReader, Failure> {
    let backup = Backup::open(&OsDisk::new(), file).map_err(Failure::from_backup)?;
    backup.read().map_err(Failure::from_backup)
}

async fn save(
    context: &Context,
    file: &Path,
    mut output: AtomicFile,
    options: SnapshotOptions,
) -> Result<SaveReport, Failure> {
    let snapshot = start(context, options).await?;
    let (report, _progress) = download(context, snapshot, file, &mut output).await?;
    blocking(move || {
        if !report.is_encrypted {
            open(&output.path)?.verify().map_err(Failure::from_backup)?;
        }
        output.finish()
    })
    .await?;
    Ok(report)
}

/// Converts on the client, which works with any server version and can report what is lost.
async fn save_for_etcd(
    context: &Context,
    file: &Path,
    mut output: AtomicFile,
    options: SnapshotOptions,
    auth: EtcdAuth,
) -> Result<SaveReport, Failure> {
    let snapshot = start(context, options).await?;
    if snapshot.is_encrypted() {
        return Err(Failure::usage(
            "backup-recipients is set, but a file for etcd is not encrypted; add --plaintext to \
             accept that",
        ));
    }
    // This file is never finished, so it is removed when it is dropped.
    let mut native = create(&output.path.with_added_extension("hstore"), false)?;
    let (mut report, progress) = download(context, snapshot, file, &mut native).await?;
    let shows_progress = context.progress;
    let (bytes, warnings) = blocking(move || {
        let mut export = Export::new(open(&native.path)?).map_err(Failure::from_backup)?;
        auth.apply(&mut export)?;
        let warnings = export.warnings();
        let mut stream = export.into_stream().map_err(Failure::from_backup)?;
        drop(progress);
        let progress = Progress::bytes(shows_progress, Some(stream.remaining_bytes()));
        progress.set_message("converting".to_owned());
        while let Some(chunk) = stream.next(CHUNK_BYTES).map_err(Failure::from_backup)? {
            output.write(&chunk)?;
            progress.set_position(output.written);
        }
        output.write(&stream.trailer().expect("the stream has ended"))?;
        drop((stream, native));
        progress.set_message("verifying".to_owned());
        open_etcd(&output.path, &progress)?;
        let bytes = output.written;
        output.finish()?;
        Ok((bytes, warnings))
    })
    .await?;
    if context.view.format != Format::Json {
        for warning in &warnings {
            hstore_term::output::eprint_line(format_args!("warning: {warning}"));
        }
    }
    report.bytes = bytes;
    report.etcd_warnings = Some(warnings);
    Ok(report)
}

impl EtcdAuth {
    async fn read(
        context: &Context,
        sets_root_password: bool,
        is_disabled: bool,
    ) -> Result<EtcdAuth, Failure> {
        let mut root_password = None;
        if sets_root_password {
            let text = new_password(context, "root in etcd").await?;
            let max = password::PASSWORD_BYTES_MAX;
            let too_long = || Failure::Usage(format!("etcd allows passwords of up to {max} bytes"));
            root_password =
                Some(password::hash(&text, password::COST, rand::random()).ok_or_else(too_long)?);
        }
        Ok(EtcdAuth {
            root_password,
            is_disabled,
        })
    }

    fn apply(&self, export: &mut Export) -> Result<(), Failure> {
        if let Some(hash) = &self.root_password
            && !export.set_root_password(hash)
        {
            let message = format!("there is no user {ROOT_USER}; omit --set-root-password");
            return Err(Failure::Usage(message));
        }
        if self.is_disabled {
            export.disable_auth();
        }
        if export.locks_out_root() {
            return Err(Failure::usage(
                "authentication is enabled, but root has no password that etcd can verify; use \
                 --set-root-password to put one in the file, or --disable-auth",
            ));
        }
        Ok(())
    }
}

fn open_etcd(file: &Path, progress: &Progress) -> Result<EtcdSnapshot, Failure> {
    let mut update = |update: hstore_etcd_snapshot::Progress| {
        progress.set_position(update.done_bytes);
    };
    EtcdSnapshot::open(&OsDisk::new(), file, &mut update)
        .map_err(|error| Failure::with_code(error.code(), error.to_string()))
}

fn report(
    file: &Path,
    identities: &Identities,
    shows_progress: bool,
) -> Result<BackupReport, Failure> {
    if hstore_etcd_snapshot::is_etcd_file(&OsDisk::new(), file) {
        let snapshot = open_etcd(file, &Progress::bytes(shows_progress, None))?;
        let contents = snapshot.contents().clone();
        return Ok(BackupReport {
            file: file.to_owned(),
            bytes: contents.len_bytes,
            sha256: contents.sha256.as_ref().map(|sum| format!("{sum:x}")),
            contents: BackupContents::Etcd(contents),
        });
    }
    let opened = OsDisk::new().open(file, OpenMode::Read);
    let opened = identities.open(file, opened.map_err(|error| Failure::file(file, error))?)?;
    let backup = Backup::from_file(file, opened).map_err(Failure::from_backup)?;
    let summary = store::inspect(backup.read().map_err(Failure::from_backup)?);
    Ok(BackupReport {
        file: file.to_owned(),
        bytes: backup.len_bytes,
        sha256: backup
            .sha256
            .map(|sum| format!("{:x}", bytes::Bytes::from_owner(sum))),
        contents: BackupContents::Hstore(summary.map_err(Failure::from_backup)?),
    })
}
