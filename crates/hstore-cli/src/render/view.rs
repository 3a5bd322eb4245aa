//! Output options, and the building blocks that depend on them.

use std::io::{self, Write};

use hstore_term::Table;
use serde_json::Value;

use crate::args::Format;
use crate::text::{DIM, GREEN, RED, escape, paint, to_base64};

/// Output options.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct View {
    pub(crate) format: Format,
    /// Whether to print keys and values as base64.
    pub(crate) base64: bool,
    pub(crate) color: bool,
    pub(crate) is_terminal: bool,
}

impl View {
    /// Formats a key or value as base64 or escaped text.
    pub(crate) fn text(self, bytes: &[u8]) -> String {
        if self.base64 {
            to_base64(bytes)
        } else {
            escape(bytes)
        }
    }

    pub(super) fn ok(self) -> String {
        paint(self.color, GREEN, "OK")
    }

    /// Writes a table. Rows selected by `highlight` are red if color is enabled; their text must
    /// convey the problem too.
    pub(super) fn write_table(
        self,
        out: &mut dyn Write,
        header: &[impl AsRef<str>],
        rows: impl IntoIterator<Item = Vec<String>>,
        right_aligned: &[usize],
        highlight: impl Fn(usize) -> bool,
    ) -> io::Result<()> {
        let mut table = Table::new(header);
        table.align_right(right_aligned);
        rows.into_iter().for_each(|row| table.row(row));
        for (index, line) in table.render().split('\n').enumerate() {
            let line = match index.checked_sub(1) {
                None => paint(self.color, DIM, line),
                Some(row) => paint(self.color && highlight(row), RED, line),
            };
            writeln!(out, "{line}")?;
        }
        Ok(())
    }
}
/// Adds `bytes` to a JSON object as `name`, or base64-encoded as `name_b64`.
pub(super) fn with_bytes(mut object: Value, view: View, name: &str, bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) if !view.base64 => object[name] = text.into(),
        _ => object[format!("{name}_b64")] = to_base64(bytes).into(),
    }
    object
}
