//! Chooses which members vote: what the leader knows of them ([`cluster_view`]), the next change ([`plan`]), and
//! whether it is safe now ([`mod@safe`]).
//!
//! Everything here is pure: no clock, no log, no network, and no map with a random order. The leader gives its
//! observations to a [`HealthTracker`], gets a [`ClusterView`], and asks [`next_change()`] for at most one
//! [`MembershipChange`]. It carries the change out under the guards of the log, which refuse a decision that was made
//! on outdated data.

pub mod change;
pub mod cluster_view;
mod display_time;
pub mod eligibility;
pub mod health;
pub mod leave;
pub mod plan;
pub mod policy;
pub mod release;
pub mod safe;
pub mod spares;
pub mod spread;
pub mod votes;

pub use change::{ChangeKind, MembershipChange};
pub use cluster_view::{ClusterView, MasterProfile, MemberHealth};
pub use eligibility::{Eligibility, eligibilities};
pub use health::{HealthTracker, LeaderObservation, ReplicationProgress};
pub use leave::{LeaveRefusal, check_leave};
pub use plan::{WaitReason, check_ready, next_change, target_masters_now};
pub use policy::MastersPolicy;
pub use release::ReleaseProgress;
pub use safe::{UnsafeChange, check_safe};
pub use votes::{CountedVoter, VoteCount};
