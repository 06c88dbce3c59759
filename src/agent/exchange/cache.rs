//! Writes known exports to the cache, soon after a change but not after each one.
//!
//! A crash between a change and the write could lose exports. So the cache is marked as outdated before the graph can
//! use the new exports. An outdated cache is not treated as complete: files are not purged because it lacks them.

use std::future::Future;

use mgmt_consensus::mutant::{self, Mutant};

use crate::exchange::state::{ExchangeState, VersionedExports};

/// The place where known exports are cached.
pub trait ExportCache: Send + Sync + 'static {
    /// Marks the cache as outdated until this version of the exports is written.
    fn mark_outdated(&self, version: u64);

    /// Waits for further changes that can be written together.
    fn wait_for_more(&self) -> impl Future<Output = ()> + Send;

    /// Writes this version. That clears the mark, unless there is a newer version.
    fn persist(&self, exports: VersionedExports) -> impl Future<Output = ()> + Send;
}

/// Writes each new version to the cache, until the future is dropped.
pub async fn persist_changes(state: ExchangeState, cache: &impl ExportCache) {
    // Both versions start at 0, for the exports that came from the cache.
    let (mut status_version, mut persisted_version) = (0, 0);
    loop {
        state.changed(status_version).await;
        cache.wait_for_more().await;
        let status = state.status();
        status_version = status.version;
        if status.exports.version != persisted_version {
            persisted_version = status.exports.version;
            if !mutant::is(Mutant::CollectedForgotten) {
                cache.persist(status.exports).await;
            }
        }
    }
}
