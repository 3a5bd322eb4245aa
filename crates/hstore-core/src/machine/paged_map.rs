//! An ordered map whose clones share pages, so that a flush can copy millions of leases between two
//! entries.
//!
//! Invariants:
//! - A page is sorted, and holds the IDs from its key up to the next page's key.
//! - The first page has the key `i64::MIN`. Every other has at least `PAGE_LEN_MIN` entries.

use std::collections::BTreeMap;
use std::sync::Arc;

const PAGE_LEN_MAX: usize = 128;
const PAGE_LEN_MIN: usize = PAGE_LEN_MAX / 4;

/// A page grows by this many entries, because doubling would waste up to half of it.
const GROWTH_LEN: usize = 16;

const HAS_FIRST_PAGE: &str = "the first page starts at the lowest ID";

type Page<V> = Vec<(i64, V)>;

#[derive(Clone, Debug)]
pub(super) struct PagedMap<V> {
    pages: BTreeMap<i64, Arc<Page<V>>>,
}

impl<V> Default for PagedMap<V> {
    fn default() -> Self {
        let pages = BTreeMap::from([(i64::MIN, Arc::default())]);
        PagedMap { pages }
    }
}

impl<V: Copy> PagedMap<V> {
    pub(super) fn get(&self, id: i64) -> Option<V> {
        let (_start, page) = self.page(id);
        Some(page[search(page, id).ok()?].1)
    }

    /// Returns the entries from `first` on, in ascending order.
    pub(super) fn entries_from(&self, first: i64) -> impl Iterator<Item = (i64, V)> {
        let pages = self.pages.range(self.page(first).0..);
        let entries = pages.flat_map(|(_start, page)| page.iter().copied());
        entries.skip_while(move |(id, _value)| *id < first)
    }

    /// Returns the value that was replaced.
    pub(super) fn insert(&mut self, id: i64, value: V) -> Option<V> {
        let (_start, page) = self.page_mut(id);
        let index = match search(page, id) {
            Ok(index) => return Some(std::mem::replace(&mut page[index].1, value)),
            Err(index) => index,
        };
        if page.len() == page.capacity() {
            page.reserve_exact(GROWTH_LEN);
        }
        page.insert(index, (id, value));
        let upper = split_if_full(page);
        self.pages.extend(upper);
        None
    }

    pub(super) fn remove(&mut self, id: i64) -> Option<V> {
        let (start, page) = self.page_mut(id);
        let index = search(page, id).ok()?;
        let (_id, value) = page.remove(index);
        if page.len() < PAGE_LEN_MIN && start != i64::MIN {
            let rest = std::mem::take(page);
            self.pages.remove(&start);
            let (_start, previous) = self.page_mut(start);
            previous.reserve_exact(rest.len());
            previous.extend(rest);
            let upper = split_if_full(previous);
            self.pages.extend(upper);
        } else if page.capacity() > page.len() + 2 * GROWTH_LEN {
            page.shrink_to_fit();
        }
        Some(value)
    }

    fn page(&self, id: i64) -> (i64, &Page<V>) {
        let (start, page) = self.pages.range(..=id).next_back().expect(HAS_FIRST_PAGE);
        (*start, page)
    }

    fn page_mut(&mut self, id: i64) -> (i64, &mut Page<V>) {
        let found = self.pages.range_mut(..=id).next_back();
        let (start, page) = found.expect(HAS_FIRST_PAGE);
        (*start, Arc::make_mut(page))
    }
}

fn search<V>(page: &[(i64, V)], id: i64) -> Result<usize, usize> {
    page.binary_search_by_key(&id, |entry| entry.0)
}

/// Returns the upper half of a full page, with its key.
fn split_if_full<V>(page: &mut Page<V>) -> Option<(i64, Arc<Page<V>>)> {
    (page.len() >= PAGE_LEN_MAX).then(|| {
        let upper = page.split_off(page.len() / 2);
        page.shrink_to_fit();
        (upper[0].0, Arc::new(upper))
    })
}
