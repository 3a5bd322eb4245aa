//! Detects the format of the input and parses it. Runs on a dedicated thread, so parsing overlaps
//! with requests.

use std::cell::Cell;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::Path;

use hstore_term::decode::Decoder;

use super::fields::Role;
use super::sink::{Item, Prefixes, Sink};
use super::source::{SAMPLE_BYTES, Source, Stop, is_comment, trim};
use super::{csv, env, ini, json, properties, toml, yaml};
use crate::args::{Import, ImportFormat};

/// The first lines that `export` writes. They settle the format, whatever the values resemble.
pub(in crate::run) const CSV_HEADER: &str = "key,value,key_b64,value_b64";
pub(in crate::run) const ENV_HEADER: &str = "# hstore-cli export --format env";
pub(in crate::run) const YAML_HEADER: &str = "# hstore-cli export --format yaml";

const NO_HEADER: &str = "looks like CSV, but there is no header with `key` and `value`; name the \
                         columns with --key-column and --value-column, or pass --no-header";

/// Files that are often mistaken for an import, by their first bytes.
const SIGNATURES: [(&[u8], &str); 5] = [
    (
        b"PK\x03\x04",
        "this is a spreadsheet or a ZIP archive; save the sheet as CSV, or unpack it",
    ),
    (
        b"\xd0\xcf\x11\xe0",
        "this is an Excel file; save the sheet as CSV",
    ),
    (
        b"\x1f\x8b",
        "the input is compressed; use `gzip -dc FILE | hstore-cli import -`",
    ),
    (
        b"\x28\xb5\x2f\xfd",
        "the input is compressed; use `zstd -dc FILE | hstore-cli import -`",
    ),
    (b"{\\rtf", "this is a rich text file; save it as plain text"),
];

enum Syntax {
    JsonLines,
    JsonDocuments,
    Table(csv::Layout),
    Env,
    Yaml,
    Toml,
    Ini,
    Properties,
}

/// Reads the input until it ends or is malformed, or until `emit` returns false.
pub(super) fn read(
    input: impl Read,
    args: &Import,
    prefixes: &Prefixes,
    emit: &mut dyn FnMut(Item) -> bool,
) {
    let position = Cell::new(0);
    let mut sink = Sink::new(args, prefixes, &position, emit);
    let mut input = BufReader::new(Counted {
        input,
        position: &position,
    });
    let signature = match input.fill_buf() {
        Ok(head) => SIGNATURES.iter().find(|it| head.starts_with(it.0)),
        Err(error) => return sink.finish(1, Err(error.into())),
    };
    if let Some((_, reason)) = signature {
        return sink.finish(1, Err(Stop::at(1, *reason)));
    }
    let mut decoder = Decoder::with_encoding(input, args.encoding);
    let mut source = Source::new(&mut decoder);
    let result = parse(&mut source, &mut sink);
    sink.finish(source.line, result);
}

fn parse(source: &mut Source<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    let args = sink.args;
    if args.dialect.is_some() && !matches!(args.format, None | Some(ImportFormat::Ini)) {
        return Err(source.malformed("--dialect applies only to INI; omit it or --format"));
    }
    // A slow pipe of JSON Lines need not fill the whole sample.
    source.look(SAMPLE_BYTES, |bytes, _| {
        let first = &bytes[..memchr::memchr(b'\n', bytes)?];
        json::is_record_line(trim(first), args).then_some(())
    })?;
    let sample = source.ahead();
    let mut blanked = sample.to_vec();
    json::Comments::default().blank(&mut blanked, 0);
    let syntax = match detect(&blanked, source.is_complete(), args) {
        Ok(Syntax::JsonDocuments) if json::starts_document(trim(&blanked)) => Syntax::JsonDocuments,
        _other => detect(sample, source.is_complete(), args)?,
    };
    // The output of a failed `export` is invalid, but JSON Lines has no header to identify it.
    let is_export = [CSV_HEADER, ENV_HEADER, YAML_HEADER]
        .iter()
        .any(|it| sample.starts_with(it.as_bytes()));
    if !is_export && !matches!(syntax, Syntax::JsonDocuments) {
        sink.unterminated();
    }
    sink.allows_repeats = matches!(syntax, Syntax::Env | Syntax::Properties);
    source.newline = newline(sample);
    match syntax {
        Syntax::JsonLines => json::read_lines(source, sink),
        Syntax::JsonDocuments => json::read_documents(source, sink),
        Syntax::Table(layout) => csv::read(source, sink, &layout),
        Syntax::Env => env::read(source, sink),
        Syntax::Yaml => yaml::read(source, sink),
        Syntax::Toml => toml::read(source, sink),
        Syntax::Ini => ini::read(source, sink),
        Syntax::Properties => properties::read(source, sink),
    }
}

