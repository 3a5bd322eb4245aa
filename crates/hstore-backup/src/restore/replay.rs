//! Fills the data directory of a new cluster from a snapshot and the log after it.
//!
//! Invariants:
//! - The result is exactly the requested point of one history, or an error.
//! - By default, the new cluster issues no revision that a client may have seen.
//! - The new cluster has no backup target, so it never writes to the archive it came from.
//! - The new cluster has its own signing key, so the backup grants no access to it.

use std::sync::Arc;

use hstore_core::auth::{Auth, PasswordHash, ROOT_ROLE, TokenKey};
use hstore_core::error::CodedError;
use hstore_core::id::{ClusterId, LogIndex, Revision};
use hstore_core::machine::Machine;
use hstore_core::options::RESTORED_FROM;
use hstore_core::version::ClusterVersion;
use hstore_node::Replay;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_runtime::dynamic_settings::expected::{keep_protections, stop_backup};
use hstore_storage::store::NewCluster;

use super::point::{load, replay_to_point, write_error};
use super::{Archive, Newest, Plan, SnapshotFile, UserChoice, bump_error, latest, users};
use crate::lineage::{self, Ancestor};

/// Restores a state into an unfinished data directory.
#[derive(Clone, Copy, Debug)]
pub struct Restorer<'a> {
    /// The directory.
    pub builder: &'a DataDirBuilder,
    /// The increase of the revision. By default, it exceeds all that clients may have seen.
    pub bump_revision: Option<u64>,
    /// Whether to discard the history.
    pub mark_compacted: bool,
    /// Without a choice, a restore from an archive fails if users or roles changed later.
    pub users: Option<UserChoice>,
    /// The password of root in the new cluster.
    pub root_password: Option<&'a PasswordHash>,
}

/// The origin of a replayed state.
struct Source<'a> {
    cluster: Ancestor,
    ancestors: &'a [Ancestor],
    newest: Newest,
    /// The time of the last write that was replayed.
    written_us: Option<u64>,
}

/// A summary of a restored state.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The cluster that the state came from.
    pub former_cluster: ClusterId,
    /// The revision of the state in that cluster.
    pub source_revision: Revision,
    /// Whether the history up to that revision is still readable.
    pub has_history: bool,
    /// Whether the previous release can still open the data.
    pub can_roll_back: bool,
    /// The revision of the new cluster. By default, its first start raises that further.
    pub revision: Revision,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The backup target that the former cluster had.
    pub former_backup: Option<String>,
    /// The protective settings that were taken from after the restored point.
    pub later_settings: Vec<&'static str>,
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

