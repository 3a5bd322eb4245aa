//! CSV and TSV, as spreadsheets and people write them.
//!
//! `csv_core` accepts any quoting, so an unclosed quote would swallow the following rows. Each
//! quoted cell is therefore checked against its source text.

use bytes::Bytes;
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use super::fields::{self, Part, Role};
use super::sink::{Expiry, Sink, excerpt, utf8};
use super::source::{RECORD_BYTES_MAX, Source, Stop, is_fence, too_long, trim};
use crate::args::{Import, ImportFormat, Risk};

const SEPARATORS: [u8; 4] = *b"\t;,|";
/// Maximum number of non-blank lines before the header.
const TITLES_MAX: usize = 20;
/// A spreadsheet has no more columns. This bounds the memory for a row.
const CELLS_MAX: usize = 16_384;

/// The separator and the position of the table.
pub(super) struct Layout {
    separator: u8,
    /// The offset of the header, or of the first row with `--no-header`.
    offset: usize,
}

impl Layout {
    /// Finds the header in the start of the input, or only the separator with `--no-header`.
    pub(super) fn detect(sample: &[u8], args: &Import) -> Option<Layout> {
        let mut separators = match args.format {
            Some(ImportFormat::Tsv) => vec![b'\t'],
            _ => SEPARATORS.to_vec(),
        };
        let mut end = 0;
        let mut titles = 0;
        for line in sample.split_inclusive(is_line_end) {
            let offset = end;
            end += line.len();
            if let Some(separator) = declared_separator(line) {
                separators = vec![separator];
            } else if !trim(line).is_empty() {
                let rows = &sample[offset..];
                // The first separator in the row wins, because a key rarely contains another one.
                let fitting = separators.iter().filter_map(|separator| {
                    first_cell_length(rows, *separator, args).map(|length| (length, *separator))
                });
                if let Some((_, separator)) = fitting.min() {
                    return Some(Layout { separator, offset });
                }
                titles += 1;
                if titles > TITLES_MAX {
                    break;
                }
            }
        }
        None
    }
}

/// Returns the separator of Excel's `sep=;` line.
fn declared_separator(line: &[u8]) -> Option<u8> {
    let line = line.strip_prefix(b"\"").unwrap_or(line);
    let (prefix, rest) = line.split_at_checked(4)?;
    let is_alone = rest
        .get(1..)?
        .iter()
        .all(|byte| !byte.is_ascii_alphanumeric());
    let is_symbol = rest[0].is_ascii_punctuation() || rest[0] == b'\t';
    (prefix.eq_ignore_ascii_case(b"sep=") && is_symbol && is_alone).then(|| rest[0])
}

/// Returns the length of the first cell, if a table with this separator starts at `rows`.
fn first_cell_length(rows: &[u8], separator: u8, args: &Import) -> Option<usize> {
    let (_, cells) = Parser::new(separator).row(rows, true)?.ok()?;
    let columns = columns(&cells, args);
    let has = |part| {
        columns
            .iter()
            .filter_map(|column| column.role)
            .any(|role| role.part == part)
    };
    let is_start = if args.no_header {
        cells.len() >= 2
    } else {
        has(Part::Key) && has(Part::Value)
    };
    is_start.then(|| cells[0].bytes.len())
}

pub(super) fn read(
    source: &mut Source<'_>,
    sink: &mut Sink<'_>,
    layout: &Layout,
) -> Result<(), Stop> {
    let separator = layout.separator;
    sink.format(if separator == b'\t' { "TSV" } else { "CSV" });
    let newline = source.newline;
    for (line, title) in (1..).zip(source.take(layout.offset).split(|byte| *byte == newline)) {
        if title.iter().any(u8::is_ascii_alphanumeric) && declared_separator(title).is_none() {
            sink.warn(line, "skipped the text that precedes the table");
        }
    }
    let mut table = sink
        .args
        .no_header
        .then(|| Table::new(&["key", "value"].map(Cell::from), sink.args));
    let mut parser = Parser::new(separator);
    while source.skip(is_line_end)?.is_some() {
        let line = source.line;
        let row = source.look(RECORD_BYTES_MAX, |bytes, is_complete| {
            parser.row(bytes, is_complete)
        })?;
        let row = row.unwrap_or_else(|| {
            Err(too_long("row", RECORD_BYTES_MAX) + "; check for an unclosed quote")
        });
        let (length, cells) = row.map_err(|reason| source.malformed(reason))?;
        source.take(length);
        match &table {
            None => table = Some(Table::new(&cells, sink.args)),
            Some(table) if table.skips(sink, line, &cells) => {}
            Some(table) => {
                sink.expiry = Expiry::Never;
                let pair = table.pair(sink, line, &cells);
                sink.record(line, pair)?;
            }
        }
    }
    Ok(())
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "it is a predicate for iterators"
)]
fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

