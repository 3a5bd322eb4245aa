//! `token create`, `list` and `revoke`: manage the tokens that nodes join with.

use std::time::Duration;

use hstore_proto::hstore::v1::{JoinTokenEntry, TokenInfo};
use hstore_term::prompt::{Scope, require_consent};
use hstore_term::{CommandError, Exit, Table, command_error, output};
use hstore_tls::JoinToken;
use serde_json::json;

use super::relative_time;
use crate::args::security::TokenCommand;
use crate::args::{ClusterSelector, Output};
use crate::reach::discover::find_cluster;

pub(crate) async fn run(command: TokenCommand, output: Output) -> Result<Exit, CommandError> {
    match command {
        TokenCommand::Create {
            ttl,
            single_use,
            selector,
        } => create(ttl, single_use, &selector, output).await?,
        TokenCommand::List(selector) => list(&selector, output).await?,
        TokenCommand::Revoke { id, yes, selector } => {
            let id = id_in(id)?;
            require_consent(Scope::Named, yes, &format!("Revoke the join token {id}?"))?;
            revoke(&id, &selector, output).await?;
        }
    }
    Ok(Exit::Ok)
}

/// Returns the ID that an argument stands for. The node gets nothing else, because its audit log
/// records the request.
fn id_in(argument: String) -> Result<String, CommandError> {
    if argument.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(argument);
    }
    let token = argument.parse::<JoinToken>().map_err(|_| {
        command_error!(
            InvalidArgument,
            "this is neither an ID nor a whole join token"
        )
        .hint("list the IDs with hstore-server token list")
    })?;
    Ok(token.id())
}

async fn create(
    ttl: Duration,
    is_single_use: bool,
    selector: &ClusterSelector,
    output: Output,
) -> Result<(), CommandError> {
    let view = find_cluster(selector, None).await?;
    let created = view
        .on_first_reachable(async |node| {
            if is_single_use {
                node.create_single_use_token(ttl).await
            } else {
                node.create_token(ttl).await
            }
        })
        .await?;
    let token = created.token;
    let TokenInfo { id, expires_s } = created.info.unwrap_or_default();
    if output.is_json() {
        output::print_line(json!({ "token": token, "id": id, "expires_s": expires_s }));
    } else {
        output::eprint_line(format_args!(
            "token {id} expires in {}{}. Keep it secret: it gives full control of the cluster. On \
             the new machine, run:",
            output::duration(ttl),
            if is_single_use {
                ", and admits one node"
            } else {
                ""
            }
        ));
        output::print_line(format_args!("HSTORE_TOKEN={token} hstore-server join"));
    }
    Ok(())
}

async fn list(selector: &ClusterSelector, output: Output) -> Result<(), CommandError> {
    let view = find_cluster(selector, None).await?;
    let tokens = view
        .on_first_reachable(async |node| node.join_tokens().await)
        .await?;
    let creator =
        |token: &JoinTokenEntry| Some(token.created_by.clone()).filter(|it| !it.is_empty());
    if output.is_json() {
        let row = |token: &JoinTokenEntry| json!({ "id": token.id, "expires_s": token.expires_s, "created_by": creator(token) });
        let rows: Vec<_> = tokens.iter().map(row).collect();
        output::print_line(json!({ "tokens": rows }));
    } else if tokens.is_empty() {
        let cluster = &view.description.cluster_name;
        output::eprint_line(format_args!("cluster {cluster} has no join tokens"));
    } else {
        let mut table = Table::new(&["ID", "EXPIRES", "CREATED BY"]);
        for token in tokens {
            let user = creator(&token)
                .map_or("-".into(), |it| hstore_term::escape::line(&it).into_owned());
            table.row(vec![token.id, relative_time(token.expires_s), user]);
        }
        output::print_line(table.render());
    }
    Ok(())
}

async fn revoke(id: &str, selector: &ClusterSelector, output: Output) -> Result<(), CommandError> {
    let view = find_cluster(selector, None).await?;
    view.on_first_reachable(async |node| node.revoke_token(id).await)
        .await?;
    view.confirm_revocation().await;
    if output.is_json() {
        output::print_line(json!({ "id": id, "result": "revoked" }));
    } else {
        output::print_line(format_args!("token {id} revoked"));
    }
    Ok(())
}
