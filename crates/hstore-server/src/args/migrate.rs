//! Arguments of `migrate`.

use std::path::{Path, PathBuf};

use clap::Args;

pub(super) const AFTER_HELP: &str = "\
To check a running etcd, run one of these on each member, as etcd's user:
  hstore-server migrate --check -- ETCD_FLAGS...
  hstore-server migrate --check --config-file /etc/etcd/etcd.yaml
  hstore-server migrate --check --pod /etc/kubernetes/manifests/etcd.yaml

ETCD_* variables apply too, except with --pod. The check connects with the member's own URLs and
certificates, unless you pass --endpoints URLS, --cacert, --cert or --key. With authentication,
pass a --user with the root role, or set HSTORE_USER. It exits with 1 if a check fails.

The migration itself needs no command. Replace etcd's binary with hstore-server in the order that the
check prints, and keep each member's flags and directory.";

/// Arguments of `migrate`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Migrate {
    /// Report whether hstore can take over, and change nothing.
    #[arg(long, required_unless_present = "abort")]
    check: bool,
    /// Return a stopped member's data directory to etcd, if no hstore cluster depends on it.
    #[arg(long, value_name = "DIR", group = "subject", conflicts_with = "check")]
    pub(crate) abort: Option<PathBuf>,
    /// Data directory of a stopped member, or a snapshot of a running cluster.
    #[arg(value_name = "SOURCE", group = "subject")]
    source: Option<PathBuf>,
    /// etcd's --wal-dir, if the member in SOURCE has one.
    #[arg(long, value_name = "DIR")]
    pub(crate) wal_dir: Option<PathBuf>,
    /// etcd's configuration file on this member.
    #[arg(long, value_name = "FILE", group = "subject")]
    pub(crate) config_file: Option<String>,
    /// Manifest of etcd's static pod on this member.
    #[arg(long, value_name = "FILE", group = "subject")]
    pub(crate) pod: Option<String>,
    /// Directory for the temporary files of the rehearsal [default: TMPDIR, or /var/tmp].
    #[arg(long, value_name = "DIR", conflicts_with = "source")]
    pub(crate) temp_dir: Option<PathBuf>,
    /// etcd's flags on this member.
    #[arg(last = true, value_name = "ETCD_FLAGS", group = "subject")]
    pub(crate) flags: Vec<String>,
}

impl Migrate {
    /// Returns `SOURCE`, which may also follow `--`.
    pub(crate) fn source(&self) -> Option<&Path> {
        match &self.flags[..] {
            [word] if !word.starts_with('-') || Path::new(word).exists() => Some(Path::new(word)),
            _ => self.source.as_deref(),
        }
    }
}
