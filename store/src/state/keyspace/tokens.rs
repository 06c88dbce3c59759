//! Tokens. A host that has the secret half may join, within the limits that are stored here with the public half.

use crate::command::{StoredRecord, admission_statement};
use crate::model::host::HostName;
use crate::model::key::Key;
use crate::model::limits::{TOKEN_AGE_MS_MAX, TOKENS_MAX};
use crate::model::outcome::{Clash, CommandEffect, CommandError, Denied, Missing, Quota};
use crate::model::record::{PeerRecord, TokenRecord};
use crate::state::keyspace::command_context::CommandContext;

impl CommandContext<'_> {
    pub(super) fn token_create(&mut self, id: &str, token: TokenRecord) -> Result<CommandEffect, CommandError> {
        let key = Key::token(id).map_err(|_| CommandError::Malformed)?;
        let now_ms = self.tables.now_ms;
        let is_valid = token.expires_ms > now_ms && token.expires_ms - now_ms <= TOKEN_AGE_MS_MAX;
        if !is_valid || token.uses == Some(0) {
            return Err(CommandError::Malformed);
        }
        if self.tables.keys.get(key.as_str()).is_some() {
            return Err(CommandError::Conflict(Clash::TokenTaken));
        }
        let tokens: Vec<Key> = self.keys_with_prefix(Key::TOKENS).cloned().collect();
        let expired: Vec<&Key> =
            tokens.iter().filter(|key| self.token(key).is_none_or(|token| token.expires_ms <= now_ms)).collect();
        if tokens.len() - expired.len() >= TOKENS_MAX {
            return Err(CommandError::QuotaExceeded(Quota::Tokens));
        }
        // Expired tokens are kept for users to see, until a new token is created.
        for key in expired {
            self.delete_key(key.as_str());
            self.delete_key(&labels_key(key.mesh_parts().1));
        }
        self.write_record(key, &TokenRecord { used: 0, ..token });
        Ok(CommandEffect::Applied)
    }

    pub(super) fn token_consume(
        &mut self,
        id: &str,
        host: &HostName,
        used: u32,
    ) -> Result<CommandEffect, CommandError> {
        let (key, token) = self.after_use(id, host, Some(used))?;
        self.write_record(key, &token);
        Ok(CommandEffect::TokenUsed { role: token.role, replace: token.replace })
    }

    pub(super) fn peer_join(
        &mut self,
        id: &str,
        host: &HostName,
        peer: PeerRecord,
        proof: &[u8; 64],
    ) -> Result<CommandEffect, CommandError> {
        let (key, token) = self.after_use(id, host, None)?;
        if !mgmt_consensus::pki::verify(&token.public_key, &admission_statement(host, peer.peer, &peer.key_hash), proof)
        {
            return Err(CommandError::NotAllowed(Denied::Role));
        }
        // Peer ids are public. Only the same key shows that this is the member itself.
        if !token.replace && self.tables.peer(host).is_some_and(|known| known.key_hash != peer.key_hash) {
            return Err(CommandError::Conflict(Clash::HostTaken));
        }
        let is_new_peer = self.tables.peer(host).is_none_or(|known| known.peer != peer.peer);
        self.peer_admit(host, PeerRecord { role: token.role, ..peer }, token.replace)?;
        self.write_record(key, &token);
        match self.tables.keys.get(labels_key(id).as_str()).map(|entry| entry.value.clone()) {
            Some(labels) => _ = self.write_key(Key::labels_of(host), labels, None),
            None if is_new_peer => _ = self.delete_key(Key::labels_of(host).as_str()),
            None => {}
        }
        Ok(CommandEffect::TokenUsed { role: token.role, replace: token.replace })
    }

    /// The record of a token after this host has used it. `used` is the number of earlier uses that the sender expects.
    fn after_use(&self, id: &str, host: &HostName, used: Option<u32>) -> Result<(Key, TokenRecord), CommandError> {
        let key = Key::token(id).map_err(|_| CommandError::Malformed)?;
        let mut token = self.token(&key).ok_or(CommandError::NotFound(Missing::Token))?;
        let clash = if self.tables.now_ms >= token.expires_ms {
            Some(Clash::TokenExpired)
        } else if token.host.as_ref().is_some_and(|allowed_host| allowed_host != host) {
            Some(Clash::TokenHost)
        } else if used.is_some_and(|used| used != token.used) || token.uses.is_some_and(|uses| token.used >= uses) {
            Some(Clash::TokenUsed)
        } else {
            None
        };
        if let Some(clash) = clash {
            return Err(CommandError::Conflict(clash));
        }
        token.used = token.used.saturating_add(1);
        Ok((key, token))
    }

    pub(super) fn token_revoke(&mut self, id: &str) -> Result<CommandEffect, CommandError> {
        let key = Key::token(id).map_err(|_| CommandError::Malformed)?;
        if self.delete_key(key.as_str()) {
            self.delete_key(&labels_key(id));
            Ok(CommandEffect::Applied)
        } else {
            Err(CommandError::NotFound(Missing::Token))
        }
    }

    fn token(&self, key: &Key) -> Option<TokenRecord> {
        let entry = self.tables.keys.get(key.as_str())?;
        Some(
            TokenRecord::decode(&entry.value)
                .expect("records are written by this crate and checked when they are restored"),
        )
    }
}

fn labels_key(id: &str) -> String {
    format!("{}{id}", Key::TOKEN_LABELS)
}
