//! Makes an admin without an admin: the leader creates the token once a majority of the masters has approved it.

use mgmt_base::time::unix_ms;
use mgmt_consensus::RaftMember;
use mgmt_store::model::record::TokenRecord;
use mgmt_store::{CommandBody, HostName, Keyspace, PeerRole};

use crate::credentials::ca_keys::{CaKeyManager, MEMBER_REQUEST_TIMEOUT};
use crate::messages::ca::CaResponse;

/// How long an approval counts.
const APPROVAL_MS: u64 = 600_000;
/// How long the token is valid.
const GRANTED_TOKEN_MS: u64 = 3_600_000;

impl CaKeyManager {
    /// Records the approval of a master, and creates its token if that makes a majority.
    pub(super) async fn approve_admin(
        &self,
        from: &RaftMember,
        host: &str,
        (id, public_key): (&str, [u8; 32]),
    ) -> Result<CaResponse, String> {
        let host = HostName::parse(host).map_err(|error| error.to_string())?;
        let (masters, now_ms) = (self.registered_masters(), self.replica.now_ms());
        let others: Vec<String> = {
            let mut approvals = self.approvals.lock();
            approvals.retain(|_, (_, at_ms)| now_ms.saturating_sub(*at_ms) < APPROVAL_MS);
            approvals.insert(from.peer, (host.clone(), now_ms));
            let has_approved = |master: &RaftMember| approvals.get(&master.peer).is_some_and(|(name, _)| *name == host);
            masters.iter().filter(|(_, master)| !has_approved(master)).map(|(_, master)| master.host.clone()).collect()
        };
        let missing = (masters.len() / 2 + 1).saturating_sub(masters.len() - others.len());
        if missing > 0 {
            return Ok(CaResponse::Approved { missing, others });
        }
        self.approvals.lock().clear();
        let token = TokenRecord {
            public_key,
            role: PeerRole::Admin,
            host: Some(host.clone()),
            replace: true,
            expires_ms: unix_ms().max(self.store.read(Keyspace::now_ms)) + GRANTED_TOKEN_MS,
            uses: Some(1),
            used: 0,
        };
        let grant = CommandBody::TokenGrant { id: id.into(), token };
        self.client.call(grant, MEMBER_REQUEST_TIMEOUT).await.map_err(|error| error.to_string())?;
        tracing::warn!("mesh: a quorum of masters approved {host} as an admin");
        Ok(CaResponse::Approved { missing, others })
    }
}
