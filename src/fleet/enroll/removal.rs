//! `mgmt enroll --remove`: takes hosts out of the mesh, with their exports and their service.
//!
//! A service is stopped only after the leader has released its host, or when the whole mesh ends.

mod decide;

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::control::members::{Member, MemberList, MemberRole, MemberState};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_host::system::files::ignore_missing;

use crate::console::Console;
use crate::options::EnrollArgs;
use crate::parallel::in_parallel;
use crate::reach::memory::KnownMesh;
use crate::ssh::protocol::WorkerRequest;
use crate::ssh::{Access, ListSurvey, Setback, SetbackKind, Setbacks, SurveyedHost, survey};

use super::candidate::lock;
use super::mesh::EnrolledMesh;
use super::site::EnrolledSite;
use super::steps::{change, describe_reserve, failed};
use decide::{MeshFuture, RemovalSteps, ServiceEnd};

struct LeavingHost {
    name: String,
    /// `None` if it was not reached.
    host: Option<SurveyedHost>,
    steps: RemovalSteps,
    exports: Vec<String>,
}

struct Removal<'a> {
    site: EnrolledSite,
    mesh: EnrolledMesh,
    /// From before the first change.
    members: MemberList,
    hosts: Vec<LeavingHost>,
    setbacks: Setbacks,
    console: &'a dyn Console,
}

pub(super) fn run(args: &EnrollArgs, console: &dyn Console) -> Result<Exit, Failure> {
    let name = EnrolledSite::name(args)?;
    let mut access = Access::new(&args.program, args.sudo_password_file.clone())?;
    access.remembered = KnownMesh::load(&name)?;
    let ListSurvey { hosts, mut setbacks, .. } = survey(&access, &args.hosts, args.on.as_ref())?;
    let Some(known) = access.remembered.clone() else { return without_mesh(&name, &hosts, setbacks, console) };
    let site = EnrolledSite::choose(args)?;
    let hosts = if args.plan { hosts } else { lock(hosts, &mut setbacks)? };
    let (has_ended, mut mesh) =
        (known.has_ended, EnrolledMesh::new(&name, known.cluster.clone(), Some(known), &access));
    mesh.use_admins(hosts.iter());
    let members = if has_ended { Ok(MemberList::default()) } else { mesh.members() };
    let members = members.map_err(|failure| {
        let remedy = "Start the admins with `mgmt enroll`. If they are gone, run `mgmt setup --remove` on each host";
        unchanged(Failure::new(failure.exit, format!("{failure}\n{remedy}")))
    })?;
    let mut removal = Removal { site, mesh, members, hosts: Vec::new(), setbacks, console };
    removal.decide(hosts);
    let future = removal.show_plan();
    removal.setbacks.show(console)?;
    let future = future?;
    let count = removal.hosts.iter().filter(|host| host.has_work()).count();
    if args.plan || (count == 0 && !has_ended) {
        return Ok(removal.setbacks.exit());
    } else if future == MeshFuture::Ends && !args.yes && !console.can_ask() {
        return Err(unchanged(Failure::new(
            Exit::Usage,
            "removing these hosts deletes the mesh. To confirm, add --yes",
        )));
    }
    let total = counted(count as u64, "host");
    console.confirm(&format!("Remove {total} from the site {name}?"), args.yes)?;
    let result = match future {
        MeshFuture::Continues => removal.shrink_mesh(),
        MeshFuture::Ends => removal.end_mesh(),
    };
    removal.setbacks.show(console)?;
    let done = removal.hosts.iter().filter(|host| host.has_work() && host.host.is_some()).count();
    console.line(&format!("{done} of {total} no longer managed; {}", result?))?;
    Ok(removal.setbacks.exit())
}

fn unchanged(failure: Failure) -> Failure {
    failure.with_context("nothing was changed")
}

/// As after the end of a mesh.
fn without_mesh(
    site: &str,
    hosts: &[SurveyedHost],
    mut setbacks: Setbacks,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    for SurveyedHost { survey, .. } in hosts {
        if survey.cluster.is_some() || survey.obeys.is_some() {
            let why = format!(
                "no mesh is saved on this machine for the site {site}: check --site, or run `mgmt enroll ADMIN` first"
            );
            setbacks.add(&survey.name, SetbackKind::Refused.because(why));
        } else {
            console.line(&format!("{} is not enrolled: nothing to do", survey.name))?;
        }
    }
    setbacks.show(console).map(|()| setbacks.exit())
}

