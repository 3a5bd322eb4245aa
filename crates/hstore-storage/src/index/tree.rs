//! A B+ tree whose subtrees store their number of live keys and when that set of keys last changed.
//!
//! Invariants:
//! - Child `n` of a branch holds the keys from separator `n - 1` up to, but excluding, separator `n`.
//! - All leaves have the same depth, and every node has room for another key between updates.
//! - A subtree has `live_keys` live keys at revision `changed` and at every later revision.

use std::ops::Range;

use hstore_core::id::Revision;

use super::leaf::Leaf;
use super::separators::{self, Separators};
use super::{Footprint, count_visit};

/// Children at which a branch is split. Small in tests, so that trees have many levels.
const CHILDREN_MAX: usize = if cfg!(test) { 8 } else { 64 };

/// A tree, or one of its subtrees.
#[derive(Debug)]
pub(super) struct Tree {
    node: Node,
    live_keys: u64,
    /// No key was created or deleted after this revision.
    changed: Revision,
    /// No record is newer than this revision.
    written: Revision,
    footprint: Footprint,
}

#[derive(Debug)]
enum Node {
    Leaf(Box<Leaf>),
    Branch(Box<Branch>),
}

#[derive(Debug, Default)]
struct Branch {
    separators: Separators,
    children: Vec<Tree>,
}

/// The keys in `start..end`. An absent bound does not restrict them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds<'k> {
    pub(super) start: Option<&'k [u8]>,
    pub(super) end: Option<&'k [u8]>,
}

/// The subtrees that [`Tree::walk`] skips.
#[derive(Clone, Copy, Debug)]
pub(super) enum Skip {
    Nothing,
    /// Those in which no key was created or deleted after this revision.
    Unchanged(Revision),
    /// Those that have had no live keys since this revision.
    Empty(Revision),
    /// Those that have no record after this revision.
    Unwritten(Revision),
}

/// A part of the range of [`Tree::walk`].
pub(super) enum Part<'t> {
    /// These keys of a leaf.
    Keys(&'t Leaf, Range<usize>),
    /// Skipped subtrees with this many live keys.
    Skipped(u64),
}

impl Default for Tree {
    fn default() -> Tree {
        Tree::new(Node::Leaf(Box::default()))
    }
}

impl Tree {
    fn new(node: Node) -> Tree {
        let mut tree = Tree {
            node,
            live_keys: 0,
            changed: Revision(0),
            written: Revision(0),
            footprint: Footprint::default(),
        };
        tree.summarize();
        tree
    }

    pub(super) fn live_keys(&self) -> u64 {
        self.live_keys
    }

    pub(super) fn footprint(&self) -> Footprint {
        self.footprint
    }

    /// Returns the leaf that holds `key`, and the key's index in it.
    #[inline]
    pub(super) fn find(&self, key: &[u8]) -> Option<(&Leaf, usize)> {
        let mut tree = self;
        loop {
            match &tree.node {
                Node::Branch(branch) => tree = &branch.children[branch.separators.rank(key)],
                Node::Leaf(leaf) => {
                    leaf.keys().prefetch();
                    let slot = leaf.keys().search(key);
                    return slot.is_occupied.then_some((leaf, slot.index));
                }
            }
        }
    }

    /// Returns the lower bound of the leaf after the one that `key` belongs in.
    pub(super) fn next_leaf_start(&self, key: &[u8]) -> Option<&[u8]> {
        let Node::Branch(branch) = &self.node else {
            return None;
        };
        let index = branch.separators.rank(key);
        let start = branch.children[index].next_leaf_start(key);
        start.or_else(|| branch.separators.get(index))
    }

    /// Visits the keys within `bounds` in order, until `visit` fails. Only subtrees that are
    /// entirely within `bounds` are skipped.
    #[inline]
    pub(super) fn walk<E>(
        &self,
        bounds: Bounds<'_>,
        skip: Skip,
        visit: &mut impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let is_whole = bounds.start.is_none() && bounds.end.is_none();
        if self.is_skipped(skip) && (is_whole || self.live_keys == 0) {
            return visit(Part::Skipped(self.live_keys));
        }
        self.walk_node(bounds, skip, visit)
    }

    #[inline]
    fn is_skipped(&self, skip: Skip) -> bool {
        match skip {
            Skip::Nothing => false,
            Skip::Unchanged(at) => self.changed <= at,
            Skip::Empty(at) => self.changed <= at && self.live_keys == 0,
            Skip::Unwritten(at) => self.written <= at,
        }
    }

