//! The handlers of `/plans`.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::{Access, Auth, Principal};
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_plan::{Difference, Import, Operation, Plan, PlanError, PlanReport};
use serde_json::json;

use super::client;
use super::registry::{Owner, Preview, Viewer, Worker};
use super::request::{Kind, PlanRequest};
use super::status::{Listing, Status, problem};
use super::upload::{self, FILE_BYTES_MAX, USE_THE_CLI};
use crate::deadline::TIMEOUT_DEFAULT;
use crate::memory::{Budget, Charge, Purpose};
use crate::web::cluster::caller::principal;
use crate::web::denial::require;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::json_response;

/// A confirmed plan waits this long for a leader, so that a failover does not leave it half done.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);

/// The copies that a status keeps of each range, in the operation, the undo and its command.
const RANGE_COPIES: usize = 8;

/// Handles `POST /plans`.
pub(super) async fn create(mut ctx: RequestContext) -> HttpResult {
    let caller = Caller::of(&ctx)?;
    let worker = caller.worker(&ctx, TIMEOUT_DEFAULT)?;
    let request: PlanRequest = serde_json::from_str(&ctx.body().await?.text()?)
        .map_err(|error| Problem::invalid(format!("the body is not an operation: {error}")))?;
    let operation = request.operation()?;
    let input_charge = Charge::empty(budget(&ctx));
    preview(&ctx, caller, &worker, request, operation, input_charge).await
}

/// Handles `POST /plans/import`.
pub(super) async fn import(mut ctx: RequestContext) -> HttpResult {
    let caller = Caller::of(&ctx)?;
    let worker = caller.worker(&ctx, TIMEOUT_DEFAULT)?;
    let prefix = ctx.params.bytes("prefix").unwrap_or_default();
    let is_sync = ctx.params.flag("sync");
    let mode = upload::mode(&prefix, is_sync)?;
    let kind = if is_sync { Kind::Sync } else { Kind::Import };
    let mut request = PlanRequest::new(kind, [&prefix[..]].into_iter(), true);
    request.reverse = ctx.params.number("reverse").map(i64::unsigned_abs);
    let file = ctx.upload(FILE_BYTES_MAX).await.map_err(|problem| {
        if problem.code != ErrorCode::RequestTooLarge {
            return problem;
        }
        let cause = format!("the file exceeds {} MiB", FILE_BYTES_MAX >> 20);
        Problem::with_remedy(problem.code, cause, USE_THE_CLI)
    })?;
    let charge = Charge::empty(budget(&ctx));
    let reader = caller.clone();
    let expected = ctx.params.number("fingerprint");
    if request.reverse.is_some() != expected.is_some() {
        return Err(Problem::invalid("reverse and fingerprint go together"));
    }
    let parsed = tokio::task::spawn_blocking(move || {
        let fingerprint = upload::fingerprint(&file, expected)?;
        let input = upload::read(&file, &prefix, &charge)?;
        let import = Import::new(input, mode, |keys| reader.may_read(keys));
        Ok::<_, Problem>((import, fingerprint, charge))
    });
    let stopping = |_canceled| Problem::new(ErrorCode::ShuttingDown, "the node is shutting down");
    let (import, fingerprint, charge) = parsed.await.map_err(stopping)??;
    request.fingerprint = Some(fingerprint);
    let operation = request.reversed(Operation::Import(import))?;
    preview(&ctx, caller, &worker, request, operation, charge).await
}

