//! The commands of an operator who works on one host. They use its state directory, so they need no running agent.

pub(super) mod accept;
pub(super) mod dialog;
pub(super) mod edit;
pub(super) mod local;
pub(super) mod logs;
pub(super) mod pause;
pub(super) mod undo;
