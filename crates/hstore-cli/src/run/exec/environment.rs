//! Turns the keys of `exec` into variables.
//!
//! Invariant: the system can start a program with the result, so a restart cannot fail because of it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hstore_client::KeyValue;
use hstore_core::concurrency::is_contender;

use crate::args::Exec;
use crate::failure::Failure;
use crate::render::View;
use crate::run::child::VARIABLE_BYTES_MAX;
use crate::run::selection::is_folder;
use crate::run::variables;
use crate::text;

/// macOS allows 1 MiB for the arguments and all variables, each with `ENTRY_BYTES` of overhead.
const TOTAL_BYTES_MAX: usize = 768 * 1024;
const ENTRY_BYTES: usize = 16;

/// The value of each variable.
pub(super) type Variables = BTreeMap<String, Vec<u8>>;

pub(super) struct Builder<'a> {
    args: &'a Exec,
    view: View,
    variables: Variables,
    /// The index of the prefix and the key from which each variable came.
    sources: BTreeMap<String, (usize, Bytes)>,
    /// The indexes of the prefixes that have a key.
    used: BTreeSet<usize>,
    bytes: usize,
}

impl<'a> Builder<'a> {
    pub(super) fn new(args: &'a Exec, view: View) -> Builder<'a> {
        Builder {
            args,
            view,
            variables: Variables::new(),
            sources: BTreeMap::new(),
            used: BTreeSet::new(),
            bytes: 0,
        }
    }

    /// Adds a pair under the `index`th prefix, which has `prefix_len` bytes.
    pub(super) fn add(
        &mut self,
        (index, prefix_len): (usize, usize),
        pair: &KeyValue,
    ) -> Result<(), Failure> {
        if is_folder(pair) || is_contender(&pair.key, pair.lease) {
            return Ok(());
        }
        self.used.insert(index);
        let view = self.view;
        let show = |key| text::excerpt(&view.text(key), 100);
        let refuse = |reason: &str| {
            Failure::Usage(format!("cannot pass the key {}: {reason}", show(&pair.key)))
        };
        let name = variables::name(&pair.key[prefix_len..]).map_err(refuse)?;
        let value = without_line_end(&pair.value);
        let is_allowed = self.args.allow.contains(&name);
        let source = (index, Bytes::copy_from_slice(&pair.key));
        let rival = self
            .sources
            .insert(name.clone(), source)
            .filter(|it| it.0 == index);
        if let Some((_, rival)) = rival.as_ref().filter(|_| !is_allowed) {
            return Err(refuse(&format!(
                "{} becomes {name} too; remove one, or pass --allow {name} to use this one",
                show(rival)
            )));
        } else if variables::is_controlling(&name) && !is_allowed {
            return Err(refuse(&format!(
                "{name} can decide which code the program runs; remove the key, or pass --allow {name}"
            )));
        } else if value.contains(&0) || name.len() + value.len() > VARIABLE_BYTES_MAX {
            return Err(refuse(
                "a variable holds no zero byte, and at most 127 KiB; deliver this value with \
                 `export --dir`",
            ));
        }
        let size = |value: &[u8]| name.len() + value.len() + ENTRY_BYTES;
        self.bytes += size(value);
        self.bytes -= self.variables.get(&name).map_or(0, |it| size(it));
        if self.bytes > TOTAL_BYTES_MAX {
            return Err(refuse(
                "the variables exceed 768 KiB in total; choose longer prefixes",
            ));
        }
        self.variables.insert(name, value.to_vec());
        Ok(())
    }

    /// A mistyped or deleted prefix must not start the program without its secrets.
    pub(super) fn finish(self, prefixes: &[Bytes]) -> Result<Variables, Failure> {
        let is_empty = |index: &usize| !self.used.contains(index) && !self.args.allow_empty;
        if let Some(index) = (0..prefixes.len()).find(is_empty) {
            let prefix = self.view.text(&prefixes[index]);
            return Err(Failure::Usage(format!(
                "no key starts with {prefix}; correct that prefix, or pass --allow-empty"
            )));
        }
        Ok(self.variables)
    }
}

/// Editors and `echo` end a one-line file with a newline, which is no part of a password.
fn without_line_end(value: &[u8]) -> &[u8] {
    let line = value.strip_suffix(b"\r\n").or(value.strip_suffix(b"\n"));
    line.filter(|it| !it.contains(&b'\n')).unwrap_or(value)
}
