//! Formats one key's difference, as a line of a plan or as a unified diff.

use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use hstore_plan::{Difference, Skip};
use hstore_term::escape;
use serde_json::json;
use similar::TextDiff;

use super::view::with_bytes;
use super::{Escaping, View, raw};
use crate::args::Format;
use crate::text::{DIM, GREEN, RED, paint};

/// After this time, the diff of a value is still correct but no longer minimal.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn planned(out: &mut dyn Write, view: View, difference: &Difference) -> io::Result<()> {
    let out = &mut Escaping::new(out, view);
    let action = difference.action().name();
    let key = &difference.key;
    let reason = difference.skip.map(Skip::reason);
    match view.format {
        Format::Table => writeln!(
            out,
            "{action:<6}  {}{}",
            view.text(key),
            reason.map_or(String::new(), |it| format!("  ({it})"))
        ),
        Format::Json => {
            let mut object = with_bytes(json!({"action": action}), view, "key", key);
            if let Some(reason) = reason {
                object["reason"] = reason.into();
            }
            writeln!(out, "{object}")
        }
        Format::Raw => {
            write!(out, "{action}\t")?;
            raw::bytes(out, view, key)?;
            writeln!(out)
        }
    }
}

/// Writes nothing if only the lease differs.
pub(crate) fn diff(
    out: &mut dyn Write,
    view: View,
    difference: &Difference,
    [from, to]: &[String; 2],
) -> io::Result<()> {
    let sides = [&difference.old, &difference.new];
    let [old, new] = sides.map(|pair| pair.as_ref().map(|pair| &pair.value[..]));
    if old == new {
        return Ok(());
    }
    // The keys differ in a comparison of two prefixes.
    let old_key = difference.old.as_ref().map(|pair| &pair.key);
    let new_key = new.map(|_| &difference.key);
    let label = |key: Option<&Bytes>, state| match key {
        Some(key) => format!("{}\t{state}", view.text(key)),
        None => "/dev/null".to_owned(),
    };
    let hunks = match [old, new].map(|value| str::from_utf8(value.unwrap_or_default())) {
        [Ok(old), Ok(new)] => {
            let diff = TextDiff::configure()
                .timeout(DIFF_TIMEOUT)
                .diff_lines(old, new);
            // Most values are one line without a newline, which is worth a remark only in a patch.
            let is_exact = !view.is_terminal || old.ends_with('\n') || new.ends_with('\n');
            diff.unified_diff()
                .missing_newline_hint(is_exact)
                .to_string()
        }
        _ => "Binary values differ\n".to_owned(),
    };
    let text = format!(
        "--- {}\n+++ {}\n{hunks}",
        label(old_key, from),
        label(new_key, to)
    );
    let out = &mut Escaping::new(out, view);
    match view.format {
        Format::Json => {
            let object = json!({"action": difference.change().name(), "diff": text});
            writeln!(out, "{}", with_bytes(object, view, "key", &difference.key))
        }
        Format::Raw => out.write_all(text.as_bytes()),
        Format::Table => escape::lines(&text).lines().try_for_each(|line| {
            let style = match line.as_bytes() {
                [b'+', ..] => GREEN,
                [b'-', ..] => RED,
                _ => DIM,
            };
            writeln!(
                out,
                "{}",
                paint(view.color && !line.starts_with(' '), style, line)
            )
        }),
    }
}