fn member<'m>(members: &'m MemberList, host: &str) -> Option<&'m Member> {
    members.members.iter().find(|member| member.host == host)
}

impl LeavingHost {
    fn has_work(&self) -> bool {
        self.steps.leaves || self.steps.changes_host() || !self.exports.is_empty()
    }
}

impl Removal<'_> {
    fn decide(&mut self, hosts: Vec<SurveyedHost>) {
        // A host that is up would go on repairing, out of sight.
        for (name, _) in self.setbacks.iter().filter(|(_, setback)| setback.kind == SetbackKind::NotReached) {
            let member = member(&self.members, name);
            if member.is_none_or(|member| member.state != MemberState::Up) {
                let steps = RemovalSteps { leaves: member.is_some(), service: ServiceEnd::NotReached };
                self.hosts.push(LeavingHost { name: name.clone(), host: None, steps, exports: Vec::new() });
            } else {
                tracing::warn!(
                    "{} is not removed: the host is unreachable over SSH but still up in the mesh, so its \
                     agent would keep making repairs",
                    Escaped(name)
                );
            }
        }
        for mut host in hosts {
            let (name, cluster) = (host.survey.name.clone(), self.mesh.cluster());
            let steps = decide::steps_for(&host.survey, member(&self.members, &name), cluster, self.site.known());
            let steps = steps.map_err(|why| SetbackKind::Refused.because(why));
            match steps.and_then(|steps| host.worker.ask(&WorkerRequest::CheckWithdrawal).map(|()| steps)) {
                Ok(steps) => self.hosts.push(LeavingHost { name, host: Some(host), steps, exports: Vec::new() }),
                Err(setback) => self.setbacks.add(&name, setback),
            }
        }
    }

    fn leaving(&self) -> BTreeSet<&str> {
        self.hosts.iter().filter(|host| host.steps.leaves).map(|host| &*host.name).collect()
    }

    fn future(&self, members: &MemberList) -> Result<MeshFuture, Failure> {
        decide::future_of(members, &self.leaving(), |host| self.mesh.known().login(host).is_some())
            .map_err(|why| unchanged(Failure::new(Exit::Unavailable, Escaped(&why))))
    }

    fn show_plan(&mut self) -> Result<MeshFuture, Failure> {
        let future = self.future(&self.members)?;
        let mut exports = if future == MeshFuture::Ends { BTreeMap::new() } else { self.mesh.exports()? };
        let (mut rows, mut lines) = (vec![vec!["host".to_owned(), "steps".to_owned()]], Vec::new());
        for host in &mut self.hosts {
            // Otherwise they are those of its successor.
            if host.steps.leaves || member(&self.members, &host.name).is_none() {
                host.exports = exports.remove(&host.name).unwrap_or_default();
            }
            rows.push(vec![host.name.clone(), host.steps.describe(!host.exports.is_empty())]);
            if !host.exports.is_empty() {
                lines.push(format!(
                    "Other hosts will stop collecting these exports from {}: {}",
                    host.name,
                    some_of(&host.exports)
                ));
            }
        }
        let leaving = self.leaving();
        let masters = self.members.members.iter().filter(|member| member.role == MemberRole::Master);
        let (lost, kept): (Vec<_>, Vec<_>) =
            masters.map(|member| &*member.host).partition(|host| leaving.contains(host));
        if future == MeshFuture::Ends {
            lines.push("The mesh and all its data will be deleted, and this machine will forget the site.".to_owned());
        } else if !lost.is_empty() {
            lines.push(format!(
                "The mesh will lose {} of {} masters: {}",
                lost.len(),
                lost.len() + kept.len(),
                some_of(&lost)
            ));
        }
        if self.hosts.iter().any(|host| host.steps.changes_host()) {
            lines.push("Managed resources will stay on the hosts, but drift will no longer be repaired.".to_owned());
        }
        if !self.hosts.is_empty() {
            self.console.table(&rows)?;
        }
        self.console.lines(lines).map(|()| future)
    }

    /// Returns the state of the mesh, in words.
    fn shrink_mesh(&mut self) -> Result<String, Failure> {
        let leaving = self.leaving();
        let admins = self.members.members.iter().filter(|member| member.admin && !leaving.contains(&*member.host));
        let admins: Vec<_> = admins.map(|member| &*member.host).collect();
        self.mesh.use_only(&admins);
        // The dead go first, since the majority may need every vote while they count. The leader goes last.
        self.hosts.sort_by_key(|host| {
            let leads = self.members.leader.as_ref() == Some(&host.name);
            member(&self.members, &host.name)
                .map(|it| (it.state == MemberState::Up, it.role == MemberRole::Master, leads))
        });
        let present = self.mesh.members().map_err(unchanged)?;
        for host in std::mem::take(&mut self.hosts) {
            match self.release(&host, &present) {
                Ok(()) => self.hosts.push(host),
                Err(failure) => self.setbacks.add(&host.name, failed(failure)),
            }
        }
        self.withdraw_hosts();
        let members = self.mesh.members()?;
        self.mesh.remember(std::iter::empty(), &members)?;
        Ok(describe_reserve(&members))
    }

    fn release(&self, host: &LeavingHost, present: &MemberList) -> Result<(), Failure> {
        let [planned, present] = [&self.members, present].map(|members| member(members, &host.name));
        if planned.map(|member| &member.peer) != present.map(|member| &member.peer) {
            return Err(Failure::new(
                Exit::TryAgain,
                "the host's membership changed since the plan: run the command again",
            ));
        }
        match present.filter(|_| host.steps.leaves) {
            Some(member) => {
                let advice = self.mesh.remove(member)?;
                self.console.line(&format!("{} left the mesh", host.name))?;
                advice.lines().try_for_each(|line| self.console.line(&format!("  {line}")))
            }
            None if host.exports.is_empty() => Ok(()),
            None => self.mesh.forget_exports(&host.name),
        }
    }

    /// No host is released and no export withdrawn: the last hosts would rewrite their files for a fleet that shrinks.
    fn end_mesh(&mut self) -> Result<String, Failure> {
        let mut known = self.mesh.known().clone();
        if !known.has_ended {
            if self.future(&self.mesh.members().map_err(unchanged)?)? != MeshFuture::Ends {
                return Err(unchanged(Failure::new(Exit::TryAgain, "another host joined the mesh since the plan")));
            }
            self.mesh.remember(self.hosts.iter().filter_map(|host| host.host.as_ref()), &self.members)?;
            known = KnownMesh { has_ended: true, ..self.mesh.known().clone() };
            known.save(&self.site.name)?;
        }
        // Without masters, nothing changes in the store while the others stop.
        self.hosts.sort_by_key(|host| member(&self.members, &host.name).is_none_or(|it| it.role != MemberRole::Master));
        self.withdraw_hosts();
        let is_left = |name: &String| !self.hosts.iter().any(|host| host.name == *name && host.host.is_some());
        known.admins.retain(|(name, _)| is_left(name));
        known.agents.retain(|name, _| is_left(name));
        if !known.admins.is_empty() || !known.agents.is_empty() {
            known.save(&self.site.name)?;
            return self.site.describe_end(&known);
        }
        for path in [&self.site.path, &KnownMesh::path(&self.site.name)?] {
            ignore_missing(std::fs::remove_file(path)).map_err(|error| Failure::path("remove", path, &error))?;
        }
        Ok("the mesh was deleted".to_owned())
    }

    /// Hosts that fail are taken out of the list.
    fn withdraw_hosts(&mut self) {
        let withdraw = |leaving: &mut LeavingHost| -> Result<(), Setback> {
            let host = leaving.host.as_mut().filter(|_| leaving.steps.changes_host());
            host.map_or(Ok(()), |host| change(host, &WorkerRequest::Withdraw))
        };
        for (result, host) in in_parallel(std::mem::take(&mut self.hosts), |mut host| (withdraw(&mut host), host)) {
            match result {
                Ok(()) => self.hosts.push(host),
                Err(setback) => self.setbacks.add(&host.name, setback),
            }
        }
    }
}
