//! The files of a version: their list, their store on the disk of a host, and how they are read from a folder.

pub mod blobs;
pub mod bundle;
pub mod folder;
mod private_keys;
