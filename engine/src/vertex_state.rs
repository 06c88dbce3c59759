//! The eleven states in which users and scripts see a vertex.

/// State of a vertex, for status, progress and pictures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum VertexState {
    /// Not checked yet: it waits for predecessors, for a cluster semaphore, or for something that its check needs.
    Waiting,
    /// It is being checked, repaired or refreshed, or will be at once.
    Busy,
    /// It failed and will be retried soon.
    Retrying,
    /// As wanted. Nothing had to be changed since it entered the graph.
    Clean,
    /// As wanted, after changes.
    Changed,
    /// It would be changed, but `noop` forbids it.
    WouldChange,
    /// Something keeps changing it, so the delays between repairs grow.
    Contested,
    /// It failed, and no retries are left.
    Failed,
    /// It waits for a predecessor that failed, directly or not.
    Blocked,
    /// Its repair needs the consent of an operator.
    Held,
    /// It is checked, but not changed.
    Paused,
}

impl VertexState {
    /// All states, in the order of display.
    pub const ALL: [Self; 11] = [
        Self::Failed,
        Self::Held,
        Self::Blocked,
        Self::Contested,
        Self::Retrying,
        Self::Busy,
        Self::Waiting,
        Self::Paused,
        Self::WouldChange,
        Self::Changed,
        Self::Clean,
    ];

    /// Whether the resource is in its desired state.
    pub const fn is_right(self) -> bool {
        matches!(self, Self::Clean | Self::Changed)
    }

    /// The word for this state in JSON and in the metrics. Scripts depend on it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Busy => "busy",
            Self::Retrying => "retrying",
            Self::Clean => "clean",
            Self::Changed => "changed",
            Self::WouldChange => "would change",
            Self::Contested => "contested",
            Self::Failed => "failed",
            Self::Blocked => "held back",
            Self::Held => "held",
            Self::Paused => "paused",
        }
    }
}
