//! The route table of the `/cluster` endpoints.

use hstore_core::error::ErrorCode;

use super::caller::whoami;
use super::doctor::doctor;
use super::events::events;
use super::load::{GET_LOAD, load};
use super::members::{Action, CHECK_STOP, ENTER_STANDBY, check_stop, logs, perform, stats_history};
use super::schema;
use super::snapshot::{BYTES, snapshot};
use super::status::{BACKUP_STATUS, backup, health, node, nodes, status};
use crate::methods::AccessLevel;
use crate::web::params::{Kind, Param};
use crate::web::request::TIMEOUT;
use crate::web::response::JSON;
use crate::web::route::{Content, Endpoint, Route, Success, binary, handler, ok};
use crate::web::service::{
    CHANGE_SETTINGS, KILL, LOGS, PAST, PROMOTE, REMOVE_MEMBER, RESTART, SNAPSHOT, START, STOP,
    TRANSFER_LEADER,
};
use crate::web::sse::EVENT_STREAM;

const ID: &[Param] = &[Param::path("id", Kind::Number(1, i64::MAX), "The node ID.")];

const FORCE: &[Param] = &[Param::query(
    "force",
    Kind::Flag,
    "Proceed even if the cluster loses its quorum.",
)];

const SNAPSHOT_PARAMS: &[Param] = &[
    Param::query(
        "consistency",
        Kind::Choice(&["linearizable", "serializable"]),
        "`linearizable` (the default) includes every acknowledged write; `serializable` saves \
         this node's possibly stale state, and needs no quorum.",
    ),
    Param::query(
        "encryption",
        Kind::Choice(&["off", "auto"]),
        "With `auto` (the default), the file is encrypted if `backup-recipients` is set. `off` \
         then needs the root role.",
    ),
];

const LOG_PARAMS: &[Param] = &[
    Param::query(
        "after",
        Kind::Number(0, i64::MAX),
        "Return lines after this line number; 0 starts at the oldest retained.",
    ),
    Param::query(
        "limit",
        Kind::Number(1, 2000),
        "Return at most this many of the newest lines.",
    ),
];

const SPAN: &[Param] = &[Param::query(
    "span",
    Kind::Choice(&["day"]),
    "Return the last 24 hours at two-minute intervals, with mean rates and other values' peaks.",
)];

const STATUS: &[Success] = &[ok("The cluster status.", &[JSON], schema::status)];
const BACKUP: &[Success] = &[ok("The state of the backup.", &[JSON], schema::backup)];
const CALLER: &[Success] = &[ok("The caller.", &[JSON], schema::caller)];
const DIAGNOSIS: &[Success] = &[ok("The report.", &[JSON], schema::diagnosis)];
const MEMBERS: &[Success] = &[ok("Every member.", &[JSON], schema::members)];
const MEMBER: &[Success] = &[ok("The member.", &[JSON], schema::member)];
const LOG_LINES: &[Success] = &[ok("The log lines.", &[JSON], schema::logs)];
const SAMPLES: &[Success] = &[ok("Samples, oldest first.", &[JSON], schema::stats_history)];
const LOAD: &[Success] = &[ok("Rates per second.", &[JSON], schema::load)];
const STOP_CHECK: &[Success] = &[ok("The result.", &[JSON], schema::stop_check)];
const DONE: &[Success] = &[ok("The action succeeded.", &[JSON], schema::action_result)];
const FILE: &[Success] = &[ok("The snapshot file.", &[BYTES], binary)];
const EVENTS: &[Success] = &[ok(
    "A stream of `state`, `standing`, `change`, `heartbeat`, `caller` and `end` events.",
    &[EVENT_STREAM],
    binary,
)];
const HEALTH: &[Success] = &[
    ok(
        "The cluster is healthy or degraded.",
        &[JSON],
        schema::health,
    ),
    Success {
        status: 503,
        description: "The cluster has no quorum or no leader.",
        content: Some(Content {
            types: &[JSON],
            schema: schema::health,
        }),
    },
];

const NO_NODE: &[ErrorCode] = &[ErrorCode::NodeNotFound];
const FORWARD_ERRORS: &[ErrorCode] = &[
    ErrorCode::NodeNotFound,
    ErrorCode::OutcomeUnknown,
    ErrorCode::Unreachable,
];
const START_ERRORS: &[ErrorCode] = &[ErrorCode::DataInUse];
const STANDBY_ERRORS: &[ErrorCode] = &[
    ErrorCode::ClusterUnhealthy,
    ErrorCode::MembershipBusy,
    ErrorCode::Unsupported,
];
const OVERLOADED: &[ErrorCode] = &[ErrorCode::Overloaded];
const CHANGE_ERRORS: &[ErrorCode] = &[
    ErrorCode::CannotLead,
    ErrorCode::ClusterUnhealthy,
    ErrorCode::Conflict,
    ErrorCode::InvalidConfig,
    ErrorCode::LearnerNotReady,
    ErrorCode::MembershipBusy,
    ErrorCode::NoQuorum,
    ErrorCode::NodeNotFound,
    ErrorCode::NotALearner,
    ErrorCode::NotForLearners,
    ErrorCode::OutcomeUnknown,
    ErrorCode::TooFewStarted,
];

const fn action_route(
    path: &'static str,
    endpoint: Endpoint,
    calls: &'static [&'static str],
    summary: &'static str,
    errors: &'static [&'static [ErrorCode]],
) -> Route {
    Route::post(path, endpoint)
        .requires(AccessLevel::Root, calls)
        .description(summary)
        .with_params(&[ID, TIMEOUT])
        .responses(DONE, errors)
        .no_fuzzing()
}