struct Cell {
    bytes: Vec<u8>,
    is_quoted: bool,
}

impl From<&str> for Cell {
    fn from(text: &str) -> Cell {
        Cell {
            bytes: text.into(),
            is_quoted: false,
        }
    }
}

/// The length of a row in the input and its cells, or the reason that it is malformed.
type Row = Result<(usize, Vec<Cell>), String>;

struct Parser {
    reader: Reader,
    separator: u8,
}

impl Parser {
    fn new(separator: u8) -> Parser {
        let reader = ReaderBuilder::new().delimiter(separator).build();
        Parser { reader, separator }
    }

    /// Parses the row at the start of `input`. Returns `None` if it needs more input.
    fn row(&mut self, input: &[u8], is_complete: bool) -> Option<Row> {
        self.reader.reset();
        let mut rest = input.strip_prefix(b"\xef\xbb\xbf").unwrap_or(input);
        let mut cells = Vec::new();
        let mut output = [0; 1024];
        while cells.len() < CELLS_MAX {
            let padding = rest.iter().take_while(|byte| **byte == b' ').count();
            let is_quoted = rest.get(padding) == Some(&b'"');
            let start = if is_quoted { &rest[padding..] } else { rest };
            let mut bytes = Vec::new();
            rest = start;
            let is_last = loop {
                if rest.is_empty() && !is_complete {
                    return None;
                }
                let (result, read, written) = self.reader.read_field(rest, &mut output);
                rest = &rest[read..];
                bytes.extend_from_slice(&output[..written]);
                match result {
                    ReadFieldResult::Field { record_end } => break record_end,
                    ReadFieldResult::End => break true,
                    ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                }
            };
            let written = &start[..start.len() - rest.len()];
            if is_quoted && !self.check_quotes(written, &mut bytes) {
                return Some(Err(format!(
                    "cell {} does not end with its closing quote; enclose the whole cell in \
                     quotes, and double the quotes inside it",
                    cells.len() + 1
                )));
            }
            cells.push(Cell { bytes, is_quoted });
            if is_last {
                return Some(Ok((input.len() - rest.len(), cells)));
            }
        }
        Some(Err(format!("the row has more than {CELLS_MAX} cells")))
    }

    /// Checks that a cell is quoted correctly, and removes the padding after its closing quote.
    fn check_quotes(&self, written: &[u8], cell: &mut Vec<u8>) -> bool {
        let quotes = |bytes: &[u8]| memchr::memchr_iter(b'"', bytes).count();
        let tail = written
            .rsplit(|byte| *byte == b'"')
            .next()
            .unwrap_or_default();
        let padding = tail.iter().take_while(|byte| **byte == b' ').count();
        cell.truncate(cell.len().saturating_sub(padding));
        let is_end = |byte: &u8| *byte == self.separator || is_line_end(byte);
        tail[padding..].iter().all(is_end) && quotes(written) == 2 + 2 * quotes(cell)
    }
}

struct Column {
    name: String,
    role: Option<Role>,
}

/// Names the columns up to the last named one. Only the closest matches keep their roles.
fn columns(header: &[Cell], args: &Import) -> Vec<Column> {
    let column = |cell: &Cell| {
        let name = String::from_utf8_lossy(&cell.bytes).trim().to_owned();
        let role = Role::of(&name, args);
        Column { name, role }
    };
    let mut columns: Vec<Column> = header.iter().map(column).collect();
    while columns.pop_if(|column| column.name.is_empty()).is_some() {}
    for part in [Part::Key, Part::Value] {
        // Case does not distinguish columns: `value` and `Value` together are ambiguous.
        let is_synonym = |role: &Role| role.part == part && role.rank == fields::Match::Synonym;
        let mut roles = columns.iter().filter_map(|column| column.role);
        if roles.any(|role| role.part == part && !is_synonym(&role)) {
            for column in &mut columns {
                column.role.take_if(|role| is_synonym(role));
            }
        }
    }
    columns
}

struct Table {
    columns: Vec<Column>,
    /// Whether the header has spaces around its separators, which are then not part of any cell.
    is_padded: bool,
}

impl Table {
    fn new(header: &[Cell], args: &Import) -> Table {
        let is_padded = |cell: &Cell| !cell.is_quoted && cell.bytes.trim_ascii() != cell.bytes;
        Table {
            columns: columns(header, args),
            is_padded: header.iter().any(is_padded),
        }
    }

