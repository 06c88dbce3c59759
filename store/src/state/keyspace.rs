//! The state of the store, and how commands change it.
//!
//! [`Keyspace::apply`] is pure and total: the same commands at the same indexes lead to the same state, outcomes and
//! events on every host. The time comes with the commands. A command is checked completely before it changes anything,
//! so a refused command has no effect. Limits bound what a command can cost other hosts.
//!
//! Everything that can be watched is in one ordered map, including the records. Leases, sessions, staged exports and
//! rate limits have their own tables. Snapshots contain all of these, but not the derived data, which can be computed
//! again.

mod authority;
pub mod command_context;
mod derived;
mod exports;
mod leases;
mod locks;
mod policy;
mod quota;
mod read;
mod registry;
mod sessions;
mod shares;
pub mod tables;
mod tokens;
mod write;

use std::cell::Cell;

use bytes::Bytes;

use mgmt_consensus::machine::ApplyError;
use mgmt_consensus::mutant::{self, Mutant};

use crate::command::{Command, CommandBody, DecodeError, Origin, StoreRequest, TxnOp};
use crate::model::event::KeyEvent;
use crate::model::limits::LEVEL_SHARES;
use crate::model::outcome::{CommandEffect, CommandError, CommandOutcome, Denied, PeerRole};
use crate::model::revision::Revision;
use crate::state::keyspace::command_context::{CommandContext, Keyspace};

pub(crate) use tables::{RateBucket, Session, StagedExports};

pub use shares::HostShare;
pub use tables::LeaseRecord;

impl Keyspace {
    /// Applies a command from the log.
    ///
    /// # Errors
    /// Stops the replica at a command of an unknown version, or at an index that was applied already.
    pub fn apply_bytes(&mut self, index: u64, command: &[u8], events: &mut Vec<KeyEvent>) -> Result<Bytes, ApplyError> {
        if index <= self.tables.revision.0 {
            let why = format!("revision {} was applied already", self.tables.revision);
            return Err(ApplyError { index, why });
        }
        let outcome = match Command::decode(command) {
            Ok(command) => self.apply(Revision(index), command, events),
            Err(DecodeError::Unknown(why)) => return Err(ApplyError { index, why }),
            Err(DecodeError::Refused(refusal)) => {
                self.tables.revision = Revision(index);
                CommandOutcome { revision: Revision(index), result: Err(refusal) }
            }
        };
        Ok(outcome.encode())
    }

    /// Applies a command. Revisions must rise.
    pub fn apply(&mut self, revision: Revision, command: Command, events: &mut Vec<KeyEvent>) -> CommandOutcome {
        let Command { origin, at_ms, request } = command;
        self.tables.revision = revision;
        let at_ms = if mutant::is(Mutant::ApplyReadsClock) { at_ms + defect_clock() } else { at_ms };
        self.tables.now_ms = self.tables.now_ms.max(at_ms);
        self.remove_expired();
        if let Some(idempotency_key) = request.idempotency_key {
            match self.repeated_outcome(&origin.host, idempotency_key) {
                Ok(None) => {}
                Ok(Some(outcome)) => return outcome,
                Err(refusal) => return CommandOutcome { revision, result: Err(refusal) },
            }
        }
        let level = self.feature_level();
        let result = self.check_sender(level, &origin, &request.body).and_then(|role| {
            let mut context = CommandContext {
                tables: &mut self.tables,
                derived: &mut self.derived,
                events,
                origin: &origin,
                role,
                level,
            };
            context.execute(request.body)
        });
        let outcome = CommandOutcome { revision, result };
        if let Some(idempotency_key) = request.idempotency_key {
            self.store_outcome(idempotency_key, &outcome);
        }
        outcome
    }

    /// The refusal that a leader can return without proposing the request. So senders without permission, or above
    /// their rate limit, do not fill the log. Returns `None` for a repeated command, because it may be in the log
    /// already.
    #[must_use]
    pub fn early_refusal(&self, origin: &Origin, at_ms: u64, request: &StoreRequest) -> Option<CommandError> {
        if request
            .idempotency_key
            .is_some_and(|idempotency_key| !matches!(self.repeated_outcome(&origin.host, idempotency_key), Ok(None)))
        {
            return None;
        }
        let role = match self.derived.role(origin) {
            Ok(role) => role,
            Err(refusal) => return Some(refusal),
        };
        if role < PeerRole::Admin && self.raises_role(&request.body) {
            return Some(CommandError::NotAllowed(Denied::Role));
        }
        let level = self.feature_level();
        let is_limited = is_rate_limited(level, role, &request.body);
        let rate_refusal =
            if is_limited { self.available_units(&origin.host, at_ms.max(self.tables.now_ms)).err() } else { None };
        rate_refusal.or_else(|| authority::check_role(level, role, origin, &request.body).err())
    }

