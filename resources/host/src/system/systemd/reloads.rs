//! Gathers the link changes and reloads that are due together: one call for each kind of change, then one reload.
//!
//! A reload makes systemd read all of its units, and it answers no other call meanwhile. A request is answered after a
//! reload that began after it, so its caller never starts a stale unit. A unit that systemd refuses fails alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use mgmt_engine::resource::Fault;

use crate::system::systemd::calls::{LinkChange, ManagerCalls};

/// The delay between two checks of the queue while a batch gathers.
const GATHER_DELAY: Duration = Duration::from_millis(2);
/// A batch waits this long after the last request or read, for each request in it. So a single service hardly waits.
const QUIET_FOR_EACH_REQUEST: Duration = Duration::from_millis(2);
const QUIET_MAX: Duration = Duration::from_millis(100);
/// A batch starts after this time, even if requests and reads keep coming. A busy host needs seconds for 200 reads.
const GATHER_MAX: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct LinkRequest {
    pub(super) unit: String,
    /// The enablement state before the change.
    pub(super) file_state: String,
    pub(super) change: LinkChange,
}

#[derive(Debug)]
struct ReloadRequest {
    /// `None` asks only for a reload.
    links: Option<LinkRequest>,
    /// The connection at the time of the request.
    calls: ManagerCalls,
    answer: oneshot::Sender<Result<bool, Fault>>,
}

#[derive(Debug, Default)]
pub(super) struct ReloadQueue {
    /// The requests for the next batch. `None` while no task serves the queue.
    waiting: Mutex<Option<Vec<ReloadRequest>>>,
    /// The number of units that are being read.
    reads: AtomicUsize,
}

/// Delays the next batch until it is dropped.
#[derive(Debug)]
pub(super) struct PendingUnitRead<'q>(&'q ReloadQueue);

impl Drop for PendingUnitRead<'_> {
    fn drop(&mut self) {
        self.0.reads.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ReloadQueue {
    /// Announces that a unit is read. Its reader may then have a request, so a batch waits for it.
    pub(super) fn begin_read(&self) -> PendingUnitRead<'_> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        PendingUnitRead(self)
    }

    /// Returns whether the request needed a reload. Dropping the future withdraws the request, unless its batch has
    /// started: a separate task runs that to its end.
    pub(super) async fn request(
        self: &Arc<Self>,
        calls: ManagerCalls,
        links: Option<LinkRequest>,
    ) -> Result<bool, Fault> {
        let (answer, answered) = oneshot::channel();
        let start_task = || {
            tokio::spawn(Arc::clone(self).serve());
            Vec::new()
        };
        self.waiting.lock().get_or_insert_with(start_task).push(ReloadRequest { links, calls, answer });
        answered.await.unwrap_or_else(|_| Err(Fault::new("cancelled while systemd reloaded its unit files")))
    }

    /// Runs batches until the queue is empty.
    async fn serve(self: Arc<Self>) {
        while self.waiting.lock().take_if(|waiting| waiting.is_empty()).is_none() {
            self.gather().await;
            let mut batch = self.waiting.lock().replace(Vec::new()).unwrap_or_default();
            batch.retain(|request| !request.answer.is_closed());
            run_batch(batch).await;
        }
    }

    async fn gather(&self) {
        let began = Instant::now();
        let (mut count, mut last_activity) = (0, began);
        while began.elapsed() < GATHER_MAX {
            let waiting = self.waiting.lock().as_ref().map_or(0, Vec::len);
            let quiet = QUIET_FOR_EACH_REQUEST.saturating_mul(u32::try_from(waiting).unwrap_or(u32::MAX));
            if waiting != count || self.reads.load(Ordering::Relaxed) > 0 {
                (count, last_activity) = (waiting, Instant::now());
            } else if last_activity.elapsed() >= quiet.min(QUIET_MAX) {
                return;
            }
            sleep(GATHER_DELAY).await;
        }
    }
}

async fn run_batch(batch: Vec<ReloadRequest>) {
    let Some(calls) = batch.last().map(|request| request.calls.clone()) else { return };
    let mut groups: BTreeMap<LinkChange, Vec<(usize, &LinkRequest)>> = BTreeMap::new();
    for (number, links) in batch.iter().enumerate().filter_map(|(number, it)| Some((number, it.links.as_ref()?))) {
        groups.entry(links.change).or_default().push((number, links));
    }
    let mut results = vec![Ok(true); batch.len()];
    for (change, group) in groups {
        let (numbers, requests): (Vec<_>, Vec<_>) = group.into_iter().unzip();
        for (number, result) in numbers.into_iter().zip(change_group(&calls, change, &requests).await) {
            results[number] = result;
        }
    }
    let reloaded = if results.contains(&Ok(true)) { calls.call_manager("Reload", &()).await.map(drop) } else { Ok(()) };
    for (request, result) in batch.into_iter().zip(results) {
        let result = if result == Ok(true) { reloaded.clone().map(|()| true) } else { result };
        // The caller may be gone.
        request.answer.send(result).ok();
    }
}

/// Makes the same change to several units, and returns for each whether its links have changed.
///
/// systemd has one answer for all units of a call. So the new state of each unit shows its result. A call for the unit
/// alone decides if the state is the same, or if the shared call has failed.
async fn change_group(calls: &ManagerCalls, change: LinkChange, requests: &[&LinkRequest]) -> Vec<Result<bool, Fault>> {
    let shared: Vec<&str> = requests.iter().filter(|it| it.shows_in_state()).map(|it| it.unit.as_str()).collect();
    let shared_result = if shared.len() > 1 { Some(calls.change_links(&shared, change).await) } else { None };
    let result_of = async |request: &LinkRequest| {
        let has_new_state = shared_result.is_some() && calls.file_state(&request.unit).await? != request.file_state;
        if has_new_state && request.shows_in_state() && matches!(shared_result, Some(Ok(_))) {
            return Ok(true);
        }
        Ok(calls.change_links(&[&request.unit], change).await? || has_new_state)
    };
    join_all(requests.iter().map(|request| result_of(request))).await
}

impl LinkRequest {
    /// Whether the change gives the unit another enablement state. An indirect or enabled unit keeps its state when it is
    /// enabled.
    fn shows_in_state(&self) -> bool {
        self.change != LinkChange::Enable || !["indirect", "enabled"].contains(&&*self.file_state)
    }
}
