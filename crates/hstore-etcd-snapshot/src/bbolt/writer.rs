//! Builds a bbolt file sequentially from sorted keys. Every node is written before its parent.
//!
//! Invariants:
//! - Every page is reachable, which bbolt's consistency check requires.
//! - Every branch has at least two children, or bbolt would panic when it rebalances the tree.
//! - A builder holds one node per level.

use bytes::BufMut as _;

use super::{
    ELEMENT_BYTES, FLAG_BUCKET, HEADER_BYTES, KIND_BRANCH, KIND_FREELIST, KIND_LEAF, KIND_META,
    Meta,
};

/// The page size of the files written here. bbolt reads it from the file on every platform.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Leaves span several pages, because with one page each, 2 KiB values would waste half the file.
const LEAF_BYTES: usize = 8 * PAGE_BYTES;
const FREELIST_PAGE: u64 = 2;

/// The encoded pages that have not been consumed yet.
pub(crate) struct Pages {
    pub(crate) bytes: Vec<u8>,
    next_page: u64,
}

impl Pages {
    /// Starts a file. `meta` is the result of [`Pages::finish`] for the same contents, or `None` if
    /// this run only determines it.
    pub(crate) fn new(meta: Option<Meta>) -> Pages {
        let mut pages = Pages {
            bytes: Vec::new(),
            next_page: 0,
        };
        for transaction in 0..2 {
            pages.write(KIND_META, 0, 0, |out| {
                if let Some(meta) = meta {
                    Meta {
                        transaction,
                        ..meta
                    }
                    .encode(out);
                }
            });
        }
        pages.write(KIND_FREELIST, 0, 0, |_| ());
        pages
    }

    /// Writes the root bucket from the names and root pages of the buckets.
    pub(crate) fn finish(&mut self, mut buckets: Vec<(&str, u64)>) -> Meta {
        buckets.sort_unstable();
        let mut tree = TreeBuilder::default();
        for (name, root) in buckets {
            let value = [root.to_le_bytes(), [0; 8]].concat();
            tree.push_leaf(self, name.as_bytes(), &value, FLAG_BUCKET);
        }
        Meta {
            page_bytes: PAGE_BYTES as u32,
            root: tree.finish(self),
            freelist: FREELIST_PAGE,
            pages: self.next_page,
            transaction: 0,
        }
    }

    /// Writes a header and the `body_bytes` that follow it, and returns the number of the page.
    fn write(
        &mut self,
        kind: u16,
        count: usize,
        body_bytes: usize,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> u64 {
        let page = self.next_page;
        let pages = (HEADER_BYTES + body_bytes).div_ceil(PAGE_BYTES);
        let end = self.bytes.len() + pages * PAGE_BYTES;
        self.bytes.put_u64_le(page);
        self.bytes.put_u16_le(kind);
        self.bytes.put_u16_le(count as u16);
        self.bytes.put_u32_le(pages as u32 - 1);
        body(&mut self.bytes);
        self.bytes.resize(end, 0);
        self.next_page += pages as u64;
        page
    }
}

/// Builds the tree of one bucket.
#[derive(Default)]
pub(crate) struct TreeBuilder {
    leaf: Node,
    /// The unfinished branch of each level, starting above the leaves.
    branches: Vec<Node>,
}

impl TreeBuilder {
    /// Adds a key, which must be greater than the previous one.
    pub(crate) fn push(&mut self, pages: &mut Pages, key: &[u8], value: &[u8]) {
        self.push_leaf(pages, key, value, 0);
    }

    /// Writes the remaining nodes and returns the root page.
    pub(crate) fn finish(mut self, pages: &mut Pages) -> u64 {
        let (mut key, mut page) = self.leaf.write(pages, KIND_LEAF);
        let mut level = 0;
        while level < self.branches.len() {
            self.push_branch(pages, level, &key, page);
            (key, page) = self.branches[level].write(pages, KIND_BRANCH);
            level += 1;
        }
        page
    }

    fn push_leaf(&mut self, pages: &mut Pages, key: &[u8], value: &[u8], flags: u32) {
        if !self.leaf.elements.is_empty() && !self.leaf.fits(key.len() + value.len(), LEAF_BYTES) {
            self.end_leaf(pages);
        }
        self.leaf.push(key, value, flags.into());
    }

    /// Writes the current leaf. Another key must follow.
    pub(super) fn end_leaf(&mut self, pages: &mut Pages) {
        let (first_key, page) = self.leaf.write(pages, KIND_LEAF);
        self.push_branch(pages, 0, &first_key, page);
    }

    fn push_branch(&mut self, pages: &mut Pages, level: usize, key: &[u8], child: u64) {
        if level == self.branches.len() {
            self.branches.push(Node::default());
        }
        let node = &mut self.branches[level];
        if node.elements.len() > 2
            && !node.fits(key.len(), PAGE_BYTES)
            // The last child moves to the next branch, which might otherwise get only one.
            && let Some(last) = node.elements.pop()
        {
            let last_key = node.data.split_off(node.data.len() - last.key_bytes);
            let (first_key, page) = node.write(pages, KIND_BRANCH);
            node.push(&last_key, &[], last.flags_or_child);
            self.push_branch(pages, level + 1, &first_key, page);
        }
        self.branches[level].push(key, &[], child);
    }
}

#[derive(Default)]
struct Node {
    elements: Vec<Element>,
    /// The concatenated keys and values.
    data: Vec<u8>,
}

struct Element {
    key_bytes: usize,
    value_bytes: usize,
    /// The flags in a leaf, or the child page in a branch.
    flags_or_child: u64,
}

impl Node {
    fn body_bytes(&self) -> usize {
        self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    fn fits(&self, pair_bytes: usize, node_bytes: usize) -> bool {
        HEADER_BYTES + self.body_bytes() + ELEMENT_BYTES + pair_bytes <= node_bytes
    }

    fn push(&mut self, key: &[u8], value: &[u8], flags_or_child: u64) {
        self.elements.push(Element {
            key_bytes: key.len(),
            value_bytes: value.len(),
            flags_or_child,
        });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Writes and clears the node, and returns its first key and its page.
    fn write(&mut self, pages: &mut Pages, kind: u16) -> (Vec<u8>, u64) {
        let count = self.elements.len();
        let page = pages.write(kind, count, self.body_bytes(), |out| {
            let mut offset = count * ELEMENT_BYTES;
            for element in &self.elements {
                if kind == KIND_LEAF {
                    out.put_u32_le(element.flags_or_child as u32);
                }
                out.put_u32_le(offset as u32);
                out.put_u32_le(element.key_bytes as u32);
                if kind == KIND_LEAF {
                    out.put_u32_le(element.value_bytes as u32);
                } else {
                    out.put_u64_le(element.flags_or_child);
                }
                offset = offset + element.key_bytes + element.value_bytes - ELEMENT_BYTES;
            }
            out.extend_from_slice(&self.data);
        });
        let first_key_bytes = self.elements.first().map_or(0, |first| first.key_bytes);
        let first_key = self.data[..first_key_bytes].to_vec();
        self.elements.clear();
        self.data.clear();
        (first_key, page)
    }
}
