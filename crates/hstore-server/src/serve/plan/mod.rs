//! Plans a start before anything is modified: chooses the data directory and the settings, and looks
//! for the cluster to join.
//!
//! Invariants:
//! - A cluster is never bootstrapped in a used directory, nor next to a running cluster unless the
//!   user explicitly requests it.
//! - `join` never bootstraps a cluster.
//! - A member can resume without contacting any other node. So can a node whose join was
//!   interrupted after it got its ID, because the quorum may already depend on it.

mod lan;
mod locate;
pub(super) mod old_cluster;
pub(super) mod preflight;

use std::path::Path;
use std::time::Duration;

use hstore_client::local::Registry;
use hstore_core::error::ErrorCode;
use hstore_core::error::IoContext as _;
use hstore_node::{Identity, Stage};
use hstore_runtime::StartRecord;
use hstore_runtime::data_dir::{self, NodeLocation, SearchContext, StartMode};
use hstore_term::{CommandError, command_error};
use hstore_tls::{JoinToken, Security};
use tokio::time::{Instant, sleep, timeout};

use self::locate::Locator;
use super::decision::Facts;
use super::directory::Directory;
use super::join::enroll::NodeCredentials;
use super::options::{EtcdStart, JoinOptions};
use super::progress::Progress;
use super::security::certificates;
use super::{join, security};
use crate::reach::discover::{self, ClusterView};
use crate::settings::{Layer, Reuse, Settings, Sources};

/// How long `join` looks for a cluster by default. A script may start it together with the first node.
const JOIN_WAIT: Duration = Duration::from_secs(10);

/// How long a resuming member tries to confirm that the join host belongs to its cluster.
const HOST_CHECK_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct StartPlan {
    pub(super) settings: Settings,
    /// The unparsed settings with their origins, for the `StartRecord`.
    pub(super) layer: Layer,
    pub(super) location: NodeLocation,
    /// The cluster to join, if the node is not a member yet.
    pub(super) join: Option<ClusterView>,
    /// The cluster of the join host, if the node is already a member. It must be the node's own
    /// cluster.
    pub(super) host_cluster: Option<ClusterView>,
    /// With the CA of the data directory or of the cluster to join, if there is one.
    pub(super) security: Security,
}

impl StartPlan {
    /// Plans a start with etcd's command line from the settings alone.
    pub(super) fn for_etcd(sources: &Sources) -> Result<StartPlan, CommandError> {
        let settings = sources.settings()?;
        let given = settings.data.clone().zip(settings.name.clone());
        let (data, name) = given.expect("etcd's command line has defaults for both");
        let data = std::path::absolute(&data).io_context(data.display())?;
        Ok(StartPlan {
            security: security::from_settings(&settings)?,
            settings,
            layer: sources.merge()?,
            location: NodeLocation {
                data,
                name,
                record: None,
            },
            join: None,
            host_cluster: None,
        })
    }

    /// Returns the facts for the startup decision.
    pub(super) fn facts<'a>(
        &'a self,
        directory: &'a Directory,
        etcd: Option<&EtcdStart>,
    ) -> Facts<'a> {
        let record = self.location.record.as_ref();
        let join_hosts = record.and_then(|record| record.joining.as_ref());
        Facts {
            directory,
            has_etcd_flags: etcd.is_some(),
            is_replica: self.settings.is_replica,
            wanted_cluster: self.settings.cluster.as_deref(),
            join_cluster: self.join.as_ref(),
            host_cluster: self.host_cluster.as_ref(),
            bootstrap_expect: self.settings.bootstrap_expect,
            has_seeds: !self.settings.seeds.is_empty()
                && etcd.is_none_or(|etcd| etcd.members.len() < 2),
            has_join_hosts: join_hosts.is_some_and(|hosts| !hosts.is_empty()),
        }
    }
}

#[derive(Debug)]
pub(super) struct Planner<'a> {
    pub(super) mode: &'a StartMode,
    pub(super) join: &'a JoinOptions,
    pub(super) sources: &'a Sources,
    /// Whether to reuse all settings of the previous start.
    pub(super) recorded: bool,
    /// With etcd's command line, another `--name` renames a member, and an omitted option is off.
    pub(super) has_etcd_flags: bool,
    pub(super) cwd: &'a Path,
    pub(super) registry: &'a Registry,
    /// Names just taken by a concurrently starting process.
    pub(super) avoid: &'a [String],
    pub(super) may_prompt: bool,
    pub(super) progress: Progress,
}

