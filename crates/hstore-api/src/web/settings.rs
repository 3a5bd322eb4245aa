//! `/cluster/config`: the runtime settings of the cluster.
//!
//! The document lists cluster-wide settings and per-node settings by node name. `PATCH` updates the
//! listed settings and unsets those that are null (RFC 7396). `PUT` also unsets all unlisted
//! settings. Both are atomic. The entity tag is the settings version.

use std::collections::{BTreeMap, BTreeSet};

use hstore_core::error::ErrorCode;
use hstore_core::settings::SettingKey;
use hstore_proto::hstore::v1::{
    ChangeSettingsRequest, GetSettingsRequest, GetSettingsResponse, Reach, SettingChange,
};
use hstore_runtime::dynamic_settings::RuntimeSetting;
use hyper::{Response, StatusCode, header};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tonic::body::Body;

use super::etag::{self, Condition, Preconditions};
use super::params::{Kind, Param};
use super::problem::{HttpResult, Problem};
use super::request::RequestContext;
use super::response::{JSON, json_response, ok_response};
use super::route::{Content, Route, Success, Verb, handler};
use super::service::{CHANGE_SETTINGS, Method};
use crate::methods::AccessLevel;

const GET: Method<GetSettingsRequest, GetSettingsResponse> = Method::new("/hstore.v1.Settings/Get");

/// The query parameter that selects read consistency.
const CONSISTENCY: &str = "consistency";
const SERIALIZABLE: &str = "serializable";

/// Setting values by name. `None` unsets a setting.
type Values = BTreeMap<String, Option<String>>;

/// The body of a `PATCH` or `PUT` request.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsUpdate {
    #[serde(default)]
    cluster: Values,
    #[serde(default)]
    nodes: BTreeMap<String, Values>,
}

async fn get(ctx: RequestContext) -> HttpResult {
    let settings = fetch(&ctx).await?;
    if Preconditions::parse(&ctx.headers)?.is_current_version(signed(settings.version))? {
        let mut response = ok_response(JSON, "");
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        return Ok(with_etag(response, settings.version));
    }
    Ok(render(&ctx, &settings))
}

async fn patch(mut ctx: RequestContext) -> HttpResult {
    let expected = required_version(&ctx)?;
    let update = parse_body(&mut ctx).await?;
    let changes = resolve_changes(&ctx, update)?;
    apply(&ctx, expected, changes).await
}

async fn put(mut ctx: RequestContext) -> HttpResult {
    let expected = required_version(&ctx)?;
    let update = parse_body(&mut ctx).await?;
    let mut changes = resolve_changes(&ctx, update)?;
    let current = fetch(&ctx).await?;
    let listed: BTreeSet<(u64, String)> = changes
        .iter()
        .map(|change| (change.node_id, change.key.clone()))
        .collect();
    let unlisted = current.settings.into_iter().filter(|set| {
        // A node's name and type can be changed but not unset.
        let required = SettingKey::parse(&set.key)
            .is_some_and(|key| matches!(key, SettingKey::Name | SettingKey::Type));
        !required && !listed.contains(&(set.node_id, set.key.clone()))
    });
    changes.extend(unlisted.map(|set| SettingChange {
        key: set.key,
        node_id: set.node_id,
        value: None,
    }));
    if changes.is_empty() {
        return get(ctx).await;
    }
    // The settings to unset were read at this version, so a concurrent change must conflict.
    apply(&ctx, expected.or(Some(current.version)), changes).await
}

async fn apply(
    ctx: &RequestContext,
    expected_version: Option<u64>,
    changes: Vec<SettingChange>,
) -> HttpResult {
    let request = ChangeSettingsRequest {
        expected_version,
        changes,
    };
    let changed = ctx.service.call(&CHANGE_SETTINGS, &request).await;
    changed.map_err(|problem| match problem.code {
        ErrorCode::Conflict => problem.status(StatusCode::PRECONDITION_FAILED),
        _other => problem,
    })?;
    // The change is committed, so a failure to read it back must not pass for a refusal.
    let settings = fetch(ctx).await.map_err(|_unread| {
        let cause = "the settings were changed, but could not be read back";
        Problem::with_remedy(ErrorCode::OutcomeUnknown, cause, "Read them again.")
    })?;
    Ok(render(ctx, &settings))
}

