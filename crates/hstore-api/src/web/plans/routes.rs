//! The routes of plans, and their JSON Schemas.

use hstore_core::error::ErrorCode;
use serde_json::{Value, json};

use super::export::{LINES, export};
use super::handlers::{apply, create, dismiss, import, list};
use crate::methods::AccessLevel;
use crate::web::params::{Kind, Param};
use crate::web::response::JSON;
use crate::web::route::{Content, Route, Success, binary, handler, ok};

const ID: &[Param] = &[Param::path(
    "id",
    Kind::Number(1, i64::MAX),
    "The plan's ID.",
)];

const IMPORT: &[Param] = &[
    Param::query("prefix", Kind::Bytes, "Add this prefix to every key."),
    Param::query(
        "sync",
        Kind::Flag,
        "Delete the other keys under the prefix.",
    ),
    Param::query(
        "reverse",
        Kind::Number(1, i64::MAX),
        "Undo the import of this file that was previewed at this revision.",
    ),
    Param::query(
        "fingerprint",
        Kind::Number(0, u32::MAX as i64),
        "With `reverse`: the `fingerprint` of that import's operation.",
    ),
];

const EXPORT: &[Param] = &[
    Param::query("prefix", Kind::Bytes, "Export only keys with this prefix."),
    Param::query(
        "strip_prefix",
        Kind::Flag,
        "Remove the prefix from the keys.",
    ),
];

const PLAN: &[Success] = &[ok("The plan.", &[JSON], plan_schema)];
const PLANS: &[Success] = &[ok(
    "The confirmed plans, oldest first.",
    &[JSON],
    plans_schema,
)];
const DISMISSED: &[Success] = &[ok("The plan stops, or is gone.", &[JSON], object_schema)];
const RECORDS: &[Success] = &[ok("One record on each line.", &[LINES], binary)];

const READ_ERRORS: &[ErrorCode] = &[
    ErrorCode::Compacted,
    ErrorCode::KeyTooLarge,
    ErrorCode::NoQuorum,
    ErrorCode::NotForLearners,
];
const PREVIEW_ERRORS: &[ErrorCode] = &[
    ErrorCode::Conflict,
    ErrorCode::EmptyKey,
    ErrorCode::FutureRevision,
    ErrorCode::KeyNotFound,
    ErrorCode::RequestTooLarge,
];
const MISSING: &[ErrorCode] = &[ErrorCode::NoSuchPath];

pub(in crate::web) const TABLE: &[Route] = &[
    Route::post("/plans", handler!(create))
        .requires(AccessLevel::Keys, &[])
        .description("Preview a copy, a move, a delete or a revert. Nothing is written.")
        .body(Content {
            types: &[JSON],
            schema: operation_schema,
        })
        .responses(PLAN, &[READ_ERRORS, PREVIEW_ERRORS])
        .no_fuzzing(),
    Route::post("/plans/import", handler!(import))
        .requires(AccessLevel::Keys, &[])
        .description("Preview the import of a JSON export. Nothing is written.")
        .with_params(&[IMPORT])
        .body(Content {
            types: &[LINES, JSON],
            schema: binary,
        })
        .responses(PLAN, &[READ_ERRORS, PREVIEW_ERRORS])
        .no_fuzzing(),
    Route::get("/plans", handler!(list))
        .requires(AccessLevel::User, &[])
        .description("List the caller's plans on this node.")
        .responses(PLANS, &[]),
    Route::post("/plans/{id}/apply", handler!(apply))
        .requires(AccessLevel::User, &[])
        .description("Start a previewed plan. Repeating this only returns the plan.")
        .with_params(&[ID])
        .responses(PLAN, &[MISSING]),
    Route::delete("/plans/{id}", handler!(dismiss))
        .requires(AccessLevel::User, &[])
        .description("Stop a running plan, or drop any other.")
        .with_params(&[ID])
        .responses(DISMISSED, &[MISSING]),
    Route::get("/export", handler!(export))
        .requires(AccessLevel::Keys, &[])
        .description("Export keys with their TTLs at one revision, without those of locks.")
        .with_params(&[EXPORT])
        .responses(RECORDS, &[READ_ERRORS]),
];

fn object_schema() -> Value {
    json!({"type": "object"})
}

fn operation_schema() -> Value {
    let revision = json!({"type": "integer", "minimum": 1});
    json!({
        "type": "object",
        "required": ["kind", "keys"],
        "additionalProperties": false,
        "properties": {
            "kind": {"enum": ["copy", "delete", "import", "move", "revert", "sync"]},
            "keys": {"type": "array", "items": {"type": "string", "contentEncoding": "base64"},
                "description": "For a copy or a move, the source and the destination."},
            "prefix": {"type": "boolean", "description": "Whether the keys are prefixes."},
            "to": revision,
            "until": revision,
            "except": {"type": "array", "items": {"type": "array", "items": revision}},
            "fingerprint": {"type": "integer"},
            "reverse": {"type": "integer", "minimum": 1, "description":
                "Undo this operation, which was previewed at this revision."},
        },
    })
}

fn plan_schema() -> Value {
    let objects = json!({"type": "array", "items": {"type": "object"}});
    json!({
        "type": "object",
        "required": ["id", "operation", "state", "planned", "written"],
        "properties": {
            "id": {"type": "string"},
            "operation": operation_schema(),
            "state": {"enum": ["previewed", "running", "done", "stopped"]},
            "planned": {"type": "object", "description": "The counts of the preview."},
            "written": {"type": "object", "description": "The counts so far."},
            "keys": objects,
            "skips": objects,
            "notes": {"type": "array", "items": {"type": "string"}},
            "error": {"type": ["object", "null"], "description": "Why the plan has stopped."},
            "undo": {"type": ["object", "null"], "description":
                "The `operation` that undoes the plan, and a `command` for the CLI."},
        },
    })
}

fn plans_schema() -> Value {
    json!({
        "type": "object",
        "required": ["plans"],
        "properties": {"plans": {"type": "array", "items": plan_schema()}},
    })
}
