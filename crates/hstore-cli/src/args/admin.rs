//! Arguments for the commands that administer and monitor the cluster.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::past::Past;
use crate::completion::SETTINGS;

/// Subcommands of `snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Save a snapshot with every acknowledged write; restore it with `hstore-server restore`
    Save {
        /// Destination file
        file: PathBuf,
        /// Overwrite an existing file
        #[arg(long)]
        force: bool,
        /// File format
        #[arg(long, value_enum, default_value_t)]
        format: SnapshotFormat,
        /// With --format etcd: give root a new password in the file, from a prompt or stdin
        #[arg(long)]
        set_root_password: bool,
        /// With --format etcd: disable authentication in the file
        #[arg(long)]
        disable_auth: bool,
        /// Do not encrypt the file to the cluster's backup-recipients; needs the root role
        #[arg(long)]
        plaintext: bool,
        /// Save the node's local, possibly stale state, which works without a quorum
        #[arg(long)]
        serializable: bool,
    },
    /// Verify an hstore or etcd snapshot file offline and summarize its contents
    Status {
        /// Snapshot file
        file: PathBuf,
        /// File with the age private key of an encrypted snapshot; can be repeated
        #[arg(long, value_name = "FILE")]
        identity: Vec<PathBuf>,
    },
    /// Refer etcdctl users to `hstore-server restore`
    #[command(hide = true)]
    Restore {
        /// Ignored
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<OsString>,
    },
}

/// The format of a snapshot file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum SnapshotFormat {
    /// The entire state
    #[default]
    Hstore,
    /// For etcdutl; omits functions and settings, and etcd cannot verify Argon2 passwords
    Etcd,
}

/// Subcommands of `member`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Member {
    /// List all members, including those that have not started yet
    List,
    /// Add a member, reserving an ID for its peer address
    Add {
        /// Peer address, as HOST:PORT
        #[arg(value_name = "ADDRESS")]
        address: String,
        /// Add it as a non-voting learner
        #[arg(long)]
        learner: bool,
    },
    /// Promote a learner to a voter
    Promote {
        /// Member name or ID
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Demote a voter to a learner
    Demote {
        /// Member name or ID
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Change a member's peer address (a running member overrides it)
    Update {
        /// Member name or ID
        #[arg(value_name = "NODE")]
        node: String,
        /// New peer address, as HOST:PORT
        #[arg(long, value_name = "ADDRESS")]
        peer: String,
    },
    /// Permanently remove a member from the cluster
    Remove {
        /// Member name or ID
        #[arg(value_name = "NODE")]
        node: String,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
}

/// Subcommands of `leader`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Leader {
    /// Transfer leadership to another voter
    Transfer {
        /// Member name or ID [default: the best candidate]
        #[arg(value_name = "NODE")]
        node: Option<String>,
    },
}

/// Subcommands of `alarm`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum Alarm {
    /// List active alarms
    List,
    /// Disarm all alarms; an alarm is raised again if its cause persists
    Disarm,
}

/// Arguments for `compact`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Compact {
    /// Oldest revision to keep readable [default: the current revision]
    #[arg(value_name = "REVISION|TIME")]
    pub(crate) revision: Option<Past>,
    /// Wait until the connected node has freed the space
    #[arg(long)]
    pub(crate) wait: bool,
    /// Also remove the discarded values from the files of every member, and list what is left
    #[arg(long)]
    pub(crate) erase: bool,
    /// Skip the confirmation prompt; a script needs this without REVISION or --erase
    #[arg(short, long)]
    pub(crate) yes: bool,
}

/// Arguments for `hash`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Hash {
    /// Compare at this revision [default: the current revision]
    #[arg(long, value_name = "REVISION|TIME")]
    pub(crate) rev: Option<Past>,
}
/// Subcommands of `config`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Config {
    /// List runtime overrides, with the version of their last change
    List,
    /// Show a setting's effective value and its source on the connected node
    Get {
        /// Setting name, such as log-level
        #[arg(value_name = "SETTING")]
        key: String,
    },
    /// Change a setting for the cluster or for one node
    Set {
        #[arg(value_name = "SETTING", help = format!("Setting name: {}", SETTINGS.join(", ")))]
        key: String,
        /// New value, in the format of the hstore-server flag of the same name
        #[arg(value_name = "VALUE", allow_hyphen_values = true)]
        value: String,
        /// Apply only to this member (name or ID)
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Require that the settings are at this version
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
    },
    /// Remove a setting, reverting to the nodes' startup options
    Unset {
        /// Setting name
        #[arg(value_name = "SETTING")]
        key: String,
        /// Remove the override for this member (name or ID)
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Require that the settings are at this version
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
    },
}

pub(crate) const AFTER_DOCTOR_HELP: &str = "Exits with 0 if there are no problems, 1 if there are, and 5 if the cluster is unavailable. \
     Findings are described in docs/reference/doctor.md. If authentication is enabled, the clock and \
     disk checks require the root role.";

/// Diagnostic options.
#[derive(Args, Clone, Debug)]
pub(crate) struct Doctor {
    /// Also measure fsync latency in this local directory
    #[arg(long, value_name = "DIR")]
    pub(crate) disk: Option<PathBuf>,
}

pub(crate) const AFTER_TOP_HELP: &str = "Keys: q quits, up/down selects a node, left/right changes the sort column, r reverses the \
     order, ? toggles help.";

/// Display options.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Top {
    /// Print the current state as text and exit
    #[arg(long)]
    pub(crate) once: bool,
}