async fn preview(
    ctx: &RequestContext,
    caller: Caller,
    worker: &Worker,
    request: PlanRequest,
    operation: Operation,
    input_charge: Charge,
) -> HttpResult {
    let ranges = operation.read_ranges().to_vec();
    let key_bytes: usize = ranges
        .iter()
        .map(|it| size_of_val(it) + it.start().len())
        .sum();
    let status_charge = Charge::new(budget(ctx), Status::BYTES + RANGE_COPIES * key_bytes);
    let status_charge = status_charge.map_err(tonic::Status::from)?;
    // The steps are authorized anyway. These checks name the permission, before the confirmation.
    for keys in &ranges {
        require(&caller.auth, &caller.principal, Access::Read, keys)?;
    }
    if let Operation::Delete(keys) = &operation {
        require(&caller.auth, &caller.principal, Access::Write, keys)?;
    }
    let written = operation.ranges().to_vec();
    let mut listing = Listing::default();
    let visit = |difference: &Difference, _report: &PlanReport| {
        if difference.skip.is_none() {
            let key = KeyRange::One(difference.key.clone());
            require(&caller.auth, &caller.principal, Access::Write, &key)?;
        }
        listing.add(difference);
        Ok::<_, Problem>(())
    };
    let mut plan = Plan::preview(&worker.client, operation, visit).await?;
    plan.check(&worker.client).await?;
    let id = rand::random_range(1..=i64::MAX as u64);
    let cluster = ctx.node().cluster_id();
    let status = Status::previewed(id, cluster, request, written, plan.report(), listing);
    Ok(json_response(&ctx.plans.insert(Preview {
        id,
        owner: caller.owner(),
        cluster,
        ranges,
        plan,
        status,
        input_charge,
        status_charge,
    })))
}

/// Handles `POST /plans/{id}/apply`.
#[allow(clippy::unused_async, reason = "the signature of a handler")]
pub(super) async fn apply(ctx: RequestContext) -> HttpResult {
    let caller = Caller::of(&ctx)?;
    let worker = || caller.worker(&ctx, STEP_TIMEOUT);
    let status = caller.as_viewer(|viewer| ctx.plans.start(viewer, id(&ctx), worker))?;
    Ok(json_response(&status))
}

/// Handles `GET /plans`.
#[allow(clippy::unused_async, reason = "the signature of a handler")]
pub(super) async fn list(ctx: RequestContext) -> HttpResult {
    let plans = Caller::of(&ctx)?.as_viewer(|viewer| ctx.plans.list(viewer));
    Ok(json_response(&json!({"plans": plans})))
}

/// Handles `DELETE /plans/{id}`.
#[allow(clippy::unused_async, reason = "the signature of a handler")]
pub(super) async fn dismiss(ctx: RequestContext) -> HttpResult {
    Caller::of(&ctx)?.as_viewer(|viewer| ctx.plans.dismiss(viewer, id(&ctx)))?;
    Ok(json_response(&json!({})))
}

/// The caller of a request, with the users and roles that have accepted it.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) auth: Arc<Auth>,
    pub(super) principal: Principal,
}

impl Caller {
    pub(super) fn of(ctx: &RequestContext) -> Result<Caller, Problem> {
        let auth = ctx.node().auth();
        let principal = principal(ctx, &auth)?;
        Ok(Caller { auth, principal })
    }

    pub(super) fn worker(
        &self,
        ctx: &RequestContext,
        timeout: Duration,
    ) -> Result<Worker, Problem> {
        Ok(Worker {
            _charge: ctx.plans.reserve(&self.owner(), budget(ctx))?,
            client: client::connect(ctx, timeout)?,
        })
    }

    fn owner(&self) -> Owner {
        match &self.principal {
            Principal::User(identity) => Some(Arc::clone(&identity.name)),
            Principal::Node | Principal::Anonymous => None,
        }
    }

    fn may_read(&self, keys: &KeyRange) -> bool {
        self.auth.check_read(&self.principal, keys).is_ok()
    }

    fn as_viewer<T>(&self, action: impl FnOnce(&Viewer<'_>) -> T) -> T {
        action(&Viewer {
            owner: self.owner(),
            may_read: &|keys| self.may_read(keys),
        })
    }
}

impl From<PlanError> for Problem {
    fn from(error: PlanError) -> Problem {
        problem(&error)
    }
}

/// A plan lasts as long as its user likes, as a stream does.
fn budget(ctx: &RequestContext) -> &Arc<Budget> {
    ctx.service.dispatcher.account().budget(Purpose::Stream)
}

fn id(ctx: &RequestContext) -> u64 {
    ctx.params.number("id").unwrap_or_default().unsigned_abs()
}
