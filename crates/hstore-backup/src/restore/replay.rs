//! Fills the data directory of a new cluster from a snapshot and the log after it.
//!
//! Invariants:
//! - The result is exactly the requested point of one history, or an error.
//! - The new cluster has no backup target, so it never writes to the archive it came from.
//! - The new cluster has its own signing key, so the backup grants no access to it.

use hstore_core::auth::{Auth, PasswordHash, ROOT_ROLE, TokenKey};
use hstore_core::id::{ClusterId, LogIndex, Revision};
use hstore_core::options::RESTORED_FROM;
use hstore_node::Replay;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::dynamic_settings::expected::stop_backup;
use hstore_term::progress::Progress;
use hstore_term::{CommandError, command_error};

use super::point::{load, replay_to_point, write_error};
use super::{Archive, Plan, SnapshotFile};
use crate::lineage::{self, Ancestor};

/// Restores a state into an unfinished data directory.
#[derive(Clone, Copy, Debug)]
pub struct Restorer<'a> {
    builder: &'a DataDirBuilder,
    bump_revision: u64,
    mark_compacted: bool,
    root_password: Option<&'a PasswordHash>,
}

/// A summary of a restored state.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The cluster that the state came from.
    pub former_cluster: ClusterId,
    /// The revision of the new cluster.
    pub revision: Revision,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The backup target that the former cluster had.
    pub former_backup: Option<String>,
    /// Whether authentication is enabled, but no administrator has a password. The cluster can then
    /// be managed only with a certificate.
    pub needs_tls: bool,
    /// When the last write was made, in microseconds since the Unix epoch, if that is known.
    pub written_us: Option<u64>,
    /// The number of users.
    pub users: u64,
    /// Whether authentication is enabled.
    pub is_auth_enabled: bool,
}

impl<'a> Restorer<'a> {
    /// Creates a restorer. See `Machine::into_new_cluster` for the last two arguments.
    pub fn new(builder: &'a DataDirBuilder, bump_revision: u64, mark_compacted: bool) -> Self {
        Restorer {
            builder,
            bump_revision,
            mark_compacted,
            root_password: None,
        }
    }

    /// Gives root this password in the new cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn with_root_password(mut self, password: Option<&'a PasswordHash>) -> Self {
        self.root_password = password;
        self
    }

    /// Restores the state in a snapshot.
    pub fn restore_file(self, file: &SnapshotFile) -> Result<Restored, CommandError> {
        self.finish(
            load(file, &self.builder.data, self.cluster())?,
            Ancestor::new(file.read()?.header().cluster_id, None),
            &[],
            None,
        )
    }

    /// Restores a point in an archive.
    pub async fn restore_archive(
        self,
        archive: &Archive,
        plan: Plan<'_>,
    ) -> Result<Restored, CommandError> {
        let data = &self.builder.data;
        let (chain, written_us) = replay_to_point(archive, plan, data, self.cluster()).await?;
        let former = Ancestor::new(plan.catalog.cluster(), plan.catalog.head());
        self.finish(chain.replay, former, &plan.catalog.ancestors, written_us)
    }

    fn cluster(self) -> ClusterId {
        self.builder.initial_cluster(LogIndex(1)).cluster_id
    }

    fn finish(
        self,
        replay: Replay,
        former: Ancestor,
        earlier: &[Ancestor],
        written_us: Option<u64>,
    ) -> Result<Restored, CommandError> {
        let (machine, stats) = (replay.store().machine(), replay.store().stats());
        let (from, bump) = (machine.revision(), self.bump_revision);
        let stamp_ms = replay.store().time_of(from).ok().filter(|ms| *ms > 0);
        let mut ancestors = lineage::ancestors(machine.options(), machine.topology());
        lineage::add_heads(&mut ancestors, earlier);
        ancestors.push(former);
        let Some(mut machine) = machine.into_new_cluster(bump, self.mark_compacted) else {
            return Err(command_error!(
                InvalidArgument,
                "revision {from} cannot be raised by {bump}"
            ));
        };
        if let Some(password) = self.root_password {
            let set = machine.set_root_password(password.clone());
            set.map_err(|refusal| CommandError::new(refusal.code(), refusal.to_string()))?;
        }
        let former_backup = stop_backup(&mut machine);
        let restored = Restored {
            former_cluster: former.cluster,
            revision: machine.revision(),
            keys: stats.keys,
            leases: machine.lease_count(),
            former_backup,
            needs_tls: needs_tls(machine.auth()),
            written_us: written_us.or(stamp_ms.map(|ms| ms.saturating_mul(1000))),
            users: machine.auth().users().count() as u64,
            is_auth_enabled: machine.auth().is_enabled(),
        };
        machine.set_initial_option(RESTORED_FROM, lineage::encode(&ancestors));
        machine.replace_token_key(TokenKey(rand::random()));
        let last = LogIndex(replay.next_index().0.saturating_sub(1).max(1));
        let initial = self.builder.initial_cluster(last);
        let progress = Progress::new("writing the data directory", stats.used_bytes());
        let written = replay.finish(&initial, machine, &|bytes| progress.add(bytes));
        written.map_err(|error| write_error(&self.builder.data, &error))?;
        self.builder.write_identity(&initial)?;
        self.builder.finish()?;
        Ok(restored)
    }
}

fn needs_tls(auth: &Auth) -> bool {
    let users = auth.users().filter_map(|name| auth.user(name));
    let mut admins = users.filter(|user| user.roles().any(|role| role == ROOT_ROLE));
    auth.is_enabled() && admins.all(|user| user.password().is_none())
}
