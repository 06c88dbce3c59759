//! The local token. Processes of this user on this machine join with it. This module renews it and keeps its
//! announcement current.
//!
//! The token is valid for a year, and its end would only be noticed when a new host starts. So a member with the admin
//! role, like the founder, extends it in time. Id and secret stay the same, so that the copies on other hosts remain
//! valid. A token that is missing in the registry was revoked and is not renewed. After a change of the CA, the renewal
//! of credentials updates the token file of this host; the announcement follows the file.

use std::convert::Infallible;
use std::time::Duration;

use mgmt_base::time::unix_ms;
use mgmt_consensus::pki::DAY_S;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_store::model::limits::TOKEN_AGE_MS_MAX;
use mgmt_store::model::record;
use mgmt_store::{CommandBody, Keyspace, PeerRole, Proposer, ReplicatedStoreClient, StoreCallError, StoreHandle};

use crate::discovery::local::{Announcement, AnnouncementGuard};
use crate::settings::BOOTSTRAP_HOST_COMMAND_TIMEOUT;
use crate::state_dir::{MeshStateDir, StateFile};

const DAY_MS: u64 = DAY_S * 1000;
/// Validity of the token: the longest that the store accepts, minus one day for clock differences.
const TOKEN_VALIDITY_MS: u64 = TOKEN_AGE_MS_MAX - DAY_MS;
/// The token is renewed when less than this is left, so that it survives a mesh that is off for a season.
const RENEW_BEFORE_MS: u64 = 180 * DAY_MS;
/// A member that cannot renew the token warns when less than this is left.
const WARN_BEFORE_MS: u64 = 30 * DAY_MS;
/// Delay between two checks. A check reads a file of one line and one record.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay between two attempts to recreate a token during its renewal.
const RECREATE_DELAY: Duration = Duration::from_millis(200);

/// The registry record of a new local token.
#[must_use]
pub fn local_token_record(public_key: [u8; 32], now_ms: u64) -> record::TokenRecord {
    record::TokenRecord {
        public_key,
        role: PeerRole::Master,
        host: None,
        replace: false,
        expires_ms: now_ms + TOKEN_VALIDITY_MS,
        uses: None,
        used: 0,
    }
}

/// The action that a token needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LocalTokenAction {
    Nothing,
    Renew,
    /// The token expires in this number of days, and this host cannot renew it.
    WarnExpiry(u64),
}

fn next_token_action(record: Option<&record::TokenRecord>, is_admin: bool, now_ms: u64) -> LocalTokenAction {
    // A token with limited uses was given with --token, and is meant to expire.
    let Some(record) = record.filter(|record| record.uses.is_none()) else { return LocalTokenAction::Nothing };
    let left_ms = record.expires_ms.saturating_sub(now_ms);
    match is_admin {
        true if left_ms < RENEW_BEFORE_MS => LocalTokenAction::Renew,
        false if left_ms < WARN_BEFORE_MS => LocalTokenAction::WarnExpiry(left_ms / DAY_MS),
        _ => LocalTokenAction::Nothing,
    }
}

/// The token file of this host and its announcement.
#[derive(Debug)]
pub struct LocalTokenKeeper {
    mesh_dir: MeshStateDir,
    announcement: Option<(AnnouncementGuard, Announcement)>,
    warned: bool,
}

impl LocalTokenKeeper {
    /// Manages the token in `mesh_dir`, and the announcement if there is one.
    #[must_use]
    pub const fn new(mesh_dir: MeshStateDir, announcement: Option<(AnnouncementGuard, Announcement)>) -> Self {
        Self { mesh_dir, announcement, warned: false }
    }

