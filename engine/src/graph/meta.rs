//! Meta parameters: how the engine treats a vertex, whatever its kind.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

/// Meta parameters of one vertex. `Default` has the defaults of the graph file.
#[derive(Debug, Clone, PartialEq)]
pub struct Meta {
    /// Check, never apply. A vertex that would change counts as clean, and its successors are checked as well.
    pub noop: bool,
    /// Retries after a failed watch, check or apply; `None`: no limit. A success resets the count.
    pub retry: Option<u32>,
    /// Delay before a retry.
    pub delay: Duration,
    /// Time limit for one check, apply or refresh; `None`: no limit.
    pub timeout: Option<Duration>,
    /// Check at this interval instead of watching.
    pub poll: Option<Duration>,
    /// Rate limit on events, as a token bucket; `None`: no limit.
    pub limit: Option<Limit>,
    /// Semaphores held while the vertex checks and applies.
    pub sema: Vec<Semaphore>,
    /// Takes part in automatic edges.
    pub autoedge: bool,
    /// Takes part in grouping.
    pub autogroup: bool,
    /// Hands each refresh on over its own notify edges, also if it changes nothing.
    pub pass_refresh: bool,
    /// Hides contents, commands and diffs in all output.
    pub sensitive: bool,
    /// Shows why a sensitive vertex fails: its secrets can be blanked, or its faults cannot contain them.
    pub shows_faults: bool,
    /// Most unnamed files or packages that a repair removes without consent; `None`: the limit of the host.
    pub removals: Option<u32>,
    /// Where it was declared, if its name does not tell. Failures end with it.
    pub origin: Option<Arc<str>>,
}

impl Meta {
    /// Whether the reason of a failure must not be shown.
    pub const fn hides_faults(&self) -> bool {
        self.sensitive && !self.shows_faults
    }

    /// A failure of this vertex as users see it.
    pub fn with_origin(&self, fault: String) -> String {
        match &self.origin {
            Some(origin) => format!("{fault} ({origin})"),
            None => fault,
        }
    }
}

impl Default for Meta {
    fn default() -> Self {
        Self {
            noop: false,
            retry: Some(0),
            delay: Duration::ZERO,
            timeout: None,
            poll: None,
            limit: None,
            sema: Vec::new(),
            autoedge: true,
            autogroup: true,
            pass_refresh: false,
            sensitive: false,
            shows_faults: false,
            removals: None,
            origin: None,
        }
    }
}

/// A token bucket: `rate` events a second on average, `burst` at once.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Limit {
    /// Events a second; finite and above zero.
    pub rate: f64,
    /// Events that may come at once.
    pub burst: NonZeroU32,
}

/// A counting semaphore, `id:count` in the graph file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Semaphore {
    /// Name. Vertices that name the same semaphore share it.
    pub id: String,
    /// How many vertices may hold it at once.
    pub count: NonZeroU32,
}

/// Name prefix of cluster semaphores, which all hosts of a mesh share.
const CLUSTER_PREFIX: &str = "cluster/";

impl Semaphore {
    /// Whether this is a cluster semaphore, which all hosts of a mesh share.
    pub fn is_cluster_wide(&self) -> bool {
        self.cluster_name().is_some()
    }

    /// The name without the prefix `cluster/`, if this is a cluster semaphore.
    pub fn cluster_name(&self) -> Option<&str> {
        self.id.strip_prefix(CLUSTER_PREFIX)
    }
}
