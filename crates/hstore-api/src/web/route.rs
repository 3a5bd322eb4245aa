//! Route declarations: path, parameters, access level, handler and responses.
//!
//! Routing, request validation and the OpenAPI document all derive from these declarations, so they
//! cannot diverge.
//!
//! Invariants:
//! - An [`Endpoint::Handler`] receives only the parameters, and calls only the RPCs, that its route
//!   declares.
//! - Every other endpoint does its own parameter parsing and access control.

use futures::future::BoxFuture;
use hstore_core::error::ErrorCode;
use hyper::Method;
use serde_json::Value;

use super::health::Check;
use super::params::Param;
use super::problem::HttpResult;
use super::request::RequestContext;
use crate::methods::AccessLevel;

/// The HTTP method of a route. `HEAD` maps to `Get`, and every path supports `OPTIONS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verb {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

impl Verb {
    pub(super) fn from_method(method: &Method) -> Option<Verb> {
        match *method {
            Method::GET | Method::HEAD => Some(Verb::Get),
            Method::POST => Some(Verb::Post),
            Method::PUT => Some(Verb::Put),
            Method::PATCH => Some(Verb::Patch),
            Method::DELETE => Some(Verb::Delete),
            _ => None,
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Verb::Get => "GET",
            Verb::Post => "POST",
            Verb::Put => "PUT",
            Verb::Patch => "PATCH",
            Verb::Delete => "DELETE",
        }
    }
}

/// The implementation of a route.
#[derive(Clone, Copy, Debug)]
pub(super) enum Endpoint {
    /// A gRPC method, by its index in the gateway.
    Gateway(usize),
    /// etcd's legacy `/health` endpoint.
    Health,
    /// Liveness or readiness checks.
    Checks(&'static [Check]),
    Metrics,
    OpenApi,
    Version,
    /// A function that runs after authorization and parameter validation.
    Handler(Handler),
}

pub(super) type Handler = fn(RequestContext) -> BoxFuture<'static, HttpResult>;

/// Makes an endpoint of an async function that takes the request context and any further arguments.
macro_rules! handler {
    ($function:path $(, $argument:expr)*) => {
        $crate::web::route::Endpoint::Handler(|ctx| Box::pin($function(ctx $(, $argument)*)))
    };
}
pub(super) use handler;

/// Describes a request or response body.
#[derive(Clone, Copy, Debug)]
pub(super) struct Content {
    /// The supported media types.
    pub(super) types: &'static [&'static str],
    /// Returns the body's JSON Schema.
    pub(super) schema: fn() -> Value,
}

/// Describes a response that is not a [`Problem`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Success {
    pub(super) status: u16,
    pub(super) description: &'static str,
    pub(super) content: Option<Content>,
}

/// Describes a 200 response.
pub(super) const fn ok(
    description: &'static str,
    types: &'static [&'static str],
    schema: fn() -> Value,
) -> Success {
    Success {
        status: 200,
        description,
        content: Some(Content { types, schema }),
    }
}

/// The JSON Schema of a binary body.
pub(super) fn binary() -> Value {
    serde_json::json!({"type": "string", "contentEncoding": "binary"})
}

/// The declaration of one method on one path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) verb: Verb,
    /// The path pattern. `{name}` matches one segment, and a trailing `{*key}` matches the rest.
    pub(super) path: &'static str,
    pub(super) endpoint: Endpoint,
    /// The access level required when authentication is enabled.
    pub(super) access: AccessLevel,
    /// The gRPC methods that the handler may call.
    pub(super) calls: &'static [&'static str],
    /// Whether the route has side effects. If so, cross-origin requests are rejected.
    pub(super) has_effects: bool,
    /// Whether an API fuzzer may call the route. False for routes that disrupt nodes or stream
    /// until the client disconnects.
    pub(super) fuzzable: bool,
    pub(super) description: &'static str,
    pub(super) params: &'static [&'static [Param]],
    pub(super) body: Option<Content>,
    pub(super) successes: &'static [Success],
    /// Possible error codes, in addition to those common to all routes.
    pub(super) errors: &'static [&'static [ErrorCode]],
}

impl Route {
    /// Declares a public, read-only `GET` route.
    pub(super) const fn get(path: &'static str, endpoint: Endpoint) -> Route {
        Route {
            verb: Verb::Get,
            path,
            endpoint,
            access: AccessLevel::Anyone,
            calls: &[],
            has_effects: false,
            fuzzable: true,
            description: "",
            params: &[],
            body: None,
            successes: &[],
            errors: &[],
        }
    }

    /// Declares a route with side effects.
    pub(super) const fn mutating(verb: Verb, path: &'static str, endpoint: Endpoint) -> Route {
        let route = Route::get(path, endpoint);
        Route {
            verb,
            has_effects: true,
            ..route
        }
    }

    pub(super) const fn post(path: &'static str, endpoint: Endpoint) -> Route {
        Route::mutating(Verb::Post, path, endpoint)
    }

    pub(super) const fn put(path: &'static str, endpoint: Endpoint) -> Route {
        Route::mutating(Verb::Put, path, endpoint)
    }

    pub(super) const fn delete(path: &'static str, endpoint: Endpoint) -> Route {
        Route::mutating(Verb::Delete, path, endpoint)
    }

    pub(super) const fn description(self, description: &'static str) -> Route {
        Route {
            description,
            ..self
        }
    }

    /// Sets the required access level and the gRPC methods that the handler may call.
    pub(super) const fn requires(
        self,
        access: AccessLevel,
        calls: &'static [&'static str],
    ) -> Route {
        Route {
            access,
            calls,
            ..self
        }
    }

    pub(super) const fn with_params(self, params: &'static [&'static [Param]]) -> Route {
        Route { params, ..self }
    }

    pub(super) const fn body(self, content: Content) -> Route {
        Route {
            body: Some(content),
            ..self
        }
    }

    pub(super) const fn responses(
        self,
        successes: &'static [Success],
        errors: &'static [&'static [ErrorCode]],
    ) -> Route {
        Route {
            successes,
            errors,
            ..self
        }
    }

    /// Marks a `GET` route as having side effects.
    pub(super) const fn with_effects(self) -> Route {
        Route {
            has_effects: true,
            ..self
        }
    }

    pub(super) const fn no_fuzzing(self) -> Route {
        Route {
            fuzzable: false,
            ..self
        }
    }

    pub(super) fn params(&self) -> impl Iterator<Item = &'static Param> + use<> {
        self.params.iter().flat_map(|group| group.iter())
    }
}