/// Returns the version required by `If-Match`, if any.
fn required_version(ctx: &RequestContext) -> Result<Option<u64>, Problem> {
    match Preconditions::parse(&ctx.headers)?.as_condition() {
        Some(Condition::Always) => Ok(None),
        Some(Condition::At(version)) => Ok(Some(version.unsigned_abs())),
        Some(Condition::Present | Condition::Absent) | None => Err(Problem::invalid(
            "settings support only If-Match with one version; specify that or omit the header",
        )),
    }
}

/// The limit of the RPC. It also bounds the parsed body, which takes up to 250 times its size.
const BODY_BYTES_MAX: usize = 64 * 1024;

async fn parse_body(ctx: &mut RequestContext) -> Result<SettingsUpdate, Problem> {
    let body = ctx.body().await?;
    if body.bytes().len() > BODY_BYTES_MAX {
        let message = format!("the body is larger than {BODY_BYTES_MAX} bytes");
        return Err(Problem::new(ErrorCode::RequestTooLarge, message));
    }
    // Require an object first, because serde would also accept an array of the fields.
    let text = body.text()?;
    let object: Result<Map<String, Value>, _> = serde_json::from_str(&text);
    let update = object.and_then(|object| serde_json::from_value(Value::Object(object)));
    update.map_err(|error| {
        // Only an error from the text has a position.
        let error = serde_json::from_str::<SettingsUpdate>(&text)
            .err()
            .unwrap_or(error);
        Problem::invalid(format!(
            "the body must be {{\"cluster\": {{...}}, \"nodes\": {{...}}}} with string or null \
             values: {error}"
        ))
    })
}

fn resolve_changes(
    ctx: &RequestContext,
    update: SettingsUpdate,
) -> Result<Vec<SettingChange>, Problem> {
    let membership = ctx.node().status().leader_state.membership;
    let mut changes = Vec::new();
    let mut add = |node_id: u64, values: Values| {
        changes.extend(values.into_iter().map(|(key, value)| SettingChange {
            key,
            node_id,
            value,
        }));
    };
    add(0, update.cluster);
    for (name, values) in update.nodes {
        let mut members = membership.members.iter();
        let target = members.find(|(node, member)| member.name == name || node.to_string() == name);
        let Some((node, _)) = target else {
            let message = format!("member {name:?} not found");
            return Err(Problem::new(ErrorCode::NodeNotFound, message));
        };
        add(node.0, values);
    }
    Ok(changes)
}

async fn fetch(ctx: &RequestContext) -> Result<GetSettingsResponse, Problem> {
    // `PATCH` and `PUT` lack this parameter, so their reads are always linearizable.
    let request = GetSettingsRequest {
        serializable: ctx.params.choice(CONSISTENCY) == Some(SERIALIZABLE),
    };
    ctx.service.call(&GET, &request).await
}

fn render(ctx: &RequestContext, settings: &GetSettingsResponse) -> Response<Body> {
    let membership = ctx.node().status().leader_state.membership;
    let name = |node: u64| {
        let known = membership.members.iter().find(|(id, _)| id.0 == node);
        known.map_or_else(|| node.to_string(), |(_, member)| member.name.clone())
    };
    let mut cluster = Map::new();
    let mut nodes: BTreeMap<String, Map<String, Value>> = BTreeMap::new();
    for set in &settings.settings {
        let scope = match set.node_id {
            0 => &mut cluster,
            node => nodes.entry(name(node)).or_default(),
        };
        scope.insert(set.key.clone(), Value::from(set.value.as_str()));
    }
    let effective: Map<String, Value> = settings
        .effective
        .iter()
        .map(|row| {
            let changes = match row.reach() {
                Reach::Unspecified => Value::Null,
                Reach::Cluster => Value::from("cluster"),
                Reach::Node => Value::from("node"),
                Reach::Both => Value::from("both"),
            };
            let entry = json!({"value": row.value, "origin": row.origin, "changes_for": changes});
            (row.key.clone(), entry)
        })
        .collect();
    let startup = ctx
        .service
        .dispatcher
        .setting_descriptions()
        .iter()
        .copied();
    let runtime = RuntimeSetting::all().into_iter();
    let descriptions: Value = startup
        .chain(runtime.filter_map(|it| Some((it.name(), it.help()?))))
        .filter(|(key, _)| effective.contains_key(*key))
        .collect();
    let document = json!({
        "version": settings.version,
        "cluster": cluster,
        "nodes": nodes,
        "effective": {"node": name(settings.node_id), "settings": effective},
        "descriptions": descriptions,
    });
    with_etag(json_response(&document), settings.version)
}