    fn walk_node<E>(
        &self,
        Bounds { start, end }: Bounds<'_>,
        skip: Skip,
        visit: &mut impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.node {
            Node::Leaf(leaf) => {
                count_visit();
                let keys = leaf.keys();
                let first = start.map_or(0, |start| keys.search(start).index);
                let last = end.map_or(keys.len(), |end| keys.search(end).index);
                visit(Part::Keys(leaf, first..last))
            }
            Node::Branch(branch) => {
                let first = start.map_or(0, |start| branch.separators.rank(start));
                let last = end.map_or(branch.children.len() - 1, |end| branch.separators.rank(end));
                let mut skipped_keys = 0;
                for index in first..=last {
                    let child = &branch.children[index];
                    if first < index && index < last && child.is_skipped(skip) {
                        skipped_keys += child.live_keys;
                        continue;
                    }
                    if skipped_keys > 0 {
                        visit(Part::Skipped(std::mem::take(&mut skipped_keys)))?;
                    }
                    let bounds = Bounds {
                        start: start.filter(|_| index == first),
                        end: end.filter(|_| index == last),
                    };
                    child.walk(bounds, skip, visit)?;
                }
                Ok(())
            }
        }
    }

    /// Calls `update` with the leaf that `key` belongs in, and then rebalances the tree. `update`
    /// may insert only `key`.
    pub(super) fn update(&mut self, key: &[u8], update: impl FnOnce(&mut Leaf)) {
        self.update_subtree(key, update);
        self.rebalance_root();
    }

    /// Appends a leaf whose keys are not less than `separator`, which is greater than all others.
    pub(super) fn append(&mut self, separator: Box<[u8]>, leaf: Leaf) {
        let leaf = Tree::new(Node::Leaf(Box::new(leaf)));
        match &self.node {
            Node::Leaf(root) if root.keys().len() == 0 => *self = leaf,
            Node::Leaf(_) => self.grow(separator, leaf),
            Node::Branch(_) => {
                self.append_subtree(separator, leaf);
                self.rebalance_root();
            }
        }
    }

    /// Takes the tree apart. Each leaf is freed when the iterator passes it.
    pub(super) fn into_leaves(self) -> Box<dyn Iterator<Item = Leaf>> {
        match self.node {
            Node::Leaf(leaf) => Box::new(std::iter::once(*leaf)),
            Node::Branch(branch) => {
                Box::new(branch.children.into_iter().flat_map(Tree::into_leaves))
            }
        }
    }

    fn update_subtree(&mut self, key: &[u8], update: impl FnOnce(&mut Leaf)) {
        match &mut self.node {
            Node::Leaf(leaf) => {
                update(leaf);
                self.live_keys = leaf.live_keys();
                self.changed = leaf.changed();
                self.written = leaf.written();
                self.footprint = leaf.footprint();
            }
            Node::Branch(branch) => {
                let index = branch.separators.rank(key);
                let child = &mut branch.children[index];
                self.live_keys -= child.live_keys;
                let others = self.footprint - child.footprint;
                child.update_subtree(key, update);
                self.footprint = others + child.footprint;
                self.live_keys += child.live_keys;
                self.changed = self.changed.max(child.changed);
                self.written = self.written.max(child.written);
                if (child.is_full() || child.is_sparse()) && branch.rebalance(index) {
                    self.footprint = branch.footprint();
                }
            }
        }
    }

    /// Appends `leaf` to the last branch of the lowest level.
    fn append_subtree(&mut self, separator: Box<[u8]>, leaf: Tree) {
        let Node::Branch(branch) = &mut self.node else {
            unreachable!("the descent ends above the leaves");
        };
        self.live_keys += leaf.live_keys;
        self.changed = self.changed.max(leaf.changed);
        self.written = self.written.max(leaf.written);
        let last = branch.children.len() - 1;
        if let Node::Leaf(_) = branch.children[last].node {
            branch.insert_after(last, separator, leaf);
        } else {
            branch.children[last].append_subtree(separator, leaf);
            branch.split_if_full(last);
        }
        self.footprint = branch.footprint();
    }

    #[inline]
    fn rebalance_root(&mut self) {
        if self.is_full() {
            let (separator, right) = self.split();
            self.grow(separator, right);
        } else if let Node::Branch(branch) = &mut self.node
            && branch.children.len() == 1
        {
            *self = branch.children.remove(0);
        }
    }

    /// Replaces the root with a branch whose children are the old root and `right`.
    fn grow(&mut self, separator: Box<[u8]>, right: Tree) {
        let mut branch = Box::<Branch>::default();
        branch.children.push(std::mem::take(self));
        branch.insert_after(0, separator, right);
        *self = Tree::new(Node::Branch(branch));
    }

