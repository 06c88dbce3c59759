//! Checks of the repository itself: its rules of style, its links and its CI scripts.

#![allow(clippy::unwrap_used, reason = "a test")]

mod libraries;
mod links;
mod one_build;
mod release;
mod tidy;