fn with_etag(mut response: Response<Body>, version: u64) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(header::ETAG, etag::tag(signed(version)));
    response
}

fn signed(version: u64) -> i64 {
    i64::try_from(version).unwrap_or(i64::MAX)
}

const CONDITION: &[Param] = &[Param::header(
    "If-Match",
    "Apply the change only if the settings are at this version.",
)];

const READ_PARAMS: &[Param] = &[
    Param::header("If-Match", "Require the settings to be at this version."),
    Param::header(
        "If-None-Match",
        "Return 304 if the settings are still at this version.",
    ),
    Param::query(
        CONSISTENCY,
        Kind::Choice(&["linearizable", SERIALIZABLE]),
        "`linearizable` (the default) reflects every acknowledged change; `serializable` reads \
         this node's possibly stale state.",
    ),
];

fn document_schema() -> Value {
    json!({
        "type": "object",
        "required": ["version", "cluster", "nodes", "effective"],
        "properties": {
            "version": {"type": "integer"},
            "cluster": {"type": "object", "additionalProperties": {"type": "string"}},
            "nodes": {
                "type": "object",
                "additionalProperties": {
                    "type": "object",
                    "additionalProperties": {"type": "string"},
                },
            },
            "effective": {"type": "object"},
            "descriptions": {"type": "object", "additionalProperties": {"type": "string"}},
        },
    })
}

fn update_schema() -> Value {
    let values = json!({"type": "object", "additionalProperties": {"type": ["string", "null"]}});
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "cluster": values,
            "nodes": {"type": "object", "additionalProperties": values},
        },
    })
}

const DOCUMENT: Content = Content {
    types: &[JSON],
    schema: document_schema,
};

const SETTINGS: &[Success] = &[Success {
    status: 200,
    description: "The stored settings and the responding node's effective settings.",
    content: Some(DOCUMENT),
}];

const READ_RESPONSES: &[Success] = &[
    SETTINGS[0],
    Success {
        status: 304,
        description: "The settings are still at the specified version.",
        content: None,
    },
];

const READ_ERRORS: &[ErrorCode] = &[ErrorCode::Conflict, ErrorCode::NoQuorum];

const CHANGE_ERRORS: &[ErrorCode] = &[
    ErrorCode::ClusterUnhealthy,
    ErrorCode::Conflict,
    ErrorCode::InvalidConfig,
    ErrorCode::LearnerNotReady,
    ErrorCode::MembershipBusy,
    ErrorCode::NodeNotFound,
    ErrorCode::NoQuorum,
    ErrorCode::OutcomeUnknown,
    ErrorCode::TooFewStarted,
];

const UPDATE: Content = Content {
    types: &[JSON],
    schema: update_schema,
};

