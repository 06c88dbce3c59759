//! Executes the steps of [`crate::change`] in the agent. [`host`] has those that all changes share, and the other
//! modules execute `mgmt apply --agent` and `--ssh`.

mod begin;
mod health;
pub(super) mod host;
mod local;
pub(super) mod sent;

use std::sync::Arc;

use tokio::sync::mpsc;

use super::control_handler::AgentControlHandler;
use crate::handover::applies::ApplyRequest;
use local::LocalChange;

/// Executes one apply after another, until it is dropped.
pub(super) async fn run_applies(control: Arc<AgentControlHandler>) {
    let Some(mut orders) = control.applies.order_queue.lock().take() else { return };
    let mut open = LocalChange::resume(&control);
    loop {
        let superseding = match open.take() {
            Some(change) => follow(change, &mut orders).await,
            None => None,
        };
        let request = match superseding {
            Some(request) => Some(request),
            None => orders.recv().await,
        };
        let Some((order, reply)) = request else { return };
        let result = Box::pin(begin::begin(&control, order)).await;
        // The apply continues without its command.
        drop(reply.send(result.as_ref().map(LocalChange::serial).map_err(Clone::clone)));
        open = result.ok();
    }
}

/// Runs a change to its end, or until the returned order supersedes it. Only a change without rollback gives way.
async fn follow(mut change: LocalChange, orders: &mut mpsc::Receiver<ApplyRequest>) -> Option<ApplyRequest> {
    let gives_way = !change.can_roll_back();
    let superseding = tokio::select! {
        () = Box::pin(change.run()) => None,
        Some(request) = orders.recv(), if gives_way => Some(request),
    };
    change.end();
    superseding
}
