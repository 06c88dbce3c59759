//! A stream of event lines for one client of the control socket. Must not know where the events come from.

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::event_log::EventRecord;

/// A line of the answer to [`super::ControlRequest::Events`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventLine {
    /// An event of this host.
    Event(EventRecord),
    /// The number of events that are missing here because the client was too slow.
    Missed(u64),
    /// An event of a host in the mesh, to be shown with the host's name.
    Told(EventRecord),
    /// The number of missing events of one host.
    Lost {
        host: String,
        /// Number of missing events.
        missed: u64,
    },
    /// A note about a followed host.
    Note {
        host: String,
        /// The text.
        note: String,
    },
}

/// The lines for one client. Dropping this ends the tasks that produce them.
pub struct EventLines {
    lines: mpsc::Receiver<EventLine>,
    _tasks: JoinSet<()>,
}

impl EventLines {
    /// Creates a stream from a channel and the tasks that fill it.
    #[must_use]
    pub fn new(lines: mpsc::Receiver<EventLine>, tasks: JoinSet<()>) -> Self {
        Self { lines, _tasks: tasks }
    }

    /// The next line. Returns `None` at the end. Cancel safe.
    pub async fn next(&mut self) -> Option<EventLine> {
        self.lines.recv().await
    }
}
