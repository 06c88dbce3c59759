//! The service and the commands of its operator, with the real program and without root.
mod agent;
mod clones;
mod crashes;
mod edited_files;
mod failed_repairs;
mod git_directories;
mod handover;
pub(crate) mod helpers;
mod in_force;
mod membership;
mod monitoring;
mod own_graph;
mod pauses;
mod records;
mod removals;
mod swapped_sites;
mod whole_input;
mod yield_to;
