//! Queues requests for package changes, groups them, and runs one transaction at a time.
//!
//! The first request starts a task, which ends when no request is left. It waits a moment for more requests, runs those
//! that can be combined as one transaction, and answers each. Later requests go into the next transaction. A
//! transaction runs to its end, even if all requests were dropped.

mod files;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch as latest};
use tokio::time::{Instant, interval_at, timeout, timeout_at};

use mgmt_engine::resource::Fault;

use super::change::RemovalAllowance;
use crate::system::packages::change::PackageChange;
use crate::system::packages::model::{PackageResult, Provider};
use crate::system::packages::transaction::run_transaction;
use crate::system::packages::watchers::ActiveProvider;

/// Without a new request for this long, the group is complete. The checks of one graph end within a few milliseconds.
const GATHER_QUIET: Duration = Duration::from_millis(20);
/// The longest time that the first request waits for others.
const GATHER_MAX: Duration = Duration::from_millis(250);
/// The limit for packages in one transaction. The command line has room for ten times as many.
const MEMBERS_MAX: usize = 1_000;
/// A transaction that takes long is reported at this interval.
const LONG_WARNING_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct TransactionQueue {
    state: Mutex<QueueState>,
    request_added: Notify,
    pub(super) files: files::FilesUnderway,
    /// Locked during each transaction, and during other work that needs the locks of the tool.
    pub(super) tool: tokio::sync::Mutex<()>,
    /// The number of the transaction that runs.
    running: latest::Sender<Option<u64>>,
}

#[derive(Debug, Default)]
struct QueueState {
    requests: VecDeque<ChangeRequest>,
    /// Whether a task is running that handles the requests.
    has_worker: bool,
    transactions: u64,
}

#[derive(Debug)]
struct ChangeRequest {
    active_provider: ActiveProvider,
    provider: Provider,
    member: PackageChange,
    alone: bool,
    allowance: Arc<RemovalAllowance>,
    reply: oneshot::Sender<ChangeReply>,
}

type ChangeReply = Result<Option<PackageResult>, Fault>;

/// Belongs to the task that handles requests. If the task panics, pending requests fail, and the next one starts a new
/// task.
struct WorkerGuard {
    queue: Arc<TransactionQueue>,
    unfinished: bool,
}

impl Drop for WorkerGuard {
    fn drop(&mut self) {
        if !self.unfinished {
            return;
        }
        self.queue.running.send_replace(None);
        let mut state = self.queue.state.lock();
        state.has_worker = false;
        state.requests.clear();
    }
}

impl TransactionQueue {
    /// The number of the transaction that runs now.
    pub(super) fn running_transaction(&self) -> Option<u64> {
        *self.running.borrow()
    }

    /// Follows the number of the transaction that runs.
    pub(super) fn follow_running(&self) -> latest::Receiver<Option<u64>> {
        self.running.subscribe()
    }

    /// Waits until this transaction has ended. Cancel safe.
    pub(super) async fn wait_for_end(&self, transaction: Option<u64>) {
        let mut running = self.running.subscribe();
        // Fails only if the sender is dropped, and `self` owns it.
        running.wait_for(|now| *now != transaction).await.ok();
    }

    /// Requests a change, and waits for its result.
    pub(super) async fn request(
        self: &Arc<Self>,
        active_provider: &ActiveProvider,
        provider: Provider,
        member: PackageChange,
        alone: bool,
        allowance: Arc<RemovalAllowance>,
    ) -> ChangeReply {
        let (reply, result) = oneshot::channel();
        let request =
            ChangeRequest { active_provider: active_provider.clone(), provider, member, alone, allowance, reply };
        let first = {
            let mut state = self.state.lock();
            state.requests.push_back(request);
            !std::mem::replace(&mut state.has_worker, true)
        };
        self.request_added.notify_one();
        if first {
            tokio::spawn(run_worker(WorkerGuard { queue: Arc::clone(self), unfinished: true }));
        }
        result.await.unwrap_or_else(|_| Err(Fault::new("the transaction was aborted by an error inside mgmt")))
    }

    /// Waits for further requests of the same time.
    async fn gather(&self) {
        self.gather_named().await;
        let has_companions = |request: &ChangeRequest| {
            !request.alone && !request.active_provider.wanted.other_files(request.provider, &request.member).is_empty()
        };
        if self.state.lock().requests.iter().any(has_companions) {
            self.files.settle().await;
        }
    }

    async fn gather_named(&self) {
        let deadline = Instant::now() + GATHER_MAX;
        // Both outcomes mean that waiting is over.
        timeout_at(deadline, async { while timeout(GATHER_QUIET, self.request_added.notified()).await.is_ok() {} })
            .await
            .ok();
    }

    /// Removes the first request, and all requests that can be combined with it. Drops cancelled requests. `None`: the
    /// queue is empty, and the task has to end.
    fn next_batch(&self) -> Option<Vec<ChangeRequest>> {
        let mut state = self.state.lock();
        state.requests.retain(|request| !request.reply.is_closed());
        let Some(first) = state.requests.pop_front() else {
            state.has_worker = false;
            return None;
        };
        let mut batch = vec![first];
        if !batch[0].alone {
            let mut remaining = VecDeque::new();
            for request in std::mem::take(&mut state.requests) {
                let first = &batch[0];
                let same_action = request.provider == first.provider
                    && request.member.action() == first.member.action()
                    && request.member.recommends == first.member.recommends;
                let is_duplicate =
                    || batch.iter().any(|other: &ChangeRequest| other.member.name == request.member.name);
                if same_action && !request.alone && batch.len() < MEMBERS_MAX && !is_duplicate() {
                    batch.push(request);
                } else {
                    remaining.push_back(request);
                }
            }
            state.requests = remaining;
        }
        state.transactions += 1;
        self.running.send_replace(Some(state.transactions));
        Some(batch)
    }
}

async fn run_worker(mut guard: WorkerGuard) {
    let queue = Arc::clone(&guard.queue);
    loop {
        let _tool = queue.tool.lock().await;
        queue.gather().await;
        let Some(batch) = queue.next_batch() else { break };
        let active_provider = batch[0].active_provider.clone();
        let allowances =
            batch.iter().map(|request| (request.member.name.clone(), Arc::clone(&request.allowance))).collect();
        let (members, replies): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|request| (request.member, request.reply)).unzip();
        let (results, states) = warn_while_long(
            &members,
            run_transaction(&active_provider.backend, &members, &active_provider.wanted, &allowances),
        )
        .await;
        active_provider.watchers.record_results(states);
        queue.running.send_replace(None);
        for (reply, result) in replies.into_iter().zip(results) {
            // Fails only if the request was cancelled.
            reply.send(result).ok();
        }
    }
    // The queue was empty, so no request is lost; a new one has started another task.
    guard.unfinished = false;
}

/// Runs a transaction, and logs a warning at intervals while it takes long.
async fn warn_while_long<T>(members: &[PackageChange], transaction: impl Future<Output = T>) -> T {
    let mut warning_interval = interval_at(Instant::now() + LONG_WARNING_INTERVAL, LONG_WARNING_INTERVAL);
    let mut transaction = std::pin::pin!(transaction);
    let mut minutes = 0;
    loop {
        tokio::select! {
            biased;
            result = &mut transaction => return result,
            _ = warning_interval.tick() => {
                minutes += LONG_WARNING_INTERVAL.as_secs() / 60;
                let others = members.len() - 1;
                tracing::warn!(
                    "the transaction for {} and {others} other packages is still running after {minutes} min",
                    members[0].name
                );
            }
        }
    }
}
