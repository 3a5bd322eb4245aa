//! `remove`: permanently removes a node from its cluster. A running node exits when it learns of
//! its removal. Its data directory is kept, except for the files with its keys.

use hstore_client::AdminClient;
use hstore_client::health::ClusterHealth;
use hstore_proto::hstore::v1::Member;
use hstore_term::prompt::{Scope, require_consent};
use hstore_term::{CommandError, Exit, output};
use serde_json::json;
use tokio::time::Instant;

use crate::args::{Output, Remove};
use crate::reach::discover::{self, ClusterView};
use crate::render::members::health_summary;

pub(super) async fn run(remove: &Remove, output: Output) -> Result<Exit, CommandError> {
    let mut view = discover::find_cluster(&remove.selector, Some(&remove.node)).await?;
    let member = view.member(&remove.node)?.clone();
    require_consent(Scope::Named, remove.yes, &question(&view, &member))?;
    if !output.is_json() && !ClusterHealth::of(&view.description).has_quorum {
        output::eprint_line(format_args!(
            "{}\nwaiting up to {} for a quorum, which a removal needs; start the voters that are \
             down or, if they are lost, see hstore-server recover --help",
            health_summary(&view.description),
            output::duration(remove.timeout)
        ));
    }
    let deadline = Instant::now() + remove.timeout;
    // Try the member itself last.
    view.nodes
        .sort_by_key(|node| node.host == member.client_address);
    let name = member.name;
    let id = member.node_id;
    let removal = view
        .on_first_reachable(async |node| node.remove_member(id, deadline - Instant::now()).await);
    // Both wait for a quorum, so the advice must not use up the time of the removal.
    let (advice, ()) = tokio::try_join!(async { Ok(rotations(&view.nodes[0]).await) }, removal)?;
    let cluster = view.description.cluster_name;
    if output.is_json() {
        output::print_line(
            json!({ "node": name, "node_id": id, "cluster": cluster, "result": "removed", "next_steps": advice }),
        );
    } else {
        output::print_line(format_args!("{name} removed from cluster {cluster}"));
        if !advice.is_empty() {
            output::eprint_line(format_args!(
                "{name} drops the cluster's keys when it learns of its removal. If it never does, or \
                 you do not trust its host:\n  {}",
                advice.join("\n  ")
            ));
        }
    }
    Ok(Exit::Ok)
}

/// Returns the steps that withdraw the secrets which every member has.
async fn rotations(node: &AdminClient) -> Vec<&'static str> {
    let (trust, has_auth) = tokio::join!(node.trust(), node.is_auth_enabled());
    let trust = trust.unwrap_or_default();
    let is_supplied = trust.version == 0 && !trust.certificates.is_empty();
    let steps = [
        (
            trust.version > 0,
            "replace the CA with hstore-server tls rotate-ca",
        ),
        (
            trust.version > 0,
            "replace the pre-shared secret, if the nodes have one",
        ),
        (is_supplied, "add its certificates to the revocation lists"),
        (
            has_auth.unwrap_or(false),
            "replace the signing key with hstore-cli auth rotate-key",
        ),
    ];
    let needed = steps.into_iter().filter(|(is_needed, _)| *is_needed);
    needed.map(|(_, step)| step).collect()
}

fn question(view: &ClusterView, member: &Member) -> String {
    let cluster = &view.description.cluster_name;
    let name = &member.name;
    let voters = view.description.members.iter().filter(|row| row.voter);
    let remaining = voters
        .filter(|row| row.member.as_ref() != Some(member))
        .count();
    format!(
        "Permanently remove {name} from cluster {cluster} ({})? {remaining} voter{} will remain.",
        view.id(),
        if remaining == 1 { "" } else { "s" }
    )
}
