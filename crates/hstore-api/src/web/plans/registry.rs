//! The plans of a node, from their preview until their user dismisses them.
//!
//! Invariants:
//! - Each plan's memory is charged to the budget of the connection that requested it.
//! - A user has at most [`WORKING_MAX`] plans at work, and [`KEPT_MAX`] in all.
//! - A plan's task ends with the registry.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use hstore_client::Client;
use hstore_core::error::ErrorCode;
use hstore_core::id::ClusterId;
use hstore_core::key::KeyRange;
use hstore_plan::Plan;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::status::{State, Status};
use crate::memory::{Budget, Charge};
use crate::web::problem::Problem;

/// The number of one user's previews, running plans and exports that may work at the same time.
const WORKING_MAX: usize = 3;

/// Beyond this number, a user's oldest plan that is not running is dropped.
const KEPT_MAX: usize = 16;

/// The pages that a working plan reads, and the transaction that it builds.
const WORK_BYTES: usize = 12 * 1024 * 1024;

const PREVIEW_LIFETIME: Duration = Duration::from_mins(10);
const RESULT_LIFETIME: Duration = Duration::from_hours(24);

/// A user name, or `None` without authentication.
pub(super) type Owner = Option<Arc<str>>;

#[derive(Default)]
pub(in crate::web) struct Plans {
    entries: Mutex<BTreeMap<u64, Entry>>,
    working: Mutex<Vec<(Owner, Weak<Charge>)>>,
}

impl fmt::Debug for Plans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plans").finish_non_exhaustive()
    }
}

struct Entry {
    owner: Owner,
    /// The owner sees the plan only with the permission to read these.
    ranges: Vec<KeyRange>,
    created_at: Instant,
    status: Arc<Mutex<Status>>,
    /// `None` once the plan is confirmed.
    confirm: Option<oneshot::Sender<Worker>>,
    stop: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

/// What a plan needs while it reads and writes.
pub(super) struct Worker {
    pub(super) client: Client,
    pub(super) _charge: Arc<Charge>,
}

/// A plan that waits for its confirmation.
pub(super) struct Preview {
    pub(super) id: u64,
    pub(super) owner: Owner,
    pub(super) cluster: ClusterId,
    pub(super) ranges: Vec<KeyRange>,
    pub(super) plan: Plan,
    pub(super) status: Status,
    /// Covers the uploaded records.
    pub(super) input_charge: Charge,
    /// Covers the status and the ranges.
    pub(super) status_charge: Charge,
}

/// Decides which plans a caller sees.
pub(super) struct Viewer<'a> {
    pub(super) owner: Owner,
    pub(super) may_read: &'a dyn Fn(&KeyRange) -> bool,
}

impl Viewer<'_> {
    fn sees(&self, entry: &Entry) -> bool {
        entry.owner == self.owner && entry.ranges.iter().all(self.may_read)
    }
}

impl Plans {
    /// Reserves the memory of one working plan.
    pub(super) fn reserve(
        &self,
        owner: &Owner,
        budget: &Arc<Budget>,
    ) -> Result<Arc<Charge>, Problem> {
        let mut working = lock(&self.working);
        working.retain(|it| it.1.strong_count() > 0);
        if working.iter().filter(|it| it.0 == *owner).count() >= WORKING_MAX {
            let cause = format!("{WORKING_MAX} of your plans and exports are at work on this node");
            return Err(Problem::new(ErrorCode::Overloaded, cause));
        }
        let charge = Arc::new(Charge::new(budget, WORK_BYTES).map_err(tonic::Status::from)?);
        working.push((owner.clone(), Arc::downgrade(&charge)));
        Ok(charge)
    }

