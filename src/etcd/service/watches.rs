//! A stream with any number of watches. It reads the history when its client asks for the next answer, so a slow client
//! costs no memory.
//!
//! The stream works in rounds: all watches advance to one revision, and only then the next request is answered. So
//! each revision in an answer is one at which a client can resume without a gap or a repeat.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{BoxStream, Fuse, StreamExt as _};
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_mesh::control::key_watch::{FUTURE_START_WAIT, OlderChanges};
use mgmt_store::client::watch::WatchPosition;
use mgmt_store::model::limits::WATCH_SCAN_EVENTS_MAX;
use mgmt_store::model::range::KeyRange;
use mgmt_store::state::history::History;
use mgmt_store::state::range_reads::unchanged_until;
use mgmt_store::{HistoryCompacted, KeyChange, KeyEvent, Proposer, Revision, Space};
use tokio::sync::OwnedSemaphorePermit;

use crate::access::{Access, Caller, USER_WATCHES_MAX, enclosing_prefix};
use crate::messages::{DELETE, Event, KeyValue, PUT, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::service::shown::{LeaseIds, key_range, name_bytes, signed, unsigned};
use crate::service::{CALL_TIMEOUT, RaftFacts, Service};
use crate::status::Status;

/// An answer ends with the revision that takes it above this size.
const ANSWER_BYTES: usize = 128 << 10;
/// How often a watch without events reports its progress, if its client has asked for that.
const PROGRESS_INTERVAL_MS: u64 = 5_000;
/// The id in an answer that belongs to no single watch.
const NO_WATCH: i64 = -1;

/// The watches of one call.
pub struct WatchStream<P> {
    service: Arc<Service<P>>,
    caller: Arc<Caller>,
    requests: Fuse<BoxStream<'static, Result<WatchRequest, Status>>>,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    /// The end of the present round.
    target: Revision,
    /// The watches that have something to do in it.
    due: VecDeque<i64>,
    /// To be answered after it.
    request: Option<WatchRequest>,
    /// The next moment for progress, while a watch wants that.
    progress_at_ms: Option<u64>,
    mesh_changed_at: Option<Revision>,
}

struct Watch {
    range: KeyRange,
    /// All events up to here were sent, or are before its start.
    sent: Revision,
    hidden_kinds: Vec<i32>,
    wants_previous: bool,
    wants_progress: bool,
    /// It answers in this round even without events.
    owes_progress: bool,
    /// Its start may be a revision of another store. That is checked in its first turn, which comes at this time at the latest.
    check_start_at_ms: Option<u64>,
    _permit: OwnedSemaphorePermit,
}

impl<P: Proposer> WatchStream<P> {
    /// The watches stay open after the last request.
    pub fn new(
        service: Arc<Service<P>>,
        caller: Arc<Caller>,
        requests: BoxStream<'static, Result<WatchRequest, Status>>,
    ) -> Self {
        Self {
            service,
            caller,
            requests: requests.fuse(),
            watches: BTreeMap::new(),
            next_id: 0,
            target: Revision::ZERO,
            due: VecDeque::new(),
            request: None,
            progress_at_ms: None,
            mesh_changed_at: None,
        }
    }

    /// For a host whose clients have used another mesh up to this revision. A watch that starts earlier ends
    /// as compacted: its client would otherwise keep what it has read there.
    #[must_use]
    pub fn after_change_of_mesh(self, mesh_changed_at: Option<Revision>) -> Self {
        Self { mesh_changed_at, ..self }
    }

    /// Waits for the next answer. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// A request is malformed, or the member has stopped.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            tokio::task::consume_budget().await;
            let answer = if let Some(&id) = self.due.front() {
                self.advance(id).await?
            } else if let Some(request) = self.request.take() {
                self.answer(request)
            } else {
                self.wait_for_round().await?;
                None
            };
            if let Some(answer) = answer {
                return Ok(answer);
            }
        }
    }

    async fn wait_for_round(&mut self) -> Result<(), Status> {
        let client = &self.service.client;
        let wake_at_ms =
            self.watches.values().filter_map(|watch| watch.check_start_at_ms).chain(self.progress_at_ms).min();
        let until_wake = Duration::from_millis(wake_at_ms.unwrap_or(0).saturating_sub(client.now_ms()));
        tokio::select! {
            biased;
            Some(request) = self.requests.next() => self.request = Some(request?),
            _ = client.local_state().changed_since(self.target) => {}
            () = client.sleep(until_wake), if wake_at_ms.is_some() => {}
        }
        let (revision, now_ms) = (self.service.view(|view| view.revision)?, client.now_ms());
        let reports = self.progress_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some();
        if revision > self.target || wake_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.target = self.target.max(revision);
            for (id, watch) in &mut self.watches {
                watch.owes_progress = reports && watch.wants_progress;
                self.progress_at_ms =
                    self.progress_at_ms.or(watch.wants_progress.then_some(now_ms + PROGRESS_INTERVAL_MS));
                let is_overdue = watch.check_start_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
                self.due.extend((watch.sent <= self.target || is_overdue).then_some(*id));
            }
        }
        Ok(())
    }

    /// Gives the first watch that is due its turn.
    async fn advance(&mut self, id: i64) -> Result<Option<WatchResponse>, Status> {
        let watch = self.watches.get_mut(&id).expect("a watch ends in its own turn, or between rounds");
        let events = if watch.check_start_at_ms.is_some()
            && !watch.starts_in_this_mesh(&self.service, self.mesh_changed_at).await?
        {
            Err(HistoryCompacted { oldest: self.target })
        } else {
            watch.check_start_at_ms = None;
            watch.next_events(&self.service, self.target).await?
        };
        self.due.pop_front();
        let events = match events {
            Ok(events) => events,
            Err(HistoryCompacted { oldest }) => {
                self.watches.remove(&id);
                let compact_revision = signed(oldest.0);
                return Ok(Some(WatchResponse {
                    canceled: true,
                    compact_revision,
                    ..self.response(id, Revision::ZERO)
                }));
            }
        };
        let events: Vec<_> = events.into_iter().map(|event| watch.shown(event, self.service.lease_ids)).collect();
        let (sent, owes_progress) = (watch.sent, std::mem::take(&mut watch.owes_progress));
        if sent < self.target {
            self.due.push_back(id);
        }
        Ok((owes_progress || !events.is_empty()).then(|| WatchResponse { events, ..self.response(id, sent) }))
    }

    fn answer(&mut self, request: WatchRequest) -> Option<WatchResponse> {
        if let Some(create) = request.create_request {
            Some(match self.open(&create) {
                Ok((id, sent)) => WatchResponse { created: true, ..self.response(id, sent.min(self.target)) },
                Err(cancel_reason) => WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason,
                    ..self.response(NO_WATCH, self.target)
                },
            })
        } else if let Some(cancel) = request.cancel_request {
            self.watches.remove(&cancel.watch_id)?;
            Some(WatchResponse { canceled: true, ..self.response(cancel.watch_id, self.target) })
        } else {
            request.progress_request.map(|_| self.response(NO_WATCH, self.target))
        }
    }

    /// Returns the id of the new watch, and the revision after which it starts.
    fn open(&mut self, request: &WatchCreateRequest) -> Result<(i64, Revision), String> {
        let range = key_range(if request.key.is_empty() { &[0] } else { &request.key }, &request.range_end);
        if let Err(status) = self.caller.check(Access::Read, &range) {
            self.caller.log_refusal(&status);
            return Err(format!("rpc error: code = PermissionDenied desc = {}", status.message));
        } else if range.end.as_ref().is_some_and(|end| *end <= range.start) {
            return Err("mvcc: watcher range is empty".to_owned());
        } else if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        let permit = Arc::clone(&self.caller.watches).try_acquire_owned();
        let permit = permit.map_err(|_| format!("mgmt: a user can have at most {USER_WATCHES_MAX} watches"))?;
        let mut id = request.watch_id;
        if id == 0 {
            id = (self.next_id..)
                .find(|id| !self.watches.contains_key(id))
                .expect("there are more numbers than watches");
            self.next_id = id + 1;
        }
        let sent = match request.start_revision {
            0 => self.target,
            start if mutant::is(Mutant::StartRevisionSkipped) => Revision(unsigned(start)),
            start => Revision(unsigned(start).saturating_sub(1)),
        };
        // No client resumes at revision 1: that asks for the whole history.
        let is_known = (self.mesh_changed_at.unwrap_or_default()..=self.target.next()).contains(&sent.next());
        let has_doubtful_start = request.start_revision > 1 && !is_known;
        let watch = Watch {
            range,
            sent,
            hidden_kinds: [PUT, DELETE].into_iter().filter(|kind| request.filters.contains(kind)).collect(),
            wants_previous: request.prev_kv,
            wants_progress: request.progress_notify,
            owes_progress: false,
            check_start_at_ms: has_doubtful_start
                .then(|| self.service.client.now_ms() + FUTURE_START_WAIT.as_secs() * 1_000),
            _permit: permit,
        };
        if watch.wants_progress {
            self.progress_at_ms.get_or_insert(self.service.client.now_ms() + PROGRESS_INTERVAL_MS);
        }
        self.watches.insert(id, watch);
        self.due.extend((sent < self.target || (has_doubtful_start && self.mesh_changed_at.is_some())).then_some(id));
        Ok((id, sent))
    }

    fn response(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse { header: self.service.header(revision), watch_id, ..WatchResponse::default() }
    }
}

