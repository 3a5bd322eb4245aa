//! `import --sync`: makes the keys under a prefix equal to the input.
//!
//! Invariant: nothing is written unless the whole input is valid, because a key that is missing from
//! it is deleted.

use std::path::Path;

use bytes::Bytes;
use hstore_client::KeyRange;
use tokio::sync::mpsc;

use super::sink::Item;
use super::sorted::{self, Collected};
use crate::args::Import;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::Context;
use crate::run::plan::{Plan, converge, stored};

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
        format,
        mut warnings,
    } = sorted::collect(args, items, reader).await?;
    if let Some(name) = format.filter(|it| !it.contains("JSON") && is_pipe(&args.file)) {
        warnings.push(format!(
            "{name} from a pipe may look complete after its writer has failed, and --sync then \
             deletes the missing keys; use JSON, as from `export --format json`"
        ));
    }
    if input.is_empty() {
        return Err(Failure::usage(
            "the input has no pairs; to remove every key, use `delete PREFIX --prefix`",
        ));
    }
    if input
        .keys()
        .all(|key| key[prefix.len()..].starts_with(prefix))
    {
        warnings.push(
            "every key will have the prefix twice; for an export, pass --strip-prefix to it"
                .to_owned(),
        );
    }
    for warning in warnings {
        render::note(context.view.format, &warning);
    }
    let ranges = &[KeyRange::prefix(prefix)];
    let plan = Plan {
        ranges,
        changes: &|base| converge(stored(&context.client, &ranges[0], base), input.pairs()),
        options: args.plan(),
        undoes_to: None,
        skips_existing: false,
    };
    plan.run(context).await
}

fn is_pipe(path: &Path) -> bool {
    let path = if path == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        path
    };
    !path.is_file() && !path.is_dir()
}
