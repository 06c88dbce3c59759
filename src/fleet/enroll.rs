//! `mgmt enroll`: makes hosts with sshd a mesh that obeys the operator's key.
//!
//! It keeps no progress of its own. It compares a survey of the hosts with the list, and does the steps that are missing.
//! It holds the lock of each host from that survey to its end, so two operators cannot found two meshes.

mod addresses;
mod candidate;
mod decide;
mod first_plan;
mod mesh;
mod removal;
mod site;
mod steps;

use std::collections::BTreeSet;

use mgmt_agent::change::consent::LockoutRule;
use mgmt_base::control::members::MemberList;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_base::release::refuse_outdated;

use crate::console::Console;
use crate::options::EnrollArgs;
use crate::patterns;
use crate::reach::memory::KnownMesh;
use crate::ssh::{Access, ListSurvey, SetbackKind, Setbacks, SurveyedHost, survey};

use candidate::{Candidate, lock};
use decide::{MeshChoice, Situation};
use mesh::EnrolledMesh;
use site::{EnrolledSite, SiteInMesh};

const TABLE_WIDTH_MAX: usize = 80;
const LABELS_COLUMN: usize = 3;

pub fn run(args: &EnrollArgs, console: &dyn Console) -> Result<Exit, Failure> {
    if args.remove {
        return removal::run(args, console);
    }
    let (mut site, access) =
        (EnrolledSite::choose(args)?, Access::new(&args.program, args.sudo_password_file.clone())?);
    let ListSurvey { hosts, mut setbacks, known } = survey(&access, &args.hosts, args.on.as_ref())?;
    args.admins.iter().try_for_each(|admins| patterns::check_selector(&known, "--admins", admins, Exit::Usage))?;
    let mut hosts = if args.plan { hosts } else { lock(hosts, &mut setbacks)? };
    let (remembered, surveys) = (KnownMesh::load(&site.name)?, Vec::from_iter(hosts.iter().map(|host| &host.survey)));
    if let Some(ended) = remembered.as_ref().filter(|mesh| mesh.has_ended) {
        return Err(Failure::new(Exit::Unavailable, format!("nothing was changed: {}", site.describe_end(ended)?)));
    }
    // Before a stopped member is started. An outdated host that is in no mesh is only refused itself.
    let members = surveys.iter().filter(|host| host.cluster.is_some());
    refuse_outdated(&Vec::from_iter(members.filter_map(|host| host.outdated())))?;
    let cluster = remembered.as_ref().map(|mesh| &*mesh.cluster);
    let choice = decide::choose_mesh(&surveys, cluster, (site.known(), site.is_in_use), setbacks.is_empty());
    let mut mesh = match choice.or_else(|failure| setbacks.show(console).and(Err(failure)))? {
        MeshChoice::Found => None,
        MeshChoice::Use(cluster) => {
            let mesh = EnrolledMesh::new(&site.name, cluster, remembered, &access);
            Some(steps::reach_or_start(mesh, &mut hosts, &mut site, args, console)?)
        }
    };
    mesh.iter().try_for_each(EnrolledMesh::check_releases)?;
    // A mesh that is not founded yet has no members.
    let members = mesh.as_ref().map(EnrolledMesh::members).transpose()?.unwrap_or_default();
    let in_mesh = mesh.as_ref().filter(|_| site.known().is_some()).map(|mesh| site.open(mesh.agent()));
    let mut in_mesh = in_mesh.transpose()?;
    if let Some((mesh, in_mesh)) = mesh.as_mut().zip(in_mesh.as_ref())
        && args.site.as_ref().is_some_and(|site| site.contains(':'))
        && !in_mesh.has_key(&args.identity)?
    {
        return remember_only(mesh, &hosts, &members, &site.name, &mut setbacks, args.plan, console);
    }
    let inherited = mesh.as_ref().zip(in_mesh.as_ref()).map(|(mesh, site)| site.inherited_labels(mesh));
    let inherited = &inherited.transpose()?.unwrap_or_default();
    let situation = Situation {
        cluster: mesh.as_ref().map(EnrolledMesh::cluster),
        site: site.known(),
        members: &members,
        inherited,
        args,
    };
    let mut candidates = addresses::assign(decide_steps(hosts, &situation, &mut setbacks), &situation, &mut setbacks)
        .or_else(|failure| setbacks.show(console).and(Err(failure)))?;
    show_steps(&candidates, console)?;
    let lockouts = match mesh.as_ref().zip(in_mesh.as_ref()) {
        Some((mesh, in_mesh)) => first_plan::show(&mut candidates, known, mesh, in_mesh, console)?,
        None => BTreeSet::new(),
    };
    setbacks.show(console)?;
    if args.plan || candidates.is_empty() {
        return Ok(setbacks.exit());
    }
    let count = candidates.iter().filter(|candidate| candidate.steps.has_work()).count();
    // A script only gets the plan's warning: a site often closes the account with which its hosts are enrolled.
    if !lockouts.is_empty()
        && LockoutRule::of(args.accept_lockout, !args.yes && console.can_ask(), false) == LockoutRule::Ask
    {
        lockouts.iter().try_for_each(|host| console.confirm_lockout(host))?;
    } else if count > 0 {
        console.confirm(&format!("Enroll {} in {}?", counted(count as u64, "host"), site.description()), args.yes)?;
    }
    if candidates.iter().any(|candidate| candidate.steps.is_new()) {
        in_mesh.iter_mut().try_for_each(SiteInMesh::check_same_version)?;
    }
    let result = steps::carry_out(&mut candidates, mesh, &mut site, (&access, args), &mut setbacks, console);
    setbacks.show(console)?;
    result?.lines().try_for_each(|line| console.line(line)).map(|()| setbacks.exit())
}

