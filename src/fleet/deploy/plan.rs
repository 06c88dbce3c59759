//! The plan of a fleet: asks each host for its own, and shows like ones together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_agent::change::consent::LockoutRule;
use mgmt_agent::restored_access::{ONLY_REVOKES_NOTE, rollback_warning};
use serde::{Deserialize as _, Serialize};

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::messages::{FleetAnswer, FleetQuestion, HostPlan, PlanAdditions, PlannedOutcome};
use mgmt_agent::deploy::signed::command::{OperatorCommand, SHARED_BYTES_MAX, SharedChanges};
use mgmt_agent::deploy::signed::manifest::{BLOCKING_CHECK_REMEDY, CheckTime, DeployPolicy};
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_base::failure::Failure;
use mgmt_base::json::json_size;
use mgmt_base::plural::some_of;
use mgmt_site::host_choice::HostSelector;

use crate::console::{Console, check_lockouts};
use crate::plan_text::{Extent, host_rows, shared_name};

use super::asking::ask_hosts;
use super::draft::VersionDraft;
use super::findings::{is_off, unverified_line};
use super::session::SiteSession;

const SILENCE_WAIT: Duration = Duration::from_secs(10);
/// The sets of hosts whose new remnants are listed.
const REMNANT_GROUPS_MAX: usize = 10;

/// The answers of all hosts that obey a site.
#[derive(Debug, Default, Serialize)]
pub struct FleetPlan {
    pub hosts: BTreeMap<String, HostPlan>,
    /// The hosts that have made no plan, with their reasons.
    pub refused: BTreeMap<String, String>,
    pub silent: BTreeSet<String>,
    /// By host. The text shows only these, while `--json` has the full lists.
    #[serde(skip)]
    additions: BTreeMap<String, PlanAdditions>,
    /// Whether some hosts of the site were not asked.
    #[serde(skip)]
    is_partial: bool,
}

/// Shows the plans of running graphs, and leaves the other answers in `answers`.
pub fn show_running(
    answers: &mut BTreeMap<String, FleetAnswer>,
    extent: Extent,
    console: &dyn Console,
) -> Result<(), Failure> {
    let plan_of = |(host, answer): (&String, &FleetAnswer)| match answer {
        FleetAnswer::Answer(value) => Some((host.clone(), HostPlan::deserialize(value).ok()?)),
        _ => None,
    };
    let plans: BTreeMap<_, _> = answers.iter().filter_map(plan_of).collect();
    answers.retain(|host, _| !plans.contains_key(host));
    console.plan(&host_rows(&plans, extent))?;
    let mut remnants = BTreeMap::<_, Vec<_>>::new();
    for (host, plan) in &plans {
        if let Some(names) = name_list(&plan.released, plan.released_count) {
            remnants.entry(names).or_default().push(host);
        }
    }
    remnants.into_iter().try_for_each(|(names, hosts)| {
        console.line(&format!("remnants on {} (review with `mgmt on HOSTS -- prune`): {names}", some_of(hosts)))
    })
}

/// Whether a host reads this kind of export, this map or this key.
fn collects(plan: &HostPlan, shared: &str) -> bool {
    plan.collects.iter().any(|wanted| wanted == shared || (wanted.contains('/') && shared.starts_with(wanted.as_str())))
}

