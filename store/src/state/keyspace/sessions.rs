//! Sessions. Each keeps the outcome of its last command, so that a repeated command is not applied again.

use mgmt_consensus::mutant::{self, Mutant};

use crate::command::IdempotencyKey;
use crate::model::host::HostName;
use crate::model::limits::{LEVEL_ATTACHED, SESSIONS_MAX, SESSIONS_PER_HOST_MAX, SESSIONS_PER_HOST_MIN};
use crate::model::outcome::{Clash, CommandEffect, CommandError, CommandOutcome, Denied, Missing, Quota};
use crate::state::keyspace::command_context::{CommandContext, Keyspace};
use crate::state::keyspace::tables::Session;

impl Keyspace {
    /// The outcome of a command that was sent before; `None` if the command is new.
    pub(super) fn repeated_outcome(
        &self,
        host: &HostName,
        key: IdempotencyKey,
    ) -> Result<Option<CommandOutcome>, CommandError> {
        let session = self.tables.sessions.get(&key.session).ok_or(CommandError::NotFound(Missing::Session))?;
        if session.host != *host {
            return Err(CommandError::NotAllowed(Denied::Owner));
        }
        match &session.last {
            Some((sequence, outcome)) if *sequence == key.sequence => {
                let apply_again = mutant::is(Mutant::RetryAppliedTwice);
                Ok((!apply_again).then(|| outcome.clone()))
            }
            Some((sequence, _)) if *sequence > key.sequence => Err(CommandError::Conflict(Clash::Sequence)),
            _ => Ok(None),
        }
    }

    pub(super) fn store_outcome(&mut self, key: IdempotencyKey, outcome: &CommandOutcome) {
        let used_ms = self.tables.now_ms;
        if let Some(session) = self.tables.sessions.get_mut(&key.session) {
            (session.used_ms, session.last) = (used_ms, Some((key.sequence, outcome.clone())));
        }
    }
}

impl CommandContext<'_> {
    pub(super) fn session_open(&mut self) -> Result<CommandEffect, CommandError> {
        let host = &self.origin.host;
        let host_sessions = self.derived.usage.get(host).map_or(0, |usage| usage.sessions);
        if host_sessions >= SESSIONS_PER_HOST_MAX {
            // A host that has crashed several times has left them behind. A refusal would lock it out until they
            // expire.
            self.close_oldest();
        } else if self.tables.sessions.len() >= SESSIONS_MAX {
            if self.tables.feature_level() < LEVEL_ATTACHED {
                return Err(CommandError::QuotaExceeded(Quota::Sessions));
            }
            // Thousands of hosts fill the table by one restart.
            if host_sessions >= SESSIONS_PER_HOST_MIN {
                self.close_oldest();
            }
        }
        let session = self.revision().0;
        let record = Session { host: host.clone(), used_ms: self.tables.now_ms, last: None };
        self.tables.sessions.insert(session, record);
        self.derived.update_usage(host, |usage| usage.sessions += 1);
        Ok(CommandEffect::Session { session })
    }

    /// Closes the least recently used session of the sender's host.
    fn close_oldest(&mut self) {
        let host = &self.origin.host;
        let host_sessions = self.tables.sessions.iter().filter(|(_, session)| session.host == *host);
        if let Some(oldest) = host_sessions.min_by_key(|(id, session)| (session.used_ms, **id)).map(|(id, _)| *id) {
            self.tables.sessions.remove(&oldest);
            self.derived.update_usage(host, |usage| usage.sessions -= 1);
        }
    }

    pub(super) fn session_close(&mut self, session: u64) -> Result<CommandEffect, CommandError> {
        let open_session = self.tables.sessions.get(&session).ok_or(CommandError::NotFound(Missing::Session))?;
        self.check_owner(open_session.host.as_str())?;
        if let Some(closed) = self.tables.sessions.remove(&session) {
            self.derived.update_usage(&closed.host, |usage| usage.sessions -= 1);
        }
        Ok(CommandEffect::Applied)
    }
}
