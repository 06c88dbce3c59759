//! Tests of the schedule by scripts, and of the runner with real threads.

mod runner;
mod schedule;
