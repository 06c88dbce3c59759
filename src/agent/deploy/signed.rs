//! The texts that operators sign: lists of keys, manifests and signed commands. Nothing here reads a clock, a disk or
//! the store.

pub mod command;
pub mod keys;
pub mod manifest;
pub mod rollback_mark;
pub mod text;
pub mod trust;
