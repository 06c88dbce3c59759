//! The part of deploys that the leader does: it accepts signed texts, and gives hosts their permits.

pub mod batches;
pub mod estimate;
pub mod publish;
pub mod rollout;
pub mod task;
