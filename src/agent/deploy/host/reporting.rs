//! How the report of a host gets into the store. It needs no engine, and only reads the store.

use std::time::Duration;

use mgmt_consensus::platform::Platform;
use mgmt_consensus::{Participant, StateMachine};
use mgmt_mesh::messages::leader::{DeployReport, LeaderRequest, LeaderResponse};
use mgmt_mesh::messages::member_request::{MemberRequest, MemberResponse};
use mgmt_mesh::node::Node;
use mgmt_mesh::replica::{Recipient, send_request};
use mgmt_store::command::Txn;
use mgmt_store::{CommandBody, CommandEffect, Keyspace, StoreHandle};

use crate::content_hash::ContentHash;
use crate::deploy::leader::batches::GATHER_TIME_MAX;
use crate::deploy::records::{HostReport, SiteRecords, put_record};

/// The time limit of a request, and the time that an entry may take to reach this host.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A report that is to replace the stored one. It is only written while that is unchanged, so a write that has timed
/// out cannot overtake a later one.
#[derive(Debug, Clone)]
pub struct ReportWrite {
    site: ContentHash,
    host: String,
    request: DeployReport,
    /// The same as a write of the host itself.
    txn: Txn,
}

impl ReportWrite {
    /// With `is_claim`, it is only written while the turn and the permit of the host are as in `records`, too.
    pub fn new(records: SiteRecords<'_>, host: &str, report: &HostReport, is_claim: bool) -> Self {
        let name = format!("h/{host}");
        let request = DeployReport {
            site: records.site.to_string(),
            text: serde_json::to_string(report).expect("a report has only texts and numbers"),
            replaces: records.revision(&name).0,
            claims: is_claim.then(|| records.permit_revisions(host)),
        };
        let mut compare = vec![records.unchanged(&name)];
        if is_claim {
            compare.extend([records.unchanged("turn"), records.unchanged(&format!("go/{host}"))]);
        }
        let txn = Txn { compare, then: vec![put_record(records.site, &name, report)], otherwise: Vec::new() };
        Self { site: records.site, host: host.to_owned(), request, txn }
    }

    /// What the leader gets.
    pub const fn request(&self) -> &DeployReport {
        &self.request
    }

    fn message(&self) -> MemberRequest {
        MemberRequest::Leader(LeaderRequest::Report(self.request.clone()))
    }

    /// Whether the report is written; `None` while it still can be.
    pub fn outcome(&self, keyspace: &Keyspace) -> Option<bool> {
        let (records, name) = (SiteRecords { keyspace, site: self.site }, format!("h/{}", self.host));
        if records.revision(&name).0 != self.request.replaces {
            return Some(records.value(&name) == Some(self.request.text.as_bytes()));
        }
        self.request.claims.is_some_and(|claimed| claimed != records.permit_revisions(&self.host)).then_some(false)
    }

    /// Sends the report to the leader, and returns whether `store` has got it in time.
    pub async fn send<G: Platform, M: StateMachine>(&self, replica: &Participant<G, M>, store: &StoreHandle) -> bool {
        let answer = send_request(replica, Recipient::Leader, &self.message(), REPORT_TIMEOUT).await;
        if !matches!(answer, Ok(MemberResponse::Leader(LeaderResponse::Yes))) {
            return false;
        }
        let outcome = async {
            loop {
                let revision = store.revision();
                if let Some(is_written) = store.read(|keyspace| self.outcome(keyspace)) {
                    return is_written;
                }
                store.changed_since(revision).await;
            }
        };
        tokio::time::timeout(GATHER_TIME_MAX + REPORT_TIMEOUT, outcome).await.unwrap_or(false)
    }

    /// Returns whether the store has the report. The host writes it itself if it is too long for a request.
    pub async fn store(self, node: &Node) -> bool {
        if self.message().encode().is_ok() {
            return self.send(&node.replica, &node.store).await;
        }
        let result = node.client.call_and_apply(CommandBody::Txn(self.txn), 2 * REPORT_TIMEOUT).await;
        matches!(result, Ok((_, CommandEffect::Txn { held: true, .. })))
    }
}
