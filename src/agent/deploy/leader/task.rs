//! Carries out the decisions about deploys while this host leads. Everything that it needs is in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_mesh::node::Node;
use mgmt_store::command::Txn;
use mgmt_store::{CommandBody, CommandEffect, Revision, Space, StoreCallError};
use tokio::time::{Instant, sleep};

use crate::content_hash::ContentHash;
use crate::deploy::peers::{STORE_TIMEOUT, changed_below};
use crate::deploy::records::{Rollout, RolloutState, SiteRecords, StoredHost, all_sites, put_record};
use crate::deploy::signed::keys::KeyList;
use crate::deploy::signed::manifest::DeployManifest;
use crate::deploy::signed::text::Signed;

use super::batches::{step_batch, store_reports};
use super::rollout::{RolloutHost, RolloutStep, decide_rollout};

/// The time between two decisions: at least the first, and while a deploy is under way at most the second.
const STEP_INTERVAL_MIN: Duration = Duration::from_millis(50);
const STEP_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The task rests this many times as long as a decision took.
const REST_FACTOR: u32 = 4;

/// What the leader sees of the hosts, apart from the store.
#[derive(Debug, Default)]
pub struct HostPresence {
    /// How long each has been silent. A host that has announced its stop is missing.
    pub silent: BTreeMap<String, Duration>,
    pub masters: BTreeSet<String>,
}

impl HostPresence {
    /// Asks the leader. `None` if no leader answers.
    pub async fn ask(node: &Node) -> Option<Self> {
        let views = node.member_views().await?;
        let status = node.replica.status();
        let masters = status.members().filter(|(id, _)| status.voters().iter().any(|voters| voters.contains(id)));
        let mut presence =
            Self { masters: masters.map(|(_, member)| member.host.clone()).collect(), ..Self::default() };
        node.store.read(|keyspace| {
            let absences =
                keyspace.hosts().filter_map(|(host, ..)| Some((host.to_string(), keyspace.absence(host)?.since_ms)));
            let now_ms = mgmt_base::time::unix_ms();
            presence.silent.extend(
                absences.map(|(host, since_ms)| (host, Duration::from_millis(now_ms.saturating_sub(since_ms)))),
            );
        });
        presence.silent.extend(views.into_iter().map(|view| (view.host, Duration::from_millis(view.silent_ms))));
        Some(presence)
    }

    /// The hosts in the deploy of a version. `unknown` is the silence of a host that the leader has not checked yet.
    pub(super) fn hosts(
        &self,
        stored: &[StoredHost],
        number: u64,
        unknown: Duration,
        mut permit_age: impl FnMut(&str) -> Duration,
    ) -> Vec<RolloutHost> {
        let host = |stored: &StoredHost| {
            let (name, report) = (stored.name.to_string(), stored.report()?);
            Some(RolloutHost {
                is_master: self.masters.contains(&name),
                silent: self.silent.get(&name).copied().unwrap_or(unknown),
                permit: stored.permit().filter(|it| it.number == number).map(|it| (it, permit_age(&name))),
                service: stored.service(&report),
                report,
                name,
            })
        };
        stored.iter().filter_map(host).collect()
    }
}

/// The transaction for a step. It fails if another leader has decided meanwhile, or a host has used its permit.
pub(super) fn step_transaction(records: SiteRecords<'_>, step: &RolloutStep) -> Txn {
    let mut txn = Txn { compare: vec![records.unchanged("step"), records.unchanged("turn")], ..Txn::default() };
    txn.then.push(put_record(records.site, "step", &()));
    txn.then.extend((step.rollout != records.rollout()).then(|| put_record(records.site, "turn", &step.rollout)));
    for (host, permit) in &step.permits {
        txn.compare.push(records.unchanged(&format!("h/{host}")));
        txn.then.push(put_record(records.site, &format!("go/{host}"), permit));
    }
    txn
}

/// The command for a step that was decided from the state at a revision. `None` if it is out of date already.
fn step_command(records: SiteRecords<'_>, step: &RolloutStep, read_at: Revision) -> Option<CommandBody> {
    let mut premises = step.permits.keys().map(|host| format!("h/{host}")).chain(["step", "turn"].map(str::to_owned));
    premises.all(|name| records.revision(&name) <= read_at).then(|| CommandBody::DeployBatch(step_batch(records, step)))
}

/// Waits until a record has changed after a revision, or a host has sent a report.
async fn wait_for_news(node: &Node, after: Revision) {
    let prefixes = [Space::Deploys.prefix().to_owned()];
    tokio::select! {
        () = changed_below(node, &prefixes, after) => {}
        () = node.member_health.deploy_reports.wait_for_report() => {}
    }
}

