//! Decides which mesh is meant, and what each host needs. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use mgmt_agent::deploy::host::labels::change_labels;
use mgmt_agent::deploy::signed::command::LabelChanges;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::control::members::{Member, MemberList, MemberState};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_site::host_choice::{HostLabels, label_list};

use crate::options::EnrollArgs;
use crate::ssh::protocol::Survey;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum MeshChoice {
    Found,
    /// The cluster with this id.
    Use(String),
}

pub(super) struct Situation<'a> {
    /// `None` before the mesh is founded.
    pub(super) cluster: Option<&'a str>,
    /// `None` before the site is created.
    pub(super) site: Option<&'a ObeyedSite>,
    pub(super) members: &'a MemberList,
    /// The labels that a host with an empty disk gets from the last one of its name.
    pub(super) inherited: &'a BTreeMap<String, HostLabels>,
    pub(super) args: &'a EnrollArgs,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Entry {
    /// It is a member, and stays as it is.
    #[default]
    None,
    Found,
    Join,
    /// It joins in place of a member with its name.
    Replace,
    /// A member becomes an admin.
    Promote,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ServiceStep {
    #[default]
    None,
    Install,
    Start,
    Upgrade,
    /// It runs another program, and keeps it.
    KeepOther,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HostSteps {
    pub(super) entry: Entry,
    pub(super) service: ServiceStep,
    pub(super) begins_to_obey: bool,
    pub(super) relabel: LabelChanges,
    /// All that it has afterwards.
    pub(super) labels: HostLabels,
    /// Those of them that the list lacks.
    pub(super) unlisted: HostLabels,
    pub(super) is_admin: bool,
    /// Why it joins as an agent, although the mesh wants another admin.
    pub(super) admin_obstacle: Option<String>,
    pub(super) address: Option<IpAddr>,
}

pub(super) fn member_address(member: &Member) -> Option<SocketAddr> {
    member.address.as_ref()?.parse().ok()
}

/// Whether a host that is no member may be the machine of this member, or its successor.
pub(super) fn may_replace(host: &Survey, member: &Member) -> bool {
    member.state != MemberState::Up || member_address(member).is_some_and(|own| host.addresses.contains(&own.ip()))
}

/// The site that a host obeys, unless it is this one. Only root on the host may end that.
pub(super) fn other_site<'h>(host: &'h Survey, site: Option<&ObeyedSite>) -> Option<&'h ObeyedSite> {
    host.obeys.as_ref().filter(|own| site.is_none_or(|site| site.id != own.id))
}

/// A new mesh only where no host could be in one already. `site` tells whether a mesh has the site somewhere.
pub(super) fn choose_mesh(
    hosts: &[&Survey],
    remembered: Option<&str>,
    (site, is_in_use): (Option<&ObeyedSite>, bool),
    have_all_answered: bool,
) -> Result<MeshChoice, Failure> {
    let refusal = |why: String| Err(Failure::new(Exit::Unavailable, format!("nothing was changed: {why}")));
    let obeys = |host: &&&Survey| host.obeys.as_ref().zip(site).is_some_and(|(own, site)| own.id == site.id);
    let ours: BTreeSet<_> = hosts.iter().filter(obeys).filter_map(|host| host.cluster.as_deref()).collect();
    let all: BTreeSet<_> = hosts.iter().map(|host| host.cluster.as_deref()).collect();
    let members = some_of(hosts.iter().filter(|host| host.cluster.is_some()).map(|host| &host.name));
    let other_site = hosts.iter().find_map(|host| Some((&host.name, host.cluster.as_ref().and(host.obeys.as_ref())?)));
    match (remembered, &Vec::from_iter(ours)[..], &Vec::from_iter(all)[..]) {
        (Some(cluster), ..) | (None, &[cluster], _) => Ok(MeshChoice::Use(cluster.to_owned())),
        (None, [_, _, ..], _) => refusal(format!("{members} are in different meshes: list hosts from only one mesh")),
        _ if let Some((host, other)) = other_site => refusal(format!(
            "{host} is enrolled in a different site. To work on that site, verify its ID with its \
             operator, and add --site {}",
            other.label()
        )),
        (None, [], &[Some(cluster)]) => Ok(MeshChoice::Use(cluster.to_owned())),
        _ if !members.is_empty() => refusal(format!(
            "a mesh without this site already exists on {members}. To use that mesh, enroll only its \
             members first. Otherwise remove them from the host list"
        )),
        _ if !have_all_answered => refusal(
            "cannot create a mesh until all listed hosts respond, because one of them may \
             already be in a mesh"
                .to_owned(),
        ),
        _ if is_in_use => refusal(
            "the site already has a mesh, but no listed host is a member: add one of its admins to the \
             host list. If that mesh no longer exists, create a new site with --site"
                .to_owned(),
        ),
        _ => Ok(MeshChoice::Found),
    }
}

