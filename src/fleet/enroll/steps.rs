//! Carries out the steps of the hosts, and then reads back the results from the mesh.

use std::time::Duration;

use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::attempts::attempts;
use mgmt_base::control::members::{Member, MemberList, MemberRole, MemberState};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_site::host_choice::label_list;

use crate::console::Console;
use crate::options::EnrollArgs;
use crate::parallel::in_parallel;
use crate::reach::memory::KnownMesh;
use crate::ssh::protocol::{Enrollment, Membership, WorkerRequest};
use crate::ssh::{Access, Setback, SetbackKind, Setbacks, SurveyedHost};

use super::candidate::Candidate;
use super::decide::{Entry, ServiceStep, other_site};
use super::mesh::EnrolledMesh;
use super::site::{EnrolledSite, SiteInMesh};

/// For hosts to show up in the mesh, and for the leader to make masters of the admins.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

type HostResults = Vec<(String, Result<(), Setback>)>;

pub(super) fn failed(failure: Failure) -> Setback {
    SetbackKind::Failed.because(failure.to_string())
}

fn fatal(host: &SurveyedHost, setback: &Setback) -> Failure {
    Failure::new(Exit::Failed, Escaped(&format!("{}: {}. Run the same command again", host.survey.name, setback.why)))
}

/// A request that changes the host. After a lost connection, it may have been carried out.
pub(super) fn change(host: &mut SurveyedHost, request: &WorkerRequest) -> Result<(), Setback> {
    host.update(request).map_err(|setback| match setback.kind {
        SetbackKind::NotReached => SetbackKind::Unknown.because(format!("{}. Run the same command again", setback.why)),
        _ => setback,
    })
}

/// Where no admin answers, the members whose service does not run are started first.
pub(super) fn reach_or_start(
    mut mesh: EnrolledMesh,
    hosts: &mut [SurveyedHost],
    site: &mut EnrolledSite,
    args: &EnrollArgs,
    console: &dyn Console,
) -> Result<EnrolledMesh, Failure> {
    mesh.use_admins(hosts.iter());
    let Err(failure) = mesh.members() else { return Ok(mesh) };
    let may_start = |host: &SurveyedHost| {
        mesh.has_member(host) && host.survey.agent.is_none() && other_site(&host.survey, site.known()).is_none()
    };
    let stopped: Vec<_> = hosts.iter_mut().filter(|host| may_start(host)).collect();
    let names = some_of(stopped.iter().map(|host| &host.survey.name));
    if stopped.is_empty() || args.plan {
        let remedy = match stopped.is_empty() {
            true => format!(
                "Add a running admin to the host list. If the mesh no longer exists, remove {} and {}",
                KnownMesh::path(&site.name)?.display(),
                site.path.display()
            ),
            false => format!("Run without --plan to start the agent on {names}"),
        };
        return Err(Failure::new(failure.exit, format!("nothing was changed: {failure}\n{remedy}")));
    }
    console.confirm(
        &format!("No admin is responding. Start the agent on {names}, in {}?", site.description()),
        args.yes,
    )?;
    let site = site.create()?;
    let request = WorkerRequest::Enroll(Enrollment { membership: Membership::Keep, address: None, site });
    in_parallel(stopped, |host| change(host, &request).map_err(|setback| fatal(host, &setback)))
        .into_iter()
        .collect::<Result<(), _>>()?;
    mesh.use_admins(hosts.iter());
    Ok(mesh)
}

