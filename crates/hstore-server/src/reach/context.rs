//! The context of `hstore-cli` that selects the cluster of this process's command.

use std::sync::OnceLock;

use hstore_cli::SavedContext;
use hstore_client::MemberRef;

use super::admin_credentials::env_var;

/// Set if a context selects the cluster. `None` stands for `--context local`.
pub(crate) static SELECTED: OnceLock<Option<SavedContext>> = OnceLock::new();

/// Returns the hosts of the context that selects the cluster.
pub(crate) fn hosts() -> Option<&'static str> {
    Some(&SELECTED.get()?.as_ref()?.hosts)
}

/// Returns the text that selects the same context at the end of a suggested command.
pub(crate) fn flag() -> String {
    let context = SELECTED.get().and_then(Option::as_ref);
    context.map_or_else(String::new, |context| {
        format!(" --context {}", context.name)
    })
}

/// Returns the hosts to query without `-h`: those of the context, or else `HSTORE_HOST`.
pub(crate) fn default_hosts() -> Option<String> {
    let variable = || env_var("HSTORE_HOST").filter(|host| !host.trim().is_empty());
    SELECTED
        .get()
        .map_or_else(variable, |_| hosts().map(str::to_owned))
}

/// Returns the arguments that select `member`, and no other, in a suggested command.
pub(crate) fn selector(member: &MemberRef) -> String {
    let cluster = member
        .cluster
        .filter(|id| id.0 != 0)
        .map(|id| format!(" --cluster {id}"));
    format!("{}{}", member.name, cluster.unwrap_or_default())
}
