//! `mgmt enroll`: makes hosts with sshd a mesh that obeys the operator's key.
//!
//! It keeps no progress of its own. It compares a survey of the hosts with the list, and does the steps that are missing.
//! It holds the lock of each host from that survey to its end, so two operators cannot found two meshes.

mod addresses;
mod candidate;
mod decide;
mod mesh;
mod site;
mod steps;

use std::time::Duration;

use mgmt_base::control::members::MemberList;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};

use crate::console::Console;
use crate::options::EnrollArgs;
use crate::patterns;
use crate::reach::memory::KnownMesh;
use crate::ssh::{Access, ListSurvey, Setback, SetbackKind, Setbacks, SurveyedHost, in_parallel, survey};

use candidate::Candidate;
use decide::{MeshChoice, Situation};
use mesh::EnrolledMesh;
use site::{EnrolledSite, SiteInMesh};

/// The worker of an operator who was killed finishes its step first.
const LOCK_WAIT: Duration = Duration::from_secs(20);

pub fn run(args: &EnrollArgs, console: &dyn Console) -> Result<Exit, Failure> {
    let (mut site, access) =
        (EnrolledSite::choose(args)?, Access::new(&args.program, args.sudo_password_file.clone())?);
    let ListSurvey { hosts, mut setbacks, known } = survey(&access, &args.hosts, args.on.as_ref())?;
    args.admins.iter().try_for_each(|admins| patterns::check_selector(&known, "--admins", admins, Exit::Usage))?;
    let mut hosts = if args.plan { hosts } else { lock(hosts, &mut setbacks)? };
    let (remembered, surveys) = (KnownMesh::load(&site.name)?, Vec::from_iter(hosts.iter().map(|host| &host.survey)));
    let cluster = remembered.as_ref().map(|mesh| &*mesh.cluster);
    let choice = decide::choose_mesh(&surveys, cluster, (site.known(), site.is_in_use), setbacks.is_empty());
    let mut mesh = match choice.or_else(|failure| setbacks.show(console).and(Err(failure)))? {
        MeshChoice::Found => None,
        MeshChoice::Use(cluster) => {
            let mesh = EnrolledMesh::new(&site.name, cluster, remembered, &access);
            Some(steps::reach_or_start(mesh, &mut hosts, &mut site, args, console)?)
        }
    };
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
    let situation =
        Situation { cluster: mesh.as_ref().map(EnrolledMesh::cluster), site: site.known(), members: &members, args };
    let mut candidates = addresses::assign(decide_steps(hosts, &situation, &mut setbacks), &situation, &mut setbacks)
        .or_else(|failure| setbacks.show(console).and(Err(failure)))?;
    show_plan(&candidates, in_mesh.as_mut(), console)?;
    setbacks.show(console)?;
    if args.plan || candidates.is_empty() {
        return Ok(setbacks.exit());
    }
    let count = candidates.iter().filter(|candidate| candidate.steps.has_work()).count();
    if count > 0 {
        console.confirm(&format!("Enroll {} in {}?", counted(count as u64, "host"), site.description()), args.yes)?;
    }
    let result = steps::carry_out(&mut candidates, mesh, &mut site, (&access, args), &mut setbacks, console);
    setbacks.show(console)?;
    result.and_then(|summary| console.line(&summary).map(|()| setbacks.exit()))
}

/// Locks the hosts, and surveys them again. All operators begin with the same host, so one of them gets all.
fn lock(mut hosts: Vec<SurveyedHost>, setbacks: &mut Setbacks) -> Result<Vec<SurveyedHost>, Failure> {
    let first = hosts.iter_mut().min_by_key(|host| host.survey.machine_id.clone());
    let first = first.map(|host| (host.survey.name.clone(), host.lock(LOCK_WAIT)));
    if let Some((name, Err(Setback { kind: SetbackKind::Busy, why }))) = &first {
        return Err(Failure::new(Exit::TryAgain, format!("{name}: {why}")));
    }
    let results = in_parallel(hosts, |mut host| {
        let name = host.survey.name.clone();
        let known = first.clone().filter(|(first, _)| *first == name);
        (name, known.map_or_else(|| host.lock(LOCK_WAIT), |(_, result)| result).map(|()| host))
    });
    Ok(results
        .into_iter()
        .filter_map(|(name, host)| host.map_err(|setback| setbacks.add(&name, setback)).ok())
        .collect())
}

fn decide_steps(hosts: Vec<SurveyedHost>, situation: &Situation<'_>, setbacks: &mut Setbacks) -> Vec<Candidate> {
    let decide = |host: SurveyedHost| match decide::steps_for(&host.survey, &host.labels, situation) {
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
        console.line(&format!("The way to {site} is remembered, and no host was changed. Next: mgmt status"))?;
    }
    console
        .line(&format!("You have no key of {site}. To deploy, give your public key to someone who has one, for:"))?;
    console.line(&format!("  mgmt deploy keys add YOUR_NAME=id_ed25519.pub --site {site}"))?;
    Ok(setbacks.exit())
}

fn show_plan(candidates: &[Candidate], site: Option<&mut SiteInMesh>, console: &dyn Console) -> Result<(), Failure> {
    let mut rows = vec![["host", "address", "role", "labels", "steps"].map(str::to_owned).to_vec()];
    rows.extend(candidates.iter().map(|Candidate { host, steps }| steps.row(&host.survey, &host.labels)));
    if !candidates.is_empty() {
        console.table(&rows)?;
    }
    let new = some_of(candidates.iter().filter(|candidate| candidate.steps.is_new()).map(Candidate::name));
    let Some((number, secrets)) = site.filter(|_| !new.is_empty()).map(SiteInMesh::version).transpose()?.flatten()
    else {
        return Ok(());
    };
    console.line(&format!("version {number} is applied at once, without a plan, on {new}"))?;
    if secrets.is_empty() {
        return Ok(());
    }
    console.line(&format!("what needs {} waits there for `mgmt secret rekey` and a deploy", some_of(secrets)))
}