pub(super) const TABLE: &[Route] = &[
    Route::get("/cluster/config", handler!(get))
        .requires(AccessLevel::User, &[GET.path])
        .description("Get the cluster-wide, per-node and effective settings.")
        .with_params(&[READ_PARAMS])
        .responses(READ_RESPONSES, &[READ_ERRORS]),
    Route::mutating(Verb::Patch, "/cluster/config", handler!(patch))
        .requires(AccessLevel::Root, &[GET.path, CHANGE_SETTINGS.path])
        .description("Update the listed settings; null unsets a setting.")
        .with_params(&[CONDITION])
        .body(UPDATE)
        .responses(SETTINGS, &[CHANGE_ERRORS])
        .no_fuzzing(),
    Route::put("/cluster/config", handler!(put))
        .requires(AccessLevel::Root, &[GET.path, CHANGE_SETTINGS.path])
        .description("Replace all settings; node names and types are kept unless listed.")
        .with_params(&[CONDITION])
        .body(UPDATE)
        .responses(SETTINGS, &[CHANGE_ERRORS])
        .no_fuzzing(),
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::*;

    #[tokio::test]
    async fn settings_are_read_patched_and_put_as_one_document() {
        let world = world().await;
        let path = "/cluster/config";
        let response = get(world.address, path).await;
        assert_eq!((response.status, response.header("etag")), (200, "\"0\""));
        assert_eq!(response.json()["cluster"], json!({}));
        let body = r#"{"cluster":{"log-level":"info","cache-bytes":"2MiB"},"nodes":{"one":{"name":"alpha"}}}"#;
        let first = ["if-match: \"0\""];
        let response = send(world.address, "PATCH", path, &first, body.as_bytes()).await;
        assert_eq!(response.status, 200, "{response:?}");
        assert_eq!(response.header("etag"), "\"1\"");
        let document = response.json();
        assert_eq!(document["nodes"], json!({"alpha": {"name": "alpha"}}));
        let effective = &document["effective"]["settings"]["cache-bytes"];
        assert_eq!(
            *effective,
            json!({"value": "2MiB", "origin": "cluster", "changes_for": "both"})
        );
        let body = br#"{"cluster":{"cache-bytes":null}}"#;
        let response = send(world.address, "PATCH", path, &["if-match: \"1\""], body).await;
        assert_eq!(response.json()["cluster"], json!({"log-level": "info"}));
        // A stale version is rejected.
        let response = send(world.address, "PATCH", path, &["if-match: \"1\""], body).await;
        response.assert_problem(412, "conflict");
        let body = br#"{"cluster":{"quota-bytes":"1GiB"}}"#;
        let response = send(world.address, "PUT", path, &[], body).await;
        assert_eq!(response.status, 200, "{response:?}");
        assert_eq!(response.json()["cluster"], json!({"quota-bytes": "1GiB"}));
        assert_eq!(
            response.json()["nodes"],
            json!({"alpha": {"name": "alpha"}})
        );
        let response = send(world.address, "GET", path, &["if-none-match: \"3\""], b"").await;
        assert_eq!(response.status, 304);
        for (body, code) in [
            ("[]", "invalid_argument"),
            (r#"{"cluster":{"log-level":7}}"#, "invalid_argument"),
            (r#"{"colour":{}}"#, "invalid_argument"),
            (r#"{"cluster":{"colour":"red"}}"#, "invalid_config"),
            (r#"{"cluster":{"cache-bytes":"10"}}"#, "invalid_config"),
            (r#"{"nodes":{"beta":{"name":"x"}}}"#, "node_not_found"),
            (r#"{"nodes":{"1":{"type":"learner"}}}"#, "too_few_started"),
            ("{}", "invalid_config"),
        ] {
            let response = send(world.address, "PATCH", path, &[], body.as_bytes()).await;
            assert_eq!(response.code(), code, "{body}: {response:?}");
        }
        let response = get(world.address, path).await;
        assert_eq!(response.header("etag"), "\"3\"");
    }

    #[tokio::test]
    async fn options_change_atomically_with_other_settings() {
        let world = world().await;
        let patch = async |version: u64, body: &str| {
            let header = format!("if-match: \"{version}\"");
            let path = "/cluster/config";
            send(world.address, "PATCH", path, &[&header], body.as_bytes()).await
        };
        let body = r#"{"cluster":{"backup":"/backups","log-level":"info"}}"#;
        let document = patch(0, body).await.json();
        let expected = json!({"backup": "/backups", "log-level": "info"});
        assert_eq!(document["cluster"], expected);
        assert_eq!(
            document["effective"]["settings"]["backup-retention"],
            json!({"value": "7d", "origin": "default", "changes_for": "cluster"})
        );
        let unset = r#"{"cluster":{"backup":null}}"#;
        patch(0, unset).await.assert_problem(412, "conflict");
        for body in [
            r#"{"cluster":{"backup":"relative","log-level":"warn"}}"#,
            r#"{"cluster":{"backup":null,"log-level":"=x="}}"#,
            r#"{"cluster":{"backup-retention":"0s"}}"#,
            r#"{"nodes":{"1":{"backup":"/backups"}}}"#,
        ] {
            assert_eq!(patch(1, body).await.code(), "invalid_config", "{body}");
        }
        let document = patch(1, unset).await.json();
        assert_eq!(document["cluster"], json!({"log-level": "info"}));
    }
}