const fn snapshot_route(route: Route) -> Route {
    route
        .requires(AccessLevel::Backup, &[SNAPSHOT.path])
        .description("Download a snapshot of the store.")
        .with_params(&[SNAPSHOT_PARAMS, TIMEOUT])
        .responses(FILE, &[])
        .no_fuzzing()
}

pub(in crate::web) const TABLE: &[Route] = &[
    Route::get("/cluster/status", handler!(status))
        .requires(AccessLevel::User, &[])
        .description("Get the cluster and member status as seen by the responding node.")
        .responses(STATUS, &[]),
    Route::get("/cluster/health", handler!(health))
        .requires(AccessLevel::User, &[])
        .description("Get a summary of cluster health.")
        .responses(HEALTH, &[]),
    Route::get("/cluster/backup", handler!(backup))
        .requires(AccessLevel::User, &[BACKUP_STATUS.path])
        .description("Get the state of continuous backup.")
        .responses(BACKUP, &[]),
    Route::get("/cluster/whoami", handler!(whoami))
        .requires(AccessLevel::User, &[])
        .description("Get the caller's user name and privileges.")
        .responses(CALLER, &[]),
    Route::post("/cluster/doctor", handler!(doctor))
        .requires(AccessLevel::User, &[])
        .description("Probe every member with the caller's permissions, and report problems.")
        .responses(DIAGNOSIS, &[OVERLOADED])
        .no_fuzzing(),
    Route::get("/cluster/nodes", handler!(nodes))
        .requires(AccessLevel::User, &[])
        .description("List the members.")
        .responses(MEMBERS, &[]),
    Route::get("/cluster/nodes/{id}", handler!(node))
        .requires(AccessLevel::User, &[])
        .description("Get a member's status.")
        .with_params(&[ID])
        .responses(MEMBER, &[NO_NODE]),
    Route::get("/cluster/events", handler!(events))
        .requires(AccessLevel::User, &[])
        .description("Stream cluster status changes.")
        .responses(EVENTS, &[OVERLOADED])
        .no_fuzzing(),
    Route::get("/cluster/nodes/{id}/logs", handler!(logs))
        .requires(AccessLevel::Root, &[LOGS.path])
        .description("Get a member's recent log lines.")
        .with_params(&[ID, LOG_PARAMS])
        .responses(LOG_LINES, &[FORWARD_ERRORS]),
    Route::get("/cluster/nodes/{id}/load", handler!(load))
        .requires(AccessLevel::Root, &[GET_LOAD.path])
        .description("Get a member's heaviest users, clients and key prefixes.")
        .with_params(&[ID])
        .responses(LOAD, &[FORWARD_ERRORS]),
    Route::get("/cluster/nodes/{id}/past", handler!(stats_history))
        .requires(AccessLevel::User, &[PAST.path])
        .description(
            "Get a member's statistics for the last ten minutes, at three-second intervals.",
        )
        .with_params(&[ID, SPAN])
        .responses(SAMPLES, &[FORWARD_ERRORS]),
    Route::get("/cluster/nodes/{id}/quorum", handler!(check_stop))
        .requires(AccessLevel::User, &[CHECK_STOP.path])
        .description("Check whether a member can stop without ending the quorum.")
        .with_params(&[ID])
        .responses(STOP_CHECK, &[]),
    action_route(
        "/cluster/nodes/{id}/stop",
        handler!(perform, Action::Stop),
        &[STOP.path],
        "Stop a member gracefully.",
        &[FORWARD_ERRORS],
    ),
    action_route(
        "/cluster/nodes/{id}/standby",
        handler!(perform, Action::Standby),
        &[ENTER_STANDBY.path],
        "Stop a member gracefully, but keep its process, so that any member can start it.",
        &[FORWARD_ERRORS, STANDBY_ERRORS],
    )
    .with_params(&[ID, FORCE, TIMEOUT]),
    action_route(
        "/cluster/nodes/{id}/kill",
        handler!(perform, Action::Kill),
        &[KILL.path],
        "Terminate a member immediately, as SIGKILL would.",
        &[FORWARD_ERRORS],
    ),
    action_route(
        "/cluster/nodes/{id}/restart",
        handler!(perform, Action::Restart),
        &[RESTART.path],
        "Restart a member gracefully.",
        &[FORWARD_ERRORS],
    ),
    action_route(
        "/cluster/nodes/{id}/start",
        handler!(perform, Action::Start),
        &[START.path],
        "Start a member that is in standby, or stopped on the responding node's host.",
        &[FORWARD_ERRORS, START_ERRORS],
    ),
    action_route(
        "/cluster/nodes/{id}/transfer",
        handler!(perform, Action::Transfer),
        &[TRANSFER_LEADER.path],
        "Transfer leadership to a member.",
        &[CHANGE_ERRORS],
    ),
    action_route(
        "/cluster/nodes/{id}/promote",
        handler!(perform, Action::Promote),
        &[PROMOTE.path],
        "Promote a learner to a voter.",
        &[CHANGE_ERRORS],
    ),
    action_route(
        "/cluster/nodes/{id}/demote",
        handler!(perform, Action::Demote),
        &[CHANGE_SETTINGS.path],
        "Demote a voter to a learner.",
        &[CHANGE_ERRORS],
    ),
    action_route(
        "/cluster/nodes/{id}/remove",
        handler!(perform, Action::Remove),
        &[REMOVE_MEMBER.path],
        "Remove a member from the cluster permanently.",
        &[CHANGE_ERRORS],
    ),
    snapshot_route(Route::get("/cluster/snapshot", handler!(snapshot)).with_effects()),
    snapshot_route(Route::post("/cluster/snapshot", handler!(snapshot))),
];
