//! The two paths by which a process obtains a data directory, ports and an identity: with hstore's
//! command line, and with etcd's. The steps are ordered so that no failure damages the directory.

use std::path::Path;

use hstore_client::local::{Registry, RunningNode};
use hstore_core::error::IoContext as _;
use hstore_runtime::data_dir::{self, StartMode, lock_error};
use hstore_runtime::telemetry::logging;
use hstore_runtime::{StartRecord, bootstrap};
use hstore_storage::os::{DirectoryLock, LockError, OsDisk};
use hstore_term::{CommandError, command_error, output};

use super::admission::{Admission, Admitted};
use super::decision::{Decision, Refusal, decide};
use super::directory::Directory;
use super::options::{EtcdStart, ServeOptions};
use super::panics::abort_on_panic;
use super::plan::preflight::Preflight;
use super::plan::{Planner, StartPlan};
use super::progress::Progress;
use super::run::control::Control;
use super::supervisor::Supervisor;
use super::{formation_record, initial_settings, member_marker, removal};
use crate::ports::{self, Ports};
use crate::serve::recover;

/// Maximum number of generated names to try when concurrently starting nodes pick the same one.
const NAME_ATTEMPTS_MAX: usize = 20;

/// What both paths need from the process.
pub(super) struct Entry<'a> {
    pub(super) options: &'a ServeOptions,
    pub(super) registry: &'a Registry,
    pub(super) control: &'a Control,
    pub(super) supervisor: &'a Supervisor,
}

/// A member that is ready to start.
pub(super) struct Entered {
    pub(super) plan: StartPlan,
    pub(super) lock: DirectoryLock,
    pub(super) ports: Ports,
    pub(super) record: StartRecord,
    pub(super) admitted: Admitted,
    pub(super) name_is_generated: bool,
    pub(super) initial_voters: Option<usize>,
}

/// A checked plan, and the lock on its data directory.
struct Claim {
    plan: StartPlan,
    preflight: Preflight,
    lock: DirectoryLock,
}

