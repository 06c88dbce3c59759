//! Requests that hold, list and break locks.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::sync::watch as latest;

use mgmt_base::control::ControlConnection;
use mgmt_base::control::keys::{ListedClaim, ListedLock, LockBroken, LockLine, LockList, ReadPosition};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_host::shell::quoted_if_needed;
use mgmt_store::client::{LeaseState, LockError, ReadConsistency};
use mgmt_store::model::key::InvalidKey;
use mgmt_store::model::outcome::{Clash, Missing};
use mgmt_store::model::record::{LockClaim, LockRecord};
use mgmt_store::{CommandError, Key, Keyspace, Space, StoreCallError};

use crate::control::api::errors::{self, ADMIN_TIMEOUT};
use crate::control::api::keys::request_caller;
use crate::control::api::members::state_age_ms;
use crate::control::lease::lease_deadlines;
use crate::control::lock_name::{LockName, stored_name};
use crate::control::locked_commands::LockedCommands;
use crate::control::turns::RebootTurn;
use crate::node::Node;
use crate::state::Mesh;

const OTHER_COUNT: LockError = LockError::Call(StoreCallError::Refused(CommandError::Conflict(Clash::LockCount)));
/// How long a lock is kept after its keeper has died. In this time, `mgmt lock` kills what is left of the command.
const ORPHAN_DELAY: Duration = Duration::from_secs(1);
/// How long a holder gets to stop its work when its lock is broken: the grace period, and some time to report.
const BREAK_TIMEOUT: Duration = Duration::from_secs(15);

/// Holds a lock until the client has finished, and sends it each new state of the lease.
pub(super) async fn hold(
    node: &Node,
    commands: &LockedCommands,
    (name, count): (&str, u32),
    ttl_s: u32,
    wait: Duration,
    mut connection: ControlConnection,
) -> io::Result<()> {
    let wanted = LockName::parse(name);
    let count = wanted.count.unwrap_or(count);
    let mut lock =
        match node.client.lock_all(&[(wanted.name.to_owned(), count)], ttl_s, wait, connection.disconnected()).await {
            Ok(lock) => lock,
            Err(LockError::Withdrawn) => return Ok(()),
            Err(error) => return connection.reply(Err(lock_failure(node, wanted, count, error))).await,
        };
    // It counts until the release, or the lock would outlast a handover by its lease.
    let command = commands.admit(wanted.name);
    let fence = lock.fence().0;
    let line = |state: LeaseState| {
        let deadlines = lease_deadlines(state);
        let lost = state.lost.map(|lost| lost.to_string());
        LockLine { fence, deadlines_ms: Some((deadlines.stop_ms, deadlines.kill_ms)), lost, has_all_spellings: true }
    };
    // A client that is suspended reads nothing. That must not delay the renewals.
    let (sender, mut lines) = latest::channel(line(lock.state()));
    lines.mark_changed();
    let serve = async {
        let has_finished = loop {
            tokio::select! {
                biased;
                has_finished = connection.finished() => break has_finished,
                Ok(()) = lines.changed() => {}
            }
            let line = to_json(&*lines.borrow_and_update());
            if connection.reply(Ok(line)).await.is_err() {
                break false;
            }
        };
        if !has_finished {
            tokio::time::sleep(ORPHAN_DELAY).await;
        }
    };
    if command.is_some() {
        lock.hold_during(serve, |state| _ = sender.send_replace(line(state))).await;
    } else {
        drop(serve);
    }
    if let Err(error) = lock.release().await {
        tracing::info!("cannot release the lock {}; its lease will expire: {error}", Escaped(name));
    }
    match command {
        // The end of the connection tells the client that the lock is free.
        Some(_) => Ok(()),
        None => connection.reply(Err(Failure::new(Exit::TryAgain, "the agent is restarting: use --wait"))).await,
    }
}

fn lock_failure(node: &Node, lock: LockName<'_>, count: u32, error: LockError) -> Failure {
    let record = Key::lock(lock.name).ok().and_then(|key| node.store.read(|keyspace| keyspace.lock(&key)));
    let name = Escaped(lock.name);
    match (error, record.filter(|record| record.count != count)) {
        (LockError::Name(InvalidKey::InvalidForm(_)), _) => Failure::new(Exit::Usage, "a lock needs a name"),
        (LockError::Name(error), _) => Failure::new(Exit::Usage, error),
        // The holder with the other count may have left, or may not have reached this host's state yet.
        (LockError::Held, _) | (OTHER_COUNT, None) => {
            let holders = hosts(&node.store.read(|keyspace| lock.holders(keyspace))).join(", ");
            let holders = if holders.is_empty() { holders } else { format!(" on {holders}") };
            Failure::new(Exit::TryAgain, format!("the lock '{name}' is in use{holders}: see `mgmt locks`"))
        }
        (OTHER_COUNT, Some(record)) => {
            let count = record.count;
            Failure::new(Exit::Failed, format!("the lock '{name}' is held with --count {count}: use the same count"))
        }
        (LockError::LeaseEnded | LockError::Withdrawn | LockError::Call(StoreCallError::Stopped), _) => {
            Failure::new(Exit::TryAgain, error)
        }
        (LockError::Call(error), _) => errors::store_failure(error, request_caller(node, None)),
    }
}

fn hosts(claims: &[LockClaim]) -> Vec<String> {
    claims.iter().map(|claim| claim.host.to_string()).collect()
}

