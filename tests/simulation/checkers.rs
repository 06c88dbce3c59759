//! Runs the tests of the simulation's checks and plans. The checks must reject falsified histories and accept correct
//! ones. The simulation takes arguments, so it has no test harness of its own.

#![allow(clippy::unwrap_used, reason = "a test")]
#![allow(dead_code, reason = "the simulation uses the rest")]

mod checks;
mod plan;
