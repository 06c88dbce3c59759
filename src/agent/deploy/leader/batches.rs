//! Writes the reports and the permits of many hosts in few small log entries, because every host receives each entry.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_consensus::PeerId;
use mgmt_mesh::messages::leader::DeployReport;
use mgmt_mesh::node::Node;
use mgmt_store::command::deploy_batch::{DeployBatch, ValueEdit};
use mgmt_store::{CommandBody, HostName, StoreCallError};
use tokio::time::sleep_until;

use crate::content_hash::ContentHash;
use crate::deploy::peers::STORE_TIMEOUT;
use crate::deploy::records::{SiteRecords, encode_record};

use super::rollout::RolloutStep;

/// A report waits this long for each host of the mesh, so that others join it. An entry costs more in a larger mesh.
const GATHER_TIME_PER_HOST: Duration = Duration::from_millis(10);
/// The limit of that wait. A wave of a deploy waits for two reports of each host: its claim, and its verdict.
pub const GATHER_TIME_MAX: Duration = Duration::from_secs(1);
/// The most reports in one entry. They fit even if each is as long as a request can be, and no two are alike.
const REPORTS_MAX: usize = 200;
/// A batch fails if an operator has changed the deploy meanwhile.
const ATTEMPTS_MAX: usize = 3;

/// Waits until the reports that hosts have sent are due, and writes them.
pub(super) async fn store_reports(node: &Node) {
    let inbox = &node.member_health.deploy_reports;
    let Some(since) = inbox.waiting_since() else { return };
    let hosts = node.store.read(|keyspace| keyspace.hosts().count());
    sleep_until(since + GATHER_TIME_PER_HOST.mul_f64(hosts as f64).min(GATHER_TIME_MAX)).await;
    let mut by_site = BTreeMap::<_, Vec<_>>::new();
    for (sender, report) in inbox.drain() {
        by_site.entry(ContentHash::parse(&report.site)).or_default().push((sender, report));
    }
    for (site, reports) in by_site.iter().filter_map(|(site, reports)| Some(((*site)?, reports))) {
        for reports in reports.chunks(REPORTS_MAX) {
            if let Err(error) = store_some(node, site, reports).await {
                return tracing::debug!(%error, "deploy: reports were not stored; their hosts send them again");
            }
        }
    }
}

async fn store_some(node: &Node, site: ContentHash, reports: &[(PeerId, DeployReport)]) -> Result<(), StoreCallError> {
    for _ in 0..ATTEMPTS_MAX {
        // A report that is stored no longer meets its own condition.
        let Some(batch) = node.store.read(|keyspace| report_batch(SiteRecords { keyspace, site }, reports)) else {
            break;
        };
        node.client.call_and_apply(CommandBody::DeployBatch(batch), STORE_TIMEOUT).await?;
    }
    Ok(())
}

/// Builds a batch of the reports that still apply, each filed under its sender. `None` if there is none.
pub fn report_batch(records: SiteRecords<'_>, reports: &[(PeerId, DeployReport)]) -> Option<DeployBatch> {
    records.value("keys/1")?;
    let accepted = reports.iter().filter_map(|(sender, report)| {
        let (host, _) = records.keyspace.host_of(*sender)?;
        let holds = report.replaces == records.revision(&format!("h/{host}")).0
            && report.claims.is_none_or(|claimed| claimed == records.permit_revisions(host.as_str()));
        holds.then(|| (host.clone(), report.text.as_bytes()))
    });
    Some(DeployBatch { reports: edits(records, "h", accepted), ..empty_batch(records) })
        .filter(|batch| !batch.reports.is_empty())
}

/// The batch for a decision.
pub(super) fn step_batch(records: SiteRecords<'_>, step: &RolloutStep) -> DeployBatch {
    let permits = step.permits.iter().filter_map(|(host, it)| Some((HostName::parse(host).ok()?, encode_record(it))));
    let rollout = (step.rollout != records.rollout()).then(|| encode_record(&step.rollout).into());
    DeployBatch { rollout, permits: edits(records, "go", permits), ..empty_batch(records) }
}

fn empty_batch(records: SiteRecords<'_>) -> DeployBatch {
    let (site, read_at) = (records.site.to_string().into(), records.keyspace.revision());
    DeployBatch { site, read_at, rollout: None, reports: Vec::new(), permits: Vec::new() }
}

/// The edits that give the records of a kind these values, with the hosts that share each.
fn edits(
    records: SiteRecords<'_>,
    kind: &str,
    values: impl Iterator<Item = (HostName, impl AsRef<[u8]>)>,
) -> Vec<(ValueEdit, Vec<HostName>)> {
    let mut edits = BTreeMap::<_, Vec<_>>::new();
    for (host, new) in values {
        let old = records.value(&format!("{kind}/{host}")).unwrap_or_default();
        edits.entry(ValueEdit::between(old, new.as_ref())).or_default().push(host);
    }
    edits.into_iter().collect()
}
