//! `POST /cluster/doctor`: runs the checks of `hstore-cli doctor` from this node.
//!
//! Invariants:
//! - Every member, including this one, authorizes the probes as the caller's requests.
//! - Only member addresses are dialed, and this host's other processes are not inspected.
//! - One diagnosis runs at a time, which bounds its connections.

use hstore_client::{Address, Client};
use hstore_core::error::ErrorCode;
use hstore_doctor::{Diagnosis, gather};
use hstore_tls::Port;
use tokio::time::timeout_at;

use super::forward::CallerToken;
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::json_response;

pub(super) async fn doctor(ctx: RequestContext) -> HttpResult {
    let Ok(_turn) = timeout_at(ctx.deadline, ctx.hub.diagnosing.lock()).await else {
        let message = "another diagnosis is running on this node";
        return Err(Problem::new(ErrorCode::Overloaded, message));
    };
    let cluster = ctx.hub.describe().await;
    // Authentication may have been enabled, or a certificate revoked, during the wait.
    super::caller::principal(&ctx, &ctx.node().auth())?;
    let token = CallerToken::new(&ctx).await?;
    let client = client(&ctx, token).map_err(|error| Problem::new(error.code(), error))?;
    let facts = gather(&client, Some(cluster), Vec::new(), &[]).await;
    Ok(json_response(&Diagnosis::new(facts).to_json()))
}

fn client(ctx: &RequestContext, token: CallerToken) -> Result<Client, hstore_client::Error> {
    let own: Address = ctx.node().status().member.client_address.parse()?;
    let security = &ctx.service.dispatcher.options().security;
    let client = match security.dialer(Port::Client) {
        Some(tls) => Client::with_tls(vec![own], tls)?,
        // The operator runs this cluster without TLS.
        None => Client::from_addresses(vec![own.or_plaintext()])?,
    };
    // A token takes precedence over this node's certificate.
    Ok(match token.0 {
        Some(token) => client.with_token(token),
        None => client,
    })
}
