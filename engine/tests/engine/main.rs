//! Tests of the schedule by scripts, and of the runner with real threads.

mod gates;
mod random;
mod runner;
mod schedule;
mod signals;
mod upcoming_packages;
