//! Works on many hosts, a limited number at a time.

use std::collections::BTreeMap;

use parking_lot::Mutex;

const HOSTS_AT_ONCE: usize = 16;

/// Calls `work` for all items, for some at the same time. The results have the order of the items.
pub(crate) fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let items: Vec<_> = items.into_iter().enumerate().collect();
    let (threads, items, results) =
        (items.len().min(HOSTS_AT_ONCE), Mutex::new(items.into_iter()), Mutex::new(BTreeMap::new()));
    let next = || items.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((number, item)) = next() {
                    let result = work(item);
                    results.lock().insert(number, result);
                }
            });
        }
    });
    results.into_inner().into_values().collect()
}
