//! `revert`, and the note that shows how to undo a change with it.

use hstore_client::{KeyRange, Revision};
use hstore_core::id::ClusterId;

use super::Context;
use super::plan::{Plan, stored};
use crate::args::Revert;
use crate::failure::Failure;
use crate::report::Data;
use crate::{render, text};

pub(super) async fn revert(context: &Context, args: &Revert) -> Result<Data, Failure> {
    let keys = context.input.range(&args.key, args.prefix)?;
    if args.key.is_empty() && !(args.yes || args.dry_run || context.interactive) {
        return Err(Failure::usage(
            "an empty prefix reverts every key; pass --yes to confirm",
        ));
    }
    let plan = Plan {
        keys: keys.clone(),
        desired: &|| stored(&context.client, &keys, Revision(args.to)),
        is_dry_run: args.dry_run,
        is_confirmed: args.yes,
    };
    plan.run(context).await
}

/// Prints the command that returns `keys`, which are one key or a prefix, to `revision`.
pub(super) fn print_command(
    context: &Context,
    cluster: ClusterId,
    keys: &KeyRange,
    revision: Revision,
) {
    let mut words = Vec::from_iter(context.input.stdin.then(|| "hstore-cli".to_owned()));

    words.extend(context.connection.iter().map(|word| quote(word)));
    let key: &[u8] = if *keys == KeyRange::all() {
        b""
    } else {
        keys.start()
    };
    let shown = text::escape(key);
    words.push(
        if shown.as_bytes() == key && !shown.starts_with('-') && !context.input.base64 {
            format!("revert {}", quote(&shown))
        } else {
            format!("revert --base64 {}", quote(&text::to_base64(key)))
        },
    );
    words.extend((!keys.is_one()).then(|| "--prefix".to_owned()));
    let note = format!(
        "to undo: {} --to {revision} --cluster-id {cluster}",
        words.join(" ")
    );
    render::note(context.view.format, &note);
}

/// Quotes a word for both a POSIX shell and hstore's.
fn quote(word: &str) -> String {
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "_-./:,".contains(ch);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}
