//! Decides which hosts are taken out, and whether the mesh can go on without them. Pure.

use std::collections::BTreeSet;

use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::control::members::{Member, MemberList, MemberState};
use mgmt_base::plural::some_of;

use crate::enroll::decide::{may_replace, other_site};
use crate::ssh::protocol::Survey;

/// What is left to do for a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RemovalSteps {
    /// The member of its name leaves the mesh.
    pub(super) leaves: bool,
    pub(super) service: ServiceEnd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServiceEnd {
    /// It has none, or one that has nothing to do with the site.
    None,
    Remove,
    /// It belongs to a package.
    Disable,
    NotReached,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MeshFuture {
    Continues,
    Ends,
}

/// The steps of a host that has answered, or why it is refused. `member` is the one with its name.
pub(super) fn steps_for(
    host: &Survey,
    member: Option<&Member>,
    cluster: &str,
    site: Option<&ObeyedSite>,
) -> Result<RemovalSteps, String> {
    // Another machine may have taken the name.
    let leaves = member
        .is_some_and(|member| host.peer.as_ref().map_or_else(|| may_replace(host, member), |own| *own == member.peer));
    let is_enrolled = leaves || host.cluster.is_some() || host.obeys.is_some();
    let service = match &host.service {
        _ if !is_enrolled => ServiceEnd::None,
        Some(service) if service.is_packaged => ServiceEnd::Disable,
        _ => ServiceEnd::Remove,
    };
    if host.cluster.as_ref().is_some_and(|own| own != cluster) {
        Err("the host is a member of another mesh: check the host list and --site".to_owned())
    } else if let Some(other) = other_site(host, site) {
        Err(format!("the host is enrolled in another site, {}: check the host list and --site", other.name))
    } else if !is_enrolled && member.is_some() {
        Err("the running mesh member with this name is a different machine: list that machine instead".to_owned())
    } else if is_enrolled && host.agent.is_some() && host.service.is_none() {
        Err("an agent is running outside of mgmt.service: stop that agent first".to_owned())
    } else if host.is_newer {
        Err("the host runs a newer mgmt: upgrade mgmt on this machine".to_owned())
    } else {
        Ok(RemovalSteps { leaves, service })
    }
}

/// A mesh that continues needs an admin which carries out the removals, and is the operator's way in afterwards.
pub(super) fn future_of(
    members: &MemberList,
    leaving: &BTreeSet<&str>,
    has_login: impl Fn(&str) -> bool,
) -> Result<MeshFuture, String> {
    let staying: Vec<_> = members.members.iter().filter(|member| !leaving.contains(&*member.host)).collect();
    let admins: Vec<_> = staying.iter().filter(|member| member.admin && member.state == MemberState::Up).collect();
    match admins.first() {
        _ if staying.is_empty() => Ok(MeshFuture::Ends),
        _ if leaving.is_empty() || admins.iter().any(|admin| has_login(&admin.host)) => Ok(MeshFuture::Continues),
        Some(admin) => {
            Err(format!("no SSH login is saved for any remaining admin. Run `mgmt enroll {}` first", admin.host))
        }
        None => Err(format!(
            "{} would be left without an admin that is up. Promote a host with `mgmt enroll HOST --admins \
             HOST`, or remove all hosts",
            some_of(staying.iter().map(|member| &member.host))
        )),
    }
}

impl RemovalSteps {
    pub(super) const fn changes_host(self) -> bool {
        matches!(self.service, ServiceEnd::Remove | ServiceEnd::Disable)
    }

    pub(super) fn describe(self, has_exports: bool) -> String {
        let steps = [
            (self.leaves, "leave mesh"),
            (has_exports, "withdraw exports"),
            (self.service == ServiceEnd::Remove, "remove agent"),
            (self.service == ServiceEnd::Disable, "disable agent, keep package"),
        ];
        let steps: Vec<_> = steps.into_iter().filter_map(|(is_due, step)| is_due.then_some(step)).collect();
        let remark = if self.service == ServiceEnd::NotReached { "; unreachable, so agent kept" } else { "" };
        format!("{}{remark}", if steps.is_empty() { "nothing".to_owned() } else { steps.join(", ") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssh::protocol::InstalledService;

    fn member(host: &str, admin: bool, state: MemberState) -> Member {
        Member { host: host.into(), peer: "p".into(), admin, state, ..Member::default() }
    }

    #[test]
    fn only_what_belongs_to_this_mesh_and_this_machine_is_removed() {
        let decide = |host: &Survey, state: Option<MemberState>| {
            let steps = steps_for(host, state.map(|state| member("a", false, state)).as_ref(), "1", None);
            steps.map_or_else(|why| why, |steps| steps.describe(false))
        };
        let alone = Survey { service: Some(InstalledService::default()), ..Survey::default() };
        let ours = Survey { cluster: Some("1".into()), peer: Some("p".into()), ..alone.clone() };
        let packaged = Some(InstalledService { is_packaged: true, ..InstalledService::default() });
        let results = [
            decide(&ours, Some(MemberState::Up)),
            decide(&Survey { service: packaged, ..ours.clone() }, None),
            decide(&Survey { peer: Some("replaced".into()), ..ours.clone() }, Some(MemberState::Down)),
            decide(&Survey { cluster: Some("2".into()), ..ours.clone() }, Some(MemberState::Down)),
            decide(&alone, None),
            decide(&alone, Some(MemberState::Down)),
            decide(&alone, Some(MemberState::Up)),
        ];
        expect_test::expect![[r#"
            leave mesh, remove agent
            disable agent, keep package
            remove agent
            the host is a member of another mesh: check the host list and --site
            nothing
            leave mesh, remove agent
            the running mesh member with this name is a different machine: list that machine instead"#]]
        .assert_eq(&results.join("\n"));
    }

    #[test]
    fn a_mesh_keeps_an_admin_that_the_operator_reaches_or_ends() {
        let admins = [("a", MemberState::Up), ("unknown", MemberState::Up), ("off", MemberState::Down)];
        let members = admins.into_iter().map(|(host, state)| member(host, true, state));
        let members = members.chain([member("b", false, MemberState::Up)]).collect();
        let members = MemberList { members, ..MemberList::default() };
        let future = |leaving: &str| future_of(&members, &leaving.split(',').collect(), |host| host != "unknown");
        assert_eq!(future("unknown,off,b"), Ok(MeshFuture::Continues));
        assert_eq!(future("a,unknown,off,b"), Ok(MeshFuture::Ends));
        assert!(future("a").unwrap_err().contains("`mgmt enroll unknown`"));
        assert!(future("a,unknown").unwrap_err().contains("without an admin"));
    }
}
