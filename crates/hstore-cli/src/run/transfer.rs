//! `cp` and `mv`. A moved key is written and deleted in one transaction, so it is never lost.

use std::future::ready;

use futures::{StreamExt as _, TryStreamExt as _};
use hstore_client::{ErrorCode, KeyValue, Read};

use super::Context;
use super::kv::not_found;
use super::plan::{Plan, keep_expiry, require_disjoint, stored, suggest_prefix, with_current};
use crate::args::Transfer;
use crate::failure::Failure;
use crate::report::{Data, Difference, Skip};

pub(super) async fn run(
    context: &Context,
    args: &Transfer,
    is_move: bool,
) -> Result<Data, Failure> {
    let Context { client, input, .. } = context;
    let ranges = [
        input.range(&args.from, args.prefix)?,
        input.range(&args.to, args.prefix)?,
    ];
    require_disjoint(&ranges)?;
    let [from, to] = &ranges;
    if client.count(from.clone(), Read::default()).await?.value == 0 {
        suggest_prefix(context, from);
        return Err(if args.prefix {
            Failure::with_code(
                ErrorCode::KeyNotFound,
                format!("no key starts with {}", context.view.text(from.start())),
            )
        } else {
            not_found(context, from.start())
        });
    }
    if from.start().ends_with(b"/") != to.start().ends_with(b"/") && !args.plan.yes {
        return Err(Failure::usage(
            "only one of the names ends with a slash, and TO replaces FROM exactly; correct \
             them, or pass --yes",
        ));
    }
    let rename = move |pair: KeyValue| {
        let key = [
            to.start(),
            pair.key.get(from.start().len()..).unwrap_or_default(),
        ]
        .concat();
        let removal = is_move.then(|| Difference::new(pair.key.clone(), Some(pair.clone()), None));
        Difference {
            partner: removal.map(Box::new),
            ..Difference::new(key.into(), None, Some(pair))
        }
    };
    let changes = |base| {
        let renamed = stored(client, from, base).map_ok(rename).boxed_local();
        with_current(renamed, stored(client, to, base))
            .map_ok(|(change, old)| keep_lifetime(Difference { old, ..change }))
            .try_filter(|it| ready(is_move || !is_copied(it)))
            .boxed_local()
    };
    let ranges = if is_move { &ranges } else { &ranges[1..] };
    Plan {
        ranges,
        changes: &changes,
        options: args.plan,
        undoes_to: None,
        skips_existing: false,
    }
    .run(context)
    .await
}

/// Also skips a destination that would begin to expire, and so be lost with both of its values.
fn keep_lifetime(change: Difference) -> Difference {
    let mut change = keep_expiry(change);
    if let Some((old, new)) = change.old.as_ref().zip(change.new.as_ref())
        && old.lease == 0
        && new.lease != 0
    {
        change.skip = Some(Skip::Permanent);
    }
    change
}

/// Returns whether an earlier copy has the same value. It may have a lease of its own.
fn is_copied(change: &Difference) -> bool {
    let pairs = change.old.as_ref().zip(change.new.as_ref());
    pairs.is_some_and(|(old, new)| old.value == new.value && (old.lease == 0) == (new.lease == 0))
}