fn name_list(first: &BTreeSet<String>, count: usize) -> Option<String> {
    let more = count.saturating_sub(first.len());
    let names: Vec<_> = first.iter().cloned().chain((more > 0).then(|| format!("and {more} more"))).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

impl FleetPlan {
    pub fn ask(session: &mut SiteSession, command: Signed<OperatorCommand>) -> Result<Self, Failure> {
        session.refresh()?;
        let meant = session.snapshot.hosts.iter().filter(|(name, host)| command.hosts.matches(name, &host.labels));
        let (off, up): (Vec<_>, Vec<_>) = meant.partition(|(_, host)| is_off(host));
        let is_partial = off.len() + up.len() < session.snapshot.hosts.len();
        let mut plan = Self { silent: off.into_iter().map(|(name, _)| name.clone()).collect(), ..Self::default() };
        let (question, known) =
            (FleetQuestion::Command(command), up.into_iter().map(|(name, _)| name.clone()).collect::<BTreeSet<_>>());
        // A host that has just got the keys may not have reported yet, so all are asked once.
        for (hosts, wait) in [(None, Duration::from_millis(700)), (Some(known), SILENCE_WAIT)] {
            let is_last = hosts.is_some();
            let hosts = hosts.map(|known| {
                known
                    .into_iter()
                    .filter(|host| !plan.hosts.contains_key(host) && !plan.refused.contains_key(host))
                    .collect()
            });
            ask_hosts(&session.link, &question, hosts, wait, |answers| {
                for (host, answer) in answers {
                    match answer {
                        FleetAnswer::Answer(value) => match serde_json::from_value(value) {
                            Ok(own) => _ = (plan.silent.remove(&host), plan.hosts.insert(host, own)),
                            Err(_) => _ = plan.refused.insert(host, "cannot parse the host's response".to_owned()),
                        },
                        FleetAnswer::Refused(why) if is_last || session.snapshot.hosts.contains_key(&host) => {
                            _ = plan.refused.insert(host, why)
                        }
                        _ => plan.silent.extend(is_last.then_some(host)),
                    }
                }
                Ok(())
            })?;
        }
        plan.is_partial = is_partial;
        plan.extract_additions();
        Ok(plan)
    }

    fn extract_additions(&mut self) {
        for (host, plan) in &mut self.hosts {
            self.additions.insert(host.clone(), plan.additions.take().unwrap_or_default());
        }
    }

    /// Plans the collectors again, with the values that the other hosts' plans announce. Call it after choosing the
    /// canary: these changes follow from those of other hosts.
    pub(super) fn add_collected_changes(
        &mut self,
        session: &mut SiteSession,
        draft: &VersionDraft,
        guards: bool,
    ) -> Result<(), Failure> {
        let mut shared: SharedChanges = self.additions.values().flat_map(|new| new.shared.clone()).collect();
        shared.retain(|key, _| self.hosts.values().any(|plan| collects(plan, key)));
        if shared.is_empty() || json_size(&shared) > SHARED_BYTES_MAX {
            return Ok(());
        }
        let collectors = self.hosts.iter().filter(|(_, plan)| shared.keys().any(|key| collects(plan, key)));
        let collectors = collectors.map(|(host, _)| host.clone()).collect();
        let action = draft.plan_action(guards, shared);
        let question = FleetQuestion::Command(session.sign_command(HostSelector::default(), action)?);
        ask_hosts(&session.link, &question, Some(collectors), SILENCE_WAIT, |answers| {
            for (host, answer) in answers {
                let FleetAnswer::Answer(value) = answer else { continue };
                let (Ok(later), Some(plan)) = (HostPlan::deserialize(value), self.hosts.get_mut(&host)) else {
                    continue;
                };
                let HostPlan { lines, changes, group, entries, more_entries, unverified, .. } = later;
                *plan = HostPlan { lines, changes, group, entries, more_entries, unverified, ..std::mem::take(plan) };
            }
            Ok(())
        })
    }

    /// Marks a host as waiting if the new version also requires its failing check before the change.
    pub fn add_check_waits(&mut self, session: &SiteSession, policy: &DeployPolicy) {
        for (name, plan) in &mut self.hosts {
            let Some(failing) = plan.failing_check.take() else { continue };
            if plan.only_revokes {
                continue;
            }
            let labels = session.snapshot.hosts.get(name).map(|host| host.labels.clone()).unwrap_or_default();
            let checks = policy.checks_for(name, &labels, CheckTime::BeforeChange);
            if let Some(check) = checks.iter().find(|check| ContentHash::of(check) == failing) {
                plan.waits
                    .get_or_insert(format!("the check `{check}` fails before the change: {BLOCKING_CHECK_REMEDY}"));
            }
        }
    }

    /// For a rollback: warns on each host where it would restore revoked access.
    pub(super) fn warn_of_restored_access(&mut self) {
        for plan in self.hosts.values_mut() {
            plan.warnings.extend(rollback_warning(&plan.gains_access));
        }
    }

    /// Asks the operator to accept a certain lockout, or refuses it if nobody can be asked. Returns whether there is one.
    pub(super) fn confirm_lockout(&self, yes: bool, console: &dyn Console) -> Result<bool, Failure> {
        let lockouts = self.hosts.iter().filter_map(|(host, plan)| Some((host.as_str(), plan.lockout.as_deref()?)));
        check_lockouts(
            &Vec::from_iter(lockouts.take(1)),
            LockoutRule::of(false, !yes && console.can_ask(), true),
            console,
        )
    }

    /// The resources whose removals need consent.
    pub fn held(&self) -> BTreeSet<String> {
        self.hosts.values().flat_map(|plan| plan.resources(PlannedOutcome::Held)).map(str::to_owned).collect()
    }

    /// The host that proves the most and risks the least: it can begin, has changes, is already out of service, tries all
    /// its changes, is well, can have its login tested, and is no master.
    pub(super) fn canary_host(
        &self,
        session: &SiteSession,
        draft: &VersionDraft,
        has_login: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let mut sizes = BTreeMap::<_, usize>::new();
        self.hosts.values().for_each(|plan| *sizes.entry(&plan.group).or_default() += 1);
        let known = |name: &str| session.snapshot.hosts.get(name);
        let is_wanted =
            |name: &str| draft.allows_canary(name, &known(name).map(|host| host.labels.clone()).unwrap_or_default());
        let candidates = self.hosts.iter().filter(|(name, _)| is_wanted(name));
        let first = candidates.min_by_key(|(name, plan)| {
            (
                plan.waits.is_some() || plan.lacks_secret.is_some(),
                plan.changes == 0,
                !known(name).is_some_and(|host| host.service.is_out_of_service()),
                !plan.unverified.names.is_empty(),
                !plan.is_quiet,
                !has_login(name),
                std::cmp::Reverse(sizes[&plan.group]),
                known(name).is_some_and(|host| host.is_master),
            )
        });
        first.map(|(name, _)| name.clone())
    }

    /// The hosts that could not take the version now, or would not be good with it.
    pub fn hindered(&self, accepts_removals: bool) -> BTreeSet<&String> {
        let is_hindered = |plan: &HostPlan| {
            let has = |outcome| plan.resources(outcome).next().is_some();
            plan.waits.is_some()
                || plan.lacks_secret.is_some()
                || has(PlannedOutcome::Fails)
                || (has(PlannedOutcome::Held) && !accepts_removals)
        };
        let planned = self.hosts.iter().filter(|(_, plan)| is_hindered(plan)).map(|(host, _)| host);
        planned.chain(self.refused.keys()).chain(&self.silent).collect()
    }

    /// The number of hosts that take part in a rolling restart.
    pub(super) fn restarting(&self) -> usize {
        self.hosts.values().filter(|plan| plan.restarts).count()
    }

    /// The number of all hosts that were asked.
    pub fn size(&self) -> usize {
        self.hosts.keys().chain(self.refused.keys()).chain(&self.silent).collect::<BTreeSet<_>>().len()
    }

    pub fn show(&self, extent: Extent, console: &dyn Console) -> Result<(), Failure> {
        console.plan(&host_rows(&self.hosts, extent))?;
        console.marked_lines(self.remarks())
    }

    fn remarks(&self) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.hosts.iter().filter_map(|(host, plan)| {
            Some(format!("{host} would wait: {}", plan.waits.as_ref().or(plan.lacks_secret.as_ref())?))
        }));
        lines.extend(self.refused.iter().map(|(host, why)| format!("planning failed on {host}: {why}")));
        lines.extend((!self.silent.is_empty()).then(|| format!("no answer: {}", some_of(&self.silent))));
        [lines, self.released_lines(), self.consequences()].concat()
    }

    /// What an earlier version has made, and this one leaves behind.
    fn released_lines(&self) -> Vec<String> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (host, new) in &self.additions {
            name_list(&new.released, new.released_count)
                .into_iter()
                .for_each(|names| groups.entry(names).or_default().push(host));
        }
        let remedy = "  to review these remnants afterwards, run `mgmt on HOSTS -- prune`";
        let remedy = (!groups.is_empty()).then(|| remedy.to_owned());
        let lines = groups
            .into_iter()
            .map(|(names, hosts)| format!("no longer managed, and left on {}: {names}", some_of(hosts)));
        lines.take(REMNANT_GROUPS_MAX).chain(remedy).collect()
    }

    /// What the version does beyond the hosts of a wave, and beyond going back.
    fn consequences(&self) -> Vec<String> {
        let all =
            |part: fn(&HostPlan) -> &BTreeSet<String>| self.hosts.values().flat_map(part).collect::<BTreeSet<_>>();
        let mut lines = Vec::new();
        for shared in all(|plan| &plan.shares) {
            let hosts = some_of(self.hosts.iter().filter(|(_, plan)| collects(plan, shared)).map(|(host, _)| host));
            let hosts = if self.is_partial { "any host that collects it".to_owned() } else { hosts };
            lines.extend((!hosts.is_empty()).then(|| {
                format!("collected data '{}' changes on {hosts}, without a staged rollout", shared_name(shared))
            }));
        }
        let collected: BTreeSet<_> = self.additions.values().flat_map(|new| &new.collects).collect();
        let irreversible = all(|plan| &plan.irreversible);
        lines.extend((!collected.is_empty()).then(|| {
            let names = some_of(collected.into_iter().map(|key| shared_name(key)));
            format!("this version starts to collect data from other hosts, which no operator signs: {names}")
        }));
        lines.extend(unverified_line(self.hosts.iter().map(|(host, plan)| (host, &plan.unverified))));
        lines.extend((!irreversible.is_empty()).then(|| format!("cannot be undone: {}", some_of(irreversible))));
        let revoking = some_of(self.hosts.iter().filter(|(_, plan)| plan.only_revokes).map(|(host, _)| host));
        lines.extend((!revoking.is_empty()).then(|| format!("on {revoking}, {ONLY_REVOKES_NOTE}")));
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_remnants_are_listed() {
        let earlier = HostPlan { released: ["svc[a]".to_owned()].into(), released_count: 1, ..HostPlan::default() };
        let additions = PlanAdditions { released: earlier.released.clone(), released_count: 1, ..Default::default() };
        let new = HostPlan { additions: Some(additions), ..earlier.clone() };
        let hosts = [("earlier".to_owned(), earlier), ("new".to_owned(), new)].into();
        let mut plan = FleetPlan { hosts, ..FleetPlan::default() };
        plan.extract_additions();
        assert_eq!(plan.released_lines()[0], "no longer managed, and left on new: svc[a]");
        assert_eq!(plan.hosts["earlier"], plan.hosts["new"], "the JSON is the same");
    }
}
