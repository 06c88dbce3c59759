//! Finds the members that would reject a manifest with a newer field.
//!
//! Members that obey no site count too, because they may lead the rollout or relay the operator's requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_agent::deploy::messages::{BriefStatus, FleetAnswer, FleetQuestion, SiteSnapshot};
use mgmt_agent::deploy::signed::manifest::parse_program_version;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_site::host_choice::HostSelector;
use serde::Deserialize as _;

use super::asking::ask_hosts;
use super::session::SiteSession;

/// The first release that parses `later_soak_ms`.
pub(super) const LATER_SOAK_SINCE: [u64; 3] = [0, 3, 0];
/// The first release that can be asked to plan a version as a rollback.
pub(super) const ROLLBACK_PLANS_SINCE: [u64; 3] = [0, 4, 0];
/// The first release that parses `stop_after` and `restart`.
const STOPS_AND_RESTARTS_SINCE: [u64; 3] = [0, 4, 0];
/// All members are asked briefly. Only those whose version is still unknown get more time.
const WAITS: [Duration; 2] = [Duration::from_millis(700), Duration::from_secs(3)];

/// The member's version of mgmt: from its answer or, if it is offline, from its last report.
fn program_version(name: &str, answer: &FleetAnswer, snapshot: &SiteSnapshot) -> Option<[u64; 3]> {
    match answer {
        FleetAnswer::Answer(status) => parse_program_version(&BriefStatus::deserialize(status).ok()?.version),
        _ => snapshot.hosts.get(name)?.report.program,
    }
}

/// The members that are too old, or whose version is unknown.
pub(super) fn find_older_members(session: &SiteSession, since: [u64; 3]) -> Result<BTreeSet<String>, Failure> {
    let question = FleetQuestion::Status(HostSelector::default());
    let mut versions = BTreeMap::new();
    let mut unknown = None;
    for wait in WAITS {
        ask_hosts(&session.link, &question, unknown, wait, |answers| {
            for (name, answer) in answers {
                let version = program_version(&name, &answer, &session.snapshot);
                versions.insert(name, version);
            }
            Ok(())
        })?;
        unknown = Some(versions.iter().filter(|(_, it)| it.is_none()).map(|(name, _)| name.clone()).collect());
    }
    Ok(versions.into_iter().filter(|(_, version)| *version < Some(since)).map(|(name, _)| name).collect())
}

/// Fails unless all members understand planned stops and rolling restarts.
pub(super) fn require_new_members(session: &SiteSession, feature: &str, alternative: &str) -> Result<(), Failure> {
    let older = find_older_members(session, STOPS_AND_RESTARTS_SINCE)?;
    if older.is_empty() {
        return Ok(());
    }
    let message = format!(
        "nothing was changed: {feature} needs mgmt 0.4.0 on all members, but mgmt is older or not responding on {}. \
         Upgrade with `mgmt enroll HOSTS --upgrade`{alternative}",
        some_of(&older)
    );
    Err(Failure::new(Exit::Outdated, message))
}
