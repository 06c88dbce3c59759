//! Uses a token on a host that may have an earlier membership on its disk. Nothing there changes before a master has
//! confirmed the token.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::unix_ms;
use mgmt_consensus::identity;
use mgmt_consensus::pki::KeyPair;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::quic::{Endpoint, QuicOptions};
use mgmt_consensus::snapshots::ATTACHED_FOLDER;
use mgmt_host::system::files::{create_private_directory, ignore_missing, sync_directory};

use crate::credentials::host_key::peer_id_of_key;
use crate::credentials::member_credentials::MemberCredentials;
use crate::discovery::seeds::{Seed, parse_seeds, resolve_seeds};
use crate::join::client;
use crate::members::address_book::any_address_towards;
use crate::members::versions::load_saved_level;
use crate::membership_mark::stored_identity;
use crate::settings::MeshSettings;
use crate::state_dir::{MeshStateDir, StateFile};

/// How many ids of used tokens are remembered.
const USED_TOKEN_IDS_MAX: usize = 64;
/// How many earlier memberships are kept.
const FORMER_MEMBERSHIPS_MAX: u32 = 3;

/// The request of a user that this host joins a mesh.
#[derive(Debug, Clone)]
pub struct JoinInstruction {
    /// Members of that mesh.
    pub seeds: Vec<Seed>,
    pub token: JoinToken,
}

/// What a confirmed token does for this host.
#[derive(Debug)]
pub enum TokenEffect {
    /// The host is a member with at least this role already.
    Nothing,
    /// The host stays the same member, with a higher role or in place of an invalid certificate.
    NewCertificate(Box<MemberCredentials>),
    /// The host has to join as a new peer.
    NewPeer,
}

impl JoinInstruction {
    /// Reads the arguments of `mgmt join`.
    ///
    /// # Errors
    /// The token or a seed is invalid.
    pub fn parse(seeds: &[String], token: &str) -> Result<Self, Failure> {
        let token = token.parse().map_err(|e| Failure::new(Exit::Usage, e))?;
        match parse_seeds(seeds).map_err(|e| Failure::new(Exit::Usage, e))? {
            seeds if seeds.is_empty() => {
                Err(Failure::new(Exit::Usage, "--seeds is empty: give the address of a member"))
            }
            seeds => Ok(Self { seeds, token }),
        }
    }

    /// The instruction in the flags of a run, unless this host has used that token before. So a service that always
    /// names its first token does not undo a removal.
    #[must_use]
    pub fn from_flags(settings: &MeshSettings) -> Option<Self> {
        let token = settings.flags.token.as_ref()?.as_ref().ok()?.parse().ok()?;
        let instruction = Self { seeds: settings.flags.seeds.clone(), token };
        (!instruction.seeds.is_empty() && !instruction.was_used(&settings.state)).then_some(instruction)
    }

    fn was_used(&self, state_dir: &Path) -> bool {
        let ids = MeshStateDir::open(state_dir).map(|mesh_dir| mesh_dir.load_or_empty(StateFile::UsedTokens));
        ids.is_ok_and(|ids| ids.lines().any(|id| id == self.token.id))
    }