/// Returns the last line. Hosts that fail are taken out of `hosts`.
pub(super) fn carry_out(
    hosts: &mut Vec<Candidate>,
    mesh: Option<EnrolledMesh>,
    site: &mut EnrolledSite,
    (access, args): (&Access, &EnrollArgs),
    setbacks: &mut Setbacks,
    console: &dyn Console,
) -> Result<String, Failure> {
    let were_enrolled = hosts.iter().all(|host| !host.steps.has_work());
    let new_site = site.create()?;
    let mut mesh = mesh.map_or_else(|| found(hosts, new_site, access), Ok)?;
    mesh.remember(hosts.iter().map(|host| &host.host), &mesh.members()?)?;
    let mut in_mesh = site.open(mesh.agent())?;
    let obeyed = in_mesh.obeyed();
    let enroll = |host: &mut Candidate| (host.name().to_owned(), enroll(host, &mesh, &obeyed));
    let pending = hosts.iter_mut().filter(|host| host.steps.needs_enrollment() && host.steps.entry != Entry::Found);
    let (admins, agents): (Vec<_>, Vec<_>) = pending.partition(|host| host.steps.is_admin);
    // One admin at a time: each may stop a master for a moment.
    let results = [admins.into_iter().map(enroll).collect(), in_parallel(agents, enroll)].concat();
    drop_failed(hosts, results, setbacks);
    mesh.remember(hosts.iter().map(|host| &host.host), &mesh.members()?)?;
    let results = upgrade(hosts, &mesh)?;
    drop_failed(hosts, results, setbacks);
    let relabelled = hosts.iter().filter(|host| !host.steps.relabel.is_empty());
    let results = relabelled.map(|host| {
        let result =
            in_mesh.refresh().and_then(|()| in_mesh.relabel(host.name(), host.steps.relabel.clone(), args, console));
        (host.name().to_owned(), result.map_err(failed))
    });
    let results = results.collect();
    drop_failed(hosts, results, setbacks);
    let members = read_back(hosts, &mesh, &mut in_mesh, setbacks)?;
    mesh.remember(hosts.iter().map(|host| &host.host), &members)?;
    mesh.warn_of_unknown_admins(&members);
    let total = counted((hosts.len() + setbacks.iter().count()) as u64, "host");
    let others: String = setbacks.counts().map(|count| format!(", {count}")).collect();
    let next = match (others.is_empty(), in_mesh.obeyed().lowest_number) {
        (false, _) => "Run the command again for the remaining hosts.",
        (true, 0) => "Next, deploy your site with `mgmt deploy DIR`.",
        (true, _) => "",
    };
    let mut outcome = format!("{} of {total} enrolled in {}{others}.", hosts.len(), obeyed.name);
    if were_enrolled && others.is_empty() {
        outcome += &format!(" Nothing had to change. The mesh has {}.", counted(members.members.len() as u64, "host"));
    }
    let tolerance: Vec<_> = [explain_tolerance(&members)].into_iter().chain(members.disk_notes()).collect();
    Ok(format!("{outcome}\nSite ID: {}\n{}\n{next}", obeyed.label(), tolerance.join("\n")))
}

fn explain_tolerance(members: &MemberList) -> String {
    match members.may_fail {
        Some(0) => {
            let masters = members.members.iter().filter(|member| member.role == MemberRole::Master);
            let names: Vec<_> = masters.map(|master| master.host.as_str()).collect();
            format!(
                "Deploys depend on {}: if {} goes down, deploys stop, but hosts keep repairing drift.\n\
                 With three healthy hosts or more, the mesh can survive the loss of one.",
                some_of(&names),
                if names.len() == 1 { "it" } else { "one of them" }
            )
        }
        Some(count) => format!(
            "Failure tolerance: {}. Deploys keep working if that many voting hosts go down.",
            counted(count, "master")
        ),
        None => "The mesh has no quorum: too few masters are up.".to_owned(),
    }
}

pub(super) fn describe_reserve(members: &MemberList) -> String {
    match members.may_fail {
        Some(count) => format!("failure tolerance: {}", counted(count, "master")),
        None => "no quorum: too few masters are up".to_owned(),
    }
}

fn drop_failed(hosts: &mut Vec<Candidate>, results: HostResults, setbacks: &mut Setbacks) {
    for (name, setback) in results.into_iter().filter_map(|(name, result)| Some((name, result.err()?))) {
        hosts.retain(|host| host.name() != name);
        setbacks.add(&name, setback);
    }
}

fn found(hosts: &mut [Candidate], site: ObeyedSite, access: &Access) -> Result<EnrolledMesh, Failure> {
    let bootstrap_host = hosts.iter_mut().find(|host| host.steps.entry == Entry::Found);
    let Candidate { host, steps } = bootstrap_host.expect("hosts without a mesh have a founder");
    let (name, membership) = (site.name.clone(), Membership::Found { labels: host.labels.clone() });
    let request = WorkerRequest::Enroll(Enrollment { membership, address: steps.address, site });
    change(host, &request).map_err(|setback| fatal(host, &setback))?;
    let cluster = host.survey.cluster.clone();
    let cluster = cluster
        .ok_or_else(|| fatal(host, &SetbackKind::Failed.because("the host reports no mesh after creating one")))?;
    tracing::info!("created the mesh on {}", host.survey.name);
    let mut mesh = EnrolledMesh::new(&name, cluster, None, access);
    mesh.use_admins([&*host].into_iter());
    Ok(mesh)
}

