//! Removes what mgmt created and the graph no longer declares, unless it is data or in use. Reports the rest.
//!
//! The ledger records the things that graphs have described. `decide` compares it with a new graph, and `removals` adds
//! ordinary resources to that graph. Runs and plans share both. Must not know any kind, nor print.

mod access_review;
mod advice;
mod answer;
mod creation_probe;
mod decide;
mod described;
mod host_view;
mod ledger;
mod ledger_file;
mod probes;
mod pruner;
mod removals;
mod report;
mod requests;
mod secrets;
mod site_folder;
mod update;

pub use access_review::{AccessChanges, AccessEffects, AccessReview};
pub use answer::PruneAnswer;
pub use decide::{Occasion, Operator, Runner};
pub use described::{PruneInput, PruneOptions};
pub use host_view::references::refers_to;
pub use ledger::GraphNumber;
pub use ledger_file::LedgerFile;
pub(crate) use pruner::Pruner;
pub use pruner::plan;
pub use report::{RemnantList, RemnantRecord, RemnantState};
pub use requests::{PruneProgress, PruneRequest, PruneStep};
pub(crate) use site_folder::QUIET_SITE_NOTE;