impl Watch {
    /// A start that no host of the mesh has reached is a revision of another store: of an etcd that had this port, or from
    /// before a restore. Its client would wait for it without a word.
    async fn starts_in_this_mesh<P: Proposer>(
        &self,
        service: &Service<P>,
        mesh_changed_at: Option<Revision>,
    ) -> Result<bool, Status> {
        service.catch_up(CALL_TIMEOUT).await?;
        let is_reached = self.sent <= service.view(|view| view.revision)?;
        Ok(is_reached && mesh_changed_at.is_none_or(|changed_at| self.sent.next() >= changed_at))
    }

    /// The next events from the first source that can tell. The inner error ends this watch, the outer one its stream.
    async fn next_events<P: Proposer>(
        &mut self,
        service: &Service<P>,
        target: Revision,
    ) -> Result<Result<Vec<KeyEvent>, HistoryCompacted>, Status> {
        if self.sent > target {
            return Ok(Ok(Vec::new()));
        }
        let events = match service.view(|view| self.read(view.history, target))? {
            Err(_) if let Some(until) = unchanged_until(service.client.local_state(), &self.range, self.sent) => {
                self.sent = until;
                Ok(Vec::new())
            }
            Err(compacted) => self.fetch(&*service.raft, target).await?.ok_or(compacted),
            found => found,
        };
        // A client that gets a deletion without its value would not know what has gone.
        Ok(events.and_then(|events| match events.iter().rfind(|event| self.wants_previous && event.lacks_previous()) {
            Some(event) => Err(HistoryCompacted { oldest: event.revision.next() }),
            None => Ok(events),
        }))
    }