fn decide_steps(hosts: Vec<SurveyedHost>, situation: &Situation<'_>, setbacks: &mut Setbacks) -> Vec<Candidate> {
    let decide = |host: SurveyedHost| match decide::steps_for(
        &host.survey,
        host.states_labels.then_some(&host.labels),
        situation,
    ) {
        Ok(steps) => Some(Candidate { host, steps }),
        Err(why) => {
            setbacks.add(&host.survey.name, SetbackKind::Refused.because(why));
            None
        }
    };
    hosts.into_iter().filter_map(decide).collect()
}

/// For a second operator, whose key the site does not have yet.
fn remember_only(
    mesh: &mut EnrolledMesh,
    hosts: &[SurveyedHost],
    members: &MemberList,
    site: &str,
    setbacks: &mut Setbacks,
    is_plan: bool,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    setbacks.show(console)?;
    if !is_plan {
        mesh.remember(hosts.iter(), members)?;
        mesh.warn_of_unknown_admins(members);
        console
            .line(&format!("Saved the connection details for site {site}. No host was changed. Next: mgmt status"))?;
    }
    console.line(&format!(
        "You have no signing key for {site}. To deploy, send your public key to an operator, who then runs:"
    ))?;
    console.line(&format!("  mgmt deploy keys add YOUR_NAME=id_ed25519.pub --site {site}"))?;
    Ok(setbacks.exit())
}

fn show_steps(candidates: &[Candidate], console: &dyn Console) -> Result<(), Failure> {
    let mut rows = vec![["host", "address", "joins as", "labels", "steps"].map(str::to_owned).to_vec()];
    rows.extend(candidates.iter().map(|Candidate { host, steps }| steps.row(&host.survey)));
    let mut notes = take_wide_labels(&mut rows);
    for Candidate { host, steps } in candidates {
        notes.extend(steps.notes(&host.survey).iter().map(|note| format!("{}: {note}", host.survey.name)));
    }
    if candidates.is_empty() { Ok(()) } else { console.table(&rows).and_then(|()| console.lines(notes)) }
}

/// Turns the labels of a table that is too wide into lines of their own.
fn take_wide_labels(rows: &mut [Vec<String>]) -> Vec<String> {
    const GAP: usize = 2;
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count() + GAP).max();
    if (0..rows[0].len()).filter_map(width).sum::<usize>() <= TABLE_WIDTH_MAX + GAP {
        return Vec::new();
    }
    let labels: Vec<_> = rows.iter_mut().map(|row| row.remove(LABELS_COLUMN)).collect();
    let labelled = rows.iter().zip(labels).skip(1).filter(|(_, labels)| labels != "-");
    labelled.map(|(row, labels)| format!("{}: labels {labels}", row[0])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_move_below_a_table_that_is_too_wide() {
        let row = |labels: &str| ["a", "b", "c", labels, "e"].map(str::to_owned).to_vec();
        assert!(take_wide_labels(&mut [row("labels"), row(&"x".repeat(68))]).is_empty());
        let long = "x".repeat(69);
        let mut rows = [row("labels"), row(&long), row("-")];
        assert_eq!(take_wide_labels(&mut rows), [format!("a: labels {long}")]);
        assert!(rows.iter().all(|row| row.concat() == "abce"));
    }
}
