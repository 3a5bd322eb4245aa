//! Reads etcd's configuration file, which is YAML and therefore may be JSON.
//!
//! etcd silently skips keys that it does not know. Here they cause a warning, or an error if they
//! look like a security option.

use std::collections::BTreeMap;

use crate::input::{Options, Value, nearest_flag};
use crate::table::Flag;
use crate::yaml::{self, Kind, Node};
use crate::{Error, go};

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
        line: None,
    };
    let Some(root) = yaml::load(path).map_err(|problem| reader.error(problem))? else {
        return Ok(reader.options);
    };
    reader.line = Some(root.line);
    for (key, (line, node)) in reader.entries(&root, "the file")? {
        reader.line = Some(line);
        if NESTED.iter().any(|(section, ..)| *section == key) {
            reader.section(&key, node)?;
        } else {
            reader.top_level(&key, node)?;
        }
    }
    Ok(reader.options)
}

/// The line and the value of each key.
type Entries<'y> = BTreeMap<String, (usize, &'y Node)>;

struct Reader<'a> {
    path: &'a str,
    options: Options,
    /// The line of the current key.
    line: Option<usize>,
}

impl Reader<'_> {
    /// Returns the entries that have a value. As in etcd, keys are not case-sensitive.
    fn entries<'y>(&mut self, node: &'y Node, name: &str) -> Result<Entries<'y>, Error> {
        if !matches!(node.kind, Kind::Mapping | Kind::Null) {
            return Err(self.error(format!("{name} must consist of `key: value` entries")));
        }
        let mut all = Entries::new();
        let mut own = Entries::new();
        for [key, value] in node.children.as_chunks().0 {
            let text = key.text().unwrap_or_default().to_lowercase();
            if text == "<<" {
                let merged = match value.kind {
                    Kind::List => &value.children[..],
                    _ => std::slice::from_ref(value),
                };
                for mapping in merged.iter().rev() {
                    all.extend(self.entries(mapping, name)?);
                }
            } else if let Some((line, _)) = own.insert(text.clone(), (key.line, value)) {
                self.options.warnings.push(format!(
                    "{text} in {}:{line} is ignored: line {} replaces it",
                    self.path, key.line
                ));
            }
        }
        all.extend(own);
        all.retain(|_, (_, value)| value.kind != Kind::Null);
        Ok(all)
    }

    fn section(&mut self, section: &str, node: &Node) -> Result<(), Error> {
        for (key, (line, node)) in self.entries(node, section)? {
            // Earlier samples of etcd's file had these two keys, which etcd ignores.
            let is_alias = section == PEER && key == "peer-client-cert-auth" && !is_off(node);
            let is_obsolete = key == "ca-file" && !is_off(node);
            if is_alias || is_obsolete {
                let effect = if is_alias {
                    "is read as client-cert-auth"
                } else {
                    "is ignored, as in etcd; use trusted-ca-file to verify certificates"
                };
                self.options
                    .warnings
                    .push(format!("{section}.{key} in {}:{line} {effect}", self.path));
            }
            let nested = NESTED
                .iter()
                .find(|row| row.0 == section && key == if is_alias { row.2 } else { row.1 });
            let key = format!("{section}.{key}");
            self.line = Some(line);
            match nested.and_then(|row| Flag::find(row.2)) {
                Some(flag) => self.set(flag, &key, node)?,
                None if is_obsolete => {}
                None if [CLIENT, PEER].contains(&section) && !is_off(node) => {
                    return Err(self.error(format!("{key} is not supported; correct or remove it")));
                }
                None => self.skip(&key),
            }
        }
        Ok(())
    }

    fn top_level(&mut self, key: &str, node: &Node) -> Result<(), Error> {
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

    fn set(&mut self, flag: Flag, key: &str, node: &Node) -> Result<(), Error> {
        let text = if node.kind == Kind::List {
            let items: Option<Vec<&str>> = node.children.iter().map(Node::text).collect();
            items.map(|items| items.join(","))
        } else {
            node.text()
                .map(|text| flag_syntax(flag, text).unwrap_or_else(|| text.to_owned()))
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

/// Converts a boolean or a number to the syntax of the command line.
fn flag_syntax(flag: Flag, text: &str) -> Option<String> {
    // Helm writes large integers with an exponent.
    let float = text
        .parse()
        .ok()
        .filter(|number: &f64| number.fract() == 0.0);
    let number = go::integer(text).or(float.map(|number| number as i64));
    match flag.placeholder {
        None => Some(boolean(text)?.to_string()),
        // Go encodes a duration as a number of nanoseconds.
        Some("DURATION") => Some(format!("{}ns", number?)),
        Some("N" | "MS" | "SECONDS" | "YEARS") => Some(number?.to_string()),
        Some(_) => None,
    }
}

/// Parses a boolean of YAML 1.1, the version that etcd reads.
fn boolean(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "true" | "y" | "yes" | "on" => Some(true),
        "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Returns whether a value is false or empty.
fn is_off(node: &Node) -> bool {
    node.children.is_empty()
        && node
            .text()
            .is_none_or(|text| text.is_empty() || boolean(text) == Some(false))
}
