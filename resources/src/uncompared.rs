//! Keeps a field out of the comparison that decides whether a new graph changes a resource.

use std::ops::Deref;

/// A field that is not a parameter, such as a cache or the state between checks. All values are equal.
#[derive(Debug, Clone, Default)]
pub(crate) struct Uncompared<T>(pub(crate) T);

impl<T> PartialEq for Uncompared<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Uncompared<T> {}

impl<T> Deref for Uncompared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}
