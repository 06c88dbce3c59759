//! Lets package files reach the queue together, however long each takes to fetch and verify. The tool finds what a file
//! depends on only in the sources, or in the same transaction.

use std::time::Duration;

use tokio::sync::watch as latest;
use tokio::time::timeout;

/// Covers the time between the check of a resource and its repair, also on a busy host.
const QUIET: Duration = Duration::from_secs(1);
/// One slow download must not hold the other files back for ever.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Counts the files that are being read.
#[derive(Debug, Default)]
pub(in crate::system::packages) struct FilesUnderway(latest::Sender<usize>);

/// Other files wait until this is dropped.
pub(in crate::system::packages) struct FileUnderway<'a>(&'a latest::Sender<usize>);

impl Drop for FileUnderway<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl FilesUnderway {
    pub(in crate::system::packages) fn add(&self) -> FileUnderway<'_> {
        self.0.send_modify(|count| *count += 1);
        FileUnderway(&self.0)
    }

    /// Waits until no file has been underway for a moment. Cancel safe.
    pub(super) async fn settle(&self) {
        let mut count = self.0.subscribe();
        let quiet = async { while timeout(QUIET, count.changed()).await.is_ok() || *count.borrow() > 0 {} };
        // Both outcomes mean that waiting is over.
        timeout(WAIT_MAX, quiet).await.ok();
    }
}