/// The steps of a host, or why it is refused. Its role and address as a new member are chosen later.
/// `listed` is `None` for a list that cannot have labels.
pub(super) fn steps_for(
    host: &Survey,
    listed: Option<&HostLabels>,
    situation: &Situation<'_>,
) -> Result<HostSteps, String> {
    if !host.has_systemd {
        return Err(
            "systemd is not running on the host: use `mgmt apply --ssh`, or start `mgmt agent` another way".to_owned()
        );
    } else if let Some(obstacle) = &host.obstacle {
        return Err(obstacle.clone());
    } else if let Some(outdated) = host.outdated() {
        return Err(outdated.to_string());
    } else if host.cluster.is_some() && host.cluster.as_deref() != situation.cluster {
        return Err("the host is a member of another mesh: run `mgmt cluster leave` there first".to_owned());
    } else if let Some(other) = other_site(host, situation.site) {
        return Err(format!(
            "the host is enrolled in another site, {}: run `mgmt obey --none` there first",
            other.name
        ));
    } else if host.agent.is_some() && host.service.is_none() {
        return Err("an agent is running outside of mgmt.service: stop that agent first".to_owned());
    }
    let member = situation.members.members.iter().find(|member| member.host == host.name);
    let address = member.and_then(member_address).map(|address| address.ip());
    let labels = &listed.cloned().unwrap_or_default();
    let is_named_admin = situation.args.admins.as_ref().is_some_and(|admins| admins.matches(&host.name, labels));
    let entry = match (&host.cluster, member) {
        (Some(_), Some(member)) if is_named_admin && !member.admin => Entry::Promote,
        (Some(_), Some(_)) => Entry::None,
        (_, None) => Entry::Join,
        (None, Some(member)) if may_replace(host, member) => Entry::Replace,
        (None, Some(_)) => {
            return Err(
                "a running mesh member already has this name: choose a different name with NAME=TARGET".to_owned()
            );
        }
    };
    let stays = matches!(entry, Entry::None | Entry::Promote);
    let mut given = match situation.inherited.get(&host.name) {
        _ if !stays && !labels.is_empty() => labels,
        Some(inherited) if !stays && !host.has_joined_before => inherited,
        _ => &host.labels,
    }
    .clone();
    let relabel = listed.filter(|_| stays).map(|listed| label_changes(&given, listed, situation.args.relabel));
    let relabel = relabel.transpose()?.unwrap_or_default();
    change_labels(&mut given, &relabel);
    let labels: HostLabels = host.own_labels.clone().into_iter().chain(given).collect();
    let mut unlisted = labels.clone();
    unlisted.retain(|name, _| listed.is_some_and(|listed| !listed.contains_key(name)));
    Ok(HostSteps {
        entry,
        service: service_step(host, situation.args.upgrade)?,
        begins_to_obey: host.obeys.is_none(),
        relabel,
        labels,
        unlisted,
        is_admin: member.is_some_and(|member| member.admin) && entry == Entry::None,
        admin_obstacle: None,
        address: address.filter(|_| stays),
    })
}