/// The locks in the local state.
pub(super) fn list(mesh: &Mesh) -> LockList {
    let age_ms = mesh.node().as_deref().and_then(state_age_ms);
    mesh.store().read(|keyspace| {
        let listed = |claim: LockClaim| ListedClaim {
            host: claim.host.to_string(),
            ttl_s: keyspace.lease(claim.lease).map_or(0, |lease| lease.ttl_s),
            fence: Some(claim.fence.0).filter(|fence| *fence > 0),
        };
        let mut records = BTreeMap::<_, LockRecord>::new();
        for (key, _) in keyspace.prefix(Space::Locks.prefix()) {
            let Some(LockRecord { count, waiters, .. }) = keyspace.lock(key) else { continue };
            let lock = LockName::parse(stored_name(key));
            let record = records.entry(lock.name).or_insert_with(|| LockRecord {
                count,
                holders: lock.holders(keyspace),
                waiters: Vec::new(),
            });
            record.waiters.extend(waiters);
        }
        let locks = records.into_iter().map(|(name, LockRecord { count, holders, waiters })| {
            let [holders, waiters] = [holders, waiters].map(|claims| claims.into_iter().map(listed).collect());
            ListedLock { name: name.to_owned(), count, holders, waiters }
        });
        let mut locks: Vec<_> = locks.collect();
        for RebootTurn { name, host, count, taken_at, .. } in RebootTurn::all(keyspace) {
            let claim = ListedClaim { host, ttl_s: 0, fence: Some(taken_at.0) };
            match locks.iter_mut().find(|lock| lock.name == name) {
                Some(lock) => lock.holders.push(claim),
                None => locks.push(ListedLock { name, count, holders: vec![claim], waiters: Vec::new() }),
            }
        }
        LockList { position: ReadPosition { revision: keyspace.revision().0, age_ms }, locks }
    })
}

/// Ends turns to reboot. Their holders cannot be asked, so it needs `force`.
async fn end_turns(node: &Node, turns: &[RebootTurn], force: bool) -> Result<(), Failure> {
    for RebootTurn { key, name, host, .. } in turns {
        if !force {
            let remedy = format!("mgmt locks --break {} --holder {host} --force", quoted_if_needed(name));
            let message =
                format!("{host} is not ready after its reboot. To let the next host reboot anyway: `{remedy}`");
            return Err(Failure::new(Exit::TryAgain, message));
        }
        let deleted = node.client.delete(key.clone(), ADMIN_TIMEOUT).await;
        deleted.map_err(|error| errors::store_failure(error, request_caller(node, None)))?;
    }
    Ok(())
}

/// Asks the holders of a lock to stop, and waits until they have released it. With `force`, ends their leases instead.
pub(super) async fn break_lock(
    node: &Node,
    name: &str,
    holder: Option<&str>,
    force: bool,
) -> Result<LockBroken, Failure> {
    let failure = |error| errors::store_failure(error, request_caller(node, None));
    let lock = LockName::parse(name);
    Key::lock(lock.name).map_err(|error| Failure::new(Exit::Usage, LockError::Name(error)))?;
    let holders =
        node.client.read(ReadConsistency::Linearizable(ADMIN_TIMEOUT), |keyspace| lock.holders(keyspace)).await;
    let mut claims = holders.map_err(failure)?.value;
    let is_meant = |host: &str| holder.is_none_or(|holder| host.eq_ignore_ascii_case(holder));
    claims.retain(|claim| is_meant(claim.host.as_str()));
    let mut turns: Vec<_> = node.store.read(|keyspace| RebootTurn::all(keyspace).collect());
    turns.retain(|turn| turn.name == lock.name && is_meant(&turn.host));
    end_turns(node, &turns, force).await?;
    if claims.is_empty() && turns.is_empty() {
        let by = holder.map(|holder| format!(" by {}", Escaped(holder))).unwrap_or_default();
        return Err(Failure::new(
            Exit::Failed,
            format!("the lock '{}' is not held{by}: see `mgmt locks`", Escaped(name)),
        ));
    }
    for claim in &claims {
        let result = match force {
            true => node.client.revoke(claim.lease, ADMIN_TIMEOUT).await,
            false => node.client.ask_to_release(claim, ADMIN_TIMEOUT).await,
        };
        match result {
            Ok(_) | Err(StoreCallError::Refused(CommandError::NotFound(Missing::Lease))) => {}
            Err(error) => return Err(failure(error)),
        }
    }
    let remaining = |keyspace: &Keyspace| -> Vec<LockClaim> {
        claims.iter().filter(|claim| keyspace.lease(claim.lease).is_some()).cloned().collect()
    };
    let released = async {
        let mut revision = node.store.revision();
        while !node.store.read(remaining).is_empty() {
            revision = node.store.changed_since(revision).await;
        }
    };
    if tokio::time::timeout(BREAK_TIMEOUT, released).await.is_err() {
        let (silent, name) = (hosts(&node.store.read(remaining)).join(", "), quoted_if_needed(name));
        let remedy = format!(
            "If you are sure that the holder's command is not running, use `mgmt locks --break {name} --force`"
        );
        let message = format!("{silent} has not released the lock, which stays held until its lease expires. {remedy}");
        return Err(Failure::new(Exit::TryAgain, message));
    }
    Ok(LockBroken { hosts: hosts(&claims).into_iter().chain(turns.into_iter().map(|turn| turn.host)).collect() })
}
