//! The history of a host: JSON lines in `history/`, each with a hash that covers all earlier ones.

pub mod entry;
pub mod files;
#[cfg(test)]
mod tests;
pub mod verify;
pub mod writer;
