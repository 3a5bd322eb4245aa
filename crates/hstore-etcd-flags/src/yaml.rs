//! Loads the first document of a YAML file. As in etcd, a key may repeat.
//!
//! Invariant: the depth and the size of the tree are bounded, also after aliases are expanded.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::str::Chars;

use hstore_term::decode::to_utf8;
use hstore_term::yaml::Relaxer;
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

const FILE_BYTES_MAX: u64 = 1 << 20;
const DEPTH_MAX: usize = 32;
const LOADED_BYTES_MAX: usize = 8 << 20;

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) line: usize,
    pub(crate) kind: Kind,
    /// The alternating keys and values of a mapping, or the items of a list.
    pub(crate) children: Vec<Node>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Null,
    Scalar(String),
    List,
    Mapping,
}

impl std::ops::Index<&str> for Node {
    type Output = Node;

    /// Returns the value of a mapping's key, or a null.
    fn index(&self, key: &str) -> &Node {
        static NULL: Node = Node {
            line: 0,
            kind: Kind::Null,
            children: Vec::new(),
        };
        let mut entries = self
            .children
            .as_chunks()
            .0
            .iter()
            .filter(|_| self.kind == Kind::Mapping);
        entries
            .rfind(|[name, _]| name.text() == Some(key))
            .map_or(&NULL, |[_, value]| value)
    }
}

impl Node {
    pub(crate) fn text(&self) -> Option<&str> {
        match &self.kind {
            Kind::Scalar(text) => Some(text),
            Kind::Null | Kind::List | Kind::Mapping => None,
        }
    }
}

/// Returns `None` for a file without a document.
pub(crate) fn load(path: &str) -> Result<Option<Node>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err("it is larger than 1 MiB".to_owned());
    }
    let text = to_utf8(&bytes).map_err(|error| error.to_string())?;
    let mut relaxer = Relaxer::default();
    let mut adjusted = String::new();
    for line in text.lines() {
        let mut line = line.to_owned();
        relaxer.relax(&mut line);
        adjusted.extend([&line, "\n"]);
        if adjusted.len() > LOADED_BYTES_MAX {
            return Err("its indentation expands to more than 8 MiB".to_owned());
        }
    }
    let mut loader = Loader {
        parser: Parser::new_from_str(&adjusted),
        anchors: BTreeMap::new(),
        loaded_bytes: 0,
    };
    loader.node(0)
}

struct Loader<'a> {
    parser: Parser<Chars<'a>>,
    anchors: BTreeMap<usize, Node>,
    loaded_bytes: usize,
}

impl Loader<'_> {
    /// Returns the next node, or `None` at the end of its collection.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, String> {
        let (event, position) = self
            .parser
            .next_token()
            .map_err(|error| format!("line {}: {}", error.marker().line(), error.info()))?;
        let line = position.line();
        let (kind, anchor) = match event {
            Event::StreamStart | Event::DocumentStart => return self.node(depth),
            Event::Scalar(text, TScalarStyle::Plain, anchor, _)
                if ["", "~", "null", "Null", "NULL"].contains(&&*text) =>
            {
                (Kind::Null, anchor)
            }
            Event::Scalar(text, _, anchor, _) => (Kind::Scalar(text), anchor),
            Event::SequenceStart(anchor, _) => (Kind::List, anchor),
            Event::MappingStart(anchor, _) => (Kind::Mapping, anchor),
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                let node = node.ok_or_else(|| format!("line {line}: a value contains itself"))?;
                self.count(&node, depth, line)?;
                return Ok(Some(node));
            }
            _ => return Ok(None),
        };
        let mut node = Node {
            line,
            kind,
            children: Vec::new(),
        };
        self.count(&node, depth, line)?;
        while matches!(node.kind, Kind::List | Kind::Mapping)
            && let Some(child) = self.node(depth + 1)?
        {
            node.children.push(child);
        }
        if anchor != 0 {
            self.count(&node, depth, line)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    /// Counts a copy of `node` toward the limits.
    fn count(&mut self, node: &Node, depth: usize, line: usize) -> Result<(), String> {
        self.loaded_bytes += size_of::<Node>() + node.text().map_or(0, str::len);
        if depth > DEPTH_MAX {
            return Err(format!(
                "line {line}: it is nested more than {DEPTH_MAX} levels deep"
            ));
        }
        if self.loaded_bytes > LOADED_BYTES_MAX {
            return Err(format!(
                "line {line}: its values and aliases expand to more than 8 MiB"
            ));
        }
        let mut children = node.children.iter();
        children.try_for_each(|child| self.count(child, depth + 1, line))
    }
}