impl Planner<'_> {
    pub(super) async fn plan(&self) -> Result<StartPlan, CommandError> {
        let settings = self.sources.settings()?;
        let location = self.choose(&settings, &[])?;
        // A node that only waited for a bootstrap has no cluster, and `join` must not found one.
        let is_resumable = |record: &StartRecord| {
            let identity = data_dir::read_identity(&location.data);
            let is_empty =
                identity.is_ok_and(|own| own.is_none_or(|own| own.stage == Stage::Unassigned));
            // An earlier attempt without a token would be refused again.
            let has_unused_token =
                self.join.token.is_some() && matches!(certificates::load(&location.data), Ok(None));
            *self.mode == StartMode::Start && !settings.is_replica
                || record.joining.is_some() && !has_unused_token
                || !is_empty
        };
        if let Some(record) = location.record.clone().filter(is_resumable) {
            return self.resume(location, &record).await;
        }
        match self.mode {
            StartMode::Start if settings.is_replica => self.join(&location, None).await,
            StartMode::Start => self.bootstrap(settings, location).await,
            StartMode::Join { .. } if settings.bootstrap_expect.is_some() => {
                let message = "--bootstrap-expect may create a cluster, which join never does";
                Err(CommandError::new(ErrorCode::InvalidConfig, message)
                    .hint("use hstore-server start on every node"))
            }
            StartMode::Join { host } => {
                match self.joined_before(&settings, host.as_deref()).await {
                    Some((location, record)) => self.resume(location, &record).await,
                    None => self.join(&location, host.as_deref()).await,
                }
            }
        }
    }

    /// Returns the stopped member that the same `join` created earlier without `--name` or `--data`.
    /// A member that the cluster has removed, or that belongs to another one, is not resumed.
    async fn joined_before(
        &self,
        settings: &Settings,
        host: Option<&str>,
    ) -> Option<(NodeLocation, StartRecord)> {
        let port = settings.listen.as_ref().and_then(|listen| listen.port);
        let location =
            data_dir::implied_member(&settings.data_dir_options(), port, self.cwd, self.registry)?;
        let record = location
            .record
            .clone()
            .filter(|record| !self.avoid.contains(&record.name))?;
        let recorded = Layer::from_record(&record, &location.data).ok()?;
        if settings.is_replica && recorded.get("replica").is_none() {
            return None;
        }
        let identity = member_identity(&location.data).filter(|identity| identity.node.0 != 1)?;
        let is_wanted =
            |name: &String| *name == identity.cluster_name || *name == identity.cluster.to_string();
        let has_member = |discovered: ClusterView| {
            discovered
                .members()
                .any(|member| member.incarnation == identity.incarnation.0)
        };
        let hosts = host.map_or_else(|| settings.seeds.join(","), str::to_owned);
        let is_same = settings.cluster.as_ref().is_none_or(is_wanted)
            && try_host(&hosts).await.is_none_or(has_member);
        is_same.then_some((location, record))
    }

    fn choose(
        &self,
        settings: &Settings,
        members: &[String],
    ) -> Result<NodeLocation, CommandError> {
        let context = SearchContext {
            cwd: self.cwd,
            registry: self.registry,
            members,
            avoid: self.avoid,
        };
        let mut options = settings.data_dir_options();
        let new_name = options.name.take_if(|_| self.has_etcd_flags);
        let chosen = data_dir::choose(&options, self.mode, &context).map(|location| NodeLocation {
            name: new_name.unwrap_or(location.name),
            ..location
        });
        chosen.map_err(|error| match error.code {
            ErrorCode::InvalidArgument if *self.mode == StartMode::Start => {
                with_fresh_start(error.into())
            }
            _ => error.into(),
        })
    }

    /// Merges the given settings with those that are recorded in `location`, and loads their files.
    fn configure(
        &self,
        location: &NodeLocation,
        reuse: Reuse,
    ) -> Result<(Layer, Settings, Security), CommandError> {
        let recorded = match &location.record {
            Some(record) => Layer::from_record(record, &location.data)?,
            None => Layer::default(),
        };
        let layer = self.sources.merge_reusing(recorded, reuse)?;
        let settings = Settings::parse(&layer).map_err(|error| layer.explain(error.into()))?;
        let security = security::from_settings(&settings).map_err(|error| layer.explain(error))?;
        Ok((layer, settings, security))
    }

    async fn resume(
        &self,
        mut location: NodeLocation,
        record: &StartRecord,
    ) -> Result<StartPlan, CommandError> {
        super::removal::resume(&location.data)?;
        let reuse = if self.recorded {
            Reuse::Everything
        } else if self.has_etcd_flags {
            Reuse::Identity
        } else {
            Reuse::IdentityAndProtections
        };
        let (layer, settings, security) = self.configure(&location, reuse)?;
        if let Some(stored) = certificates::load(&location.data)? {
            certificates::use_provisionally(&security, stored)?;
        }
        if let Some((token, identity)) = self
            .join
            .token
            .as_ref()
            .zip(member_identity(&location.data))
        {
            check_token(token, &security, &identity, &location.data)?;
        }
        let joining = record
            .joining
            .as_ref()
            .filter(|_| member_identity(&location.data).is_none());
        let host_cluster = match (joining, self.mode) {
            (None, StartMode::Join { host: Some(host) }) => try_host(host).await,
            _ => None,
        };
        let identity = data_dir::read_identity(&location.data).ok().flatten();
        let has_id = identity.is_some_and(|identity| identity.stage == Stage::Joining);
        let join = match (joining, self.mode) {
            (None, _) => None,
            (Some(hosts), _) if record.joining_peers => {
                let hosts = || hosts.iter().chain(&settings.seeds);
                let rediscover = async || rediscover_peers(&security, hosts()).await;
                self.retry(has_id, rediscover).await?
            }
            (Some(_), StartMode::Join { host: Some(host) }) => {
                match discover::via_hosts(host).await {
                    Err(error) if has_id && error.code == ErrorCode::NoQuorum => None,
                    discovered => Some(discovered?),
                }
            }
            (Some(hosts), _) => {
                let rediscover = async || self.rediscover(&settings, hosts).await;
                self.retry(has_id, rediscover).await?
            }
        };
        // `--name` may give the current name, but the node then starts under its original one.
        if location.name == record.current_name() {
            location.name.clone_from(&record.name);
        }
        Ok(StartPlan {
            settings,
            layer,
            location,
            join,
            host_cluster,
            security,
        })
    }

    /// Finds the cluster of an interrupted join. Retries, because the node may already be a member
    /// of a cluster that is itself just starting. A node that `has_id` starts instead of waiting,
    /// and joins through the recorded hosts.
    async fn retry(
        &self,
        has_id: bool,
        rediscover: impl AsyncFn() -> Result<ClusterView, CommandError>,
    ) -> Result<Option<ClusterView>, CommandError> {
        let deadline = Instant::now() + join::STALL_TIMEOUT;
        let mut reported = false;
        loop {
            match rediscover().await {
                Err(error) if join::is_transient(&error) && has_id => return Ok(None),
                Err(error) if join::is_transient(&error) && Instant::now() < deadline => {
                    if !reported {
                        let message =
                            format!("{error}; the join will resume when a member responds");
                        self.progress.report(&message);
                        reported = true;
                    }
                    sleep(join::RETRY_DELAY).await;
                }
                discovered => return discovered.map(Some),
            }
        }
    }

    /// Tries the recorded `hosts`, then local nodes and seeds.
    async fn rediscover(
        &self,
        settings: &Settings,
        hosts: &[String],
    ) -> Result<ClusterView, CommandError> {
        let mut last_error = None;
        for host in hosts {
            match discover::via_hosts(host).await {
                Ok(discovered) => return Ok(discovered),
                Err(error) => last_error = Some(error),
            }
        }
        let wanted = settings.cluster.as_deref();
        let found = discover::select_one(self.registry, &settings.seeds, wanted, None).await;
        found.map_err(|error| match last_error {
            Some(last) if !discover::is_auth_error(error.code) => last,
            _ => error,
        })
    }

    async fn bootstrap(
        &self,
        settings: Settings,
        location: NodeLocation,
    ) -> Result<StartPlan, CommandError> {
        if settings.bootstrap_expect.is_some() || !settings.seeds.is_empty() {
            // The node decides later, together with its seeds.
        } else if let Some(name) = &settings.cluster {
            self.check_name(name)?;
        } else if settings.data.is_none() {
            let running = discover::clusters(self.registry, &[]).await?;
            if !running.is_empty() {
                self.confirm_bootstrap(&running)?;
            }
        }
        let layer = self.sources.merge()?;
        Ok(StartPlan {
            security: security::from_settings(&settings)?,
            settings,
            layer,
            location,
            join: None,
            host_cluster: None,
        })
    }

    /// Rejects a name that a local cluster already has, since the two would be confused.
    fn check_name(&self, name: &str) -> Result<(), CommandError> {
        let mut local = self.registry.running().into_iter();
        let Some(node) = local.find(|node| node.cluster_name == name || node.cluster_id == name)
        else {
            return Ok(());
        };
        let message = format!(
            "cluster {} ({}) is already running",
            node.cluster_name, node.name
        );
        let hint = "hstore-server join --cluster NAME   adds a node to it";
        Err(CommandError::new(ErrorCode::Conflict, message).hint(hint))
    }

    fn confirm_bootstrap(&self, running: &[ClusterView]) -> Result<(), CommandError> {
        let existing: Vec<String> = running.iter().map(ClusterView::summary).collect();
        let existing = existing.join(", ");
        if self.may_prompt && hstore_term::prompt::can_ask() {
            let question = format!(
                "Cluster {existing} is running. Create a second, separate cluster instead of \
                 joining it?"
            );
            if hstore_term::prompt::confirm(&question) {
                return Ok(());
            }
        }
        Err(with_fresh_start(
            command_error!(Conflict, "a cluster is already running here: {existing}").hint(
                "hstore-server join                   adds a node to it\nhstore-server start \
                 --cluster NAME   creates a second, separate cluster\n\
                 hstore-server restart NODE           resumes a node that is in standby",
            ),
        ))
    }

    async fn join(
        &self,
        location: &NodeLocation,
        host: Option<&str>,
    ) -> Result<StartPlan, CommandError> {
        let reuse = if self.has_etcd_flags {
            Reuse::Nothing
        } else {
            Reuse::Protections
        };
        let (layer, settings, security) = self.configure(location, reuse)?;
        let locator = Locator {
            settings: &settings,
            host,
            credentials: NodeCredentials {
                security: &security,
                token: self.join.token.as_ref(),
            },
            registry: self.registry,
        };
        let wait = match self.join.wait {
            None | Some(Duration::ZERO)
                if settings.join_peers || *self.mode == StartMode::Start =>
            {
                Duration::MAX
            }
            wait => wait.unwrap_or(JOIN_WAIT),
        };
        let discovered = locator.wait_for_cluster(wait, self.progress).await?;
        let location = self.choose(&settings, &discovered.member_names())?;
        Ok(StartPlan {
            settings,
            layer,
            location,
            join: Some(discovered),
            host_cluster: None,
            security,
        })
    }
}