    /// Keeps a preview, and returns its status.
    pub(super) fn insert(self: &Arc<Self>, preview: Preview) -> Value {
        let Preview {
            id, cluster, plan, ..
        } = preview;
        let json = json!(preview.status);
        let status = Arc::new(Mutex::new(preview.status));
        let (confirm, confirmed) = oneshot::channel::<Worker>();
        let stop = CancellationToken::new();
        let plans = Arc::downgrade(self);
        let shared = Arc::clone(&status);
        let stopped = stop.clone().cancelled_owned();
        let task = async move {
            let _status_charge = preview.status_charge;
            let input_charge = preview.input_charge;
            if let Ok(Ok(worker)) = timeout(PREVIEW_LIFETIME, confirmed).await {
                let record = |event: hstore_plan::Event<'_>| lock(&shared).record(event);
                let applied = plan.apply(&worker.client, stopped, record).await;
                drop((worker, input_charge));
                lock(&shared).finish(cluster, applied);
                sleep(RESULT_LIFETIME).await;
            }
            if let Some(plans) = plans.upgrade() {
                lock(&plans.entries).remove(&id);
            }
        };
        let mut entries = lock(&self.entries);
        make_room(&mut entries, &preview.owner);
        let entry = Entry {
            owner: preview.owner,
            ranges: preview.ranges,
            created_at: Instant::now(),
            status,
            confirm: Some(confirm),
            stop,
            _task: AbortOnDropHandle::new(tokio::spawn(task)),
        };
        entries.insert(id, entry);
        json
    }

    /// Starts a plan unless it has been started before, and returns its status.
    pub(super) fn start(
        &self,
        viewer: &Viewer<'_>,
        id: u64,
        worker: impl FnOnce() -> Result<Worker, Problem>,
    ) -> Result<Value, Problem> {
        let mut entries = lock(&self.entries);
        let entry = find(&mut entries, viewer, id)?;
        let mut status = lock(&entry.status);
        if entry.confirm.is_some() {
            let worker = worker()?;
            let sent = entry.confirm.take().map(|confirm| confirm.send(worker));
            if !matches!(sent, Some(Ok(()))) {
                return Err(not_found());
            }
            status.state = State::Running;
        }
        Ok(json!(*status))
    }

    /// Stops a running plan after its current transaction, or drops any other.
    pub(super) fn dismiss(&self, viewer: &Viewer<'_>, id: u64) -> Result<(), Problem> {
        let mut entries = lock(&self.entries);
        let entry = find(&mut entries, viewer, id)?;
        if entry.is_running() {
            entry.stop.cancel();
        } else {
            entries.remove(&id);
        }
        Ok(())
    }

    /// Returns the statuses of the viewer's confirmed plans, oldest first.
    pub(super) fn list(&self, viewer: &Viewer<'_>) -> Vec<Value> {
        let entries = lock(&self.entries);
        let visible = entries
            .values()
            .filter(|it| it.confirm.is_none() && viewer.sees(it));
        let mut visible: Vec<_> = visible.collect();
        visible.sort_by_key(|it| it.created_at);
        visible.iter().map(|it| json!(*lock(&it.status))).collect()
    }
}

impl Entry {
    fn is_running(&self) -> bool {
        lock(&self.status).state == State::Running
    }
}

fn make_room(entries: &mut BTreeMap<u64, Entry>, owner: &Owner) {
    let own = entries.iter().filter(|it| it.1.owner == *owner);
    // An abandoned preview is worth less than a result, which has an undo.
    let oldest = own
        .clone()
        .filter(|it| !it.1.is_running())
        .min_by_key(|it| (it.1.confirm.is_none(), it.1.created_at));
    if let Some((&id, _)) = oldest.filter(|_| own.count() >= KEPT_MAX) {
        entries.remove(&id);
    }
}

fn find<'a>(
    entries: &'a mut BTreeMap<u64, Entry>,
    viewer: &Viewer<'_>,
    id: u64,
) -> Result<&'a mut Entry, Problem> {
    let entry = entries.get_mut(&id).filter(|it| viewer.sees(it));
    entry.ok_or_else(not_found)
}

fn not_found() -> Problem {
    let cause = "this node has no such plan; a preview ends after ten minutes, and with its node";
    Problem::with_remedy(ErrorCode::NoSuchPath, cause, "Preview the change again.")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
