//! Reads etcd's configuration file, which is YAML and therefore may be JSON.
//!
//! etcd silently skips keys that it does not know. Here they cause a warning, or an error if they
//! look like a security option.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;

use hstore_term::decode::to_utf8;
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::{Yaml, YamlLoader};

use crate::Error;
use crate::input::{Options, Value, nearest_flag};
use crate::table::Flag;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The loader recurses into nested values, and copies a value for its anchor and for each alias.
const DEPTH_MAX: usize = 32;
const LOADED_BYTES_MAX: usize = 8 << 20;

const CLIENT: &str = "client-transport-security";
const PEER: &str = "peer-transport-security";

/// The section, key and flag of each nested option.
#[rustfmt::skip]
const NESTED: &[(&str, &str, &str)] = &[
    (CLIENT, "cert-file", "cert-file"),
    (CLIENT, "key-file", "key-file"),
    (CLIENT, "client-cert-file", "client-cert-file"),
    (CLIENT, "client-key-file", "client-key-file"),
    (CLIENT, "client-cert-auth", "client-cert-auth"),
    (CLIENT, "trusted-ca-file", "trusted-ca-file"),
    (CLIENT, "auto-tls", "auto-tls"),
    (CLIENT, "allowed-hostname", "client-cert-allowed-hostname"),
    (PEER, "cert-file", "peer-cert-file"),
    (PEER, "key-file", "peer-key-file"),
    (PEER, "client-cert-file", "peer-client-cert-file"),
    (PEER, "client-key-file", "peer-client-key-file"),
    (PEER, "client-cert-auth", "peer-client-cert-auth"),
    (PEER, "trusted-ca-file", "peer-trusted-ca-file"),
    (PEER, "auto-tls", "peer-auto-tls"),
    (PEER, "allowed-cn", "peer-cert-allowed-cn"),
    (PEER, "allowed-hostname", "peer-cert-allowed-hostname"),
    (PEER, "skip-client-san-verification", "peer-skip-client-san-verification"),
    ("socket-options", "reuse-port", "socket-reuse-port"),
    ("socket-options", "reuse-address", "socket-reuse-address"),
    ("discovery-config", "discovery-token", "discovery-token"),
];

pub(crate) fn read(path: &str) -> Result<Options, Error> {
    let mut reader = Reader {
        path,
        options: Options::default(),
        lines: BTreeMap::new(),
        line: None,
    };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| reader.error(error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(reader.error("it is larger than 1 MiB"));
    }
    let text = to_utf8(&bytes).map_err(|error| reader.error(error))?;
    check_size(&text).map_err(|problem| reader.error(problem))?;
    let documents = YamlLoader::load_from_str(&text).map_err(|error| reader.error(error))?;
    reader.lines = key_lines(&text);
    reader.locate("");
    for (key, node) in reader.entries(documents.first().unwrap_or(&Yaml::Null), "the file")? {
        reader.locate(&key);
        if NESTED.iter().any(|(section, ..)| *section == key) {
            reader.section(&key, node)?;
        } else {
            reader.top_level(&key, node)?;
        }
    }
    Ok(reader.options)
}

/// Measures the tree that the loader would build, without building it.
fn check_size(text: &str) -> Result<(), String> {
    #[derive(Clone, Copy, Default)]
    struct Size {
        bytes: usize,
        depth: usize,
    }
    let leaf = |len: usize| Size {
        bytes: size_of::<Yaml>() + len,
        depth: 0,
    };
    let mut parser = Parser::new_from_str(text);
    let (mut open, mut anchors) = (Vec::<(usize, Size)>::new(), BTreeMap::<usize, Size>::new());
    let mut total = 0;
    loop {
        let (event, position) = parser.next_token().map_err(|error| error.to_string())?;
        let line = position.line();
        let (anchor, size, added) = match event {
            Event::StreamEnd => return Ok(()),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, leaf(0)));
                (0, Size::default(), leaf(0).bytes)
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let (anchor, size) = open.pop().unwrap_or_default();
                (
                    anchor,
                    Size {
                        depth: size.depth + 1,
                        ..size
                    },
                    0,
                )
            }
            Event::Scalar(text, _, anchor, _) => (anchor, leaf(text.len()), leaf(text.len()).bytes),
            Event::Alias(anchor) => {
                let size = anchors.get(&anchor).copied().unwrap_or(leaf(0));
                (0, size, size.bytes)
            }
            _ => continue,
        };
        total += added;
        if anchor != 0 {
            anchors.insert(anchor, size);
            total += size.bytes;
        }
        if let Some((_, parent)) = open.last_mut() {
            (parent.bytes, parent.depth) =
                (parent.bytes + size.bytes, parent.depth.max(size.depth));
        }
        if open.len() + size.depth > DEPTH_MAX {
            return Err(format!(
                "line {line}: it is nested more than {DEPTH_MAX} levels deep"
            ));
        }
        if total > LOADED_BYTES_MAX {
            return Err(format!(
                "line {line}: its values and aliases expand to more than 8 MiB"
            ));
        }
    }
}