    /// Removes the upper half of the node, and returns it with the separator between the halves.
    fn split(&mut self) -> (Box<[u8]>, Tree) {
        let (separator, right) = match &mut self.node {
            Node::Leaf(leaf) => {
                let keys = leaf.keys();
                let middle = leaf.keys().len() / 2;
                let separator = separators::between(&keys.key(middle - 1), &keys.key(middle));
                (separator, Node::Leaf(Box::new(leaf.split_off(middle))))
            }
            Node::Branch(branch) => {
                let middle = branch.children.len() / 2;
                let mut right = Box::<Branch>::default();
                right.children = branch.children.split_off(middle);
                let separator = branch.separators.edit(|keys| {
                    right
                        .separators
                        .edit(|right| *right = keys.split_off(middle));
                    keys.remove(middle - 1)
                });
                (separator, Node::Branch(right))
            }
        };
        self.summarize();
        (separator, Tree::new(right))
    }

    /// Appends the next sibling.
    fn merge(&mut self, separator: Box<[u8]>, right: Tree) {
        match (&mut self.node, right.node) {
            (Node::Leaf(left), Node::Leaf(right)) => left.merge(*right),
            (Node::Branch(left), Node::Branch(mut right)) => {
                left.separators.edit(|keys| {
                    keys.push(separator);
                    right.separators.edit(|right| keys.append(right));
                });
                left.children.extend(right.children);
            }
            _ => unreachable!("siblings have the same height"),
        }
        self.summarize();
    }

    /// Recomputes the totals.
    fn summarize(&mut self) {
        self.footprint = match &self.node {
            Node::Leaf(leaf) => leaf.footprint(),
            Node::Branch(branch) => branch.footprint(),
        };
        self.written = match &self.node {
            Node::Leaf(leaf) => leaf.written(),
            Node::Branch(branch) => {
                let children = branch.children.iter();
                children.fold(Revision(0), |written, child| written.max(child.written))
            }
        };
        (self.live_keys, self.changed) = match &self.node {
            Node::Leaf(leaf) => (leaf.live_keys(), leaf.changed()),
            Node::Branch(branch) => {
                let children = branch.children.iter();
                children.fold((0, Revision(0)), |(live_keys, changed), child| {
                    (live_keys + child.live_keys, changed.max(child.changed))
                })
            }
        };
    }

    #[inline]
    fn is_full(&self) -> bool {
        match &self.node {
            Node::Leaf(leaf) => leaf.keys().is_full(),
            Node::Branch(branch) => branch.children.len() >= CHILDREN_MAX,
        }
    }

    #[inline]
    fn is_sparse(&self) -> bool {
        match &self.node {
            Node::Leaf(leaf) => leaf.keys().is_sparse(),
            Node::Branch(branch) => branch.children.len() <= CHILDREN_MAX / 4,
        }
    }

    /// Returns whether the node should be merged with `sibling`. A branch with one child always is,
    /// because that child has no sibling to merge with.
    fn fits_with(&self, sibling: &Tree) -> bool {
        match (&self.node, &sibling.node) {
            (Node::Leaf(leaf), Node::Leaf(sibling)) => leaf.keys().fits_with(sibling.keys()),
            (Node::Branch(branch), Node::Branch(sibling)) => {
                let len = branch.children.len();
                len == 1 || len + sibling.children.len() <= CHILDREN_MAX * 3 / 4
            }
            _ => unreachable!("siblings have the same height"),
        }
    }
}

impl Branch {
    fn footprint(&self) -> Footprint {
        let bytes = self.separators.heap_bytes() + self.children.capacity() * size_of::<Tree>();
        let own = Footprint {
            bytes,
            live_bytes: 0,
        };
        self.children
            .iter()
            .fold(own, |sum, child| sum + child.footprint)
    }

    /// Inserts `child`, whose lower bound is `separator`, after child `index`.
    fn insert_after(&mut self, index: usize, separator: Box<[u8]>, child: Tree) {
        self.separators.insert(index, separator);
        self.children.insert(index + 1, child);
    }

    /// Merges child `index` with a sibling if it is sparse, and splits it if it is full. Returns
    /// whether it did either.
    fn rebalance(&mut self, mut index: usize) -> bool {
        let child = &self.children[index];
        let fits = |sibling: Option<&Tree>| {
            child.is_sparse() && sibling.is_some_and(|sibling| child.fits_with(sibling))
        };
        let fits_left = fits(self.children[..index].last());
        if fits_left || fits(self.children.get(index + 1)) {
            index -= usize::from(fits_left);
            let right = self.children.remove(index + 1);
            let separator = self.separators.edit(|keys| keys.remove(index));
            self.children[index].merge(separator, right);
        } else if !child.is_full() {
            return false;
        }
        self.split_if_full(index);
        true
    }

    fn split_if_full(&mut self, index: usize) {
        if self.children[index].is_full() {
            let (separator, right) = self.children[index].split();
            self.insert_after(index, separator, right);
        }
    }
}
