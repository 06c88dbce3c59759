//! On the leader: the reports about deploys that hosts have sent, until they are written to the store together.
//!
//! A sender is answered at once, so that thousands of them hold no requests open. It finds the result in the store, and
//! sends its report again if that is lost here.

use std::collections::BTreeMap;

use mgmt_consensus::PeerId;
use mgmt_store::model::limits::PEERS_MAX;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::messages::leader::{DeployReport, LeaderResponse};

/// The last report of each host.
#[derive(Debug, Default)]
pub struct ReportInbox {
    waiting: Mutex<WaitingReports>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct WaitingReports {
    reports: BTreeMap<PeerId, DeployReport>,
    since: Option<Instant>,
}

impl ReportInbox {
    pub(super) fn add(&self, sender: PeerId, report: DeployReport) -> LeaderResponse {
        let mut waiting = self.waiting.lock();
        if waiting.reports.len() >= PEERS_MAX {
            return LeaderResponse::No("too many reports are waiting".to_owned());
        }
        waiting.reports.insert(sender, report);
        waiting.since.get_or_insert_with(Instant::now);
        self.arrived.notify_one();
        LeaderResponse::Yes
    }

    /// The arrival time of the oldest report; `None` if there is none.
    #[must_use]
    pub fn waiting_since(&self) -> Option<Instant> {
        self.waiting.lock().since
    }

    /// Returns when there is a report. For one caller at a time. Cancel safe.
    pub async fn wait_for_report(&self) {
        while self.waiting_since().is_none() {
            self.arrived.notified().await;
        }
    }

    /// Removes all reports, and returns them by their senders.
    pub fn drain(&self) -> BTreeMap<PeerId, DeployReport> {
        std::mem::take(&mut *self.waiting.lock()).reports
    }
}
