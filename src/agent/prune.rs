//! What leaves the graph leaves the host, or is named.
//!
//! The ledger records the things that graphs have described. `decide` compares it with a new graph, and `removals` adds
//! ordinary resources to that graph. Runs and plans share both. Must not know any kind, nor print.

mod answer;
mod decide;
mod described;
mod host_view;
mod ledger;
mod ledger_file;
mod pruner;
mod removals;
mod report;
mod requests;
mod secrets;
mod update;
mod witness;

pub use answer::PruneAnswer;
pub use decide::{Occasion, Operator, Runner};
pub use described::{PruneInput, PruneOptions};
pub use ledger::GraphNumber;
pub use ledger_file::LedgerFile;
pub(crate) use pruner::Pruner;
pub use pruner::plan;
pub use report::{RemnantList, RemnantRecord, RemnantStanding};
pub use requests::{PruneProgress, PruneRequest, PruneStep};