impl Entry<'_> {
    pub(super) async fn native(&self) -> Result<Entered, CommandError> {
        let claim = Box::pin(plan_and_lock(self.options, self.registry, None)).await?;
        let ports = self.prepare_process(&claim)?;
        let data = &claim.plan.location.data;
        repair_mirrored_files(data)?;
        let directory = Directory::read(data)?;
        Box::pin(self.admit(claim, ports, &directory, None)).await
    }

    /// Also honors `--force-new-cluster`, and keeps `member/`, which etcd's tools look for or delete.
    pub(super) async fn etcd(&self, etcd: &EtcdStart) -> Result<Entered, CommandError> {
        Box::pin(self.apply_force(etcd)).await?;
        let claim = Box::pin(plan_and_lock(self.options, self.registry, Some(etcd))).await?;
        let ports = self.prepare_process(&claim)?;
        let data = &claim.plan.location.data.clone();
        if member_marker::needs_reset(data) {
            member_marker::reset(data)?;
        }
        repair_mirrored_files(data)?;
        let directory = Directory::read(data)?;
        if matches!(directory, Directory::Member(_) | Directory::Restored(_)) {
            member_marker::write(data)?;
        }
        let entered = Box::pin(self.admit(claim, ports, &directory, Some(etcd))).await?;
        member_marker::write(data)?;
        etcd.record_wal_dir(data)?;
        Ok(entered)
    }

    /// Handles `--force-new-cluster` for a member that has a cluster.
    async fn apply_force(&self, etcd: &EtcdStart) -> Result<(), CommandError> {
        if formation_plan(self.options, etcd)?.is_some() {
            return Ok(());
        }
        if etcd.forces_new_cluster {
            // A recovery cannot be undone, so the start that follows it must not fail.
            let claim = Box::pin(plan_and_lock(self.options, self.registry, Some(etcd))).await?;
            bind(&claim.plan, &claim.preflight, self.registry)?;
        }
        let data = StartPlan::for_etcd(&self.options.sources)?.location.data;
        recover::force_new_cluster(&data, etcd.forces_new_cluster).await
    }

    /// Starts the log and binds the ports, before anything changes the directory.
    fn prepare_process(&self, claim: &Claim) -> Result<Ports, CommandError> {
        bootstrap::check_finished(&claim.plan.location.data)?;
        configure_process(self.options, &claim.plan)?;
        bind(&claim.plan, &claim.preflight, self.registry)
    }

    /// Decides whether the node resumes, founds, joins or waits, and carries that out.
    async fn admit(
        &self,
        claim: Claim,
        mut ports: Ports,
        directory: &Directory,
        etcd: Option<&EtcdStart>,
    ) -> Result<Entered, CommandError> {
        let Claim {
            plan,
            preflight,
            lock,
        } = claim;
        let options = self.options;
        let location = &plan.location;
        let data = &location.data;
        if let Directory::Member(own) | Directory::Restored(own) = directory {
            removal::check(data, own)?;
        }
        let decision = decide(plan.facts(directory, etcd));
        let decision = decision.map_err(|refusal| refusal.into_error(data))?;

        let mut record = location.record.clone().unwrap_or_default();
        record.name.clone_from(&location.name);
        record.client_address = ports.client.bound.to_string();
        record.peer_address = ports.peer.bound.to_string();
        record.detached = options.background;
        plan.layer.save(&mut record);
        initial_settings::note(&mut record, &plan, directory, options.recorded)?;
        let name_is_generated = options.sources.settings()?.name.is_none();
        let mut admission = Admission {
            options,
            settings: &plan.settings,
            preflight: &preflight,
            ports: &mut ports,
            security: &plan.security,
            data,
            name_is_generated,
            control: self.control,
            supervisor: self.supervisor,
        };
        let admitted = Box::pin(admission.run(decision, &mut record)).await?;
        let initial_voters = admission.initial_voters()?;
        Ok(Entered {
            plan,
            lock,
            ports,
            record,
            admitted,
            name_is_generated,
            initial_voters,
        })
    }
}

/// Returns the plan of a member with etcd's command line that has no cluster yet.
fn formation_plan(
    options: &ServeOptions,
    etcd: &EtcdStart,
) -> Result<Option<StartPlan>, CommandError> {
    let plan = StartPlan::for_etcd(&options.sources)?;
    let data = &plan.location.data;
    let forms = match decide(plan.facts(&Directory::read(data)?, Some(etcd))) {
        Err(refusal @ (Refusal::Mixed | Refusal::StrayMarker | Refusal::SeedsWithEtcdFlags)) => {
            return Err(refusal.into_error(data));
        }
        decision => matches!(decision, Ok(Decision::Form(_))),
    };
    Ok(forms.then_some(plan))
}

fn bind(
    plan: &StartPlan,
    preflight: &Preflight,
    registry: &Registry,
) -> Result<Ports, CommandError> {
    let previous = plan.location.record.as_ref().and_then(|record| {
        Some((
            record.client_address.parse().ok()?,
            record.peer_address.parse().ok()?,
        ))
    });
    let local_nodes = other_local_nodes(registry, &plan.location.data);
    ports::bind(&plan.settings, &preflight.hosts, previous, &local_nodes)
}

/// Returns the other local nodes, running or stopped.
fn other_local_nodes(registry: &Registry, data: &Path) -> Vec<RunningNode> {
    let mut others = crate::reach::registry::registered_nodes(registry);
    others.retain(|node| !data_dir::same_dir(&node.data, data));
    others
}