    /// Renews and announces the token until dropped. Dropping it also removes the announcement.
    /// `role` is that of this host.
    pub async fn run(
        mut self,
        store: &StoreHandle,
        client: &ReplicatedStoreClient<impl Proposer>,
        role: PeerRole,
    ) -> Infallible {
        loop {
            self.check(store, client, role).await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check(&mut self, store: &StoreHandle, client: &ReplicatedStoreClient<impl Proposer>, role: PeerRole) {
        let text = match self.mesh_dir.load(StateFile::LocalToken) {
            Ok(text) => text.map(|text| text.trim().to_owned()),
            Err(error) => return self.warn_once(&format!("cannot read the local token: {error}")),
        };
        self.update_announcement(text.as_deref());
        let Some(token) = text.and_then(|text| text.parse::<JoinToken>().ok()) else { return };
        let (record, store_ms) = store.read(|keyspace| (token_record(keyspace, &token.id), keyspace.now_ms()));
        match next_token_action(record.as_ref(), role == PeerRole::Admin, unix_ms().max(store_ms)) {
            LocalTokenAction::Nothing => {}
            LocalTokenAction::Renew => {
                match renew_token(store, client, &token.id, record.map_or([0; 32], |record| record.public_key)).await {
                    Ok(()) => tracing::info!("mesh: renewed the local token for a year"),
                    Err(why) => tracing::warn!("mesh: cannot renew the local token: {why}"),
                }
            }
            LocalTokenAction::WarnExpiry(days) => self.warn_once(&format!(
                "the local token expires in {days} days: start the mesh's bootstrap host to renew it"
            )),
        }
    }

    /// Updates the announcement if the token has changed.
    fn update_announcement(&mut self, token: Option<&str>) {
        let Some((guard, announcement)) = &mut self.announcement else { return };
        if announcement.token.as_deref() == token {
            return;
        }
        let updated = Announcement { token: token.map(ToOwned::to_owned), ..announcement.clone() };
        match guard.update(&updated) {
            Ok(()) => *announcement = updated,
            Err(error) => self.warn_once(&format!("cannot announce the new local token on this machine: {error}")),
        }
    }

    fn warn_once(&mut self, message: &str) {
        if !std::mem::replace(&mut self.warned, true) {
            tracing::warn!("mesh: {message}");
        }
    }
}

/// Extends a token. The store accepts no second token with the same id, so the old one is revoked first and the token
/// is missing for a moment. If another admin renews it at the same time, that is enough.
async fn renew_token(
    store: &StoreHandle,
    client: &ReplicatedStoreClient<impl Proposer>,
    id: &str,
    public_key: [u8; 32],
) -> Result<(), StoreCallError> {
    client.call(CommandBody::TokenRevoke { id: id.into() }, BOOTSTRAP_HOST_COMMAND_TIMEOUT).await?;
    loop {
        let now_ms = unix_ms().max(store.read(Keyspace::now_ms));
        let create = CommandBody::TokenCreate { id: id.into(), token: local_token_record(public_key, now_ms) };
        match client.call(create, BOOTSTRAP_HOST_COMMAND_TIMEOUT).await {
            Ok(_) => return Ok(()),
            // The token must be recreated. Otherwise all hosts would take it as revoked on purpose.
            Err(_) if store.read(|keyspace| token_record(keyspace, id)).is_none() => {
                tokio::time::sleep(RECREATE_DELAY).await;
            }
            Err(_) => return Ok(()),
        }
    }
}

fn token_record(keyspace: &Keyspace, id: &str) -> Option<record::TokenRecord> {
    keyspace.tokens().find(|(other, _)| *other == id).map(|(_, token)| token)
}

#[cfg(test)]
mod tests {
    use mgmt_consensus::{ClusterId, PeerId};

    use super::*;
    use crate::discovery::local::LocalDiscovery;
    use crate::replica::single_host::SingleHostLog;

    /// A host with a token file, and the store with the record of its token.
    struct TestHost {
        log: SingleHostLog,
        client: ReplicatedStoreClient<SingleHostLog>,
        token: JoinToken,
        directory: tempfile::TempDir,
    }

    impl TestHost {
        /// The token expires after this time.
        async fn new(left_ms: u64) -> Self {
            let log = SingleHostLog::new("founder", PeerId(1), unix_ms());
            let (client, token) = (log.client(BOOTSTRAP_HOST_COMMAND_TIMEOUT), new_token());
            let record = record::TokenRecord {
                expires_ms: log.unix_ms() + left_ms,
                ..local_token_record(token.public_key(), 0)
            };
            let create = CommandBody::TokenCreate { id: token.id.as_str().into(), token: record };
            client.call(create, BOOTSTRAP_HOST_COMMAND_TIMEOUT).await.unwrap();
            let directory = tempfile::tempdir().unwrap();
            let mesh_dir = MeshStateDir::open(directory.path()).unwrap();
            mesh_dir.save(StateFile::LocalToken, &format!("{token}\n")).unwrap();
            Self { log, client, token, directory }
        }

        fn keeper(&self) -> LocalTokenKeeper {
            LocalTokenKeeper::new(MeshStateDir::open(self.directory.path()).unwrap(), None)
        }

        fn record(&self) -> Option<record::TokenRecord> {
            self.log.state().read(|keyspace| token_record(keyspace, &self.token.id))
        }

        /// Checks the token once. Returns whether it was renewed.
        async fn is_renewed_by(&self, role: PeerRole) -> bool {
            let before = self.record().unwrap();
            self.keeper().check(self.log.state(), &self.client, role).await;
            let after = self.record().unwrap();
            assert_eq!((after.public_key, after.role), (self.token.public_key(), PeerRole::Master));
            after.expires_ms > before.expires_ms
        }
    }

    fn new_token() -> JoinToken {
        JoinToken::generate(ClusterId(1), [1; 32]).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_admin_renews_the_token_half_a_year_before_it_expires() {
        assert!(!TestHost::new(181 * DAY_MS).await.is_renewed_by(PeerRole::Admin).await);
        assert!(TestHost::new(179 * DAY_MS).await.is_renewed_by(PeerRole::Admin).await);
        assert!(TestHost::new(1).await.is_renewed_by(PeerRole::Admin).await, "an expired token is renewed, too");
        assert!(!TestHost::new(10 * DAY_MS).await.is_renewed_by(PeerRole::Master).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_revoked_token_is_not_created_again() {
        let host = TestHost::new(DAY_MS).await;
        let revoke = CommandBody::TokenRevoke { id: host.token.id.as_str().into() };
        host.client.call(revoke, BOOTSTRAP_HOST_COMMAND_TIMEOUT).await.unwrap();
        host.keeper().check(host.log.state(), &host.client, PeerRole::Admin).await;
        assert_eq!(host.record(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_renewal_continues_after_an_outage() {
        let host = TestHost::new(DAY_MS).await;
        host.log.lose_leader_after(1);
        let log = host.log.clone();
        tokio::spawn(async move {
            tokio::time::sleep(BOOTSTRAP_HOST_COMMAND_TIMEOUT * 3).await;
            log.set_leader(true);
        });
        assert!(host.is_renewed_by(PeerRole::Admin).await);
    }

    #[tokio::test(start_paused = true)]
    async fn the_announcement_follows_the_token_file() {
        let host = TestHost::new(300 * DAY_MS).await;
        let local = LocalDiscovery::open(host.directory.path()).unwrap();
        let announcement = Announcement {
            cluster: ClusterId(1),
            peer: PeerId(2),
            host: "a".to_owned(),
            address: "127.0.0.1:6468".parse().unwrap(),
            pid: 1,
            token: Some(new_token().to_string()),
        };
        let guard = local.announce(&announcement).unwrap();
        let mut keeper = LocalTokenKeeper { announcement: Some((guard, announcement)), ..host.keeper() };
        keeper.check(host.log.state(), &host.client, PeerRole::Admin).await;
        assert_eq!(local.running_hosts().unwrap()[0].token, Some(host.token.to_string()));
        drop(keeper);
        assert_eq!(local.running_hosts().unwrap(), [], "the announcement must be gone");
    }
}
