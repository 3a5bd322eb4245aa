//! Checks and converts the files that etcd left in a data directory.
//!
//! Invariant: etcd's files are only read, under a lock that keeps etcd from starting.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use hstore_core::auth::{Auth, TokenKey};
use hstore_core::error::IoContext as _;
use hstore_core::machine::Machine;
use hstore_etcd_snapshot::{
    Checksums, Contents, Error, EtcdDirectory, EtcdSnapshot, Summary, is_etcd_directory,
};
use hstore_runtime::StartRecord;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::data_dir::{DataDirOptions, ETCD_KEPT, same_dir};
use hstore_storage::disk::Disk as _;
use hstore_storage::os::OsDisk;
use hstore_term::{CommandError, ErrorCode, command_error, output};

use super::conversion::Conversion;
use super::fence;
use crate::ports::Ports;
use crate::serve::decision::Refusal;
use crate::serve::directory;
use crate::serve::fence_file::is_fenced;
use crate::serve::files::{self, MEMBER, SEGMENTS, STAGING, move_entries};
use crate::serve::progress::log_etcd_progress;

/// A node needs room for the data, for a snapshot that replaces it, and this much for its log.
const LOG_BYTES: u64 = 256 << 20;

const SPACE_HINT: &str = "free disk space, or shrink the database with etcdctl defrag";

/// The files of a stopped etcd member.
pub(crate) struct EtcdData {
    data: PathBuf,
    /// Whether `--wal-dir` is where hstore keeps its own log.
    has_wal_in_the_way: bool,
    pub(crate) summary: Summary,
    /// `None` once it is verified.
    directory: Option<EtcdDirectory>,
    verified: Option<(EtcdSnapshot, Machine)>,
    pub(super) checksums: Option<Checksums>,
    pub(super) conversion: Option<Conversion>,
}

impl EtcdData {
    /// Reads the membership and the log, but no keys.
    pub(crate) fn open(data: &Path, wal_dir: Option<&Path>) -> Result<EtcdData, CommandError> {
        let kept = data.join(ETCD_KEPT);
        if is_etcd_directory(data) && kept.join(MEMBER).exists() {
            return Err(Refusal::Mixed.into_error(data));
        }
        let root = if is_etcd_directory(data) { data } else { &kept };
        let has_wal_in_the_way = is_in_the_way(data, wal_dir);
        let moved_wal = Some(kept.join("wal")).filter(|dir| has_wal_in_the_way && dir.exists());
        let wal_dir = moved_wal.as_deref().or(wal_dir);
        let directory =
            EtcdDirectory::open(root, wal_dir, &mut log_etcd_progress()).map_err(refuse)?;
        Ok(EtcdData {
            data: data.to_owned(),
            has_wal_in_the_way,
            summary: directory.summary().clone(),
            directory: Some(directory),
            verified: None,
            checksums: None,
            conversion: None,
        })
    }

    pub(super) fn is_restored(&self) -> bool {
        directory::is_restored(&self.summary)
    }

    /// Returns the contents, once they are verified.
    pub(crate) fn contents(&self) -> Option<&Contents> {
        self.verified
            .as_ref()
            .map(|(snapshot, _)| snapshot.contents())
    }

    /// Returns the database's compaction revision.
    pub(super) fn compacted(&self) -> Option<i64> {
        match &self.directory {
            Some(directory) => directory.compacted().ok(),
            None => Some(self.contents()?.compacted.0),
        }
    }

    pub(super) fn users(&self) -> Option<Arc<Auth>> {
        self.verified
            .as_ref()
            .map(|(_, machine)| Arc::clone(machine.auth()))
    }

    /// Checks that the members can take over together.
    pub(crate) fn check_members(&self) -> Result<(), CommandError> {
        if self.summary.is_removed {
            return Err(removed_member());
        }
        if !self.summary.pending_changes.is_empty() {
            return Err(command_error!(
                DataUnusable,
                "etcd stopped during a change of its members"
            )
            .hint("run etcd on this member until it is healthy, and replace it again"));
        }
        EtcdData::check_names(self.summary.members.iter().map(|member| &*member.name))
    }

