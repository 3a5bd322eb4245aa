//! Atomic change functions, which update a value on the server in one round trip.

use bytes::Bytes;
pub use hstore_core::change::{Changed, Function, Query};
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_proto::convert::change::to_wire;
use hstore_proto::hstore::v1::functions_client::FunctionsClient;
use hstore_proto::hstore::v1::{
    AddFunctionRequest, FunctionInfo, ListFunctionsRequest, RemoveFunctionRequest,
};

use crate::client::{Client, rpc};
use crate::error::Error;
use crate::retry::Kind;

/// The names of the built-in functions. A WebAssembly function cannot have one of them.
pub const BUILT_IN_NAMES: [&str; 8] = [
    "append",
    "decrement",
    "increment",
    "json-patch",
    "max",
    "merge-patch",
    "min",
    "set-if-absent",
];

impl Client {
    /// Atomically applies `function` to a key's value, stores the result and evaluates `query`.
    /// Retries apply it at most once. If the function fails, the error is [`Error::ChangeFailed`].
    pub async fn change(
        &self,
        key: impl Into<Bytes>,
        function: Function,
        query: Query,
    ) -> Result<Changed, Error> {
        let request = to_wire(key.into(), function, query);
        let response = rpc!(self, Kind::Write, FunctionsClient::change(request));
        let response = response.map_err(explain_unsupported)?;
        let revision = Revision(response.revision);
        Ok(Changed::new(revision, response.changed, response.result))
    }

    /// Adds `delta`, which may be negative, to a counter and returns the new value. A missing
    /// counter starts at 0.
    pub async fn increment(&self, key: impl Into<Bytes>, delta: i64) -> Result<i64, Error> {
        let min = None;
        let max = None;
        let function = Function::Increment { delta, min, max };
        let result = self.change(key, function, Query::NewValue).await?.result;
        let counter = result.as_deref().and_then(parse_integer);
        counter.ok_or(Error::malformed("the counter is not an integer"))
    }

    /// Adds a WebAssembly function, or replaces the one with the same name. Needs the root role.
    pub async fn add_function(&self, name: &str, module: impl Into<Bytes>) -> Result<(), Error> {
        let name = name.to_owned();
        let module = module.into();
        let request = AddFunctionRequest { name, module };
        let response = rpc!(self, Kind::Write, FunctionsClient::add_function(request));
        response.map(drop).map_err(explain_unsupported)
    }

    /// Removes a WebAssembly function. Needs the root role. Fails with the reason
    /// `function_not_found` if it does not exist, also if an attempt without a response removed it.
    pub async fn remove_function(&self, name: &str) -> Result<(), Error> {
        let request = RemoveFunctionRequest { name: name.into() };
        let response = rpc!(self, Kind::Write, FunctionsClient::remove_function(request));
        response.map(drop).map_err(explain_unsupported)
    }

    /// Lists the WebAssembly functions, sorted by name.
    pub async fn functions(&self) -> Result<Vec<FunctionInfo>, Error> {
        let request = ListFunctionsRequest {};
        let response = rpc!(self, Kind::Read, FunctionsClient::list_functions(request));
        Ok(response.map_err(explain_unsupported)?.functions)
    }
}

/// Returns the function that the CLI and the REST API call `name`. Any name that is not in
/// [`BUILT_IN_NAMES`] denotes a WebAssembly function. `min` and `max` bound a counter.
pub fn parse_function(
    name: &str,
    argument: Option<Bytes>,
    min: Option<i64>,
    max: Option<i64>,
) -> Result<Function, Error> {
    let invalid = |message: String| Error::refused(ErrorCode::InvalidArgument, message);
    let is_counter = matches!(name, "increment" | "decrement");
    if !is_counter && min.or(max).is_some() {
        let message = "min and max apply only to increment and decrement";
        return Err(invalid(message.to_owned()));
    }
    let argument = match argument {
        Some(argument) => argument,
        None if is_counter => Bytes::from_static(b"1"),
        None if BUILT_IN_NAMES.contains(&name) => {
            return Err(invalid(format!("{name} requires an argument")));
        }
        None => Bytes::new(),
    };
    let not_integer = || invalid(format!("the argument of {name} must be a 64-bit integer"));
    let integer = || parse_integer(&argument).ok_or_else(not_integer);
    Ok(match name {
        "increment" => {
            let delta = integer()?;
            Function::Increment { delta, min, max }
        }
        "decrement" => {
            let delta = integer()?.checked_neg().ok_or_else(not_integer)?;
            Function::Increment { delta, min, max }
        }
        "min" => Function::Min(integer()?),
        "max" => Function::Max(integer()?),
        "append" => Function::Append(argument),
        "set-if-absent" => Function::SetIfAbsent(argument),
        "merge-patch" => Function::MergePatch(argument),
        "json-patch" => Function::JsonPatch(argument),
        name => {
            let name = name.to_owned();
            Function::User { name, argument }
        }
    })
}

fn parse_integer(bytes: &[u8]) -> Option<i64> {
    std::str::from_utf8(bytes).ok()?.trim().parse().ok()
}

/// Names the feature, because etcd reports only an unknown method.
fn explain_unsupported(error: Error) -> Error {
    match error {
        Error::Refused {
            code: code @ ErrorCode::Unsupported,
            message,
            ..
        } => Error::refused(
            code,
            format!("this server has no change functions: {message}"),
        ),
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_built_in_names_select_built_in_functions() {
        for name in BUILT_IN_NAMES.into_iter().chain(["limit"]) {
            let function = parse_function(name, Some("1".into()), None, None).unwrap();
            let is_user = matches!(function, Function::User { .. });
            assert_eq!(is_user, name == "limit", "{name}");
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for (name, argument, max, expected) in [
            ("append", None, None, "requires an argument"),
            ("min", Some("1"), Some(5), "only to increment"),
            ("increment", Some("1.5"), None, "64-bit integer"),
            ("decrement", Some("-9223372036854775808"), None, "64-bit"),
        ] {
            let error = parse_function(name, argument.map(Bytes::from), None, max).unwrap_err();
            assert!(error.to_string().contains(expected), "{name}: {error}");
        }
    }
}
