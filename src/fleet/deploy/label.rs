//! `mgmt label`: shows the labels of hosts, and changes them by a signed command.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_agent::deploy::host::labels::change_labels;
use mgmt_agent::deploy::messages::{Publication, SiteHost, SiteSnapshot};
use mgmt_agent::deploy::signed::command::{LabelChanges, OperatorAction};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_site::host_choice::{HostSelector, label_list};

use crate::console::Console;
use crate::patterns;
use crate::plan_text::Extent;

use super::findings::is_off;
use super::members::check_members;
use super::plan::FleetPlan;
use super::session::SiteSession;

const CHANGES_BYTES_MAX: usize = 2048;
/// The names in one signed command. A choice of hosts has a limit.
const NAMES_BYTES_MAX: usize = 1000;
const REPORT_WAIT: Duration = Duration::from_secs(20);

pub struct Relabelling {
    pub hosts: HostSelector,
    /// Without any, the labels are only shown.
    pub changes: LabelChanges,
    /// Whether it ends after the plan.
    pub plan: bool,
    pub yes: bool,
    pub accept_lockout: bool,
}

pub fn checked_changes(given: &[(String, Option<String>)]) -> Result<LabelChanges, Failure> {
    let changes: LabelChanges = given.iter().cloned().collect();
    let size = |(name, value): (&String, &Option<String>)| name.len() + value.as_ref().map_or(0, String::len) + 8;
    if changes.len() < given.len() {
        return Err(Failure::new(Exit::Usage, "a label is given twice: each label can have only one value"));
    } else if changes.iter().map(size).sum::<usize>() > CHANGES_BYTES_MAX {
        return Err(Failure::new(Exit::Usage, format!("label changes are limited to {CHANGES_BYTES_MAX} bytes")));
    }
    Ok(changes)
}

pub fn change(session: &mut SiteSession, args: &Relabelling, console: &dyn Console) -> Result<Exit, Failure> {
    session.check_selector(&args.hosts)?;
    let (mut hosts, changes) = (session.snapshot.hosts.clone(), &args.changes);
    hosts.retain(|name, host| args.hosts.matches(name, &host.labels));
    if hosts.is_empty() {
        let (site, remedy) = (&session.known.site.name, "`mgmt label '*'` lists the hosts that do");
        return Err(Failure::new(Exit::Failed, format!("no host matching '{}' obeys {site}: {remedy}", args.hosts)));
    }
    show_labels(&hosts, changes, console)?;
    if changes.is_empty() {
        return Ok(Exit::Done);
    }
    check_members(session)?;
    let plan = show_plan(session, &args.hosts, changes, console)?;
    if args.plan {
        return Ok(Exit::Done);
    }
    if !args.accept_lockout {
        plan.confirm_lockout(args.yes, console)?;
    }
    let count = counted(hosts.len() as u64, "host");
    console.confirm(&format!("Change the labels of {count} immediately, without a canary or rollback?"), args.yes)?;
    // By their names, because the change may alter which hosts a label selects.
    let names: Vec<_> = hosts.into_keys().collect();
    let longest = names.iter().map(String::len).max().unwrap_or(0);
    let mut changed = 0;
    for chunk in names.chunks(NAMES_BYTES_MAX / (longest + 1)) {
        let selector = chunk.join(",").parse().map_err(|why: String| Failure::new(Exit::Failed, why))?;
        let command =
            session.sign_command(selector, OperatorAction::Label { changes: changes.clone(), plan: false })?;
        session.publish(Publication::Labels(command)).map_err(|failure| match changed {
            0 => failure,
            _ => failure.with_hint(format!("Labels were changed on only {changed} of {count}")),
        })?;
        changed += chunk.len();
    }
    await_reports(session, &names, changes, console)
}

fn show_labels(
    hosts: &BTreeMap<String, SiteHost>,
    changes: &LabelChanges,
    console: &dyn Console,
) -> Result<(), Failure> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    hosts.iter().for_each(|(name, host)| groups.entry(&host.labels).or_default().push(name.as_str()));
    groups.into_iter().try_for_each(|(before, names)| {
        let mut after = before.clone();
        change_labels(&mut after, changes);
        let change = if after == *before { String::new() } else { format!(" -> {}", label_list(&after)) };
        console.line(&format!("{}: {}{change}", names.join(", "), label_list(before)))
    })
}

/// Fails if a host could not run its graph afterwards, or would not obey.
fn show_plan(
    session: &mut SiteSession,
    hosts: &HostSelector,
    changes: &LabelChanges,
    console: &dyn Console,
) -> Result<FleetPlan, Failure> {
    let command =
        session.sign_command(hosts.clone(), OperatorAction::Label { changes: changes.clone(), plan: true })?;
    let (mut plan, mut afterwards) = (FleetPlan::ask(session, command)?, session.known_hosts());
    let changed = afterwards.hosts.iter_mut().filter(|(name, labels)| hosts.matches(name, labels));
    changed.for_each(|(_, labels)| change_labels(labels, changes));
    patterns::check_site(&afterwards, plan.hosts.values_mut().filter_map(|plan| plan.patterns.take()))?;
    plan.show(Extent::Usual, console)?;
    let invalid = some_of(plan.hosts.iter().filter(|(_, plan)| !plan.errors.is_empty()).map(|(host, _)| host));
    if !invalid.is_empty() {
        Err(Failure::new(Exit::Graph, format!("no label was changed: the graph would have errors on {invalid}")))
    } else if !plan.refused.is_empty() {
        let hosts = some_of(plan.refused.keys());
        Err(Failure::new(Exit::Failed, format!("no label was changed: planning failed on {hosts}")))
    } else {
        Ok(plan)
    }
}

fn await_reports(
    session: &mut SiteSession,
    names: &[String],
    changes: &LabelChanges,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    let has_obeyed = |host: &SiteHost| {
        let given = host.report.member.as_ref().map(|(_, labels)| labels);
        given.is_some_and(|given| changes.iter().all(|(name, value)| given.get(name) == value.as_ref()))
    };
    // The hosts that have not obeyed, among those that are off or among the others.
    let pending = |site: &SiteSnapshot, off: bool| {
        let is_pending =
            |name: &&String| site.hosts.get(*name).is_some_and(|host| !has_obeyed(host) && is_off(host) == off);
        names.iter().filter(is_pending).collect::<Vec<_>>()
    };
    session.refresh_until(REPORT_WAIT, |site| pending(site, false).is_empty())?;
    let [off, late] = [true, false].map(|off| pending(&session.snapshot, off));
    for (name, host) in session.snapshot.hosts.iter().filter(|(name, host)| names.contains(name) && has_obeyed(host)) {
        let stays = changes.iter().filter(|(label, value)| value.is_none() && host.report.labels.contains_key(*label));
        let stays = some_of(stays.map(|(label, _)| label));
        if !stays.is_empty() {
            console
                .line(&format!("{name} still has {stays} from its local settings: remove the label on that host"))?;
        }
    }
    let confirmed = names.len() - off.len() - late.len();
    console.line(&format!("labels updated on {confirmed} of {}", counted(names.len() as u64, "host")))?;
    if !off.is_empty() {
        console.line(&format!("offline, will be updated on reconnecting: {}", some_of(off)))?;
    }
    let stored = format!(
        "the change is stored, but not yet confirmed by {}: a host that is verifying a version changes its \
         labels afterwards",
        some_of(&late)
    );
    if late.is_empty() { Ok(Exit::Done) } else { Err(Failure::new(Exit::TryAgain, stored)) }
}