    /// Checks that the members that have started have different names.
    pub(crate) fn check_names<'a>(
        mut names: impl Iterator<Item = &'a str>,
    ) -> Result<(), CommandError> {
        let mut seen = BTreeSet::new();
        match names.find(|name| !name.is_empty() && !seen.insert(*name)) {
            None => Ok(()),
            Some(name) => Err(command_error!(
                DataUnusable,
                "several of etcd's members have the name {name}"
            )
            .hint("restart etcd with a different --name on each member first")),
        }
    }

    /// Checks that the files can be fenced and converted. Returns warnings about what changes.
    pub(crate) fn verify(&mut self) -> Result<Vec<String>, CommandError> {
        self.read(false)
    }

    /// Like [`EtcdData::verify`], and converts the data in the same pass.
    pub(super) fn convert(&mut self) -> Result<Vec<String>, CommandError> {
        self.read(true)
    }

    fn read(&mut self, converts: bool) -> Result<Vec<String>, CommandError> {
        let Some(directory) = self.directory.take() else {
            return Ok(Vec::new());
        };
        self.check_layout()?;
        if converts {
            files::remove(&self.data, SEGMENTS)?;
        }
        self.check_disk()?;
        let mut conversion = converts
            .then(|| Conversion::start(&self.data))
            .transpose()?;
        let segments = conversion.as_mut().map(|it| &mut it.segments);
        let (snapshot, checksums) = directory
            .replay(rand::random(), segments, &mut log_etcd_progress())
            .map_err(refuse)?;
        let (machine, warnings) = snapshot.machine(TokenKey(rand::random())).map_err(refuse)?;
        self.verified = Some((snapshot, machine));
        self.checksums = Some(checksums);
        if let Some(conversion) = &mut conversion {
            conversion.written_at = Some(Instant::now());
        }
        self.conversion = conversion;
        Ok(warnings)
    }

    /// Checks the disk of a member that is still running.
    pub(crate) fn check_disk_of(data: &Path, wal_dir: Option<&Path>) -> Result<(), CommandError> {
        let unopened = EtcdData {
            data: data.to_owned(),
            has_wal_in_the_way: is_in_the_way(data, wal_dir),
            summary: Summary::default(),
            directory: None,
            verified: None,
            checksums: None,
            conversion: None,
        };
        unopened.check_layout()?;
        unopened.check_disk()
    }

    /// Returns the free space that the conversion of a database needs.
    pub(crate) fn needed_bytes(database_bytes: u64) -> u64 {
        database_bytes.saturating_mul(2).saturating_add(LOG_BYTES)
    }

    /// Checks that etcd's files can be set aside, and that no others are in the way.
    pub(super) fn check_layout(&self) -> Result<(), CommandError> {
        let data = &self.data;
        let shown = self.data.display();
        if is_fenced(data) {
            return Ok(());
        }
        let metadata = |name: &str| fs::symlink_metadata(data.join(name)).io_context(&shown);
        if fs::read_dir(data.join("snapshots")).is_ok_and(|mut it| it.next().is_some()) {
            return Err(command_error!(
                DataUnusable,
                "{shown}/snapshots is where hstore keeps its data, but is not empty"
            )
            .hint("move it out of the data directory"));
        }
        for name in self.entries() {
            if metadata(name)?.dev() != metadata(".")?.dev() {
                return Err(command_error!(
                    DataUnusable,
                    "{shown}/{name} is a mount point, so it cannot be set aside"
                )
                .hint("mount the volume on the data directory, or restore a snapshot instead"));
            }
        }
        Ok(())
    }

    fn check_disk(&self) -> Result<(), CommandError> {
        let data = &self.data;
        let shown = self.data.display();
        if is_fenced(data) {
            return Ok(());
        }
        let free = OsDisk.free_bytes(data).io_context(&shown)?;
        let database = fs::metadata(data.join("member/snap/db")).io_context(&shown)?;
        let needed = EtcdData::needed_bytes(database.len());
        if free < needed {
            let free = output::bytes(free);
            let needed = output::bytes(needed);
            return Err(command_error!(
                DiskFull,
                "the conversion needs {needed}, but {shown} has {free} free"
            )
            .hint(SPACE_HINT));
        }
        Ok(())
    }

    /// Returns the entries to set aside. `MEMBER` is last, because it shows that some are left.
    fn entries(&self) -> &'static [&'static str] {
        if self.has_wal_in_the_way {
            &["wal", MEMBER]
        } else {
            &[MEMBER]
        }
    }

    /// Durably makes the directory unusable for etcd, and sets its files aside.
    pub(super) fn fence(&self) -> Result<(), CommandError> {
        fence::fence(&self.data, self.entries())
    }

    /// Writes the files of the first node of a new cluster. The directory must be fenced.
    pub(super) fn found(
        mut self,
        record: &StartRecord,
        cluster: Option<String>,
        ports: &Ports,
    ) -> Result<(), CommandError> {
        let staging = self.data.join(STAGING);
        // An interrupted attempt may have moved its data, but not its identity.
        if staging.join("identity").exists() && !staging.join("snapshots").exists() {
            move_entries(&self.data, &staging, &["snapshots"])?;
        }
        files::remove(&self.data, STAGING)?;
        self.convert()?;
        let ((snapshot, machine), mut conversion) = self
            .verified
            .zip(self.conversion)
            .expect("the data was converted");
        if !conversion.is_intact() {
            drop(conversion);
            files::remove(&self.data, SEGMENTS)?;
            conversion = Conversion::start(&self.data)?;
            snapshot
                .write(&mut conversion.segments, &mut log_etcd_progress())
                .map_err(refuse)?;
        }
        let options = DataDirOptions {
            data: Some(staging.clone()),
            name: Some(record.name.clone()),
            cluster,
        };
        let builder = DataDirBuilder::create(&options, "the conversion", "of etcd's data")?;
        conversion.write_node(machine, &builder, Some(ports))?;
        drop(builder);
        record.write(&self.data)?;
        // The identity completes the conversion.
        move_entries(&staging, &self.data, &["snapshots", "identity"])?;
        tracing::info!(
            revision = snapshot.contents().revision.0,
            "converted etcd's data"
        );
        files::remove(&self.data, STAGING)
    }
}

fn is_in_the_way(data: &Path, wal_dir: Option<&Path>) -> bool {
    wal_dir.is_some_and(|dir| {
        dir.ends_with("wal") && dir.parent().is_some_and(|parent| same_dir(parent, data))
    })
}

pub(super) fn removed_member() -> CommandError {
    command_error!(NodeRemoved, "this member was removed from etcd's cluster")
        .hint("do not start it; to add it again, empty its data directory")
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
pub(super) fn refuse(error: Error) -> CommandError {
    let refusal = CommandError::new(error.code(), error.to_string());
    if refusal.code == ErrorCode::DiskFull {
        refusal.hint(SPACE_HINT)
    } else {
        refusal
    }
}
