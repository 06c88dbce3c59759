//! The resources that wait at closed gates. All that wait for the same thing share one task, which ends with the wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::reason::Reason;
use mgmt_engine::resource::{Signal, VertexTicket};
use parking_lot::Mutex;

/// After this time the resources ask again, so that no task stays behind for those that have left the graph.
const TASK_TIME_MAX: Duration = Duration::from_secs(600);

type SignalsByCause = BTreeMap<(Reason, String), BTreeMap<VertexTicket, Signal>>;

#[derive(Debug, Default)]
pub struct GateWaiters(Arc<Mutex<SignalsByCause>>);

impl GateWaiters {
    /// Reopens `signal` once `is_closed` is false. That is asked at each `interval`, for the first waiter of this cause.
    pub fn add<F: Future<Output = bool> + Send>(
        &self,
        cause: (Reason, String),
        signal: &Signal,
        interval: Duration,
        is_closed: impl Fn() -> F + Send + 'static,
    ) {
        let mut waiters = self.0.lock();
        let is_first = !waiters.contains_key(&cause);
        waiters.entry(cause.clone()).or_default().insert(signal.ticket(), signal.clone());
        if !is_first {
            return;
        }
        let waiters = Arc::clone(&self.0);
        tokio::spawn(async move {
            let start = tokio::time::Instant::now();
            loop {
                tokio::time::sleep(interval).await;
                if start.elapsed() >= TASK_TIME_MAX || !is_closed().await {
                    break;
                }
            }
            let signals = waiters.lock().remove(&cause);
            signals.iter().flat_map(BTreeMap::values).for_each(Signal::reopen);
        });
    }
}
