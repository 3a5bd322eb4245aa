//! The notes that show how to undo a change with `revert`.

use hstore_core::id::ClusterId;
use hstore_plan::{Revert, Undo, quote};

use super::Context;
use crate::render;

pub(super) fn print(context: &Context, cluster: ClusterId, undo: &Undo) {
    if !undo.is_exact {
        let note = format!("{}; check it with --dry-run", Undo::NOT_EXACT);
        render::note(context.view.format, &note);
    }
    print_revert(context, "to undo", cluster, &undo.revert);
}

/// Prints the command of `revert` after its `purpose`.
pub(super) fn print_revert(context: &Context, purpose: &str, cluster: ClusterId, revert: &Revert) {
    let mut words = Vec::from_iter(context.input.stdin.then(|| "hstore-cli".to_owned()));
    words.extend(context.connection.iter().map(|word| quote(word)));
    words.push(revert.command(cluster, context.input.base64));
    let note = format!("{purpose}: {}", words.join(" "));
    render::note(context.view.format, &note);
}