/// Returns CR if it ends most lines. A quoted cell in such a file may still contain LF.
fn newline(sample: &[u8]) -> u8 {
    let count = |text: &[u8]| memchr::memmem::find_iter(sample, text).count();
    let alone = count(b"\r") - count(b"\r\n") - count(b"\r\r\n");
    if alone > count(b"\n") { b'\r' } else { b'\n' }
}

fn detect(sample: &[u8], is_complete: bool, args: &Import) -> Result<Syntax, Stop> {
    let newline = newline(sample);
    let lines = (1..).zip(sample.split(|byte| *byte == newline).map(trim));
    let mut lines = lines.filter(|(_, text)| !is_comment(text));
    let (line, first) = lines.clone().next().unwrap_or((1, b""));
    let malformed = |reason: String| Stop::Malformed { line, reason };
    // Any line may be the first valid one, because others can be skipped. Two records in a row
    // without a comma cannot be part of a document.
    let mut records = lines
        .clone()
        .map(|(_, text)| json::is_record_line(text, args));
    let is_lines = if json::opens_document(first, args) {
        let mut neighbors = records.clone().zip(records.skip(1));
        (args.skip_failed || args.from_line > 1) && neighbors.any(|both| both == (true, true))
    } else {
        records.any(|is_record| is_record)
            || (!is_complete && lines.nth(1).is_none() && json::starts_long_record(first, args))
    };
    let json = if is_lines {
        Syntax::JsonLines
    } else {
        Syntax::JsonDocuments
    };
    let table = || csv::Layout::detect(sample, args).map(Syntax::Table);
    let no_table = || {
        let problem = if args.no_header {
            "is not two cells with a comma, semicolon or tab between them"
        } else {
            NO_HEADER
        };
        malformed(format!("the line {problem}"))
    };
    // `[section]` and `[INFO] text` are not JSON.
    let is_json = match first {
        _ if is_section(first) => false,
        [b'[', rest @ ..] => !rest.first().is_some_and(u8::is_ascii_alphabetic),
        _ => first.starts_with(b"{"),
    };
    let has_role = Role::of(&String::from_utf8_lossy(first), args).is_some();
    match args.format.or_else(|| declared(sample, is_complete, args)) {
        Some(ImportFormat::Yaml) => Ok(Syntax::Yaml),
        Some(ImportFormat::Toml) => Ok(Syntax::Toml),
        Some(ImportFormat::Ini) => Ok(Syntax::Ini),
        Some(ImportFormat::Properties) => Ok(Syntax::Properties),

        Some(ImportFormat::Jsonl) => Ok(Syntax::JsonLines),
        Some(ImportFormat::Object) => Ok(Syntax::JsonDocuments),
        Some(ImportFormat::Json | ImportFormat::Etcd | ImportFormat::Consul) => Ok(json),
        Some(ImportFormat::Env) => Ok(Syntax::Env),
        Some(ImportFormat::Csv | ImportFormat::Tsv) => table().ok_or_else(no_table),
        None if args.no_header => table().ok_or_else(no_table),
        None if is_lines || is_json => Ok(json),
        None if is_env(sample, is_complete) => Ok(Syntax::Env),
        None => match table() {
            Some(table) => Ok(table),
            None if first == b"---" || first.starts_with(b"%YAML") => Ok(Syntax::Yaml),
            // A guess would read TOML that has a mistake as INI, with other keys and values.
            None if extension(&args.file) != "env" && env::entries(sample).any(is_section) => {
                Err(malformed(
                    "the input has [sections]; pass --format ini or --format toml".to_owned(),
                ))
            }
            None if env::assignment(first).is_some() && !first.starts_with(b"sep=") => {
                Ok(Syntax::Env)
            }
            None if first.is_empty() || (args.from_line > 1 && !is_complete) => {
                Ok(Syntax::JsonLines)
            }
            // An error message in a pipe has this form too, and must not become a pair.
            None if first
                .split(u8::is_ascii_whitespace)
                .next()
                .is_some_and(|word| word.ends_with(b":"))
                && !first.contains(&b',') =>
            {
                Err(malformed("the line looks like YAML; if it is, pass --format yaml".to_owned()))
            }
            None if has_role
                || first.starts_with(b"sep=")
                || first.iter().any(|byte| b",;\t".contains(byte)) =>
            {
                Err(no_table())
            }
            None => Err(malformed(
                "cannot recognize the format; the supported formats are JSON, JSON Lines, CSV, TSV, \
                 .env, YAML, TOML, INI and .properties (see --format)".to_owned())),
        },
    }
}

