//! A copy-on-write ordered map. Copying it is quick, and the copies share what does not change.
//!
//! Entries are in sorted pages. A copy of the map only copies references to the pages. A page is copied when it is
//! written while another copy still uses it. A snapshot is made from such a copy, while further commands are applied.

use std::borrow::Borrow;
use std::sync::Arc;

/// Maximum number of entries in a page. An insertion moves half of them, and a copy of the map costs one reference per
/// page.
const PAGE_ENTRIES_MAX: usize = 128;
/// The capacity of a page grows by this many entries, so that pages are not half empty.
const PAGE_STEP: usize = 16;

/// A copy-on-write ordered map.
#[derive(Debug, Clone)]
pub(crate) struct CowMap<K, V> {
    /// No page is empty. The key beside each page is its lower bound: all keys of the page are at or above it, and
    /// below the bound of the next page. A search reads only the bounds and one page.
    pages: Vec<(K, Page<K, V>)>,
    len: usize,
}

type Page<K, V> = Arc<Vec<(K, V)>>;

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self { pages: Vec::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The number of the page that a key belongs to, if any page begins at or before the key.
    fn page_index<Q: Ord + ?Sized>(&self, key: &Q) -> Option<usize>
    where
        K: Borrow<Q>,
    {
        self.pages.partition_point(|(bound, _)| bound.borrow() <= key).checked_sub(1)
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (_, page) = &self.pages[self.page_index(key)?];
        Some(&page[search(page, key).ok()?].1)
    }

    /// The value, to change it in place. If another copy uses the page, the page is copied first.
    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let index = self.page_index(key)?;
        let (_, page) = &mut self.pages[index];
        let index = search(page, key).ok()?;
        Some(&mut Arc::make_mut(page)[index].1)
    }

    /// Inserts a value, and returns the one that was there before.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        // A key before all others becomes the new bound of the first page.
        let number = self.page_index(&key).unwrap_or_default();
        let Some((bound, page)) = self.pages.get_mut(number) else {
            self.insert_page(0, vec![(key, value)]);
            self.len = 1;
            return None;
        };
        let index = match search(page, &key) {
            Ok(index) => return Some(std::mem::replace(&mut Arc::make_mut(page)[index].1, value)),
            Err(index) => index,
        };
        self.len += 1;
        if key < *bound {
            *bound = key.clone();
        }
        if page.len() < PAGE_ENTRIES_MAX {
            insert_with_step(Arc::make_mut(page), index, (key, value));
        } else if index == PAGE_ENTRIES_MAX {
            // These are mostly keys that grow, as revisions do. The full page will get no more entries.
            self.insert_page(number + 1, vec![(key, value)]);
        } else {
            let page = Arc::make_mut(page);
            let mut upper = page.split_off(PAGE_ENTRIES_MAX / 2);
            page.shrink_to_fit();
            match index.checked_sub(PAGE_ENTRIES_MAX / 2) {
                Some(index) if index > 0 => insert_with_step(&mut upper, index, (key, value)),
                _ => insert_with_step(page, index, (key, value)),
            }
            self.insert_page(number + 1, upper);
        }
        None
    }

    fn insert_page(&mut self, number: usize, page: Vec<(K, V)>) {
        self.pages.insert(number, (page[0].0.clone(), Arc::new(page)));
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let number = self.page_index(key)?;
        let (_, page) = &mut self.pages[number];
        let index = search(page, key).ok()?;
        let page = Arc::make_mut(page);
        let (_, value) = page.remove(index);
        self.len -= 1;
        if page.is_empty() {
            self.pages.remove(number);
        } else if page.len() <= PAGE_ENTRIES_MAX / 4 {
            page.shrink_to(page.len() + PAGE_STEP);
            self.merge(number);
            self.merge(number.saturating_sub(1));
        }
        Some(value)
    }

    /// Merges a page with the next one if both are small, so that deletions free memory.
    fn merge(&mut self, number: usize) {
        if let Some([(_, page), (_, next)]) = self.pages.get_mut(number..number + 2)
            && page.len() + next.len() <= PAGE_ENTRIES_MAX / 2
        {
            Arc::make_mut(page).append(Arc::make_mut(next));
            self.pages.remove(number + 1);
        }
    }

    /// Entries in order, starting at a key.
    pub(crate) fn iter_from<'a, Q: Ord + ?Sized>(&'a self, key: &'a Q) -> impl Iterator<Item = (&'a K, &'a V)>
    where
        K: Borrow<Q>,
    {
        let number = self.page_index(key).unwrap_or_default();
        let (head, rest) = self.pages.get(number..).and_then(<[_]>::split_first).unzip();
        let head = head.map(|(_, page)| &page[search(page, key).unwrap_or_else(|index| index)..]).unwrap_or_default();
        let rest = rest.unwrap_or_default().iter().flat_map(|(_, page)| page.iter());
        head.iter().chain(rest).map(|(k, v)| (k, v))
    }

    /// Entries in order, after all those that are before some point.
    pub(crate) fn iter_after(&self, is_before: impl Fn(&K) -> bool) -> impl Iterator<Item = (&K, &V)> {
        let pages = &self.pages[self.pages.partition_point(|(bound, _)| is_before(bound)).saturating_sub(1)..];
        let skipped = pages.first().map_or(0, |(_, page)| page.partition_point(|(key, _)| is_before(key)));
        pages.iter().flat_map(|(_, page)| page.iter()).skip(skipped).map(|(k, v)| (k, v))
    }

    /// All entries in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.pages.iter().flat_map(|(_, page)| page.iter()).map(|(k, v)| (k, v))
    }

    /// The keys that only one of two maps has, or that have different values in them. Pages that both share are not read.
    pub(crate) fn differing_keys<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a K>
    where
        V: PartialEq,
    {
        let (mut own, mut others) = (self.unshared_entries(other).peekable(), other.unshared_entries(self).peekable());
        std::iter::from_fn(move || {
            while own.peek().is_some() && own.peek() == others.peek() {
                own.next().and(others.next());
            }
            let key = own.peek().into_iter().chain(others.peek()).map(|(key, _)| key).min()?;
            own.next_if(|(next, _)| next == key);
            others.next_if(|(next, _)| next == key);
            Some(key)
        })
    }

    fn unshared_entries<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)> {
        let is_shared =
            |page: &Page<K, V>| other.page_index(&page[0].0).is_some_and(|at| Arc::ptr_eq(page, &other.pages[at].1));
        self.pages.iter().filter(move |(_, page)| !is_shared(page)).flat_map(|(_, page)| page.iter())
    }
}

