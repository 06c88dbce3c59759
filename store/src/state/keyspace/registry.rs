//! The registry: the peers of the mesh, by the names of their hosts.

use std::sync::Arc;

use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::limits::{ADDRESS_BYTES_MAX, ADDRESSES_MAX, LEVEL_ANNOUNCEMENTS, PEERS_MAX, ZONE_PARTS_MAX};
use crate::model::outcome::{Clash, CommandEffect, CommandError, Denied, Missing, PeerRole, Quota};
use crate::model::record::{FeatureLevels, PeerAbsence, PeerRecord};
use crate::state::keyspace::command_context::CommandContext;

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
        self.delete_key(Key::peer(host).as_str());
        let is_own = |key: &&Key| key.deploy_host().is_some_and(|(_, _, owner)| owner == host.as_str());
        let of_deploys: Vec<_> = self.keys_with_prefix(Space::Deploys.prefix()).filter(is_own).cloned().collect();
        for key in of_deploys.iter().chain([&Key::labels_of(host)]) {
            self.delete_key(key.as_str());
        }
        let list = Key::announcements_of(host);
        if self.level >= LEVEL_ANNOUNCEMENTS
            && let Some(maps) = self.tables.keys.get(list.as_str()).map(|entry| entry.value.clone())
        {
            for map in String::from_utf8_lossy(&maps).lines() {
                self.delete_key(&format!("m/{map}/{host}"));
            }
            self.delete_key(list.as_str());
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
            None => _ = self.delete_key(Key::absence(host).as_str()),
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
