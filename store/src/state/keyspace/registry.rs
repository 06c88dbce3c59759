//! The registry: the peers of the mesh, by the names of their hosts.

use std::sync::Arc;

use crate::command::{StoredRecord, admission_statement};
use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::limits::{
    ADDRESS_BYTES_MAX, ADDRESSES_MAX, LEVEL_ANNOUNCEMENTS, LEVEL_SCALE, PEERS_MAX, TOKEN_AGE_MS_MAX, TOKENS_MAX,
    ZONE_PARTS_MAX,
};
use crate::model::outcome::{Clash, CommandEffect, CommandError, Denied, Missing, PeerRole, Quota};
use crate::model::record::{FeatureLevels, PeerAbsence, PeerRecord, TokenRecord};
use crate::state::deletions::Deletions;
use crate::state::keyspace::CommandContext;

impl CommandContext<'_> {
    pub(super) fn peer_admit(
        &mut self,
        host: &HostName,
        mut peer: PeerRecord,
        replace: bool,
    ) -> Result<CommandEffect, CommandError> {
        self.check_peer_report(&peer.addresses, &peer.zone, peer.versions)?;
        if self.derived.peers.get(&peer.peer).is_some_and(|other| other != host) {
            return Err(CommandError::Conflict(Clash::PeerTaken));
        }
        match self.derived.members.get(host) {
            None if self.derived.members.len() >= PEERS_MAX => return Err(CommandError::QuotaExceeded(Quota::Peers)),
            // The founder must be an admin: the mesh needs a host that can administer it.
            None if self.derived.members.is_empty() && self.role.min(peer.role) < PeerRole::Admin => {
                return Err(CommandError::NotAllowed(Denied::Role));
            }
            Some((registered, _)) if *registered != peer.peer && !replace => {
                return Err(CommandError::Conflict(Clash::HostTaken));
            }
            Some(_) if peer.role < PeerRole::Admin => self.check_other_admin(host)?,
            _ => {}
        }
        peer.admitted = self.revision();
        self.derived.set_member(host.clone(), peer.peer, peer.role);
        self.peer_absent(host, None)?;
        self.write_record(Key::peer(host), &peer);
        Ok(CommandEffect::Applied)
    }

    pub(super) fn peer_update(
        &mut self,
        host: &HostName,
        addresses: Vec<Arc<str>>,
        zone: Vec<Arc<str>>,
        versions: FeatureLevels,
        key_hash: [u8; 32],
    ) -> Result<CommandEffect, CommandError> {
        self.check_peer_report(&addresses, &zone, versions)?;
        let previous = self.tables.peer(host).ok_or(CommandError::NotFound(Missing::Peer))?;
        let peer = PeerRecord { addresses, zone, versions, key_hash, ..previous.clone() };
        if peer == previous {
            return Ok(CommandEffect::Unchanged);
        }
        self.write_record(Key::peer(host), &peer);
        Ok(CommandEffect::Applied)
    }

    pub(super) fn peer_remove(&mut self, host: &HostName) -> Result<CommandEffect, CommandError> {
        if !self.derived.members.contains_key(host) {
            return Err(CommandError::NotFound(Missing::Peer));
        }
        self.check_other_admin(host)?;
        self.peer_absent(host, None)?;
        self.derived.remove_member(host);
        self.delete_key(Key::peer(host).as_bytes());
        let is_own = |key: &&Key| key.deploy_host().is_some_and(|(_, _, owner)| owner == host.as_str());
        let of_deploys: Vec<_> = self.keys_with_prefix(Space::Deploys.prefix()).filter(is_own).cloned().collect();
        for key in of_deploys.iter().chain([&Key::labels_of(host)]) {
            self.delete_key(key.as_bytes());
        }
        let list = Key::announcements_of(host);
        if self.level >= LEVEL_ANNOUNCEMENTS
            && let Some(maps) = self.tables.keys.get(list.as_bytes()).map(|entry| entry.value.clone())
        {
            for map in String::from_utf8_lossy(&maps).lines() {
                self.delete_key(format!("m/{map}/{host}").as_bytes());
            }
            self.delete_key(list.as_bytes());
        }
        Ok(CommandEffect::Applied)
    }

    pub(super) fn peer_absent(
        &mut self,
        host: &HostName,
        absence: Option<PeerAbsence>,
    ) -> Result<CommandEffect, CommandError> {
        match absence {
            _ if !self.derived.members.contains_key(host) => return Err(CommandError::NotFound(Missing::Peer)),
            _ if self.tables.absence(host) == absence => return Ok(CommandEffect::Unchanged),
            Some(absence) => self.write_record(Key::absence(host), &absence),
            None => _ = self.delete_key(Key::absence(host).as_bytes()),
        }
        Ok(CommandEffect::Applied)
    }

    /// Raises the feature level. It must not fall, and every peer that is not away must support the new one.
    pub(super) fn feature_level(&mut self, level: u32) -> Result<CommandEffect, CommandError> {
        let current = self.tables.feature_level();
        if level == current {
            return Ok(CommandEffect::Unchanged);
        }
        let supports = |host| {
            self.tables.absence(host).is_some_and(|absence| absence.is_away)
                || self.tables.peer(host).is_some_and(|peer| peer.versions.includes(level))
        };
        if level < current || !self.derived.members.keys().all(supports) {
            return Err(CommandError::Conflict(Clash::FeatureLevel));
        }
        self.write_record(Key::feature_level(), &level);
        if level >= LEVEL_SCALE {
            let revision = self.revision();
            self.tables.deletions.get_or_insert_with(|| Deletions::since(revision));
        }
        Ok(CommandEffect::Applied)
    }

    /// Checks the size of what a peer reports about itself, and that the peer supports the present feature level.
    fn check_peer_report(
        &self,
        addresses: &[Arc<str>],
        zone: &[Arc<str>],
        versions: FeatureLevels,
    ) -> Result<(), CommandError> {
        let is_valid = |text: &Arc<str>| {
            (1..=ADDRESS_BYTES_MAX).contains(&text.len()) && !text.chars().any(|c| c.is_control() || c == '/')
        };
        let is_short = addresses.len() <= ADDRESSES_MAX && zone.len() <= ZONE_PARTS_MAX;
        if !is_short || !addresses.iter().chain(zone).all(is_valid) || versions.min > versions.max {
            return Err(CommandError::Malformed);
        }
        if !versions.includes(self.tables.feature_level()) {
            return Err(CommandError::Conflict(Clash::FeatureLevel));
        }
        Ok(())
    }

    /// Checks that another host is an admin.
    fn check_other_admin(&self, host: &HostName) -> Result<(), CommandError> {
        let mut others = self.derived.members.iter().filter(|(other, _)| *other != host);
        if others.any(|(_, (_, role))| *role == PeerRole::Admin) {
            Ok(())
        } else {
            Err(CommandError::Conflict(Clash::LastAdmin))
        }
    }
}

