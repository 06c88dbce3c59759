//! The service and the commands of its operator, with the real program and without root.
mod agent;
mod crashes;
mod helpers;
mod monitoring;
mod pauses;
mod records;
mod removals;
