//! Builds trees of bounded size from the YAML parser's events, resolving aliases, merge keys and
//! tags. The library's own loader would respell numbers and expand aliases without a limit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use yaml_rust2::parser::{Event, Tag};
use yaml_rust2::scanner::TScalarStyle;

use crate::run::import::sink::excerpt;
use crate::run::import::source::{RECORD_BYTES_MAX, Stop, too_long};
use crate::run::import::tree::{DEPTH_MAX, Field, Node, Value, too_deep};
use crate::text::from_base64;

/// Maximum memory for one top-level entry, and for all copies that anchors and aliases make.
const TREE_BYTES_MAX: usize = 32 * 1024 * 1024;
const COPIED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The estimated memory for a node, without its text.
const NODE_BYTES: usize = 128;

/// The parser, and the input behind it.
pub(super) trait Events {
    /// Returns the next event and its line.
    fn next(&mut self) -> Result<(Event, u64), Stop>;
    /// Returns the number of bytes read so far.
    fn position(&self) -> usize;
    fn refuse_tag(&mut self, line: u64);
}

/// An entry of a mapping.
pub(super) enum Entry {
    Field(Field),
    /// The line and the fields of `<<`. The mapping's own fields and earlier merged ones win.
    Merged(u64, Vec<Field>),
}

pub(super) struct Composer<'a> {
    pub(super) events: &'a mut dyn Events,
    /// The estimated size of the current top-level entry.
    pub(super) tree_bytes: usize,
    copied_bytes: usize,
    /// The completed nodes that have anchors, with their sizes.
    anchors: BTreeMap<usize, (Node, usize)>,
}

