//! The commands that read and delete keys.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::Write as _;

use hstore_client::etcdserverpb::TxnRequest;
use hstore_client::etcdserverpb::response_op::Response;
use hstore_client::{ErrorCode, KeyRange, KeyValue, Read, txn};
use hstore_plan::Undo;
use hstore_term::prompt::Scope;

use super::{Context, output, past, undo};
use crate::args::{Consistency, Delete, Format, ListOptions, Scan};
use crate::failure::Failure;
use crate::render::View;
use crate::report::Data;
use crate::{render, text};

pub(super) async fn get(
    context: &Context,
    key: &OsStr,
    mode: Consistency,
) -> Result<Data, Failure> {
    let key = context.input.key(key)?;
    let response = context
        .client
        .get(key.clone(), past::read_options(context, mode).await?)
        .await?;
    let pair = response.value.ok_or_else(|| not_found(context, &key))?;
    Ok(Data::Value(pair))
}

pub(super) async fn scan(context: &Context, args: &Scan) -> Result<Data, Failure> {
    let prefix = context.input.bytes(&args.prefix)?;
    let advice = (prefix.contains(&b'*') || prefix == "0")
        .then_some("no key has this prefix; for a pattern, use `keys PATTERN`");
    list(context, KeyRange::prefix(&prefix), args.listing, advice).await
}

/// Prints a range page by page, at a single revision, or the note `if_empty`.
pub(super) async fn list(
    context: &Context,
    keys: KeyRange,
    args: ListOptions,
    mut if_empty: Option<&str>,
) -> Result<Data, Failure> {
    let mut options = past::read_options(context, args.consistency).await?;
    options.keys_only = args.keys_only;
    let mut pages = context.client.pages(keys, options, args.limit);
    let mut listing = render::Listing::new(context.view, args.keys_only);
    let mut has_noted = false;
    while let Some(page) = pages.next().await? {
        let mut out = output();
        listing.write_page(&mut out, &page.pairs)?;
        out.flush()?;
        has_noted =
            has_noted || note_escapes(context.view, || page.pairs.iter().any(needs_escapes));
        if_empty = if_empty.filter(|_| page.pairs.is_empty());
    }
    if let Some(note) = if_empty {
        render::note(context.view.format, note);
    }
    Ok(Data::Nothing)
}

pub(super) fn needs_escapes(pair: &KeyValue) -> bool {
    text::escape(&pair.value) != pair.value
}

/// Warns if a file or a pipe receives other bytes than are stored, and returns whether it did.
pub(super) fn note_escapes(view: View, has_escapes: impl FnOnce() -> bool) -> bool {
    let applies =
        view.format == Format::Table && !view.base64 && !view.is_terminal && has_escapes();
    if applies {
        render::note(
            view.format,
            "the output has escapes; for the stored bytes, pass --output raw",
        );
    }
    applies
}

pub(super) async fn delete(context: &Context, args: &Delete) -> Result<Data, Failure> {
    let Context { client, input, .. } = context;
    let [key] = &args.key[..] else {
        return delete_several(context, args).await;
    };
    let keys = input.range(key, args.prefix)?;
    let cluster = if args.prefix {
        Some(context.cluster().await?)
    } else {
        None
    };
    if let Some((_, cluster)) = &cluster {
        let question = async {
            let count = client.count(keys.clone(), Read::default()).await?.value;
            let keys = text::count(count, "key");
            let keys = match context.view.text(&input.bytes(key)?) {
                prefix if prefix.is_empty() => format!("all keys ({count})"),
                prefix => format!("{keys} under {prefix}"),
            };
            Ok((count > 0).then(|| format!("Delete {keys} in {cluster}?")))
        };
        let scope = if key.is_empty() {
            Scope::Unnamed
        } else {
            Scope::Named
        };
        context.require_consent(scope, args.yes, question).await?;
    }
    let response = client.delete(keys.clone()).await?;
    let count = response.value;
    let revision = response.revision.0;
    if let Some((id, _)) = cluster
        && count > 0
    {
        let ranges = std::slice::from_ref(&keys);
        if let Some(undo) = Undo::of_writes(client, ranges, &[revision], count).await {
            undo::print(context, id, &undo);
        }
    }
    match keys {
        KeyRange::One(key) if count == 0 => Err(not_found(context, &key)),
        _ => Ok(Data::Deleted { count, revision }),
    }
}

/// Deletes keys in one transaction. Fails if none of them exists.
async fn delete_several(context: &Context, args: &Delete) -> Result<Data, Failure> {
    if args.prefix {
        return Err(Failure::usage(
            "--prefix takes one prefix; for several, use `txn`",
        ));
    }
    let keys = args.key.iter().map(|key| context.input.key(key));
    let keys = keys.collect::<Result<BTreeSet<_>, _>>()?;
    let request = TxnRequest {
        success: keys
            .iter()
            .cloned()
            .map(KeyRange::One)
            .map(txn::delete)
            .collect(),
        ..TxnRequest::default()
    };
    let response = context.client.txn(request).await?;
    let counts = response.responses.iter().map(|op| match &op.response {
        Some(Response::ResponseDeleteRange(range)) => range.deleted as u64,
        _ => 0,
    });
    let count = counts.sum();
    let revision = response.header.map_or(0, |header| header.revision);
    if count == 0 {
        return Err(Failure::with_code(
            ErrorCode::KeyNotFound,
            "none of the keys exists",
        ));
    }
    Ok(Data::Deleted { count, revision })
}

pub(super) fn not_found(context: &Context, key: &[u8]) -> Failure {
    Failure::KeyNotFound(context.view.text(key))
}