fn enroll(Candidate { host, steps }: &mut Candidate, mesh: &EnrolledMesh, site: &ObeyedSite) -> Result<(), Setback> {
    let membership = match steps.entry {
        Entry::None | Entry::Found => Membership::Keep,
        entry => mesh
            .invite(&host.survey.name, steps.is_admin, entry == Entry::Replace, host.labels.clone())
            .map_err(failed)?,
    };
    change(host, &WorkerRequest::Enroll(Enrollment { membership, address: steps.address, site: site.clone() }))?;
    tracing::info!("{} is enrolled", host.survey.name);
    Ok(())
}

fn is_up(members: &MemberList, host: &str) -> bool {
    members.members.iter().any(|member| member.host == host && member.state == MemberState::Up)
}

/// One host at a time and the leader last, so the mesh keeps its majority. None follows a failure.
fn upgrade(hosts: &mut [Candidate], mesh: &EnrolledMesh) -> Result<HostResults, Failure> {
    let mut pending: Vec<_> = hosts.iter_mut().filter(|host| host.steps.service == ServiceStep::Upgrade).collect();
    let leader = mesh.members()?.leader;
    pending.sort_by_key(|host| (Some(host.name()) == leader.as_deref(), host.steps.is_admin));
    let (mut results, mut stopped_at) = (Vec::new(), None);
    for Candidate { host, .. } in pending {
        let name = host.survey.name.clone();
        let result = match &stopped_at {
            Some(first) => {
                Err(SetbackKind::NotStarted.because(format!("the upgrade stopped after failing on {first}")))
            }
            None => change(host, &WorkerRequest::Upgrade).and_then(|()| {
                let is_back = wait_until(|| mesh.members().is_ok_and(|members| is_up(&members, &name)));
                is_back
                    .then_some(())
                    .ok_or_else(|| SetbackKind::Failed.because("the host did not rejoin the mesh after the upgrade"))
            }),
        };
        match &result {
            Ok(()) => tracing::info!("upgraded mgmt on {name}"),
            Err(_) => stopped_at = stopped_at.or(Some(name.clone())),
        }
        results.push((name, result));
    }
    Ok(results)
}

fn wait_until(mut is_reached: impl FnMut() -> bool) -> bool {
    attempts(SETTLE_TIME_MAX, POLL_INTERVAL).any(|()| is_reached())
}

/// A host counts only when the mesh has it up, in its role, and obeying with its labels.
fn read_back(
    hosts: &mut Vec<Candidate>,
    mesh: &EnrolledMesh,
    site: &mut SiteInMesh,
    setbacks: &mut Setbacks,
) -> Result<MemberList, Failure> {
    let check = |host: &Candidate, members: &MemberList, site: &SiteInMesh| {
        let is_admin = members.members.iter().any(|member| member.host == host.name() && member.admin);
        let problem = match site.labels(host.name()) {
            _ if !is_up(members, host.name()) => "the host is not up in the mesh: run `mgmt doctor` there".to_owned(),
            _ if host.steps.is_admin && !is_admin => "the host was not promoted to admin".to_owned(),
            None => "the host did not confirm its enrollment: run `mgmt status` there".to_owned(),
            Some(labels) if host.host.labels.iter().any(|(name, value)| labels.get(name) != Some(value)) => {
                format!(
                    "the current labels ({}) differ from the host list: to change them, add --relabel",
                    label_list(labels)
                )
            }
            Some(_) => return Ok(()),
        };
        Err(SetbackKind::Failed.because(problem))
    };
    let has_new_admins = hosts.iter().any(|host| host.steps.is_admin && host.steps.needs_enrollment());
    wait_until(|| {
        site.refresh().and_then(|()| mesh.members()).is_ok_and(|members| {
            let can_be_master = |member: &&Member| member.admin && member.state == MemberState::Up && !member.disk_low;
            let admins = members.members.iter().filter(can_be_master).count();
            let has_masters = !has_new_admins || admins < 3 || members.may_fail.is_some_and(|count| count > 0);
            has_masters && hosts.iter().all(|host| check(host, &members, site).is_ok())
        })
    });
    let members = site.refresh().and_then(|()| mesh.members())?;
    let results = hosts.iter().map(|host| (host.name().to_owned(), check(host, &members, site))).collect();
    drop_failed(hosts, results, setbacks);
    Ok(members)
}
