//! `import --if-absent`: creates the keys of the input that the cluster lacks.
//!
//! Invariants:
//! - An existing key is never written, even if it appears after the preview.
//! - Nothing is written unless the whole input is valid and has a pair.

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, KeyRange, KeyValue, Revision};
use tokio::sync::mpsc;

use super::sink::Item;
use super::sorted::{self, Collected, Sorted};
use crate::args::Import;
use crate::failure::Failure;
use crate::render;
use crate::report::{Data, Difference, Skip};
use crate::run::Context;
use crate::run::plan::{Differences, LOOKUP_KEYS_MAX, Plan, existing};

/// The number of concurrent lookups, which hide the latency of the cluster.
const LOOKUPS_MAX: usize = 4;

/// With more top-level directories, the undo command names shorter prefixes.
const DIRECTORIES_MAX: usize = 16;

pub(super) async fn run(
    context: &Context,
    args: &Import,
    items: mpsc::Receiver<Item>,
    reader: std::thread::JoinHandle<()>,
) -> Result<Data, Failure> {
    let Collected {
        input, warnings, ..
    } = sorted::collect(args, items, reader).await?;
    if input.is_empty() {
        return Err(Failure::usage(
            "the input has no pairs; if it comes from a pipe, check the command before it",
        ));
    }
    for warning in warnings {
        render::note(context.view.format, &warning);
    }
    let plan = Plan {
        ranges: &ranges(&input.keys()),
        changes: &|base| changes(&context.client, &input, base),
        options: args.plan(),
        undoes_to: None,
        skips_existing: true,
    };
    plan.run(context).await
}

/// Looks up only the keys of the input, so the cost does not grow with the cluster's other keys.
fn changes<'a>(client: &'a Client, input: &'a Sorted, base: Revision) -> Differences<'a> {
    let look_up = move |keys: Vec<Bytes>| async move {
        let found = existing(client, &keys, base).await?;
        let exists = keys.into_iter().map(move |key| Ok(found.contains(&key)));
        Ok::<_, Failure>(stream::iter(exists))
    };
    let batches = stream::iter(input.keys().cloned()).chunks(LOOKUP_KEYS_MAX);
    let exists = batches.map(look_up).buffered(LOOKUPS_MAX).try_flatten();
    let change = move |(exists, pair): (Result<bool, Failure>, Result<KeyValue, Failure>)| {
        let pair = pair?;
        Ok(Difference {
            ttl: input.ttl(&pair.key),
            skip: exists?.then_some(Skip::Exists),
            ..Difference::new(pair.key.clone(), None, Some(pair))
        })
    };
    exists.zip(input.pairs()).map(change).boxed_local()
}

/// Returns a few disjoint ranges that cover the ascending `keys`, for the undo command. They are as
/// narrow as possible, because a restricted user needs permission for each of them.
fn ranges<'a>(keys: &(impl ExactSizeIterator<Item = &'a Bytes> + Clone)) -> Vec<KeyRange> {
    if keys.len() == 1 {
        return keys.clone().cloned().map(KeyRange::One).collect();
    }
    let directory_len = |key: &[u8]| Some(memchr::memchr(b'/', key)? + 1);
    let prefixes = common_prefixes(keys.clone(), directory_len)
        .filter(|it| it.len() <= DIRECTORIES_MAX)
        .or_else(|| common_prefixes(keys.clone(), |_key| Some(1)));
    prefixes.iter().flatten().map(KeyRange::prefix).collect()
}

/// Groups the keys by their first `group_len` bytes, and returns the common prefix of each group.
fn common_prefixes<'a>(
    keys: impl Iterator<Item = &'a Bytes>,
    group_len: fn(&[u8]) -> Option<usize>,
) -> Option<Vec<Bytes>> {
    let mut prefixes: Vec<Bytes> = Vec::new();
    for key in keys {
        let group = &key[..group_len(key)?];
        match prefixes.last_mut() {
            Some(prefix) if prefix.starts_with(group) => {
                let len = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
                prefix.truncate(len);
            }
            _ => prefixes.push(key.clone()),
        }
    }
    Some(prefixes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_names_narrow_and_disjoint_ranges() {
        let of = |keys: &'static str| {
            let keys: Vec<_> = keys.split(' ').map(Bytes::from).collect();
            ranges(&keys.iter())
        };
        assert_eq!(of("app/a"), [KeyRange::One("app/a".into())]);
        for (keys, prefixes) in [
            ("app/db/a app/db/b", "app/db/"),
            ("app/a app/b auth/x/1 auth/x/2", "app/ auth/x/"),
            ("app app/a db_host db_port", "app db_"),
        ] {
            let prefixes = prefixes.split(' ').map(|it| KeyRange::prefix(&it.into()));
            assert_eq!(of(keys), prefixes.collect::<Vec<_>>());
        }
    }
}
