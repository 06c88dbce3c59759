//! What a service's resource needs from the agent for a restart: the drain before it, and an operator's request for one.
//!
//! A service is identified by its resource's exclusive name, such as `the unit nginx.service`.

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mgmt_engine::resource::{ApplyContext, BoxedFuture, Fault, Urgency};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Keeps the host out of service until it is dropped.
pub type DrainGuard = Box<dyn Send + Sync>;

/// Takes the host out of its load balancers.
pub trait ServiceDrain: Debug + Send + Sync {
    /// Whether other hosts may send requests to this service.
    fn is_announced(&self, service: &str) -> bool;

    /// Notes that collected values are about to restart the service.
    fn skip_drain(&self, service: &str);

    /// Withdraws the announcements that depend on the service, and waits at most `limit` for that to take effect.
    fn drain(self: Arc<Self>, service: String, limit: Duration) -> BoxedFuture<DrainGuard>;
}

#[derive(Debug, Default)]
pub struct ServiceRestarts {
    /// Empty unless an agent runs the graph.
    pub drain: OnceLock<Arc<dyn ServiceDrain>>,
    requested: Mutex<Option<String>>,
}

impl ServiceRestarts {
    /// Whether other hosts may send requests to this service.
    pub fn is_announced(&self, service: &str) -> bool {
        self.drain.get().is_some_and(|drain| drain.is_announced(service))
    }

    /// Drains a running service before a stop or a restart, in at most half of the time to the deadline. It does not if
    /// collected values cause the restart, because each drain changes those values on other hosts.
    ///
    /// # Errors
    /// The action was cancelled meanwhile.
    pub async fn drain(&self, service: String, context: &ApplyContext) -> Result<Option<DrainGuard>, Fault> {
        let Some(drain) = self.drain.get() else { return Ok(None) };
        if context.follows_update {
            drain.skip_drain(&service);
            return Ok(None);
        }
        let limit = context.deadline.map_or(Duration::MAX, |it| it.saturating_duration_since(Instant::now()) / 2);
        tokio::select! {
            biased;
            () = context.stop.wait_for(Urgency::Cancel) => Err(Fault::new("cancelled while draining")),
            guard = Arc::clone(drain).drain(service, limit) => Ok(Some(guard)),
        }
    }

    /// Makes the next refresh of this service a restart, even if it could reload. `None` ends the request.
    pub fn request(&self, service: Option<String>) {
        *self.requested.lock() = service;
    }

    pub fn is_requested(&self, service: &str) -> bool {
        self.requested.lock().as_deref() == Some(service)
    }
}