impl<'a> Composer<'a> {
    pub(super) fn new(events: &'a mut dyn Events) -> Composer<'a> {
        Composer {
            events,
            tree_bytes: 0,
            copied_bytes: 0,
            anchors: BTreeMap::new(),
        }
    }

    /// Reads the next entry of a mapping. Returns `None` at its end.
    pub(super) fn entry(&mut self, depth: usize) -> Result<Option<Entry>, Stop> {
        let Some(Node { line, value: key }) = self.node(depth)? else {
            return Ok(None);
        };
        let node = self.node(depth)?;
        let value = node
            .ok_or_else(|| Stop::at(line, "the key has no value"))?
            .value;
        Ok(Some(match key {
            Value::Bare(name) if name == "<<" => Entry::Merged(line, merged_fields(line, value)?),
            Value::Null(name) | Value::Bare(name) | Value::String(name) => {
                Entry::Field((name, Node { line, value }))
            }
            Value::List(_) | Value::Map(_) => {
                let reason =
                    "a list or mapping cannot be a key; put text such as {{ name }} in quotes";
                return Err(Stop::at(line, reason));
            }
        }))
    }

    /// Reads the next node of a collection. Returns `None` at its end.
    pub(super) fn node(&mut self, depth: usize) -> Result<Option<Node>, Stop> {
        let (event, line) = self.events.next()?;
        let start_bytes = self.tree_bytes;
        let (anchor, tag) = self.properties(&event, line)?;
        let value = match event {
            Event::SequenceEnd | Event::MappingEnd => return Ok(None),
            _ if depth > DEPTH_MAX => return Err(Stop::at(line, too_deep())),
            Event::Alias(anchor) => self.alias(anchor, line, depth)?,
            Event::Scalar(text, style, ..) => {
                self.tree_bytes += text.len();
                let invalid = || Stop::at(line, "the !!binary value is not valid base64");
                scalar(text, style, &tag).ok_or_else(invalid)?
            }
            Event::SequenceStart(..) => {
                let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                Value::List(items.collect::<Result<_, _>>()?)
            }
            Event::MappingStart(..) => Value::Map(self.fields(depth + 1)?),
            _ => {
                return Err(Stop::at(
                    line,
                    "invalid YAML: the document ends inside a value",
                ));
            }
        };
        self.tree_bytes += NODE_BYTES;
        if self.tree_bytes > TREE_BYTES_MAX {
            let reason = too_long("memory for the top-level entry", TREE_BYTES_MAX);
            return Err(Stop::at(line, reason + "; split it, or use JSON"));
        }
        let node = Node { line, value };
        if anchor != 0 {
            let bytes = self.tree_bytes - start_bytes;
            self.count_copy(line, bytes)?;
            self.anchors.insert(anchor, (node.clone(), bytes));
        }
        Ok(Some(node))
    }

    /// Returns the anchor of the node that `event` starts, or 0, and the name of its tag.
    pub(super) fn properties(&mut self, event: &Event, line: u64) -> Result<(usize, String), Stop> {
        let (Event::Scalar(.., anchor, tag)
        | Event::SequenceStart(anchor, tag)
        | Event::MappingStart(anchor, tag)) = event
        else {
            return Ok((0, String::new()));
        };
        // The parser keeps the name of every anchor.
        if *anchor != 0 && self.events.position() > RECORD_BYTES_MAX {
            let reason = too_long("text before this anchor", RECORD_BYTES_MAX);
            return Err(Stop::at(line, reason + "; split the file"));
        }
        let name = |Tag { handle, suffix }: &Tag| {
            format!("{handle}{suffix}").replace("tag:yaml.org,2002:", "!!")
        };
        let name = tag.as_ref().map(name).unwrap_or_default();
        if !matches!(
            &*name,
            "" | "!"
                | "!!binary"
                | "!!bool"
                | "!!float"
                | "!!int"
                | "!!map"
                | "!!null"
                | "!!seq"
                | "!!str"
                | "!!timestamp"
        ) {
            self.events.refuse_tag(line);
        }
        Ok((*anchor, name))
    }

    fn fields(&mut self, depth: usize) -> Result<Vec<Field>, Stop> {
        let mut fields = Vec::new();
        let mut merged = Vec::new();
        let mut names = BTreeSet::new();
        while let Some(entry) = self.entry(depth)? {
            match entry {
                Entry::Field(field) if names.insert(field.0.clone()) => fields.push(field),
                Entry::Field((name, node)) => return Err(repeated(node.line, &name)),
                Entry::Merged(line, _) if !merged.is_empty() => return Err(repeated(line, b"<<")),
                Entry::Merged(_, fields) => merged = fields,
            }
        }
        merged.retain(|(name, _)| names.insert(name.clone()));
        merged.append(&mut fields);
        merged.shrink_to_fit();
        Ok(merged)
    }

    fn alias(&mut self, anchor: usize, line: u64, depth: usize) -> Result<Value, Stop> {
        let endless = || {
            Stop::at(
                line,
                "the alias refers to a value that contains it; remove it",
            )
        };
        let (node, bytes) = self.anchors.get(&anchor).ok_or_else(endless)?.clone();
        if depth + height(&node) > DEPTH_MAX {
            return Err(Stop::at(line, too_deep()));
        }
        self.tree_bytes += bytes;
        self.count_copy(line, bytes).map(|()| node.value)
    }

    fn count_copy(&mut self, line: u64, bytes: usize) -> Result<(), Stop> {
        self.copied_bytes += bytes;
        if self.copied_bytes > COPIED_BYTES_MAX {
            let reason = too_long("expansion of anchors and aliases", COPIED_BYTES_MAX);
            return Err(Stop::at(line, reason + "; use fewer of them"));
        }
        Ok(())
    }
}

/// Returns `None` if binary data is not base64.
fn scalar(mut text: String, style: TScalarStyle, tag: &str) -> Option<Value> {
    Some(match tag {
        "!!binary" => {
            text.retain(|c| !c.is_ascii_whitespace());
            Value::String(from_base64(text.as_bytes())?.into())
        }
        "!!null" => Value::Null(text.into()),
        _ if style != TScalarStyle::Plain || matches!(tag, "!" | "!!str") => {
            Value::String(text.into())
        }
        _ if matches!(&*text, "" | "~" | "null" | "Null" | "NULL") => Value::Null(text.into()),
        // The parser's strings have spare capacity.
        _ => Value::Bare(Bytes::copy_from_slice(text.as_bytes())),
    })
}

fn merged_fields(line: u64, value: Value) -> Result<Vec<Field>, Stop> {
    match value {
        Value::Map(fields) => Ok(fields),
        Value::List(items) => items.into_iter().try_fold(Vec::new(), |mut all, item| {
            all.extend(merged_fields(line, item.value)?);
            Ok(all)
        }),
        _ => Err(Stop::at(
            line,
            "`<<` must merge mappings; quote it to use it as a key",
        )),
    }
}

/// Returns the number of levels below a node.
fn height(node: &Node) -> usize {
    let below = match &node.value {
        Value::List(items) => items.iter().map(height).max(),
        Value::Map(fields) => fields.iter().map(|(_, node)| height(node)).max(),
        _ => None,
    };
    below.map_or(0, |height| height + 1)
}

pub(super) fn repeated(line: u64, name: &[u8]) -> Stop {
    Stop::at(
        line,
        format!(
            "the mapping already has the key {}; combine the two",
            excerpt(name)
        ),
    )
}