    /// Whether it admits a member again with a higher role. Below [`LEVEL_SHARES`] only the leader can refuse that.
    fn raises_role(&self, body: &CommandBody) -> bool {
        let CommandBody::PeerAdmit { host, peer, .. } = body else { return false };
        self.derived.members.get(host).is_some_and(|(known, role)| *known == peer.peer && peer.role > *role)
    }

    /// Checks that the sender is a member and within its rate limit, and returns its role.
    fn check_sender(&mut self, level: u32, origin: &Origin, body: &CommandBody) -> Result<PeerRole, CommandError> {
        let role = self.derived.role(origin)?;
        if is_rate_limited(level, role, body) {
            self.take_command_units(&origin.host)?;
        }
        Ok(role)
    }
}

impl CommandContext<'_> {
    fn execute(&mut self, body: CommandBody) -> Result<CommandEffect, CommandError> {
        authority::check_role(self.level, self.role, self.origin, &body)?;
        match body {
            CommandBody::Put { key, value, lease } => self.put(key, value, lease),
            CommandBody::Delete { key } => self.delete(TxnOp::Delete { key }),
            CommandBody::DeletePrefix { prefix } => self.delete(TxnOp::DeletePrefix { prefix }),
            CommandBody::Txn(txn) => self.txn(txn),
            CommandBody::LeaseGrant { ttl_s } => self.lease_grant(ttl_s),
            CommandBody::LeaseRevoke { lease } => self.lease_revoke(lease),
            CommandBody::LeaseExpire { leases } => Ok(self.lease_expire(&leases)),
            CommandBody::Acquire { lock, lease, count, wait } => self.acquire(&lock, lease, count, wait),
            CommandBody::Release { lock, lease } => self.release(&lock, lease),
            CommandBody::ExportStage { generation, changes } => self.export_stage(generation, changes),
            CommandBody::ExportPublish { generation, base, staged, changes } => {
                self.export_publish(generation, base, staged, changes)
            }
            CommandBody::ExportForget { host } => self.export_forget(&host),
            CommandBody::PeerAdmit { host, peer, replace } => self.peer_admit(&host, peer, replace),
            CommandBody::PeerUpdate { host, addresses, zone, versions, key_hash } => {
                self.peer_update(&host, addresses, zone, versions, key_hash)
            }
            CommandBody::PeerAbsent { host, absence } => self.peer_absent(&host, absence),
            CommandBody::PeerRemove { host } => self.peer_remove(&host),
            CommandBody::PeerJoin { token, host, peer, proof } => self.peer_join(&token, &host, peer, &proof),
            CommandBody::TokenCreate { id, token } | CommandBody::TokenGrant { id, token } => {
                self.token_create(&id, token)
            }
            CommandBody::TokenConsume { id, host, used } => self.token_consume(&id, &host, used),
            CommandBody::TokenRevoke { id } => self.token_revoke(&id),
            CommandBody::IdealSize { masters } => self.ideal_size(masters),
            CommandBody::Allow { hosts, prefix } => self.allow(&hosts, &prefix),
            CommandBody::Disallow { hosts, prefix } => self.disallow(&hosts, &prefix),
            CommandBody::FeatureLevel { level } => self.feature_level(level),
            CommandBody::SessionOpen => self.session_open(),
            CommandBody::SessionClose { session } => self.session_close(session),
        }
    }

    fn revision(&self) -> Revision {
        self.tables.revision
    }
}

fn is_rate_limited(level: u32, role: PeerRole, body: &CommandBody) -> bool {
    level < LEVEL_SHARES && role < PeerRole::Admin && !authority::is_mesh_maintenance(body)
}

/// A clock that returns a different time to each reader, for [`Mutant::ApplyReadsClock`].
fn defect_clock() -> u64 {
    thread_local! {
        static READ: Cell<u64> = const { Cell::new(0) };
    }
    READ.replace(READ.get() + 1)
}
