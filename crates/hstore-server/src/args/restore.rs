//! Arguments of `restore` and `backup`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use hstore_backup::restore::{RestorePoint, UserChoice, timestamp};
use hstore_cli::ExportOptions;
use hstore_core::id::{ClusterId, Revision};

use super::NewDataDir;

pub(super) const AFTER_HELP: &str = "\
SOURCE is a snapshot file of hstore or etcd 3.4-3.7, the data directory of a stopped etcd, or the
directory or S3 URL of a continuous backup, from which any point can be restored:
  hstore-server restore saved.snap
  hstore-server restore /mnt/backup --to-revision 4711
  hstore-server restore s3://bucket/prefix --to-time '10m ago'

The result is a new cluster that the old nodes cannot join, with continuous backup off.
Its revisions continue above all that clients may have seen.";

/// Arguments of `restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Restore {
    /// Snapshot file, backup directory or s3://BUCKET/PREFIX.
    #[arg(value_name = "SOURCE")]
    pub(crate) source: PathBuf,
    #[command(flatten)]
    pub(crate) target: NewDataDir,
    #[command(flatten)]
    pub(crate) point: PointArgs,
    /// Which users and roles to restore, if they changed after the chosen point.
    #[arg(long, value_name = "WHICH")]
    users: Option<Users>,
    /// Increase the revision by exactly COUNT; 0 keeps it [default: beyond all used revisions].
    #[arg(long, value_name = "COUNT")]
    pub(crate) bump_revision: Option<u64>,
    /// Mark all history before the new revision as compacted.
    #[arg(long)]
    pub(crate) mark_compacted: bool,
    /// File with a password that replaces root's. The user is added if the backup lacks it.
    #[arg(long, value_name = "FILE")]
    pub(crate) root_password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// The flags of `etcdutl snapshot restore` that the start of the member has too.
    #[arg(long, hide = true, aliases = ["initial-advertise-peer-urls", "initial-cluster-token"])]
    pub(crate) initial_cluster: Vec<String>,
}

/// The values of `--users`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Users {
    /// Those at the chosen point
    Then,
    /// The latest ones in the backup
    Latest,
}

/// The keys of an encrypted backup.
#[derive(Clone, Debug, Args)]
pub(crate) struct Keys {
    /// File with an age private key that decrypts the backup. Can be repeated.
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
}

impl Restore {
    /// Returns the requested users and roles.
    pub(crate) fn users(&self) -> Option<UserChoice> {
        self.users.map(|users| match users {
            Users::Then => UserChoice::Then,
            Users::Latest => UserChoice::Latest,
        })
    }
}

/// The state that `restore` or `backup export` reads.
#[derive(Clone, Debug, Args)]
pub(crate) struct PointArgs {
    /// Use the state just before the write that follows this revision [default: the latest].
    #[arg(
        long,
        value_name = "REVISION",
        conflicts_with = "to_time",
        value_parser = |text: &str| hstore_term::units::revision_arg(text, 1)
    )]
    to_revision: Option<i64>,
    /// Use the state at this time, such as 2030-05-17T14:30:00Z or '10m ago'.
    #[arg(
        long,
        value_name = "TIME",
        value_parser = |text: &str| timestamp::parse(text, timestamp::now())
    )]
    to_time: Option<u64>,
    /// ID of the cluster to read, if the backup holds several.
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    pub(crate) source_cluster: Option<ClusterId>,
    /// Read a database of etcd that has no checksum, such as a copy of member/snap/db.
    #[arg(long)]
    pub(crate) skip_hash_check: bool,
}

impl PointArgs {
    /// Returns the requested state.
    pub(crate) fn get(&self) -> RestorePoint {
        match (self.to_revision, self.to_time) {
            (Some(revision), _) => RestorePoint::Revision(Revision(revision)),
            (None, Some(time_us)) => RestorePoint::Time(time_us),
            (None, None) => RestorePoint::Latest,
        }
    }
}

fn parse_cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u64::from_str_radix(text, 16).map(ClusterId);
    id.map_err(|_invalid| "expected a hexadecimal cluster ID, as printed by `backup list`")
}

/// The subcommands of `backup`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Show the revisions and times that can be restored.
    List(BackupSource),
    /// Read every object, replay the log and compare the state hashes.
    Verify {
        #[command(flatten)]
        source: BackupSource,
        #[command(flatten)]
        keys: Keys,
    },
    /// Write the keys under a prefix as they were, for `hstore-cli import`.
    #[command(after_help = EXPORT_HELP)]
    Export(BackupExport),
    /// Delete the backups of the clusters that a recovered or restored one has replaced.
    Prune(Prune),
}

const EXPORT_HELP: &str = "\
To bring back deleted keys, and leave the existing ones as they are:
  hstore-server backup export /mnt/backup app/ --to-time '4d ago' | hstore-cli import - --if-absent";

/// Arguments of `backup export`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupExport {
    /// Snapshot file, backup directory or s3://BUCKET/PREFIX.
    #[arg(value_name = "SOURCE")]
    pub(crate) source: PathBuf,
    /// Key prefix, such as app/.
    #[arg(required_unless_present = "all")]
    pub(crate) prefix: Option<OsString>,
    /// Export all keys instead of a prefix.
    #[arg(long, conflicts_with_all = ["prefix", "strip_prefix"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) point: PointArgs,
    #[command(flatten)]
    pub(crate) keys: Keys,
    #[command(flatten)]
    pub(crate) options: ExportOptions,
}

/// Arguments of `backup prune`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Prune {
    #[command(flatten)]
    pub(crate) source: BackupSource,
    /// Delete only this cluster's backup, even if the archive has no successor of it.
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    pub(crate) source_cluster: Option<ClusterId>,
    /// Show what would be deleted, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl BackupCommand {
    /// Returns the source of a subcommand that can take it from a cluster's setting.
    pub(crate) fn source(&self) -> Option<&BackupSource> {
        match self {
            BackupCommand::List(source)
            | BackupCommand::Verify { source, .. }
            | BackupCommand::Prune(Prune { source, .. }) => Some(source),
            BackupCommand::Export(_) => None,
        }
    }
}

/// The archive that `backup` reads.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupSource {
    /// Backup directory or s3://BUCKET/PREFIX [default: the running cluster's `backup` setting]
    #[arg(value_name = "SOURCE", conflicts_with = "cluster")]
    pub(crate) source: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) selector: super::ClusterSelector,
}