/// Returns the format that the header of `export` or the file's name declares.
fn declared(sample: &[u8], is_complete: bool, args: &Import) -> Option<ImportFormat> {
    let lines = sample.split_inclusive(|byte| b"\r\n".contains(byte));
    let header = str::from_utf8(trim(lines.clone().next()?)).unwrap_or_default();
    let comments: usize = lines
        .take_while(|text| is_comment(trim(text)))
        .map(<[u8]>::len)
        .sum();
    let body = trim(&sample[comments..]);
    let is_json = json::starts_document(body) && !env::entries(body).take(1).any(is_section);
    Some(match (header, &*extension(&args.file)) {
        _ if args.dialect.is_some() => ImportFormat::Ini,
        (CSV_HEADER, _) => ImportFormat::Csv,
        (ENV_HEADER, _) => ImportFormat::Env,
        (YAML_HEADER, _) => ImportFormat::Yaml,
        // `export --file` writes JSON Lines under any name.
        _ if args.no_header || is_json => return None,
        _ if ini::Dialect::of(args).is_some() => ImportFormat::Ini,
        (_, "properties") => ImportFormat::Properties,
        (_, "toml") => ImportFormat::Toml,
        _ if is_env(sample, is_complete) => return None,
        (_, "yaml" | "yml") => ImportFormat::Yaml,
        (_, "ini") => ImportFormat::Ini,
        (_, "cfg" | "cnf") if env::entries(sample).any(is_section) => ImportFormat::Ini,
        _ if env::is_declared(args) && env::colon_assignment(body).is_some() => ImportFormat::Env,
        _ => return None,
    })
}

/// Returns the lowercase text after the last dot in a file's name, which is `env` for `.env`.
pub(in crate::run) fn extension(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.rsplit_once('.')
        .unwrap_or_default()
        .1
        .to_ascii_lowercase()
}

/// Returns whether a line is `[name]` or `[[name]]`, as opposed to a JSON array of records.
fn is_section(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(trim(line));
    ini::section_name(&line)
        .is_some_and(|name| !name.contains([',', '{']) && name.contains(char::is_alphanumeric))
}

/// Returns whether there are only assignments and comments, either of which can resemble a header.
fn is_env(sample: &[u8], is_complete: bool) -> bool {
    let newline = newline(sample);
    let last_end = memchr::memrchr(newline, sample).filter(|_| !is_complete);
    let lines = sample[..last_end.unwrap_or(sample.len())].split(|byte| *byte == newline);
    let mut lines = lines.map(trim).filter(|text| !is_comment(text)).peekable();
    lines.peek().is_some_and(|text| !text.starts_with(b"sep="))
        && lines.all(|text| env::assignment(text).is_some())
}

/// Counts the bytes before decoding, for the progress bar.
struct Counted<'a, R> {
    input: R,
    position: &'a Cell<u64>,
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.position.update(|position| position + length as u64);
        Ok(length)
    }
}