fn service_step(host: &Survey, upgrades: bool) -> Result<ServiceStep, String> {
    let Some(service) = &host.service else { return Ok(ServiceStep::Install) };
    match (service.is_current, upgrades) {
        (false, true) if service.is_packaged => {
            Err("mgmt was installed from a package: upgrade it with the package manager".to_owned())
        }
        (false, true) if host.is_newer => {
            Err("the host runs a newer mgmt and cannot be downgraded: upgrade mgmt on this machine".to_owned())
        }
        (false, true) if host.agent.is_none() => {
            Err("the agent is stopped, so its version is unknown: enroll the host without --upgrade first".to_owned())
        }
        (false, true) => Ok(ServiceStep::Upgrade),
        _ if host.agent.is_none() || !service.is_enabled => Ok(ServiceStep::Start),
        (false, false) => Ok(ServiceStep::KeepOther),
        (true, _) => Ok(ServiceStep::None),
    }
}

/// Labels decide which resources a host has, so they change only on request.
fn label_changes(present: &HostLabels, listed: &HostLabels, relabels: bool) -> Result<LabelChanges, String> {
    let differing = listed.iter().filter(|(name, value)| present.get(*name) != Some(value));
    let mut changes: LabelChanges = differing.map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
    changes.extend(present.keys().filter(|name| !listed.contains_key(*name)).map(|name| (name.clone(), None)));
    if relabels || changes.is_empty() {
        Ok(changes)
    } else if listed.is_empty() {
        // The operator may keep labels with `mgmt label` alone.
        Ok(LabelChanges::new())
    } else {
        Err(format!(
            "the current labels ({}) differ from the host list ({}): to change them, add --relabel",
            label_list(present),
            label_list(listed)
        ))
    }
}

impl HostSteps {
    pub(super) fn has_work(&self) -> bool {
        self.needs_enrollment() || self.service == ServiceStep::Upgrade || !self.relabel.is_empty()
    }

    pub(super) fn needs_enrollment(&self) -> bool {
        self.entry != Entry::None
            || self.begins_to_obey
            || matches!(self.service, ServiceStep::Install | ServiceStep::Start)
    }

    /// Whether it does not run the versions of the site yet.
    pub(super) fn is_new(&self) -> bool {
        self.begins_to_obey || matches!(self.entry, Entry::Found | Entry::Join | Entry::Replace)
    }

    /// Its line of the plan.
    pub(super) fn row(&self, host: &Survey) -> Vec<String> {
        let service = match self.service {
            ServiceStep::None | ServiceStep::KeepOther => None,
            ServiceStep::Install => Some("install"),
            ServiceStep::Start => Some("enable"),
            ServiceStep::Upgrade => Some("upgrade"),
        };
        let entry = match self.entry {
            Entry::None => self.begins_to_obey.then_some("trust site"),
            Entry::Found => Some("create mesh"),
            Entry::Join => Some("join"),
            Entry::Replace => Some("replace member"),
            Entry::Promote => Some("promote to admin"),
        };
        let steps: Vec<_> =
            [service, entry, (!self.relabel.is_empty()).then_some("relabel")].into_iter().flatten().collect();
        let labels = Some(&self.labels).filter(|labels| !labels.is_empty());
        let cells = [
            host.name.clone(),
            self.address.map_or("-".to_owned(), |address| address.to_string()),
            if self.is_admin { "admin" } else { "agent" }.to_owned(),
            labels.map_or("-".to_owned(), label_list),
            if steps.is_empty() { "nothing".to_owned() } else { steps.join(", ") },
        ];
        cells.into()
    }

