//! Escapes the formats that would otherwise pass control characters to a terminal.

use std::io::{self, Write};

use hstore_term::escape;

use super::View;
use crate::args::Format;

/// Escapes what is written to `out`. Each write must consist of whole characters.
pub(crate) struct Escaping<'a> {
    pub(crate) out: &'a mut dyn Write,
    pub(crate) is_enabled: bool,
}

impl<'a> Escaping<'a> {
    /// Tables escape their own cells, since they contain colors. Raw output is exact in a pipe.
    pub(super) fn new(out: &'a mut dyn Write, view: View) -> Escaping<'a> {
        let is_enabled = view.format != Format::Table && view.is_terminal;
        Escaping { out, is_enabled }
    }
}

impl Write for Escaping<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_enabled {
            return self.out.write(bytes);
        }
        for chunk in bytes.utf8_chunks() {
            let text = escape::lines(chunk.valid());
            let invalid = chunk.invalid().escape_ascii();
            write!(self.out, "{text}{invalid}")?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
