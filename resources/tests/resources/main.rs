//! Tests of kinds that run in child processes. The other tests of a kind are beside its code.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod killed_repairs;
