//! TOML files. A table can be extended anywhere, so the file is parsed as a whole.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::lines::Lines;
use super::sink::Sink;
use super::source::{Source, Stop, too_long};
use super::tree::{self, DEPTH_MAX, Field, Node, Value};

/// The parser takes up to 150 bytes of memory for each byte, apart from its tables.
const FILE_BYTES_MAX: usize = 1024 * 1024;
/// Each `.`, `[` and `{` can create a table, which takes 1 KiB.
const TABLES_MAX: usize = 65_536;

pub(super) fn read(source: &mut Source<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    sink.format("TOML");
    let mut lines = Lines::default();
    let mut file = File::default();
    let mut tables = 0;
    while let Some(line) = lines.next(source, sink)? {
        file.line_starts.push(file.text.len());
        file.text.extend([&line, "\n"]);
        tables += memchr::memchr3_iter(b'.', b'[', b'{', line.as_bytes()).count();
        let reason = if file.text.len() > FILE_BYTES_MAX {
            too_long("TOML file", FILE_BYTES_MAX)
        } else if tables > TABLES_MAX {
            format!("the TOML file has more than {TABLES_MAX} dots and opening brackets")
        } else {
            continue;
        };
        return Err(Stop::at(lines.number, reason + "; split it"));
    }
    let table = DeTable::parse(&file.text).map_err(|error| file.invalid(&error))?;
    let fields = file.fields(table.into_inner(), 1)?;
    tree::store(sink, fields, &mut 1)
}

#[derive(Default)]
struct File {
    text: String,
    line_starts: Vec<usize>,
}

impl File {
    fn line(&self, offset: usize) -> u64 {
        self.line_starts.partition_point(|start| *start <= offset) as u64
    }

    fn invalid(&self, error: &toml::de::Error) -> Stop {
        // Only the error for a key with too many dots has no position.
        let most_dots = || {
            let lines = self.text.lines().zip(&self.line_starts);
            lines
                .max_by_key(|(text, _)| text.matches('.').count())
                .map_or(0, |(_, start)| *start)
        };
        let offset = error.span().map_or_else(most_dots, |span| span.start);
        let line = self.line(offset);
        let before = self.text.get(self.line_starts[line as usize - 1]..offset);
        let column = before.unwrap_or_default().chars().count() + 1;
        Stop::at(
            line,
            format!("invalid TOML at column {column}: {}", error.message()),
        )
    }

    fn fields(&self, table: DeTable<'_>, depth: usize) -> Result<Vec<Field>, Stop> {
        let mut entries: Vec<_> = table.into_iter().collect();
        entries.sort_by_key(|(name, _)| name.span().start);
        let mut fields = Vec::with_capacity(entries.len());
        for (name, value) in entries {
            let node = self.node(name.span().start, value, depth)?;
            fields.push((name.into_inner().into_owned().into(), node));
        }
        Ok(fields)
    }

    fn node(&self, offset: usize, value: Spanned<DeValue<'_>>, depth: usize) -> Result<Node, Stop> {
        let mut line = self.line(offset);
        let span = value.span();
        if depth > DEPTH_MAX {
            return Err(Stop::at(line, tree::too_deep()));
        }
        let value = match value.into_inner() {
            DeValue::String(text) => Value::String(text.into_owned().into()),
            DeValue::Array(items) => {
                let nodes = items
                    .into_iter()
                    .map(|item| self.node(item.span().start, item, depth + 1));
                Value::List(nodes.collect::<Result<_, _>>()?)
            }
            DeValue::Table(table) => {
                let fields = self.fields(table, depth + 1)?;
                // `[a.b]` may precede `[a]`.
                line = fields
                    .iter()
                    .fold(line, |first, (_, node)| first.min(node.line));
                Value::Map(fields)
            }
            _ => Value::Bare(self.text[span].to_owned().into()),
        };
        Ok(Node { line, value })
    }
}
