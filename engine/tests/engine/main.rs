//! Tests of the schedule by scripts, and of the runner with real threads.

mod random;
mod runner;
mod schedule;
mod signals;