/// The index of a key in a page, or the index at which it would be inserted.
fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(page: &[(K, V)], key: &Q) -> Result<usize, usize> {
    page.binary_search_by(|(k, _)| k.borrow().cmp(key))
}

fn insert_with_step<T>(page: &mut Vec<T>, index: usize, item: T) {
    if page.len() == page.capacity() {
        page.reserve_exact(PAGE_STEP);
    }
    page.insert(index, item);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mgmt_testkit::random::first_seed;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn check(pages: &CowMap<u16, u32>, model: &BTreeMap<u16, u32>) {
        assert_eq!(pages.len(), model.len());
        assert!(pages.iter().eq(model.iter()));
        for from in [0, 1, 77, 300, 999, u16::MAX] {
            assert!(pages.iter_from(&from).eq(model.range(from..)), "from {from}");
        }
        for (bound, page) in &pages.pages {
            assert!(!page.is_empty() && page.len() <= PAGE_ENTRIES_MAX);
            assert!(page[0].0 >= *bound, "a page begins at its bound");
        }
        let ends = pages.pages.iter().map(|(_, page)| page[page.len() - 1].0);
        assert!(
            ends.zip(pages.pages.iter().skip(1)).all(|(end, (bound, _))| end < *bound),
            "a page ends before the bound of the next"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::with_cases(64) })]

        #[test]
        fn it_equals_a_btreemap_and_copies_do_not_change(ops in prop::collection::vec((0u8..8, 0u16..1200, any::<u32>()), 0..4000)) {
            let (mut pages, mut model) = (CowMap::default(), BTreeMap::new());
            let mut copy = (pages.clone(), model.clone());
            for (op, key, value) in ops {
                match op {
                    0..4 => assert_eq!(pages.insert(key, value), model.insert(key, value)),
                    4..6 => assert_eq!(pages.remove(&key), model.remove(&key)),
                    6 => {
                        assert_eq!(pages.get(&key), model.get(&key));
                        if let (Some(a), Some(b)) = (pages.get_mut(&key), model.get_mut(&key)) {
                            (*a, *b) = (value, value);
                        }
                    }
                    _ if value % 50 == 0 => copy = (pages.clone(), model.clone()),
                    _ => {}
                }
            }
            check(&pages, &model);
            check(&copy.0, &copy.1);
            let differing = (0..1200).filter(|key| model.get(key) != copy.1.get(key));
            assert!(pages.differing_keys(&copy.0).copied().eq(differing));
        }
    }

    #[test]
    fn deletions_free_pages() {
        let mut pages = CowMap::default();
        (0..20_000u16).for_each(|key| _ = pages.insert(key, 1));
        (0..20_000).filter(|key| key % 100 != 0).for_each(|key| _ = pages.remove(&key));
        check(&pages, &(0..20_000).step_by(100).map(|key| (key, 1)).collect());
        assert!(pages.pages.len() <= 2 * 200 / (PAGE_ENTRIES_MAX / 2) + 1, "{} pages for 200 keys", pages.pages.len());
    }

    #[test]
    fn ascending_keys_fill_the_pages() {
        let (mut ascending, mut descending, mut model) = (CowMap::default(), CowMap::default(), BTreeMap::new());
        for number in 0..2000u16 {
            ascending.insert(number, u32::from(number));
            descending.insert(1999 - number, u32::from(1999 - number));
            model.insert(number, u32::from(number));
        }
        check(&ascending, &model);
        check(&descending, &model);
        assert_eq!(ascending.pages.len(), 2000usize.div_ceil(PAGE_ENTRIES_MAX), "full pages");
    }
}
