//! JSON Schemas of the `/cluster` responses, for the OpenAPI document.

use serde_json::{Value, json};

fn object(required: &[&str], properties: &Value) -> Value {
    json!({"type": "object", "required": required, "properties": properties})
}

pub(super) fn member() -> Value {
    let properties = json!({
        "id": {"type": "integer"},
        "name": {"type": "string"},
        "client_address": {"type": "string"},
        "peer_address": {"type": "string"},
        "voter": {"type": "boolean"},
        "state": {"enum": ["up", "down", "stopped"], "description":
            "`stopped`: the member is in standby, or has exited on the responding node's host."},
        "problem": {"type": "string"},
        "last_contact_ms": {"type": ["integer", "null"], "description":
            "Time since the responding node last reached the member."},
        "role": {"type": ["string", "null"]},
        "term": {"type": ["integer", "null"]},
        "leader": {"type": ["integer", "null"]},
        "health": {"enum": ["ok", "behind", "no quorum", "unreachable", "standby"]},
        "commit": {"type": ["integer", "null"]},
        "applied": {"type": ["integer", "null"]},
        "lag": {"type": ["integer", "null"]},
        "revision": {"type": ["integer", "null"]},
        "settings": {"type": ["integer", "null"], "description":
            "The settings version that the member has applied."},
        "state_hash": {"type": ["string", "null"]},
        "version": {"type": ["string", "null"]},
        "uptime_ms": {"type": ["integer", "null"]},
        "vitals": {"type": ["object", "null"], "description":
            "The member's runtime statistics for the last few seconds."},
    });
    object(&["id", "name", "voter", "state"], &properties)
}

pub(super) fn backup() -> Value {
    let properties = json!({
        "target": {"type": ["string", "null"], "description": "Null if continuous backup is off."},
        "restorable": {"type": "boolean", "description":
            "Whether a snapshot and the log after it reach `archived_index`."},
        "age_ms": {"type": "integer", "description":
            "Time since the backup last held every acknowledged write."},
        "archived_index": {"type": "integer"},
        "error": {"type": ["string", "null"]},
        "gap": {"type": ["string", "null"]},
        "warnings": {"type": "array", "items": {"type": "string"}},
    });
    object(&["target", "restorable", "age_ms"], &properties)
}

pub(super) fn caller() -> Value {
    let properties = json!({
        "user": {"type": ["string", "null"]},
        "auth_enabled": {"type": "boolean"},
        "may_administer": {"type": "boolean"},
        "may_back_up": {"type": "boolean"},
        "readable": {"type": "array", "description":
            "The ascending ranges of keys, each with `key` and `range_end` as in the gateway."},
        "writable": {"type": "array"},
    });
    object(
        &["user", "auth_enabled", "may_administer", "may_back_up"],
        &properties,
    )
}

pub(super) fn diagnosis() -> Value {
    let finding = json!({
        "severity": {"enum": ["note", "problem", "outage"]},
        "code": {"type": "string"},
        "nodes": {"type": "array", "items": {"type": "string"}},
        "message": {"type": "string"},
        "help": {"type": "string"},
    });
    let properties = json!({
        "worst": {"type": ["string", "null"]},
        "findings": {"type": "array", "items": object(&["severity", "code"], &finding)},
        "nodes": {"type": "array", "items": {"type": "object"}},
    });
    object(&["worst", "findings", "nodes"], &properties)
}

pub(super) fn members() -> Value {
    object(
        &["members"],
        &json!({"members": {"type": "array", "items": member()}}),
    )
}

pub(super) fn health() -> Value {
    let properties = json!({
        "level": {"enum": ["healthy", "degraded", "electing", "no_quorum"]},
        "tolerates": {"type": "integer", "description": "How many more voters may fail."},
        "sentence": {"type": "string"},
    });
    object(&["level", "tolerates", "sentence"], &properties)
}

pub(super) fn status() -> Value {
    let properties = json!({
        "cluster": object(&["id", "name"], &json!({
            "id": {"type": "string"},
            "name": {"type": "string"},
        })),
        "via": {"type": "integer", "description": "The ID of the responding node."},
        "health": health(),
        "leader": {"type": ["integer", "null"]},
        "term": {"type": "integer"},
        "revision": {"type": "integer"},
        "commit": {"type": "integer"},
        "applied": {"type": "integer"},
        "joint": {"type": "boolean"},
        "quorum": {"type": "boolean"},
        "settings": {"type": "integer", "description":
            "The settings version that the responding node has applied."},
        "alarms": {"type": "array", "items": {"type": "object"}},
        "versions": {"type": "array", "items": {"type": "string"}},
        "events": {"type": "array", "items": object(&["at_ms", "kind", "node", "text"], &json!({
            "at_ms": {"type": "integer"},
            "kind": {"type": "string"},
            "node": {"type": "integer"},
            "text": {"type": "string"},
        }))},
        "elections": {"type": "array", "items": {"type": "object"}},
        "members": {"type": "array", "items": member()},
    });
    object(
        &[
            "cluster", "via", "health", "leader", "term", "quorum", "members",
        ],
        &properties,
    )
}

pub(super) fn action_result() -> Value {
    let properties = json!({"node": {"type": "integer"}, "done": {"type": "string"}});
    object(&["node", "done"], &properties)
}

pub(super) fn stop_check() -> Value {
    object(&["may_stop"], &json!({"may_stop": {"type": "boolean"}}))
}

pub(super) fn logs() -> Value {
    let line = object(
        &["number", "time_ms", "level", "target", "text"],
        &json!({
            "number": {"type": "integer"},
            "time_ms": {"type": "integer"},
            "level": {"type": "string"},
            "target": {"type": "string"},
            "text": {"type": "string"},
        }),
    );
    let properties = json!({
        "lines": {"type": "array", "items": line},
        "last": {"type": "integer"},
        "missed": {"type": "integer"},
    });
    object(&["lines", "last", "missed"], &properties)
}

pub(super) fn stats_history() -> Value {
    let row = object(
        &["ago_ms", "requests_per_second"],
        &json!({
            "ago_ms": {"type": "integer", "description":
                "The sample's age. Rates and percentiles cover the preceding ten seconds."},
            "requests_per_second": {"type": "number"},
            "reads_per_second": {"type": "number"},
            "writes_per_second": {"type": "number"},
            "requests_p50_us": {"type": "integer"},
            "requests_p99_us": {"type": "integer"},
            "log_sync_p50_us": {"type": "integer"},
            "log_sync_p99_us": {"type": "integer"},
            "lag": {"type": "integer", "description":
                "The number of entries known to be committed but not yet applied."},
            "resident_bytes": {"type": "integer"},
            "cpu_thousandths": {"type": "integer"},
        }),
    );
    let properties = json!({
        "node": {"type": "integer"},
        "interval_ms": {"type": "integer"},
        "rows": {"type": "array", "items": row},
    });
    object(&["node", "interval_ms", "rows"], &properties)
}

pub(super) fn load() -> Value {
    let rates = ["cost", "requests", "bytes", "keys", "refused"];
    let number = json!({"type": "number"});
    let mut source = json!({"name": {"type": "string"}, "name_base64": {"type": "string"}});
    for rate in rates {
        source[rate] = number.clone();
    }
    let list = json!({"type": "array", "items": object(&rates, &source)});
    let properties = json!({"cost": number, "users": list, "clients": list, "prefixes": list});
    object(&["cost", "users", "clients", "prefixes"], &properties)
}
