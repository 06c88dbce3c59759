//! An operator's work on many hosts: logins, runs over SSH, enrolment and deploys.
//!
//! It never prints. Results and questions go to the [`console::Console`] of the caller.

pub mod actions;
pub mod advice;
pub mod caller;
pub mod console;
pub mod deploy;
pub mod enroll;
pub mod login;
pub mod options;
mod parallel;
pub mod patterns;
pub mod plan_text;
pub mod prune_dialog;
pub mod reach;
pub mod ssh;
