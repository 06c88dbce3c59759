//! Checks the signed texts that members bring for an operator, and writes them into the store.
//!
//! Hosts check them again. This check keeps a member without a key from blocking or steering deploys.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::unix_ms;
use mgmt_mesh::control::api::errors::UNAVAILABLE_HINT;
use mgmt_mesh::node::Node;
use mgmt_site::host_choice::HostLabels;
use mgmt_store::client::ReadConsistency;
use mgmt_store::command::{Txn, TxnOp};
use mgmt_store::{PeerRole, StoreCallError};

use crate::content_hash::ContentHash;
use crate::deploy::messages::Publication;
use crate::deploy::peers::STORE_TIMEOUT;
use crate::deploy::records::{
    LoginTerms, Rollout, RolloutState, SiteRecords, all_sites, follow_key_lists, put_record, site_key,
};
use crate::deploy::signed::command::{DeployDecision, OperatorAction, OperatorCommand};
use crate::deploy::signed::keys::KeyList;
use crate::deploy::signed::manifest::DeployManifest;
use crate::deploy::signed::text::Signed;
use crate::deploy::signed::trust::SiteTrust;

use super::rollout::apply_decision;
use super::task::{HostPresence, step_transaction};

const SITES_MAX: usize = 16;
/// The newest manifests that stay in the store, besides that of the version that is done.
const MANIFESTS_KEPT: usize = 20;
/// Every host reads these with each step of a rollout.
const EARLIER_ABORTS_KEPT: usize = 4;
/// The signed commands that are kept for the labels of one host. One goes when later ones have changed all its labels.
const LABEL_COMMANDS_MAX: usize = 32;
/// A transaction fails if the leader has decided a step meanwhile.
const ATTEMPTS_MAX: usize = 10;

/// The trust in a site, from its lists in the store.
///
/// # Errors
/// The mesh has no such site.
pub fn stored_trust(node: &Node, site: ContentHash) -> Result<SiteTrust, Failure> {
    let lists = node.store.read(|keyspace| SiteRecords { keyspace, site }.key_lists(0));
    follow_key_lists(None, site, lists)
        .ok_or_else(|| Failure::new(Exit::TryAgain, "this member has not received the site's keys yet"))
}

/// Stores a text for a member with this role. A text that is there already counts as stored.
///
/// # Errors
/// Its signatures do not count, it does not follow what is there, or there is no quorum.
pub async fn publish(node: &Node, site: ContentHash, publication: &Publication, role: PeerRole) -> Result<(), Failure> {
    let unavailable = |error: StoreCallError| {
        let hint = if error == StoreCallError::Unavailable { UNAVAILABLE_HINT } else { "" };
        Failure::new(Exit::TryAgain, format!("cannot write to the mesh's store: {error}{hint}"))
    };
    for _ in 0..ATTEMPTS_MAX {
        node.client.read(ReadConsistency::Linearizable(STORE_TIMEOUT), |_| ()).await.map_err(unavailable)?;
        let (trust, presence) = (stored_trust(node, site), HostPresence::ask(node).await.unwrap_or_default());
        let txn = node.store.read(|keyspace| {
            let records = SiteRecords { keyspace, site };
            match publication {
                Publication::Keys(list) => keys_transaction(records, trust.ok(), list, role),
                Publication::Version { manifest, instead, logins } => {
                    version_transaction(records, &trust?, manifest, *instead, logins.clone())
                }
                Publication::Decision(command) => decision_transaction(records, &trust?, command, &presence),
                Publication::Labels(command) => labels_transaction(records, &trust?, command),
            }
        })?;
        let Some(txn) = txn else { return Ok(()) };
        if node.client.txn(txn, STORE_TIMEOUT).await.map_err(unavailable)?.1 {
            return Ok(());
        }
    }
    Err(Failure::new(Exit::TryAgain, "the deploy's state kept changing during the request: try again"))
}

