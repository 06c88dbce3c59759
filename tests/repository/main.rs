//! Checks of the repository itself: its layers, its rules of style, its words and its links.

#![allow(clippy::unwrap_used, reason = "a test")]

mod layers;
mod links;
mod one_build;
mod release;
mod tidy;
mod words;