impl Restorer<'_> {
    /// Restores the state in a snapshot.
    pub fn restore_file(self, file: &SnapshotFile) -> Result<Restored, CodedError> {
        let replay = load(file, &self.builder.data, self.cluster())?;
        let machine = replay.store().machine();
        let source = Source {
            cluster: Ancestor::new(file.read()?.header().cluster_id, None),
            ancestors: &[],
            newest: Newest::of(&machine),
            written_us: None,
        };
        self.finish(replay, machine, &source)
    }

    /// Restores a point in an archive.
    pub async fn restore_archive(
        self,
        archive: &Archive,
        plan: Plan<'_>,
    ) -> Result<Restored, CodedError> {
        // This comes first, so that two stores never need memory at once. Its error waits, because
        // one that concerns the point itself matters more.
        let latest = match self.users {
            Some(UserChoice::Then) => Ok(None),
            _ => latest::read(archive, plan, self).await,
        };
        let data = &self.builder.data;
        let (chain, written_us) = replay_to_point(archive, plan, data, self.cluster()).await?;
        let mut machine = chain.replay.store().machine();
        let mut later_settings = Vec::new();
        if let Some(latest) = latest.map_err(|error| users::unknown_error(plan.point, &error))? {
            if self.users.is_none() {
                users::check_equal(plan.point, machine.auth(), &latest)?;
            }
            machine.replace_auth(Arc::clone(latest.machine.auth()));
            later_settings = keep_protections(&mut machine, latest.machine.options());
        }
        let later = [plan.catalog, latest::last_successor(archive, plan.catalog)];
        let ends = later.into_iter().filter_map(|it| it.ranges().pop());
        let source = Source {
            cluster: Ancestor::new(plan.catalog.cluster(), plan.catalog.head()),
            ancestors: &plan.catalog.ancestors,
            newest: ends.fold(Newest::of(&machine), |it, range| it.advance(range.last)),
            written_us,
        };
        Ok(Restored {
            later_settings,
            ..self.finish(chain.replay, machine, &source)?
        })
    }

    pub(super) fn cluster(self) -> ClusterId {
        self.builder.initial_cluster(LogIndex(1)).cluster_id
    }

    fn finish(
        self,
        replay: Replay,
        machine: Machine,
        source: &Source<'_>,
    ) -> Result<Restored, CodedError> {
        let from = machine.revision();
        let stats = replay.store().stats();
        let stamp_ms = replay.store().time_of(from).ok().filter(|ms| *ms > 0);
        let mut ancestors = lineage::ancestors(machine.options(), machine.topology());
        lineage::add_heads(&mut ancestors, source.ancestors);
        ancestors.push(source.cluster);
        let mut machine = self.initial_state(machine, source.newest)?;
        let former_backup = stop_backup(&mut machine);
        let restored = Restored {
            former_cluster: source.cluster.cluster,
            source_revision: from,
            has_history: machine.compacted() <= from,
            can_roll_back: machine.cluster_version() < ClusterVersion::REVISION_GAPS,
            revision: machine.revision(),
            keys: stats.keys,
            leases: machine.lease_count(),
            former_backup,
            later_settings: Vec::new(),
            needs_tls: needs_tls(machine.auth()),
            written_us: source
                .written_us
                .or(stamp_ms.map(|ms| ms.saturating_mul(1000))),
            users: machine.auth().users().count() as u64,
            is_auth_enabled: machine.auth().is_enabled(),
        };
        machine.set_initial_option(RESTORED_FROM, lineage::encode(&ancestors));
        machine.replace_token_key(TokenKey(rand::random()));
        let last = LogIndex(replay.next_index().0.saturating_sub(1).max(1));
        let initial = self.builder.initial_cluster(last);
        let written = replay.finish(&initial, machine);
        written.map_err(|error| write_error(&self.builder.data, &error))?;
        self.complete(&initial)?;
        Ok(restored)
    }

    /// Converts a restored state into the initial state of the new cluster.
    pub fn initial_state(self, machine: Machine, newest: Newest) -> Result<Machine, CodedError> {
        let from = machine.revision();
        let bump = self.bump_revision.map_or_else(|| newest.bump(from), Ok)?;
        let machine = machine.into_new_cluster(bump, self.mark_compacted);
        let mut machine = machine.ok_or_else(|| bump_error(from, bump))?;
        if let Some(password) = self.root_password {
            let set = machine.set_root_password(password.clone());
            set.map_err(|refusal| CodedError::new(refusal.code(), refusal.to_string()))?;
        }
        Ok(machine)
    }

    /// Makes the directory startable, once it has the initial snapshot.
    pub fn complete(self, initial: &NewCluster) -> Result<(), CodedError> {
        self.builder.write_identity(initial)?;
        if self.bump_revision.is_none() {
            self.builder.skip_revisions_at_start()?;
        }
        self.builder.finish()
    }
}

fn needs_tls(auth: &Auth) -> bool {
    let users = auth.users().filter_map(|name| auth.user(name));
    let mut admins = users.filter(|user| user.roles().any(|role| role == ROOT_ROLE));
    auth.is_enabled() && admins.all(|user| user.password().is_none())
}