    /// Returns whether the row is blank, a comment or the header of a concatenated file.
    fn skips(&self, sink: &mut Sink<'_>, line: u64, cells: &[Cell]) -> bool {
        let texts = cells.iter().map(|cell| trim(&cell.bytes));
        let mut filled = texts.clone().filter(|text| !text.is_empty());
        let Some(first) = filled.next() else {
            return true;
        };
        let names = self.columns.iter().map(|column| column.name.as_bytes());
        let is_comment = first.starts_with(b"#") || is_fence(first);
        let kind = if is_comment && !cells[0].is_quoted && filled.next().is_none() {
            if cells.len() > 1 && first.len() > 1 && !first.iter().any(u8::is_ascii_whitespace) {
                sink.refuse(line, Risk::Ambiguous, || {
                    "the row is a comment, or a key with an empty value; quote the key".to_owned()
                });
            }
            "comment"
        } else if !sink.args.no_header && texts.take(names.len()).eq(names) {
            "repeated header"
        } else {
            return false;
        };
        sink.warn(line, &format!("skipped a {kind}"));
        true
    }

    fn pair(
        &self,
        sink: &mut Sink<'_>,
        line: u64,
        cells: &[Cell],
    ) -> Result<(Bytes, Bytes), String> {
        let mut extra = cells.iter().skip(self.columns.len());
        if extra.any(|cell| !trim(&cell.bytes).is_empty()) {
            let reason =
                "a cell is beyond the last column; quote a value that contains the separator";
            return Err(reason.to_owned());
        }
        let key = self.part(sink, line, cells, None)?;
        let value = self.part(sink, line, cells, Some(&key))?;
        for (number, (column, cell)) in (1..).zip(self.columns.iter().zip(cells)) {
            match trim(&cell.bytes) {
                text if text.is_empty() || column.role.is_some() => {}
                text if column.name.is_empty() => {
                    fields::other(sink, line, &key, &format!("column {number}"), text);
                }
                text => fields::other(sink, line, &key, &column.name, text),
            }
        }
        if value.is_empty() {
            sink.warn_about(line, "empty", || {
                format!("the value of {} is empty", excerpt(&key))
            });
        }
        Ok((key, value))
    }

    /// Returns the key of a row, or its value if `key` is given.
    fn part(
        &self,
        sink: &mut Sink<'_>,
        line: u64,
        cells: &[Cell],
        key: Option<&[u8]>,
    ) -> Result<Bytes, String> {
        let part = key.map_or(Part::Key, |_| Part::Value);
        let subject = || match key {
            Some(key) => format!("the value of {}", excerpt(key)),
            None => "the key".to_owned(),
        };
        let mut found: Option<(&str, Role, &Cell)> = None;
        for (column, cell) in self.columns.iter().zip(cells) {
            let Some(role) = column.role.filter(|role| role.part == part) else {
                continue;
            };
            match found {
                Some(_) if cell.bytes.is_empty() => {}
                Some((other, _, filled)) if !filled.bytes.is_empty() => {
                    return Err(format!(
                        "both {} and {} are filled; remove or rename one of the columns",
                        excerpt(other),
                        excerpt(&column.name)
                    ));
                }
                _ => found = Some((&column.name, role, cell)),
            }
        }
        let (name, role, cell) = found.ok_or_else(|| {
            format!(
                "the row has {} of {} cells",
                cells.len(),
                self.columns.len()
            )
        })?;
        let whole = utf8(&cell.bytes);
        let is_trimmed = !cell.is_quoted && (self.is_padded || part == Part::Key);
        let text = if is_trimmed { whole.trim() } else { whole };
        if text != whole {
            sink.warn(
                line,
                "spaces around unquoted cells are removed; quote a cell to keep them",
            );
        } else if !cell.is_quoted && text != text.trim() {
            sink.warn_about(line, "spaces", || {
                format!("the spaces around {} are kept", subject())
            });
        }
        // `export` quotes every cell, and a spreadsheet only those that need it.
        if is_spreadsheet_notation(text) && (!cell.is_quoted || text.starts_with('=')) {
            sink.refuse(line, Risk::Spreadsheet, || {
                format!(
                    "a spreadsheet seems to have rounded or evaluated {}; enter it again in a \
                     cell that is formatted as text",
                    subject()
                )
            });
        }
        // `export` writes an apostrophe before base64 that would start a formula.
        let encoded = text.strip_prefix('\'').filter(|_| role.is_base64);
        role.decode(name, encoded.unwrap_or(text).to_owned())
    }
}

/// Recognizes a long number that was rounded to `1.23457E+15`, a text formula and an error value.
fn is_spreadsheet_notation(text: &str) -> bool {
    let is_number =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| b"0123456789.,-".contains(&byte));
    let is_rounded = text.len() < 24
        && text
            .split_once("E+")
            .is_some_and(|(digits, power)| is_number(digits) && is_number(power));
    is_rounded || text.starts_with("=\"") || matches!(text, "#N/A" | "#NAME?" | "#REF!" | "#VALUE!")
}