fn not_allowed(why: String) -> Failure {
    Failure::new(Exit::NotAllowed, why)
}

fn keys_transaction(
    records: SiteRecords<'_>,
    trust: Option<SiteTrust>,
    list: &Signed<KeyList>,
    role: PeerRole,
) -> Result<Option<Txn>, Failure> {
    let name = format!("keys/{}", list.version);
    if trust.as_ref().is_some_and(|trust| trust.list().version >= list.version) {
        return match records.get::<Signed<KeyList>>(&name).is_some_and(|stored| stored.hash() == list.hash()) {
            true => Ok(None),
            false => Err(Failure::new(
                Exit::TryAgain,
                "another operator changed the keys in the meantime: see `mgmt deploy keys`",
            )),
        };
    } else if trust.is_none() && role < PeerRole::Master {
        return Err(not_allowed(
            "a new site must be created through a master or an admin host: specify one with --via".to_owned(),
        ));
    } else if trust.is_none() && all_sites(records.keyspace).len() >= SITES_MAX {
        return Err(not_allowed(format!("a mesh has at most {SITES_MAX} sites")));
    }
    SiteTrust::advance(trust.as_ref(), records.site, list.clone()).map_err(not_allowed)?;
    let mut txn = Txn { compare: vec![records.unchanged(&name), records.unchanged("turn")], ..Txn::default() };
    txn.then.push(put_record(records.site, &name, list));
    // Hosts that know the new list refuse its manifest.
    if records.rollout().state.is_under_way() {
        let rollout =
            Rollout { state: RolloutState::Stopped, why: "the signing keys changed".to_owned(), ..records.rollout() };
        txn.then.push(put_record(records.site, "turn", &rollout));
    }
    Ok(Some(txn))
}

fn version_transaction(
    records: SiteRecords<'_>,
    trust: &SiteTrust,
    manifest: &Signed<DeployManifest>,
    instead: bool,
    logins: LoginTerms,
) -> Result<Option<Txn>, Failure> {
    let (rollout, manifests) = (records.rollout(), records.manifests());
    if manifests.get(&manifest.number).is_some_and(|stored| stored.hash() == manifest.hash()) {
        return Ok(None);
    }
    trust
        .check_manifest(manifest, unix_ms())
        .map_err(|why| not_allowed(format!("version {} was rejected: {why}", manifest.number)))?;
    let is_newer = manifests.get(&rollout.number).is_none_or(|last| last.rank() < manifest.rank());
    if manifest.previous != rollout.number || !is_newer || (rollout.state.is_under_way() && !instead) {
        return Err(Failure::new(Exit::TryAgain, format!("another deploy (version {}) started first", rollout.number)));
    }
    let mut by_age: Vec<_> = manifests.values().map(|manifest| manifest.rank()).collect();
    by_age.sort_unstable();
    let surplus: BTreeSet<_> = by_age.iter().rev().skip(MANIFESTS_KEPT - 1).map(|rank| rank.number).collect();
    let surplus = surplus.into_iter().filter(|number| Some(*number) != rollout.done).take(MANIFESTS_KEPT);
    let mut then: Vec<_> =
        surplus.map(|number| TxnOp::Delete { key: site_key(records.site, &format!("m/{number}")) }).collect();
    let done = rollout.done.filter(|done| *done != manifest.number);
    let mut earlier = rollout.earlier.clone();
    earlier.extend(done.map(|done| (done, RolloutState::Done)).into_iter().chain([(rollout.number, rollout.state)]));
    earlier.retain(|number, _| manifests.contains_key(number) && *number != manifest.number);
    let mut earlier_aborts = rollout.earlier_aborts;
    earlier_aborts.extend(rollout.abort.map(|command| (rollout.number, command)));
    if earlier_aborts.len() > EARLIER_ABORTS_KEPT {
        earlier_aborts.pop_first();
    }
    then.push(put_record(records.site, &format!("m/{}", manifest.number), manifest));
    then.push(put_record(
        records.site,
        "turn",
        &Rollout {
            number: manifest.number,
            state: RolloutState::InProgress,
            done,
            earlier,
            earlier_aborts,
            logins,
            ..Rollout::default()
        },
    ));
    Ok(Some(Txn {
        compare: vec![records.unchanged("turn"), records.unchanged(&format!("keys/{}", manifest.keys + 1))],
        then,
        otherwise: Vec::new(),
    }))
}