/// Plans the start and locks the data directory. If a concurrently starting process took the
/// generated name, tries the next one.
async fn plan_and_lock(
    options: &ServeOptions,
    registry: &Registry,
    etcd: Option<&EtcdStart>,
) -> Result<Claim, CommandError> {
    let cwd = data_dir::current_dir()?;
    let formation = || etcd.map_or(Ok(None), |etcd| formation_plan(options, etcd));
    let mut avoid = Vec::new();
    loop {
        let planner = Planner {
            mode: &options.mode,
            join: &options.join,
            sources: &options.sources,
            recorded: options.recorded,
            has_etcd_flags: etcd.is_some(),
            cwd: &cwd,
            registry,
            avoid: &avoid,
            may_prompt: !options.background && options.progress == Progress::Terminal,
            progress: options.progress,
        };
        let (plan, forms) = match formation()? {
            Some(plan) => (plan, true),
            None => (planner.plan().await?, false),
        };
        let is_unchanged = || {
            if forms {
                formation().is_ok_and(|plan| plan.is_some())
            } else {
                StartRecord::read(&plan.location.data).ok().flatten() == plan.location.record
            }
        };
        let preflight = Preflight::check(&plan)?;
        let is_explicit = plan.settings.name.is_some() || plan.settings.data.is_some();
        match OsDisk::new().lock(&plan.location.data) {
            // Another process may have used the directory between planning and locking.
            Ok(lock) if is_unchanged() => {
                if options.progress == Progress::Terminal && matches!(options.mode, StartMode::Join { .. }) {
                    note_stopped_members(&cwd, registry, &plan.location.name);
                }
                return Ok(Claim { plan, preflight, lock });
            }
            Ok(_changed) if avoid.len() < NAME_ATTEMPTS_MAX => {}
            Err(LockError::DataInUse { .. })
                // If `start` chose a stopped node that turns out to be running, do not skip it: the
                // next attempt would bootstrap a new cluster.
                if !is_explicit
                    && (plan.location.record.is_none() || options.mode != StartMode::Start)
                    && avoid.len() < NAME_ATTEMPTS_MAX =>
            {
                avoid.push(plan.location.name);
            }
            Ok(_changed) => {
                return Err(command_error!(DataInUse, "the data directory {} keeps being modified",
                        plan.location.data.display()));
            }
            Err(error) => return Err(lock_error(&error, registry).into()),
        }
    }
}

fn repair_mirrored_files(data: &Path) -> Result<(), CommandError> {
    for file in [
        StartRecord::MIRRORED,
        hstore_runtime::recovery::PREDECESSORS,
        formation_record::FILE,
        super::security::certificates::TRUST_FILE,
    ] {
        let failed = |error| CommandError::from_io(data.join(file.name).display(), &error);
        file.repair(data).map_err(failed)?;
    }
    Ok(())
}

fn note_stopped_members(cwd: &Path, registry: &Registry, name: &str) {
    let mut stopped = data_dir::stopped_members(cwd, registry);
    stopped.retain(|other| other != name);
    if !stopped.is_empty() {
        output::eprint_line(format_args!(
            "note: {} is stopped; hstore-server restart {} brings it back",
            stopped.join(", "),
            stopped.join(" ")
        ));
    }
}

fn configure_process(options: &ServeOptions, plan: &StartPlan) -> Result<(), CommandError> {
    let settings = &plan.settings;
    let data = &plan.location.data;
    let file = if options.background || options.shell {
        let path = data.join(logging::FILE);
        let file = logging::LogFile::open(data, options.background).io_context(path.display())?;
        Some(file)
    } else {
        None
    };
    let is_log_hidden = file.is_some();
    settings.start_log(file);
    if let Some(kept) = plan.layer.describe_kept().filter(|_| !options.recorded) {
        tracing::info!("{kept}");
        if is_log_hidden {
            options.progress.report(&kept);
        }
    }
    if hstore_runtime::owner::is_foreign(data) {
        tracing::warn!(
            data = %data.display(),
            "running as root in another user's directory; run chown -R before that user starts the node"
        );
    }
    abort_on_panic();
    super::security::start_reloading(settings, &plan.security);
    tokio::spawn(hstore_api::budget_descriptors(settings.connections_max));
    crate::arenas::share_if_small(options.memory_bytes(settings));
    Ok(())
}