/// Adds how to get a new cluster, to an error that the nodes of an earlier one cause.
fn with_fresh_start(error: CommandError) -> CommandError {
    let hint = format!(
        "{}\nfor a new cluster, add --data NEW_DIR\nto discard the old one and its keys, run \
         hstore-server stop --all and delete its data directories",
        error.hint_text().unwrap_or_default()
    );
    error.hint(hint)
}

/// Fails if a resuming member's token is for another cluster. The token need not be valid anymore.
fn check_token(
    token: &JoinToken,
    security: &Security,
    identity: &Identity,
    data: &Path,
) -> Result<(), CommandError> {
    let trust = security.trust();
    if trust.is_some_and(|(_, trust)| trust.issued(token)) {
        return Ok(());
    }
    let cause = match security.trust() {
        Some(_) => "the token to another one",
        None => "has no tls/trust.json: either it is lost, or the token belongs to another one",
    };
    Err(command_error!(
        ClusterMismatch,
        "the data directory {} belongs to cluster {} ({}), and {cause}",
        data.display(),
        identity.cluster_name,
        identity.cluster
    )
    .hint("join with an empty data directory"))
}

/// Returns the cluster of the first responding host. A seed may be a client port or an SRV name.
async fn rediscover_peers(
    security: &Security,
    hosts: impl Iterator<Item = &String>,
) -> Result<ClusterView, CommandError> {
    let credentials = NodeCredentials {
        security,
        token: None,
    };
    let mut first_error = None;
    for host in hosts {
        match credentials.find(std::slice::from_ref(host), None).await {
            Ok(view) => return Ok(view),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| command_error!(Unreachable, "no member is known")))
}

/// Returns the identity in a data directory whose node has been added to its cluster.
fn member_identity(data: &Path) -> Option<Identity> {
    let identity = data_dir::read_identity(data).ok()??;
    matches!(identity.stage, Stage::Founding | Stage::Member).then_some(identity)
}

/// Describes a host's cluster, unless the host is down, slow or requires credentials.
async fn try_host(host: &str) -> Option<ClusterView> {
    timeout(HOST_CHECK_MAX, discover::via_hosts(host))
        .await
        .ok()?
        .ok()
}