/// Returns the line of the first document under "", and those of its keys under `key` and
/// `section.key`. The loader keeps no positions.
fn key_lines(text: &str) -> BTreeMap<String, usize> {
    let (mut parser, mut lines) = (Parser::new_from_str(text), BTreeMap::new());
    // For each open collection, whether its next node is a key.
    let (mut open, mut section) = (Vec::<bool>::new(), None);
    while let Ok((event, position)) = parser.next_token() {
        let key = match (&event, &open[..]) {
            (Event::DocumentEnd | Event::StreamEnd, _) => break,
            (Event::SequenceEnd | Event::MappingEnd, _) => {
                open.pop();
                continue;
            }
            (_, []) => Some(String::new()),
            (Event::Scalar(key, ..), [true]) => {
                section = NESTED.iter().find(|row| row.0.eq_ignore_ascii_case(key));
                Some(key.clone())
            }
            (Event::Scalar(key, ..), [_, true]) => section.map(|row| format!("{}.{key}", row.0)),
            _ => None,
        };
        lines.extend(key.map(|key| (key.to_lowercase(), position.line())));
        if let Some(is_key) = open.last_mut() {
            *is_key = !*is_key;
        }
        if matches!(event, Event::SequenceStart(..) | Event::MappingStart(..)) {
            open.push(true);
        }
    }
    lines
}

struct Reader<'a> {
    path: &'a str,
    options: Options,
    lines: BTreeMap<String, usize>,
    /// The line of the current key.
    line: Option<usize>,
}

impl Reader<'_> {
    /// Makes `key` the current key. A merged one gets the line of its section or of `<<`.
    fn locate(&mut self, key: &str) {
        let keys = [key, key.split('.').next().unwrap_or(key), "<<"];
        self.line = keys.iter().find_map(|key| self.lines.get(*key).copied());
    }

    /// Returns the entries that have a value. As in etcd, keys are not case-sensitive.
    fn entries<'y>(&self, node: &'y Yaml, name: &str) -> Result<Vec<(String, &'y Yaml)>, Error> {
        let malformed = || self.error(format!("{name} must consist of `key: value` entries"));
        let entries = match node {
            Yaml::Hash(entries) => entries,
            Yaml::Null => return Ok(Vec::new()),
            _ => return Err(malformed()),
        };
        let mut present = Vec::new();
        for (key, value) in entries {
            let key = key.as_str().ok_or_else(malformed)?;
            if key == "<<" {
                let merged = value
                    .as_vec()
                    .map_or(std::slice::from_ref(value), |all| all);
                // Later entries win, so merged ones go first.
                for mapping in merged {
                    present.splice(0..0, self.entries(mapping, name)?);
                }
            } else if !value.is_null() {
                present.push((key.to_lowercase(), value));
            }
        }
        Ok(present)
    }

    fn section(&mut self, section: &str, node: &Yaml) -> Result<(), Error> {
        for (key, node) in self.entries(node, section)? {
            let nested = NESTED.iter().find(|row| row.0 == section && row.1 == key);
            let key = format!("{section}.{key}");
            self.locate(&key);
            match nested.and_then(|row| Flag::find(row.2)) {
                Some(flag) => self.set(flag, &key, node)?,
                None if [CLIENT, PEER].contains(&section) && !is_off(node) => {
                    return Err(self.error(format!("{key} is not supported; correct or remove it")));
                }
                None => self.skip(&key),
            }
        }
        Ok(())
    }

    fn top_level(&mut self, key: &str, node: &Yaml) -> Result<(), Error> {
        let flag = Flag::find(key);
        let nested = flag.and_then(|flag| NESTED.iter().find(|row| row.2 == flag.name));
        let similar = nearest_flag(key).and_then(Flag::find);
        let is_security = key.contains("secur")
            || key.contains("transport")
            || similar.is_some_and(|flag| flag.row.is_security);
        match (flag, nested) {
            (Some(flag), None) if key != "config-file" => self.set(flag, key, node),
            (_, Some((section, inner, _))) if is_security && !is_off(node) => {
                Err(self.error(format!(
                    "etcd does not read {key} at the top level; write it as {inner} in {section}"
                )))
            }
            _ if is_security && !is_off(node) => Err(self.error(format!(
                "{key} looks like a misspelled security option; correct or remove it"
            ))),
            _ => {
                self.skip(key);
                Ok(())
            }
        }
    }

    fn set(&mut self, flag: Flag, key: &str, node: &Yaml) -> Result<(), Error> {
        let text = match (node, flag.placeholder) {
            // Go encodes a duration as a number of nanoseconds.
            (Yaml::Integer(nanos), Some("DURATION")) => Some(format!("{nanos}ns")),
            // etcd reads YAML 1.1, which has more booleans.
            (Yaml::String(word), None) => Some(match word.to_lowercase().as_str() {
                "y" | "yes" | "on" => "true".to_owned(),
                "n" | "no" | "off" => "false".to_owned(),
                _ => word.clone(),
            }),
            (Yaml::Array(items), _) => {
                let items: Option<Vec<String>> = items.iter().map(scalar).collect();
                items.map(|items| items.join(","))
            }
            _ => scalar(node),
        };
        let text = text.ok_or_else(|| self.error(format!("{key} must be a value or a list")))?;
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        let origin = format!("{key} in {}{line}", self.path);
        self.options.set(Value::new(flag, text.trim(), &origin))
    }

    fn skip(&mut self, key: &str) {
        let warning = format!("{key} in {} is ignored: the key has no effect", self.path);
        self.options.warnings.push(warning);
    }

    fn error(&self, problem: impl std::fmt::Display) -> Error {
        Error::File {
            path: self.path.to_owned(),
            problem: match self.line {
                Some(line) => format!("line {line}: {problem}"),
                None => problem.to_string(),
            },
        }
    }
}

fn scalar(node: &Yaml) -> Option<String> {
    match node {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(boolean) => Some(boolean.to_string()),
        _ => None,
    }
}

/// Returns whether a value is false or empty.
fn is_off(node: &Yaml) -> bool {
    node.as_bool() == Some(false)
        || node.as_str() == Some("")
        || node.as_vec().is_some_and(Vec::is_empty)
}
