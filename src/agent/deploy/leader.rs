//! The leader's part in a deploy: accepting signed versions, and issuing permits to hosts.

pub mod batches;
pub mod estimate;
pub mod publish;
pub mod rollout;
pub mod task;
