//! The output of `--dry-run`: a table of the first pairs, or all of them in the format of `export`.

use std::io::{self, Write as _};

use hstore_plan::records;

use super::sink::{Pair, excerpt};
use crate::args::Format;
use crate::run::output;

/// The number of pairs that the table shows.
const ROWS_MAX: u64 = 10;
/// The defaults of the server's `max-key-bytes` and `max-request-bytes`.
const KEY_BYTES_DEFAULT: usize = 8 * 1024;
const REQUEST_BYTES_DEFAULT: usize = 1536 * 1024;

/// Prints a batch that follows `printed` earlier pairs.
pub(super) fn print(format: Format, printed: u64, pairs: &[Pair]) -> io::Result<()> {
    let mut text = Vec::new();
    for (index, pair) in (printed..).zip(pairs) {
        match format {
            Format::Raw => records::write(&mut text, &pair.key, &pair.value, pair.ttl),
            Format::Table if index < ROWS_MAX => {
                writeln!(
                    text,
                    "line {}: {} = {}",
                    pair.line,
                    excerpt(&pair.key),
                    excerpt(&pair.value)
                )?;
            }
            Format::Table if index == ROWS_MAX => {
                writeln!(text, "... (--output raw prints every pair)")?;
            }
            _ => break,
        }
    }
    let mut out = output();
    out.write_all(&text)?;
    out.flush()
}

/// Warns about the first pair that a cluster with default settings would reject.
pub(super) fn check_size(pairs: &[Pair], warnings: &mut Vec<String>) {
    let message =
        "the pair exceeds the default max-key-bytes (8 KiB) or max-request-bytes (1.5 MiB)";
    let is_large = |pair: &&Pair| {
        pair.key.len() > KEY_BYTES_DEFAULT
            || pair.key.len() + pair.value.len() > REQUEST_BYTES_DEFAULT
    };
    if let Some(pair) = pairs.iter().find(is_large)
        && !warnings.iter().any(|warning| warning.ends_with(message))
    {
        warnings.push(format!("line {}: {message}", pair.line));
    }
}
