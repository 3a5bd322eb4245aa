//! Routes for health, metrics, version and the OpenAPI document.
//!
//! As in etcd, they require no authentication, since they expose no keys or values. The
//! etcd-compatible endpoints parse their own parameters and ignore unknown ones, as probes expect.

use hstore_core::error::ErrorCode;
use serde_json::{Value, json};

use super::health::{Check, LIVE, READY};
use super::params::{Kind, Param};
use super::response::JSON;
use super::route::{Content, Endpoint, Route, Success, ok};

const TEXT: &[&str] = &["text/plain; charset=utf-8"];

const CHECKS: &[Param] = &[
    Param::query("verbose", Kind::Bytes, "If present, list every check."),
    Param::query("exclude", Kind::Bytes, "Skip the named check."),
];

const HEALTH: &[Param] = &[
    Param::query("serializable", Kind::Bytes, "If `true`, check locally."),
    Param::query("exclude", Kind::Bytes, "Ignore the named alarm."),
];

const fn probe(status: u16, types: &'static [&'static str], schema: fn() -> Value) -> Success {
    Success {
        status,
        description: if status == 200 {
            "The node is healthy."
        } else {
            "The node is unhealthy; the body gives the reason."
        },
        content: Some(Content { types, schema }),
    }
}

fn text() -> Value {
    json!({"type": "string"})
}

fn object() -> Value {
    json!({"type": "object"})
}

fn health() -> Value {
    json!({
        "type": "object",
        "required": ["health", "reason"],
        "properties": {
            "health": {"enum": ["true", "false"]},
            "reason": {"type": "string"},
        },
    })
}

const CHECK_RESPONSES: &[Success] = &[probe(200, TEXT, text), probe(503, TEXT, text)];
const HEALTH_RESPONSES: &[Success] = &[probe(200, &[JSON], health), probe(503, &[JSON], health)];
const VERSIONS: &[Success] = &[ok("The versions.", &[JSON], object)];
const OPENAPI: &[Success] = &[ok("The OpenAPI document.", &[JSON], object)];
const METRICS: &[Success] = &[ok(
    "Metrics in the Prometheus text format.",
    &[super::metrics::CONTENT_TYPE],
    text,
)];

const NO_ERRORS: &[&[ErrorCode]] = &[];

const fn checks(path: &'static str, checks: &'static [Check]) -> Route {
    Route::get(path, Endpoint::Checks(checks))
        .description("Run liveness or readiness checks.")
        .with_params(&[CHECKS])
        .responses(CHECK_RESPONSES, NO_ERRORS)
}

pub(super) const TABLE: &[Route] = &[
    Route::get("/health", Endpoint::Health)
        .description("Check the node's health (etcd-compatible).")
        .with_params(&[HEALTH])
        .responses(HEALTH_RESPONSES, NO_ERRORS),
    Route::get("/metrics", Endpoint::Metrics)
        .description("Get the node's metrics.")
        .responses(METRICS, NO_ERRORS),
    Route::get("/openapi.json", Endpoint::OpenApi)
        .description("Get this API description (OpenAPI 3.1).")
        .responses(OPENAPI, NO_ERRORS),
    Route::get("/version", Endpoint::Version)
        .description("Get the hstore version and the etcd API version.")
        .responses(VERSIONS, NO_ERRORS),
    checks("/livez", LIVE),
    checks("/livez/serializable_read", &[Check::SerializableRead]),
    checks("/readyz", READY),
    checks("/readyz/data_corruption", &[Check::DataCorruption]),
    checks("/readyz/linearizable_read", &[Check::LinearizableRead]),
    // A healthy single node responds with 503.
    checks("/readyz/may_stop", &[Check::MayStop]).no_fuzzing(),
    checks("/readyz/non_learner", &[Check::NonLearner]),
    checks("/readyz/serializable_read", &[Check::SerializableRead]),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_check_has_a_route() {
        for (path, checks) in [("/livez", LIVE), ("/readyz", READY)] {
            for check in checks {
                let subpath = format!("{path}/{}", check.name());
                let route = TABLE.iter().find(|route| route.path == subpath).unwrap();
                let Endpoint::Checks(actual) = route.endpoint else {
                    panic!("{subpath} is not a check endpoint");
                };
                assert_eq!(actual, [*check]);
            }
        }
    }
}
