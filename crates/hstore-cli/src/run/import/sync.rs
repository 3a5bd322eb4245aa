//! `import --sync`: makes the keys under a prefix equal to the input.
//!
//! Invariant: nothing is written unless the whole input is valid, because a key that is missing from
//! it is deleted.

use std::future::ready;
use std::path::Path;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use hstore_client::KeyRange;
use tokio::sync::mpsc;

use super::sink::{Item, excerpt};
use super::sorted::{self, Collected, Sorted};
use crate::args::{Import, Risk};
use crate::failure::Failure;
use crate::render;
use crate::report::{Action, Data, Difference};
use crate::run::Context;
use crate::run::plan::{Plan, differences, keep_expiry, stored};

pub(super) async fn run(
    context: &Context,
    args: &Import,
    prefix: &Bytes,
    items: mpsc::Receiver<Item>,
    reader: std::thread::JoinHandle<()>,
) -> Result<Data, Failure> {
    if prefix.last().is_none_or(u8::is_ascii_alphanumeric) {
        return Err(Failure::usage(
            "--sync deletes the other keys under --prefix, which must therefore end with a \
             separator, as in --prefix app/",
        ));
    }
    let Collected {
        input,
        is_unterminated,
        warnings,
    } = sorted::collect(args, items, reader).await?;
    if input.is_empty() {
        return Err(Failure::usage(
            "the input has no pairs; to remove every key, use `delete PREFIX --prefix`",
        ));
    }
    if input
        .keys()
        .all(|key| key[prefix.len()..].starts_with(prefix))
        && !args.accept.contains(&Risk::DoublePrefix)
    {
        let prefix = crate::words::quote(prefix);
        return Err(Failure::Usage(format!(
            "every key would have the prefix twice, and the current keys would be deleted; add \
             --strip-prefix {prefix}, or pass {}",
            Risk::DoublePrefix.option()
        )));
    }
    for warning in warnings {
        render::note(context.view.format, &warning);
    }
    let ranges = &[KeyRange::prefix(prefix)];
    let is_doubtful = is_unterminated && is_pipe(&args.file) && !args.accept.contains(&Risk::Pipe);
    let check = |change: Difference| {
        if is_doubtful && change.action() == Action::Delete {
            return Err(Failure::Usage(format!(
                "{} would be deleted, but a pipe in this format looks complete even if its writer \
                 has failed; use a file, or a JSON array as from `export --format json`, or pass {}",
                excerpt(&change.key),
                Risk::Pipe.option()
            )));
        }
        Ok(change)
    };
    let plan = Plan {
        ranges,
        changes: &|base| {
            differences(stored(&context.client, &ranges[0], base), input.pairs())
                .try_filter_map(|it| ready(adjust(it, &input, prefix).map(check).transpose()))
                .boxed_local()
        },
        options: args.plan(),
        undoes_to: None,
        skips_existing: false,
    };
    plan.run(context).await
}

/// Returns the change that removes a difference, unless none is needed.
fn adjust(mut change: Difference, input: &Sorted, prefix: &[u8]) -> Option<Difference> {
    match (&change.old, &mut change.new, input.ttl(&change.key)) {
        // No input can hold the folder of the prefix itself.
        (Some(old), None, _) if old.key == prefix && old.value.is_empty() => return None,
        (Some(old), Some(new), Some(_)) => new.lease = old.lease,
        (None, _, ttl) => change.ttl = ttl,
        _ => {}
    }
    change.differs().then(|| keep_expiry(change))
}

fn is_pipe(path: &Path) -> bool {
    let path = if path == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        path
    };
    !path.is_file() && !path.is_dir()
}
