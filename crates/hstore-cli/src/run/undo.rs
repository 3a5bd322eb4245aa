//! The notes that show how to undo a change with `revert`.

use std::ops::RangeInclusive;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hstore_client::{Client, Error, KeyRange, Read, Revision};
use hstore_core::id::ClusterId;

use super::Context;
use super::plan::{differences, stored};
use crate::{render, text};

/// Beyond this number, the command lists the gaps between the plan's revisions instead.
const EXCEPTIONS_MAX: usize = 200;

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
    let mut others = Vec::new();
    let mut is_exact = true;
    let mut needs_gaps = false;
    // Other clients may have written between the transactions.
    if until.0 - to.0 > revisions.len() as i64 {
        let at = |keys, revision| stored(&context.client, keys, revision);
        let mut changes =
            stream::iter(ranges).flat_map(|keys| differences(at(keys, to), at(keys, until)));
        while let Some(change) = changes.next().await {
            match change.map(|it| it.new.map(|new| new.mod_revision.0)) {
                Ok(Some(it)) if revisions.binary_search(&it).is_ok() || others.contains(&it) => {}
                Ok(Some(revision)) if others.len() < EXCEPTIONS_MAX => others.push(revision),
                Ok(Some(_)) => needs_gaps = true,
                Ok(None) if deleted > 0 => deleted -= 1,
                Ok(None) => is_exact = false,
                Err(_) => (is_exact, needs_gaps) = (false, true),
            }
        }
    }
    if !is_exact {
        render::note(
            context.view.format,
            "the undo may also restore keys that other clients deleted meanwhile; check it with --dry-run",
        );
    }
    let except: Vec<_> = if needs_gaps {
        let gaps = revisions.windows(2).map(|it| it[0] + 1..=it[1] - 1);
        gaps.filter(|gap| !gap.is_empty()).collect()
    } else {
        others.into_iter().map(|it| it..=it).collect()
    };
    print_command(context, cluster, ranges, [to, until], &except).await;
}

/// Summarizes `ranges` at two revisions. After a rollback, those may belong to other changes.
///
/// The dashboard computes the same hash (FNV-1a), without a browser's cryptography, which needs TLS.
pub(super) async fn fingerprint(
    client: &Client,
    ranges: &[KeyRange],
    [to, until]: [Revision; 2],
) -> Result<u32, Error> {
    let mut summary = Vec::new();
    for keys in ranges {
        let at_first = Read {
            revision: to,
            ..Read::default()
        };
        let before = client.count(keys.clone(), at_first).await?.value;
        let after = client.last_written(keys.clone(), until).await?;
        summary.extend(format!("{before} {} ", after.count).bytes());
        for pair in after.kvs {
            summary.extend(format!("{} ", pair.mod_revision).bytes());
            summary.extend(pair.key.into_iter().chain(pair.value));
        }
    }
    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    Ok(summary.into_iter().fold(0x811c_9dc5, step))
}

/// Prints the command that undoes the changes to `ranges` after `to`, up to `until`.
pub(super) async fn print_command(
    context: &Context,
    cluster: ClusterId,
    ranges: &[KeyRange],
    [to, until]: [Revision; 2],
    except: &[RangeInclusive<i64>],
) {
    let format = |it: &RangeInclusive<i64>| match (it.start(), it.end()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    };
    let mut options = format!("--to {to} --until {until}");
    if !except.is_empty() {
        let list: Vec<_> = except.iter().map(format).collect();
        options = format!("--except {} {options}", list.join(","));
    }
    // The cluster may have failed since the change, and the command is needed all the more.
    if let Ok(hash) = fingerprint(&context.client, ranges, [to, until]).await {
        options = format!("{options} --fingerprint {hash:08x}");
    }
    print(context, "to undo", cluster, ranges, &options);
}

/// Prints the command that finishes an undo, at the cost of the later writes to `keys`.
pub(super) fn print_for_skipped(
    context: &Context,
    cluster: ClusterId,
    keys: Vec<Bytes>,
    to: Revision,
) {
    let keys: Vec<_> = keys.into_iter().map(KeyRange::One).collect();
    if !keys.is_empty() {
        let purpose = "to revert the skipped keys too, and lose their later values";
        print(context, purpose, cluster, &keys, &format!("--to {to}"));
    }
}

/// Prints the command that undoes a plan whose last revision is unknown.
pub(super) fn print_for_unknown(
    context: &Context,
    cluster: ClusterId,
    ranges: &[KeyRange],
    to: Revision,
) {
    let purpose = "one more transaction may have been applied; run the command again to finish it, \
                   or revert all writes since its start";
    print(context, purpose, cluster, ranges, &format!("--to {to}"));
}

fn print(context: &Context, purpose: &str, cluster: ClusterId, ranges: &[KeyRange], options: &str) {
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
    let note = format!(
        "{purpose}: {} {options} --cluster-id {cluster}",
        words.join(" ")
    );
    render::note(context.view.format, &note);
}

/// Quotes a word for both a POSIX shell and hstore's.
pub(super) fn quote(word: &str) -> String {
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "_-./:,".contains(ch);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}
