//! `revert`, and the note that shows how to undo a change with it.

use std::future::ready;

use futures::TryStreamExt as _;
use futures::future::OptionFuture;
use futures::{StreamExt as _, stream};
use hstore_client::{KeyRange, Revision};
use hstore_core::id::ClusterId;

use super::plan::{Plan, converge, differences, rebase, require_disjoint, stored};
use super::{Context, past};
use crate::args::Revert;
use crate::failure::Failure;
use crate::report::Data;
use crate::report::Difference;
use crate::{render, text};

/// Keeps a printed command short enough to paste.
const EXCEPTIONS_MAX: usize = 200;

pub(super) async fn revert(context: &Context, args: &Revert) -> Result<Data, Failure> {
    let (client, options) = (&context.client, args.plan);
    let ranges = args
        .key
        .iter()
        .map(|key| context.input.range(key, args.prefix));
    let ranges = &ranges.collect::<Result<Vec<_>, _>>()?;
    require_disjoint(ranges)?;
    if ranges[0] == KeyRange::all() && !(options.yes || options.dry_run || context.interactive) {
        return Err(Failure::usage(
            "an empty prefix reverts every key; pass --yes to confirm",
        ));
    }
    let to = past::revision(context, args.to).await?;
    let until = OptionFuture::from(args.until.map(|it| past::revision(context, it)))
        .await
        .transpose()?;
    if until.is_some_and(|until| until < to) {
        return Err(Failure::usage("--until must not be earlier than --to"));
    }
    let changes = |base| {
        let of_range = move |keys| {
            let at = |revision| stored(client, keys, revision);
            match until {
                Some(until) => {
                    let is_undone = |it: &Difference| {
                        ready(
                            it.old
                                .as_ref()
                                .is_none_or(|old| !args.except.contains(&old.mod_revision.0)),
                        )
                    };
                    rebase(
                        differences(at(until), at(to))
                            .try_filter(is_undone)
                            .boxed_local(),
                        at(base),
                        true,
                    )
                }
                None => converge(at(base), at(to)),
            }
        };
        stream::iter(ranges).flat_map(of_range).boxed_local()
    };
    Plan {
        ranges,
        changes: &changes,
        options,
    }
    .run(context)
    .await
}

/// Prints the command that undoes a plan, which has written `revisions` and `deleted` some keys.
pub(super) async fn print_for_plan(
    context: &Context,
    cluster: ClusterId,
    ranges: &[KeyRange],
    revisions: &[i64],
    mut deleted: u64,
) {
    let Some((first, last)) = revisions.first().zip(revisions.last()) else {
        return;
    };
    let [to, until] = [first - 1, *last].map(Revision);
    let (mut except, mut is_exact) = (Vec::new(), true);
    // Other clients may have written between the transactions.
    if until.0 - to.0 > revisions.len() as i64 {
        let at = |keys, revision| stored(&context.client, keys, revision);
        let mut changes =
            stream::iter(ranges).flat_map(|keys| differences(at(keys, to), at(keys, until)));
        while let Some(change) = changes.next().await {
            match change.map(|it| it.new.map(|new| new.mod_revision.0)) {
                Ok(Some(it)) if revisions.binary_search(&it).is_ok() || except.contains(&it) => {}
                Ok(Some(revision)) if except.len() < EXCEPTIONS_MAX => except.push(revision),
                Ok(None) if deleted > 0 => deleted -= 1,
                _ => is_exact = false,
            }
        }
    }
    if !is_exact {
        render::note(
            context.view.format,
            "the undo may also revert what other clients changed meanwhile; check it with --dry-run",
        );
    }
    print_command(context, cluster, ranges, [to, until], &except);
}

/// Prints the command that undoes the changes to `ranges` after `to`, up to `until`.
pub(super) fn print_command(
    context: &Context,
    cluster: ClusterId,
    ranges: &[KeyRange],
    [to, until]: [Revision; 2],
    except: &[i64],
) {
    let mut words = Vec::from_iter(context.input.stdin.then(|| "hstore-cli".to_owned()));

    words.extend(context.connection.iter().map(|word| quote(word)));
    let keys = ranges.iter().map(|it| {
        if *it == KeyRange::all() {
            &[]
        } else {
            &it.start()[..]
        }
    });
    let is_plain = |key: &[u8]| text::escape(key).as_bytes() == key && !key.starts_with(b"-");
    let (command, encode): (_, fn(&[u8]) -> String) =
        if keys.clone().all(is_plain) && !context.input.base64 {
            ("revert", text::escape)
        } else {
            ("revert --base64", text::to_base64)
        };
    words.push(command.to_owned());
    words.extend(keys.map(|key| quote(&encode(key))));
    words.extend((!ranges[0].is_one()).then(|| "--prefix".to_owned()));
    if !except.is_empty() {
        words.push(format!(
            "--except {}",
            except
                .iter()
                .map(i64::to_string)
                .collect::<Vec<_>>()
                .join(",")
        ));
    }
    let note = format!(
        "to undo: {} --to {to} --until {until} --cluster-id {cluster}",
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