fn decision_transaction(
    records: SiteRecords<'_>,
    trust: &SiteTrust,
    command: &Signed<OperatorCommand>,
    presence: &HostPresence,
) -> Result<Option<Txn>, Failure> {
    let (by, rollout) = (trust.check_command(command, unix_ms()).map_err(not_allowed)?, records.rollout());
    let manifest = records.get::<Signed<DeployManifest>>(&format!("m/{}", rollout.number));
    let (manifest, decision) = match (manifest, &command.action) {
        (Some(stored), OperatorAction::Decide { manifest, decisions, decision })
            if stored.hash() == *manifest && rollout.decisions == *decisions =>
        {
            (stored, *decision)
        }
        _ => {
            return Err(Failure::new(
                Exit::TryAgain,
                "the deploy's state changed in the meantime: see `mgmt deploy status`",
            ));
        }
    };
    if decision == DeployDecision::Continue {
        trust.check_manifest(&manifest, unix_ms()).map_err(|why| {
            not_allowed(format!("cannot continue deploying version {}: {why}. Deploy it again", rollout.number))
        })?;
    }
    let hosts = presence.hosts(&records.hosts(), rollout.number, Duration::ZERO, |_| Duration::ZERO);
    let mut step =
        apply_decision(&manifest, &rollout, &hosts, decision, &by).map_err(|why| Failure::new(Exit::Failed, why))?;
    step.rollout.abort = (decision == DeployDecision::RollBack).then(|| command.clone().into());
    Ok(Some(step_transaction(records, &step)))
}

fn labels_transaction(
    records: SiteRecords<'_>,
    trust: &SiteTrust,
    command: &Signed<OperatorCommand>,
) -> Result<Option<Txn>, Failure> {
    trust.check_command(command, unix_ms()).map_err(not_allowed)?;
    let names = |command: &OperatorCommand| match &command.action {
        OperatorAction::Label { changes, plan: false } => changes.keys().cloned().collect(),
        _ => Vec::new(),
    };
    if names(command).is_empty() {
        return Err(Failure::new(Exit::Usage, "the signed command changes no label"));
    }
    let mut txn = Txn::default();
    for host in records.reports().into_keys().filter(|host| command.hosts.matches(host, &HostLabels::new())) {
        let mut commands = records.label_commands(&host);
        if commands.iter().any(|stored| stored.hash() == command.hash()) {
            continue;
        } else if commands.iter().any(|stored| stored.time_ms >= command.time_ms) {
            let why = format!("{host} has a label change with a later timestamp: check the clocks, and try again");
            return Err(Failure::new(Exit::TryAgain, why));
        }
        commands.push(command.clone());
        let mut changed_later = BTreeSet::new();
        commands.reverse();
        commands
            .retain(|stored| names(stored).into_iter().filter(|name| changed_later.insert(name.clone())).count() > 0);
        commands.reverse();
        if commands.len() > LABEL_COMMANDS_MAX {
            let why = format!(
                "{host} reached the limit of {LABEL_COMMANDS_MAX} label changes: set all its labels in one command"
            );
            return Err(Failure::new(Exit::Failed, why));
        }
        txn.compare.push(records.unchanged(&format!("labels/{host}")));
        txn.then.push(put_record(records.site, &format!("labels/{host}"), &commands));
    }
    Ok((!txn.then.is_empty()).then_some(txn))
}
