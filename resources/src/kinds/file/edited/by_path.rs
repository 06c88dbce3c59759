//! Finds the value that the parts of one file share. It lives as long as one of them holds it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The values, and the number of entries at which those of dropped values are removed.
pub(super) struct SharedByPath<T>(Mutex<(BTreeMap<OsString, Weak<T>>, usize)>);

impl<T> SharedByPath<T> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new((BTreeMap::new(), 0)))
    }

    pub(super) fn get_or_insert(&self, path: &Path, make: impl FnOnce() -> T) -> Arc<T> {
        let (values, sweep_at) = &mut *locked(&self.0);
        values.get(path.as_os_str()).and_then(Weak::upgrade).unwrap_or_else(|| {
            if values.len() >= *sweep_at {
                values.retain(|_, value| value.strong_count() > 0);
                *sweep_at = 2 * values.len();
            }
            let value = Arc::new(make());
            values.insert(path.into(), Arc::downgrade(&value));
            value
        })
    }
}
