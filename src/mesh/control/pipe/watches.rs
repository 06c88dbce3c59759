//! The open watches of one pipe, and the lines that they print.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;

use futures_util::stream::{BoxStream, StreamExt as _, unfold};

use mgmt_store::client::watch::{WatchBatch, WatchError};
use mgmt_store::model::event::KeyChange;
use mgmt_store::{Key, Proposer, Space};

use crate::control::key_watch::{KeyWatch, WatchItem};
use crate::control::pipe::line::{PipeAnswer, PipeErrorCode, print_answer};

struct PipeWatch<'a> {
    id: Box<str>,
    has_marks: bool,
    is_cut_off: bool,
    items: BoxStream<'a, Result<WatchItem, WatchError>>,
}

/// The watch that has reported last is at the back, so that a busy one does not starve the others.
#[derive(Default)]
pub(super) struct PipeWatches<'a>(VecDeque<PipeWatch<'a>>);

impl<'a> PipeWatches<'a> {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.0.iter().any(|watch| *watch.id == *id)
    }

    pub(super) fn insert<P: Proposer>(&mut self, id: &str, watch: KeyWatch<'a, P>, has_marks: bool) {
        let items = unfold(watch, |mut watch| async move { Some((watch.next().await, watch)) }).boxed();
        self.0.push_back(PipeWatch { id: id.into(), has_marks, is_cut_off: false, items });
    }

    /// Ends a watch at once. Returns whether it existed.
    pub(super) fn remove(&mut self, id: &str) -> bool {
        self.0.iter().position(|watch| *watch.id == *id).and_then(|index| self.0.remove(index)).is_some()
    }

    /// Waits for the next item of any watch. Pass it to [`PipeWatches::print`]. Cancel safe.
    pub(super) async fn next(&mut self) -> (usize, Result<WatchItem, WatchError>) {
        poll_fn(|context| {
            for (index, watch) in self.0.iter_mut().enumerate() {
                if let Poll::Ready(Some(item)) = watch.items.poll_next_unpin(context) {
                    return Poll::Ready((index, item));
                }
            }
            Poll::Pending
        })
        .await
    }

    pub(super) fn print(&mut self, (index, item): (usize, Result<WatchItem, WatchError>), output: &mut Vec<u8>) {
        let mut watch = self.0.remove(index).expect("the item is from this watch");
        match item {
            Ok(WatchItem::Changes(batch)) => watch.print_changes(&batch, output),
            Ok(WatchItem::Contact { revision, is_cut_off }) => {
                watch.is_cut_off = is_cut_off;
                watch.print_mark(revision.0, output);
            }
            Err(error) => {
                return print_answer(
                    output,
                    &watch.id,
                    PipeAnswer::Failed(PipeErrorCode::Compacted, &error.to_string()),
                );
            }
        }
        self.0.push_back(watch);
    }
}

impl PipeWatch<'_> {
    /// Prints the changes, with a mark after the last one of each revision.
    fn print_changes(&self, batch: &WatchBatch, output: &mut Vec<u8>) {
        for events in batch.events.chunk_by(|one, next| one.revision == next.revision) {
            for event in events {
                let key = user_key(&event.key);
                let answer = match &event.change {
                    KeyChange::Put(entry) => PipeAnswer::Put { key, value: &entry.value },
                    KeyChange::Delete => PipeAnswer::Deleted { key },
                };
                print_answer(output, &self.id, answer);
            }
            if events[0].revision <= batch.position.revision {
                self.print_mark(events[0].revision.0, output);
            }
        }
        if batch.events.is_empty() {
            self.print_mark(batch.position.revision.0, output);
        }
    }

    fn print_mark(&self, revision: u64, output: &mut Vec<u8>) {
        if self.has_marks {
            let mark = if self.is_cut_off { PipeAnswer::CutOff(revision) } else { PipeAnswer::Mark(revision) };
            print_answer(output, &self.id, mark);
        }
    }
}

/// The name that people use for a key.
pub(super) fn user_key(key: &Key) -> &str {
    key.as_str().strip_prefix(Space::Keys.prefix()).unwrap_or_default()
}
