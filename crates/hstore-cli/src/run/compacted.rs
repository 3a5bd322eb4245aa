//! The errors of `revert` and `diff` for a state that only a backup still has.
//!
//! Invariant: a remedy names the state that the user asked for, not the one whose read failed first.

use hstore_client::{ErrorCode, KeyRange, Read, Revision};
use hstore_plan::quote;
use hstore_term::escape::is_unprintable;
use hstore_term::timestamp::{self, format_millis};

use super::Context;
use crate::args::{Past, Revert};
use crate::failure::Failure;

/// A state in a backup.
#[derive(Clone, Copy)]
enum Point {
    Revision(Revision),
    /// Milliseconds since the Unix epoch.
    Time(u64),
}

impl Point {
    /// An age becomes a time, so that the printed command still means the same state later.
    fn of(past: Past) -> Point {
        match past {
            Past::Revision(revision) => Point::Revision(Revision(revision)),
            Past::Time(time_ms) => Point::Time(time_ms),
            Past::Age(age_ms) => Point::Time((timestamp::now() / 1000).saturating_sub(age_ms)),
        }
    }

    fn option(self) -> String {
        match self {
            Point::Revision(revision) => format!("--to-revision {revision}"),
            Point::Time(time_ms) => format!("--to-time {}", format_millis(time_ms)),
        }
    }

    /// For a time, `failure` names the oldest one in the history.
    fn cause(self, failure: &Failure) -> String {
        match self {
            Point::Revision(revision) => format!("revision {revision} has been compacted"),
            Point::Time(_) => failure.to_string().trim_end_matches('.').to_owned(),
        }
    }
}

/// Adds the commands that bring `ranges` back from a backup, if `failure` is due to a compaction.
pub(super) async fn explain_revert(
    context: &Context,
    args: &Revert,
    ranges: &[KeyRange],
    failure: Failure,
) -> Failure {
    if failure.code() != ErrorCode::Compacted {
        return failure;
    }
    let point = Point::of(args.to);
    let source = source(context).await;
    let import = import(context).await;
    let mut commands = Vec::new();
    let mut overwrites = false;
    for keys in ranges {
        let export = |options| export(&source, keys, point, options);
        let Some(prefix) = printable(keys).filter(|_| !keys.is_one()) else {
            // An import would also write the longer keys that begin with a single one.
            commands.push(export(""));
            continue;
        };
        let only_restores = only_restores(context, args, keys).await;
        overwrites |= !only_restores;
        commands.push(if only_restores {
            format!("{} | {import} --if-absent", export(""))
        } else if prefix.ends_with(|ch: char| !ch.is_ascii_alphanumeric()) {
            let export = export(" --strip-prefix --format json");
            let prefix = quote(prefix);
            format!("{export} | {import} --sync --prefix={prefix}")
        } else {
            // `--sync` refuses a prefix without a separator.
            format!("{} | {import}", export(""))
        });
    }
    let caution = if overwrites {
        " (this discards later changes, so try it with --dry-run first)"
    } else {
        ""
    };
    let cause = point.cause(&failure);
    let commands = commands.join("\n  ");
    let message = format!("{cause}. To get the keys from a backup{caution}:\n  {commands}");
    Failure::with_code(ErrorCode::Compacted, message)
}

/// Adds the commands that read the compacted ones among `sides` from a backup.
pub(super) async fn explain_diff(
    context: &Context,
    keys: &KeyRange,
    sides: impl Iterator<Item = Past>,
    failure: Failure,
) -> Failure {
    if failure.code() != ErrorCode::Compacted {
        return failure;
    }
    let mut points = Vec::new();
    for side in sides {
        if super::past::is_compacted(context, keys, side).await {
            points.push(Point::of(side));
        }
    }
    let Some(first) = points.first() else {
        return failure;
    };
    let source = source(context).await;
    let commands = points.iter().map(|it| export(&source, keys, *it, ""));
    let cause = first.cause(&failure);
    let commands = commands.collect::<Vec<_>>();
    let commands = commands.join("\n  ");
    let message = format!("{cause}. To read the keys from a backup:\n  {commands}");
    Failure::with_code(ErrorCode::Compacted, message)
}

/// Returns whether an undo would only create keys. It changes an existing key only if that still
/// has a value which the change wrote.
async fn only_restores(context: &Context, args: &Revert, keys: &KeyRange) -> bool {
    let (Past::Revision(to), Some(Past::Revision(until))) = (args.to, args.until) else {
        return false;
    };
    let is_of_change = |Revision(revision)| {
        let is_excepted = args.except.iter().any(|span| span.contains(&revision));
        to < revision && revision <= until && !is_excepted
    };
    let read = Read {
        keys_only: true,
        ..Read::default()
    };
    let mut pages = context.client.pages(keys.clone(), read, None);
    // After a failure, the import that overwrites nothing is the safe one.
    while let Ok(Some(page)) = pages.next().await {
        if page.pairs.iter().any(|it| is_of_change(it.mod_revision)) {
            return false;
        }
    }
    true
}

/// Returns the location of the cluster's backup as a word, or a placeholder.
async fn source(context: &Context) -> String {
    let settings = context.client.settings().await.unwrap_or_default();
    let backup = settings.effective.iter().find(|it| it.key == "backup");
    match backup.map(|it| it.value.as_str()) {
        None | Some("" | "off") => "BACKUP".to_owned(),
        Some(location) => quote(location),
    }
}

/// Returns the key or prefix, unless it cannot be copied from a terminal.
fn printable(keys: &KeyRange) -> Option<&str> {
    if *keys == KeyRange::all() {
        return Some("");
    }
    let text = std::str::from_utf8(keys.start()).ok();
    text.filter(|it| !it.contains(is_unprintable))
}

/// Returns the command that exports `keys`. Each of `options` begins with a space.
fn export(source: &str, keys: &KeyRange, point: Point, options: &str) -> String {
    let command = "hstore-server backup export";
    let point = point.option();
    let prefix = match printable(keys) {
        Some("") => "--all".to_owned(),
        Some(prefix) if prefix.starts_with('-') => {
            return format!("{command} {source} {point}{options} -- {}", quote(prefix));
        }
        Some(prefix) => quote(prefix),
        None => "PREFIX".to_owned(),
    };
    format!("{command} {source} {prefix} {point}{options}")
}

/// Returns the command that imports standard input into this cluster.
async fn import(context: &Context) -> String {
    let mut words = vec!["hstore-cli".to_owned()];
    words.extend(context.connection.iter().map(|word| quote(word)));
    words.push("import -".to_owned());
    if let Ok((cluster, _label)) = context.cluster().await {
        words.push(format!("--cluster-id {cluster}"));
    }
    words.join(" ")
}