/// Tokens. A host that has the secret half may join, within the limits that are stored here with the public half.
impl CommandContext<'_> {
    pub(super) fn token_create(&mut self, id: &str, token: TokenRecord) -> Result<CommandEffect, CommandError> {
        let key = Key::token(id).map_err(|_| CommandError::Malformed)?;
        let now_ms = self.tables.now_ms;
        let is_valid = token.expires_ms > now_ms && token.expires_ms - now_ms <= TOKEN_AGE_MS_MAX;
        if !is_valid || token.uses == Some(0) {
            return Err(CommandError::Malformed);
        }
        if self.tables.keys.get(key.as_bytes()).is_some() {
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
            self.delete_key(key.as_bytes());
            self.delete_key(labels_key(key.mesh_parts().1).as_bytes());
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
        match self.tables.keys.get(labels_key(id).as_bytes()).map(|entry| entry.value.clone()) {
            Some(labels) => _ = self.write_key(Key::labels_of(host), labels, None),
            None if is_new_peer => _ = self.delete_key(Key::labels_of(host).as_bytes()),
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
        if self.delete_key(key.as_bytes()) {
            self.delete_key(labels_key(id).as_bytes());
            Ok(CommandEffect::Applied)
        } else {
            Err(CommandError::NotFound(Missing::Token))
        }
    }

    fn token(&self, key: &Key) -> Option<TokenRecord> {
        let entry = self.tables.keys.get(key.as_bytes())?;
        Some(
            TokenRecord::decode(&entry.value)
                .expect("records are written by this crate and checked when they are restored"),
        )
    }
}

fn labels_key(id: &str) -> String {
    format!("{}{id}", Key::TOKEN_LABELS)
}
