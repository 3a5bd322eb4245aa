//! `/functions`: lists, adds and removes WebAssembly functions.

use std::fmt::Write as _;

use bytes::Bytes;
use hstore_proto::hstore::v1::{
    AddFunctionRequest, AddFunctionResponse, FunctionInfo, ListFunctionsRequest,
    ListFunctionsResponse, RemoveFunctionRequest, RemoveFunctionResponse,
};
use serde_json::{Value, json};

use crate::web::problem::HttpResult;
use crate::web::request::RequestContext;
use crate::web::response::json_response;
use crate::web::service::Method;

pub(super) const ADD: Method<AddFunctionRequest, AddFunctionResponse> =
    Method::new("/hstore.v1.Functions/AddFunction");
pub(super) const LIST: Method<ListFunctionsRequest, ListFunctionsResponse> =
    Method::new("/hstore.v1.Functions/ListFunctions");
pub(super) const REMOVE: Method<RemoveFunctionRequest, RemoveFunctionResponse> =
    Method::new("/hstore.v1.Functions/RemoveFunction");

/// Handles `GET /functions`.
pub(super) async fn list(ctx: RequestContext) -> HttpResult {
    let response = ctx.service.call(&LIST, &ListFunctionsRequest {}).await?;
    let functions: Vec<_> = response.functions.iter().map(describe).collect();
    Ok(json_response(&json!({"functions": functions})))
}

/// Handles `PUT /functions/{name}`.
pub(super) async fn add(mut ctx: RequestContext) -> HttpResult {
    let module = Bytes::copy_from_slice(ctx.body().await?.bytes());
    let name = name(&ctx);
    let request = AddFunctionRequest { name, module };
    ctx.service.call(&ADD, &request).await?;
    Ok(json_response(&json!({"name": request.name})))
}

/// Handles `DELETE /functions/{name}`.
pub(super) async fn remove(ctx: RequestContext) -> HttpResult {
    let request = RemoveFunctionRequest { name: name(&ctx) };
    ctx.service.call(&REMOVE, &request).await?;
    Ok(json_response(&json!({"name": request.name})))
}

/// The service refuses a name with a replacement character.
fn name(ctx: &RequestContext) -> String {
    String::from_utf8_lossy(&ctx.params.bytes("name").unwrap_or_default()).into_owned()
}

fn describe(function: &FunctionInfo) -> Value {
    let mut sha256 = String::new();
    for byte in &function.sha256 {
        write!(sha256, "{byte:02x}").expect("writing to a String cannot fail");
    }
    json!({"name": function.name, "module_bytes": function.module_bytes, "sha256": sha256})
}
