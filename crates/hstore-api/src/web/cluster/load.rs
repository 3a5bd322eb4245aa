//! `GET /cluster/nodes/{id}/load`: a member's heaviest users, clients and key prefixes.

use hstore_proto::hstore::v1::{GetLoadRequest, LoadReport, LoadSource};
use serde_json::{Value, json};

use super::forward::connect_if_remote;
use super::members::target_id;
use super::status_json::rounded;
use crate::web::problem::HttpResult;
use crate::web::request::RequestContext;
use crate::web::response::json_response;
use crate::web::rest::set_bytes;
use crate::web::service::Method;

pub(super) const GET_LOAD: Method<GetLoadRequest, LoadReport> =
    Method::new("/hstore.v1.Load/GetLoad");

pub(super) async fn load(ctx: RequestContext) -> HttpResult {
    let report = match connect_if_remote(&ctx, target_id(&ctx)).await? {
        None => ctx.service.call(&GET_LOAD, &GetLoadRequest {}).await?,
        Some(member) => {
            let mut client = member.load.clone();
            member.call(client.get_load(GetLoadRequest {})).await?
        }
    };
    let list = |sources: &[LoadSource]| sources.iter().map(source_json).collect::<Value>();
    Ok(json_response(&json!({
        "cost": rounded(report.cost),
        "users": list(&report.users),
        "clients": list(&report.clients),
        "prefixes": list(&report.prefixes),
    })))
}

fn source_json(source: &LoadSource) -> Value {
    let mut object = json!({
        "cost": rounded(source.cost),
        "requests": rounded(source.requests),
        "bytes": rounded(source.bytes),
        "keys": rounded(source.keys),
        "refused": rounded(source.refused),
    });
    set_bytes(&mut object, "name", &source.name);
    object
}