    /// Shown below the table, to keep it narrow.
    pub(super) fn notes(&self, host: &Survey) -> Vec<String> {
        let mut notes = Vec::new();
        notes.extend(self.admin_obstacle.iter().map(|why| format!("joins as an agent, not as an admin: {why}")));
        if self.service == ServiceStep::KeepOther {
            notes.push("runs a different mgmt binary: see --upgrade".to_owned());
        }
        if self.is_new() && !mgmt_base::host_name::is_same_host(&host.name, &host.machine_name) {
            notes.push(format!("keeps its system hostname, '{}'", host.machine_name));
        }
        if self.begins_to_obey && !host.graph_files.is_empty() {
            notes.push(format!(
                "keeps applying its local graph ({}) until its first deploy",
                some_of(&host.graph_files)
            ));
        }
        let (own, given): (HostLabels, HostLabels) =
            self.unlisted.clone().into_iter().partition(|(name, value)| host.own_labels.get(name) == Some(value));
        for (labels, remedy) in [(given, "remove with --relabel"), (own, "set in the agent's settings")] {
            notes.extend(
                (!labels.is_empty())
                    .then(|| format!("has labels that are not in the host list ({}): {remedy}", label_list(&labels))),
            );
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};
    use mgmt_agent::content_hash::ContentHash;
    use mgmt_base::control::status::AgentStatus;

    use super::*;
    use crate::ssh::protocol::InstalledService;

    fn site(name: &str) -> ObeyedSite {
        ObeyedSite { name: name.to_owned(), id: ContentHash::of(name), lowest_number: 0, lowest_keys: 1 }
    }

    fn host(cluster: Option<&str>, obeys: Option<&str>) -> Survey {
        let (name, cluster, obeys) = ("a".to_owned(), cluster.map(str::to_owned), obeys.map(site));
        Survey { machine_name: name.clone(), name, has_systemd: true, cluster, obeys, ..Survey::default() }
    }

    #[test]
    fn a_mesh_is_founded_only_if_none_can_exist() {
        let (prod, used) = (site("prod"), |id: &str| Some(MeshChoice::Use(id.to_owned())));
        let (bare, ours, foreign) = (host(None, None), host(Some("1"), Some("prod")), host(Some("2"), Some("test")));
        let (unclaimed, split) = (host(Some("3"), None), host(Some("4"), Some("prod")));
        let choose = |hosts: &[&Survey], remembered, in_use, all| {
            choose_mesh(hosts, remembered, (Some(&prod), in_use), all).ok()
        };
        assert_eq!(choose(&[&bare], None, false, true), Some(MeshChoice::Found));
        assert_eq!(choose(&[&bare], None, false, false), None);
        assert_eq!(choose(&[&bare], None, true, true), None);
        assert_eq!(choose(&[&bare, &split], Some("1"), false, false), used("1"));
        assert_eq!(choose(&[&bare, &ours, &foreign], None, false, false), used("1"));
        assert_eq!(choose(&[&unclaimed, &unclaimed], None, false, true), used("3"));
        for hosts in [[&ours, &split], [&bare, &foreign], [&foreign, &foreign], [&bare, &unclaimed]] {
            assert_eq!(choose(&hosts, None, false, true), None);
        }
    }

    #[test]
    fn each_host_gets_the_missing_steps_or_a_refusal() {
        let decide = |host: &Survey, state: Option<MemberState>, labels: &[(&str, &str)], option: &str| {
            let command = EnrollArgs::augment_args(clap::Command::new("enroll"));
            let args = EnrollArgs::from_arg_matches(&command.get_matches_from(["enroll", "a", option])).unwrap();
            let member = state.map(|state| Member {
                host: "a".into(),
                state,
                address: Some("10.0.0.1:1".into()),
                ..Member::default()
            });
            let members = MemberList { members: member.into_iter().collect(), ..MemberList::default() };
            let labels = labels.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
            let situation = Situation {
                cluster: Some("1"),
                site: Some(&site("prod")),
                members: &members,
                inherited: &BTreeMap::new(),
                args: &args,
            };
            steps_for(host, Some(&labels), &situation)
                .map_or_else(|why| why, |steps| [steps.row(host).split_off(4), steps.notes(host)].concat().join("; "))
        };
        let (bare, up) = (host(None, None), || Some(MemberState::Up));
        let running = |is_packaged, is_current| Survey {
            service: Some(InstalledService { is_packaged, is_current, is_enabled: true, stopped_version: None }),
            agent: Some(Default::default()),
            ..host(Some("1"), Some("prod"))
        };
        let of_release = |version: &str| Survey {
            agent: Some(AgentStatus { version: version.to_owned(), ..AgentStatus::default() }),
            ..running(false, false)
        };
        let stopped = InstalledService { stopped_version: Some("0.2.0".to_owned()), ..InstalledService::default() };
        let labels: HostLabels = [("canary".into(), "true".into()), ("role".into(), "db".into())].into();
        let labelled = Survey { labels: labels.clone(), ..running(false, true) };
        let results = [
            decide(&bare, None, &[], "-y"),
            decide(&Survey { has_systemd: false, ..bare.clone() }, None, &[], "-y"),
            decide(&host(Some("2"), None), None, &[], "-y"),
            decide(&host(None, Some("test")), None, &[], "-y"),
            decide(
                &Survey { graph_files: vec!["a.yaml".into()], machine_name: "debian".into(), ..bare.clone() },
                None,
                &[],
                "-y",
            ),
            decide(&bare, up(), &[], "-y"),
            decide(&bare, Some(MemberState::Down), &[], "-y"),
            decide(&Survey { addresses: vec![[10, 0, 0, 1].into()], ..bare.clone() }, up(), &[], "-y"),
            decide(&host(Some("1"), None), up(), &[], "-y"),
            decide(&running(false, true), up(), &[], "--upgrade"),
            decide(&running(false, true), None, &[], "-y"),
            decide(&running(false, true), up(), &[], "--admins=a"),
            decide(&running(false, true), up(), &[("role", "db")], "-y"),
            decide(&running(false, true), up(), &[("role", "db")], "--relabel"),
            decide(&labelled, up(), &[("role", "db")], "-y"),
            decide(&labelled, up(), &[], "-y"),
            decide(&labelled, up(), &[], "--relabel"),
            decide(&Survey { own_labels: labels, ..running(false, true) }, up(), &[], "--relabel"),
            decide(&running(false, false), up(), &[], "-y"),
            decide(&running(false, false), up(), &[], "--upgrade"),
            decide(&Survey { agent: None, ..running(false, false) }, up(), &[], "--upgrade"),
            decide(&running(true, false), up(), &[], "--upgrade"),
            decide(&Survey { is_newer: true, ..running(false, false) }, up(), &[], "--upgrade"),
            decide(&of_release("0.4.0"), up(), &[], "--upgrade"),
            decide(&of_release("0.3.0"), up(), &[], "--upgrade"),
            decide(&Survey { service: Some(stopped), ..bare.clone() }, None, &[], "-y"),
        ];
        expect_test::expect![[r#"
            install, join
            systemd is not running on the host: use `mgmt apply --ssh`, or start `mgmt agent` another way
            the host is a member of another mesh: run `mgmt cluster leave` there first
            the host is enrolled in another site, test: run `mgmt obey --none` there first
            install, join; keeps its system hostname, 'debian'; keeps applying its local graph (a.yaml) until its first deploy
            a running mesh member already has this name: choose a different name with NAME=TARGET
            install, replace member
            install, replace member
            install, trust site
            nothing
            join
            promote to admin
            the current labels (none) differ from the host list (role=db): to change them, add --relabel
            relabel
            the current labels (canary=true, role=db) differ from the host list (role=db): to change them, add --relabel
            nothing; has labels that are not in the host list (canary=true, role=db): remove with --relabel
            relabel
            nothing; has labels that are not in the host list (canary=true, role=db): set in the agent's settings
            nothing; runs a different mgmt binary: see --upgrade
            upgrade
            the agent is stopped, so its version is unknown: enroll the host without --upgrade first
            mgmt was installed from a package: upgrade it with the package manager
            the host runs a newer mgmt and cannot be downgraded: upgrade mgmt on this machine
            upgrade
            a runs mgmt 0.3.0: upgrade it to 0.4.0 first
            a runs mgmt 0.2.0: upgrade it to 0.4.0 first"#]]
        .assert_eq(&results.join("\n"));
    }
}
