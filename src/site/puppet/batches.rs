//! Collects the checks and repairs that become due together, and gives them to Puppet as one transaction.

use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::known::KnownResources;
use super::resident::{self, ANSWER_TIME_MAX};

/// A batch starts when no further job has come for this long.
const GATHER_TIME: Duration = Duration::from_millis(15);
const BATCH_JOBS_MAX: usize = 1000;
const REPAIR_TIME_MAX: Duration = Duration::from_secs(3600);

/// What Puppet is to do with a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum PuppetAction {
    /// Compare, and change nothing.
    Check,
    /// Repair.
    Apply,
    /// Do what a notification asks for.
    Refresh,
}

/// A resource as Puppet gets it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PuppetDeclaration {
    /// Its `type`, `title` and `parameters`, and in `with` the resources that change it before it is applied.
    pub data: Value,
    /// The directories of modules.
    pub module_path: Vec<PathBuf>,
}

/// The result for one resource.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(super) enum PuppetOutcome {
    /// It is as wanted.
    Unchanged,
    /// It differs, or was changed.
    Changed {
        /// The names of the properties, without their values.
        summary: String,
        /// Whether the change makes a refresh needless.
        refreshed: bool,
    },
    /// Its check has failed, but an earlier resource of the batch has yet to be repaired.
    TooEarly,
    /// It has failed.
    Failed {
        /// Puppet's error.
        reason: String,
        /// Whether a program or library is missing.
        lacks_provider: bool,
    },
}

struct Job {
    action: PuppetAction,
    declaration: Arc<PuppetDeclaration>,
    known: Arc<KnownResources>,
    position: u64,
    reply: oneshot::Sender<Result<PuppetOutcome, String>>,
}

impl Job {
    fn fits(&self, first: &Self) -> bool {
        let (own, other) = (&self.declaration, &first.declaration);
        (self.action, &own.module_path, &self.known) == (first.action, &other.module_path, &first.known)
    }
}

/// Each resource has at most one job, so the graph bounds this queue.
static QUEUE: LazyLock<Result<Sender<Job>, String>> = LazyLock::new(|| {
    let (sender, jobs) = mpsc::channel();
    let thread = std::thread::Builder::new().name("puppet".to_owned()).spawn(move || work(&jobs));
    thread.map(|_| sender).map_err(|error| format!("cannot start a thread: {error}"))
});

/// Has Puppet do something. A batch runs in the order of `position`. A job whose future is dropped in time is left out.
///
/// # Errors
/// Puppet is not installed, or does not work.
pub(super) async fn submit(
    action: PuppetAction,
    declaration: Arc<PuppetDeclaration>,
    known: Arc<KnownResources>,
    position: u64,
) -> Result<PuppetOutcome, String> {
    let (reply, answer) = oneshot::channel();
    let ended = "the Puppet thread exited";
    QUEUE.as_ref()?.send(Job { action, declaration, known, position, reply }).map_err(|_| ended)?;
    answer.await.map_err(|_| ended)?
}

fn work(jobs: &Receiver<Job>) {
    while let Ok(first) = jobs.recv() {
        let further = std::iter::from_fn(|| jobs.recv_timeout(GATHER_TIME).ok());
        let mut waiting: Vec<_> = std::iter::once(first).chain(further).take(BATCH_JOBS_MAX).collect();
        waiting.sort_by_key(|job| job.position);
        let mut waiting = waiting.into_iter().filter(|job| !job.reply.is_closed()).peekable();
        while let Some(first) = waiting.next() {
            let mut batch = vec![first];
            while let Some(job) = waiting.next_if(|job| job.fits(&batch[0])) {
                batch.push(job);
            }
            run_batch(batch);
        }
    }
}

fn run_batch(batch: Vec<Job>) {
    let (action, first) = (batch[0].action, &batch[0].declaration);
    let resources: Vec<_> = batch.iter().map(|job| &job.declaration.data).collect();
    tracing::debug!("Puppet gets a batch: {action:?} of {}", resources.len());
    let request = json!({"action": action, "resources": resources});
    let time_max = if action == PuppetAction::Check { ANSWER_TIME_MAX } else { REPAIR_TIME_MAX };
    let mut outcomes: Result<Vec<PuppetOutcome>, _> =
        resident::run_batch(&first.module_path, (&request, &batch[0].known), time_max);
    if let (Ok(outcomes), PuppetAction::Check) = (&mut outcomes, action) {
        let later = outcomes.iter_mut().skip_while(|outcome| !matches!(outcome, PuppetOutcome::Changed { .. }));
        later
            .filter(|outcome| matches!(outcome, PuppetOutcome::Failed { .. }))
            .for_each(|it| *it = PuppetOutcome::TooEarly);
    }
    for (number, job) in batch.into_iter().enumerate() {
        let outcome = outcomes.as_ref().map_err(Clone::clone).and_then(|outcomes| {
            outcomes.get(number).cloned().ok_or_else(|| "Puppet returned no result for this resource".to_owned())
        });
        // The resource may have left the graph.
        drop(job.reply.send(outcome));
    }
}