    /// Remembers that the token was used, and the seeds.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn record_use(&self, mesh_dir: &MeshStateDir) -> io::Result<()> {
        let earlier = mesh_dir.load_or_empty(StateFile::UsedTokens);
        let others = earlier.lines().filter(|id| *id != self.token.id);
        let ids: Vec<_> = [self.token.id.as_str()].into_iter().chain(others).take(USED_TOKEN_IDS_MAX).collect();
        mesh_dir.save(StateFile::UsedTokens, &ids.join("\n"))?;
        mesh_dir.save(StateFile::Seeds, &self.seeds.iter().map(Seed::to_string).collect::<Vec<_>>().join(","))
    }

    /// Asks the mesh what the token does for this host. Also returns its labels if they have no effect, because the host
    /// stays the same member.
    ///
    /// # Errors
    /// The token is refused, or no master answers in time.
    pub async fn confirm(
        &self,
        settings: &MeshSettings,
        timeout: Duration,
    ) -> Result<(TokenEffect, BTreeMap<String, String>), Failure> {
        let failure =
            |exit, why: &dyn std::fmt::Display| Failure::new(exit, format!("{} cannot join: {why}", settings.host));
        let resolved = resolve_seeds(&self.seeds).await;
        if resolved.addresses.is_empty() {
            return Err(failure(Exit::TryAgain, &resolved.missing.join("; ")));
        }
        let member = self.membership(settings);
        let key = member.as_ref().map_or_else(KeyPair::generate, |(_, credentials)| Ok(credentials.key.clone()));
        let key = key.map_err(|e| failure(Exit::Unavailable, &e))?;
        let host = settings
            .own_host(self.token.cluster, member.as_ref().map_or_else(|| peer_id_of_key(&key), |(peer, _)| *peer));
        let endpoint = Endpoint::bind(QuicOptions::lan((any_address_towards(&resolved.addresses), 0).into()));
        let endpoint = endpoint.map_err(|e| failure(Exit::Unavailable, &e))?;
        let answer = client::try_token(&endpoint, &resolved.addresses, &self.token, (&host, &key), timeout).await;
        endpoint.close().await;
        let (Some(issued), Some((_, old))) = (answer.map_err(|e| failure(e.exit(), &e))?, member) else {
            return Ok((TokenEffect::NewPeer, BTreeMap::new()));
        };
        let new = issued.credentials;
        if new.claims().ok() != old.claims().ok()
            || new.ca_certificates != old.ca_certificates
            || !old.certificate.is_valid_at(unix_ms() / 1000)
        {
            return Ok((TokenEffect::NewCertificate(Box::new(new)), issued.labels));
        }
        Ok((TokenEffect::Nothing, issued.labels))
    }

    /// Whether the token is of the mesh of the host with this state.
    #[must_use]
    pub fn is_of_mesh_in(&self, state_dir: &Path) -> bool {
        stored_identity(state_dir).is_some_and(|identity| identity.cluster == self.token.cluster)
    }

    /// A warning for the end of the join, if this host is in another mesh now.
    #[must_use]
    pub fn other_mesh_warning(&self, state_dir: &Path) -> Option<String> {
        let cluster = stored_identity(state_dir).filter(|identity| identity.cluster != self.token.cluster)?.cluster;
        let has_served = MeshStateDir::open(state_dir).is_ok_and(|files| files.path(StateFile::EtcdMesh).exists());
        let clients = if has_served { ". Restart this host's etcd clients" } else { "" };
        Some(format!(
            "this host has left cluster {cluster}, whose keys and leases are not carried over; the old files are in \
             {}{clients}",
            former_membership(state_dir, 1).display()
        ))
    }

    /// The peer id and the credentials of this host, if they are intact, its own, and of the token's cluster.
    fn membership(&self, settings: &MeshSettings) -> Option<(mgmt_consensus::PeerId, MemberCredentials)> {
        let identity = stored_identity(&settings.state)?;
        let mesh_dir = MeshStateDir::open(&settings.state).ok().filter(|dir| load_saved_level(dir).is_ok())?;
        let credentials = MemberCredentials::load(&mesh_dir).ok()??;
        (identity.cluster == self.token.cluster && identity.host == settings.host.as_str())
            .then_some((identity.peer, credentials))
    }

    /// Changes the state directory. No node may run, unless the effect is [`TokenEffect::Nothing`].
    ///
    /// # Errors
    /// A file cannot be written or moved.
    pub fn carry_out(&self, effect: &TokenEffect, state_dir: &Path) -> Result<(), Failure> {
        let changed = MeshStateDir::open(state_dir).and_then(|mesh_dir| match effect {
            TokenEffect::Nothing => self.record_use(&mesh_dir),
            TokenEffect::NewCertificate(credentials) => {
                credentials.save(&mesh_dir).and_then(|()| self.record_use(&mesh_dir))
            }
            TokenEffect::NewPeer if state_dir.join(identity::FILE).exists() => set_aside(state_dir, &mesh_dir),
            TokenEffect::NewPeer => mesh_dir.clear(),
        });
        changed.map_err(|e| Failure::new(Exit::Disk, format!("cannot change {}: {e}", state_dir.display())))
    }
}

fn former_membership(state_dir: &Path, number: u32) -> PathBuf {
    state_dir.join(format!("before-join-{number}"))
}

/// Moves the files of a membership into `before-join-1`. What the host has collected stays in force.
fn set_aside(state_dir: &Path, mesh_dir: &MeshStateDir) -> io::Result<()> {
    let kept = [StateFile::UsedTokens, StateFile::EtcdMesh].map(|file| (file, mesh_dir.load_or_empty(file)));
    let former = |number| former_membership(state_dir, number);
    ignore_missing(fs::remove_dir_all(former(FORMER_MEMBERSHIPS_MAX)))?;
    for number in (1..FORMER_MEMBERSHIPS_MAX).rev() {
        ignore_missing(fs::rename(former(number), former(number + 1)))?;
    }
    let aside = create_private_directory(former(1))?;
    // The identity goes last: after an interruption, the host must not look like one that may found a mesh.
    for name in ["mesh", "journal", "snapshots", ATTACHED_FOLDER, identity::FILE] {
        ignore_missing(fs::rename(state_dir.join(name), aside.join(name)))?;
    }
    ignore_missing(fs::remove_dir_all(state_dir.join("index")))?;
    sync_directory(&aside)?;
    let next = MeshStateDir::open(state_dir)?;
    kept.iter().filter(|(_, text)| !text.is_empty()).try_for_each(|(file, text)| next.save(*file, text))?;
    tracing::info!("mesh: moved the former membership to {}", aside.display());
    sync_directory(state_dir)
}