/// When this leader first saw a deploy, and each of its permits.
struct RolloutClock {
    /// The number of the version, and of the decisions about it.
    identity: (u64, u32),
    since: Instant,
    permits: BTreeMap<String, Instant>,
}

/// Runs until it is dropped.
pub async fn lead_deploys(node: &Node) {
    let mut clocks: BTreeMap<ContentHash, RolloutClock> = BTreeMap::new();
    loop {
        node.replica.wait_for_group().await;
        let leads = node.replica.leading_term().is_some();
        if leads {
            // First, so that no permit is given while the report of a failure waits.
            store_reports(node).await;
        } else {
            node.member_health.deploy_reports.drain();
        }
        let (revision, start) = (node.store.revision(), Instant::now());
        let rollouts: Vec<_> = node.store.read(|keyspace| {
            let rollouts = all_sites(keyspace).into_iter().map(|site| (site, SiteRecords { keyspace, site }.rollout()));
            rollouts.filter(|(_, rollout)| rollout.state.is_under_way()).collect()
        });
        clocks.retain(|site, clock| {
            leads
                && rollouts
                    .iter()
                    .any(|(other, rollout)| other == site && clock.identity == (rollout.number, rollout.decisions))
        });
        if rollouts.is_empty() {
            wait_for_news(node, revision).await;
            sleep(STEP_INTERVAL_MIN).await;
            continue;
        }
        let presence = if leads { HostPresence::ask(node).await } else { None };
        for ((site, rollout), presence) in rollouts.iter().zip(presence.iter().cycle()) {
            let new = || RolloutClock {
                identity: (rollout.number, rollout.decisions),
                since: Instant::now(),
                permits: BTreeMap::new(),
            };
            if let Err(error) = step(node, *site, presence, clocks.entry(*site).or_insert_with(new)).await {
                tracing::debug!(%error, "deploy: a decision was not stored; the next one follows");
            }
        }
        sleep(if leads {
            (start.elapsed() * REST_FACTOR).clamp(STEP_INTERVAL_MIN, STEP_INTERVAL_MAX)
        } else {
            STEP_INTERVAL_MAX
        })
        .await;
        if leads {
            let _due_or_changed = tokio::time::timeout(STEP_INTERVAL_MAX, wait_for_news(node, revision)).await;
        }
    }
}

async fn step(
    node: &Node,
    site: ContentHash,
    presence: &HostPresence,
    clock: &mut RolloutClock,
) -> Result<(), StoreCallError> {
    let (read_at, rollout, manifest, stored) = node.store.read(|keyspace| {
        let records = SiteRecords { keyspace, site };
        let rollout = records.rollout();
        let manifest = records.get::<Signed<DeployManifest>>(&format!("m/{}", rollout.number));
        (keyspace.revision(), rollout, manifest, records.hosts())
    });
    if !rollout.state.is_under_way() || (rollout.number, rollout.decisions) != clock.identity {
        return Ok(());
    }
    let age = clock.since.elapsed();
    let permit_age = |host: &str| clock.permits.entry(host.to_owned()).or_insert_with(Instant::now).elapsed();
    let step = match manifest.filter(|manifest| manifest.number == rollout.number) {
        Some(manifest) => {
            decide_rollout(&manifest, &rollout, &presence.hosts(&stored, rollout.number, age, permit_age), age)
        }
        None => {
            let why = "the leader cannot read the version's manifest".to_owned();
            RolloutStep {
                rollout: Rollout { state: RolloutState::Stopped, why, ..rollout.clone() },
                permits: BTreeMap::new(),
            }
        }
    };
    if step.rollout == rollout && step.permits.is_empty() {
        return Ok(());
    }
    let command = node.store.read(|keyspace| step_command(SiteRecords { keyspace, site }, &step, read_at));
    let (Some(command), rollout) = (command, step.rollout) else { return Ok(()) };
    let keys = node.store.read(|keyspace| SiteRecords { keyspace, site }.get::<Signed<KeyList>>("keys/1"));
    let name = keys.map_or_else(|| site.to_string(), |list| list.name.clone());
    let (_, effect) = node.client.call(command, STORE_TIMEOUT).await?;
    match (matches!(effect, CommandEffect::Txn { held: true, .. }), rollout.state) {
        (true, RolloutState::Done) => {
            tracing::info!("deploy: version {} of {} is complete", rollout.number, Escaped(&name))
        }
        (true, RolloutState::InProgress) if rollout.awaits_operator() => {
            tracing::info!(
                "deploy: version {} of {} is waiting for `mgmt deploy continue`",
                rollout.number,
                Escaped(&name)
            )
        }
        (true, RolloutState::Stopped) => {
            tracing::warn!(
                "deploy: version {} of {} stopped: {}",
                rollout.number,
                Escaped(&name),
                Escaped(&rollout.why)
            )
        }
        _ => {}
    }
    Ok(())
}