    /// Reads the next whole revisions. Clients resume after the last revision that they have seen, so they would lose the
    /// rest of a split one.
    fn read(&mut self, history: &History, target: Revision) -> Result<Vec<KeyEvent>, HistoryCompacted> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        for (scanned, event) in history.iter_after(self.sent, target)?.enumerate() {
            let is_full = bytes > ANSWER_BYTES || scanned > WATCH_SCAN_EVENTS_MAX;
            if is_full && (event.revision > self.sent || mutant::is(Mutant::RevisionSplit)) {
                return Ok(events);
            }
            self.sent = event.revision;
            if self.selects(event) {
                bytes += event.bytes();
                events.push(event.clone());
            }
        }
        self.sent = target;
        Ok(events)
    }

    /// The same from the history of a master. That of an attached host begins at its last start.
    async fn fetch(&mut self, raft: &dyn RaftFacts, target: Revision) -> Result<Option<Vec<KeyEvent>>, Status> {
        let prefix = [Space::Keys.prefix(), &enclosing_prefix(&self.range)].concat();
        let (mut events, mut position) = (Vec::new(), WatchPosition::from(self.sent));
        while position.revision <= self.sent {
            let batch = match raft.older_changes(prefix.clone(), position).await {
                OlderChanges::Found(batch) => batch,
                OlderChanges::Compacted => return Ok(None),
                // The client resumes the stream.
                OlderChanges::Unreachable => return Err(Status::TIMED_OUT),
            };
            events.extend(batch.events.into_iter().filter(|event| self.selects(event)));
            position = batch.position;
        }
        self.sent = position.revision.min(target);
        events.retain(|event| event.revision <= self.sent);
        Ok(Some(events))
    }

    fn selects(&self, event: &KeyEvent) -> bool {
        self.range.contains(&event.key) && !self.hidden_kinds.contains(&kind_of(event))
    }

    fn shown(&self, event: KeyEvent, lease_ids: LeaseIds) -> Event {
        let (kind, KeyEvent { revision, key, change, previous }) = (kind_of(&event), event);
        let kv = match change {
            KeyChange::Put(entry) => lease_ids.key_value(&key, entry),
            KeyChange::Delete => {
                KeyValue { key: name_bytes(&key), mod_revision: signed(revision.0), ..KeyValue::default() }
            }
        };
        let prev_kv = previous.filter(|_| self.wants_previous).map(|entry| lease_ids.key_value(&key, *entry));
        Event { kind, kv: Some(kv), prev_kv }
    }
}

fn kind_of(event: &KeyEvent) -> i32 {
    if event.change == KeyChange::Delete { DELETE } else { PUT }
}
