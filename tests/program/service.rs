//! The service and the commands of its operator, with the real program and without root.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test")]

mod agent;
mod crashes;
mod helpers;
mod monitoring;
mod pauses;
#[path = "../plans/random.rs"]
mod random;
mod records;
mod removals;
#[path = "../authoring/site.rs"]
mod site;
#[path = "../support/mod.rs"]
mod support;
