//! Runs a Lock call in its own task, which outlives a cancelled request in order to remove the call's key. The user's
//! quota bounds these tasks, and they end with the member or the listener.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, maybe_done};
use tokio::sync::oneshot;

use crate::access::Caller;
use crate::messages::{LockRequest, LockResponse};
use crate::server::member::ServingMember;
use crate::server::users::User;
use crate::status::Status;

/// An error waits this long for the removal of the key, because a stopping listener exits after its last response.
const WITHDRAWAL_WAIT: Duration = Duration::from_millis(300);

/// Waits for a lock, or until `end`. Dropping the future cancels the call.
pub(super) async fn lock(
    member: ServingMember,
    user: &User,
    request: LockRequest,
    end: BoxFuture<'static, Status>,
) -> Result<LockResponse, Status> {
    let (permit, caller) = (user.admit_lock_call()?, Arc::clone(&user.caller));
    let (reply, response) = oneshot::channel();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = member.wait_for_end() => {}
            () = run(&member, &caller, request, end, reply) => {}
        }
        drop(permit);
    });
    response.await.unwrap_or(Err(Status::STOPPED))
}

async fn run(
    ServingMember { service, .. }: &ServingMember,
    caller: &Caller,
    request: LockRequest,
    end: BoxFuture<'static, Status>,
    mut reply: oneshot::Sender<Result<LockResponse, Status>>,
) {
    let ticket = match service.enqueue_lock(caller, request).await {
        Ok(ticket) => ticket,
        Err(status) => return drop(reply.send(Err(status))),
    };
    let result = tokio::select! {
        biased;
        () = reply.closed() => Err(Status::STOPPED),
        status = end => Err(status),
        result = service.wait_for_lock(&ticket) => result,
    };
    let mut withdrawal = pin!(maybe_done(async {
        if let Err(status) = service.withdraw_lock(caller, &ticket).await {
            caller.log_refusal(&status.because("the key of a cancelled Lock call stays until its lease ends"));
        }
    }));
    let has_failed = result.is_err();
    if has_failed {
        let _done_or_late = tokio::time::timeout(WITHDRAWAL_WAIT, withdrawal.as_mut()).await;
    }
    if reply.send(result).is_err() || has_failed {
        withdrawal.await;
    }
}
