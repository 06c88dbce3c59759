//! Checks of the mesh as a whole: what is down, and what the next failure would cost.

use mgmt_base::control::members::{Member, MemberList, MemberRole, MemberState};
use mgmt_base::plural::counted;

use crate::admin::doctor::Finding;

/// The findings in the output of `mgmt members`. A mesh of one host has none.
#[must_use]
pub fn check_members(list: &MemberList) -> Vec<Finding> {
    let members: Vec<_> = list.members.iter().collect();
    if members.len() < 2 {
        return Vec::new();
    }
    let mut findings = vec![hosts_finding(&members, list.may_fail), admins_finding(&members)];
    let full: Vec<_> = members.iter().copied().filter(|member| member.disk_full).collect();
    if !full.is_empty() {
        let remedy = "free some space for mgmt's state directory there; the mesh then recovers automatically";
        findings.push(Finding::bad("disks", format!("the disk is full on {}", names(&full)), remedy));
    }
    findings
        .extend(list.weaknesses.iter().map(|found| Finding::warning("quorum", found.problem.clone(), &found.remedy)));
    findings
}

fn names(members: &[&Member]) -> String {
    members.iter().map(|member| member.host.as_str()).collect::<Vec<_>>().join(", ")
}

fn hosts_finding(members: &[&Member], may_fail: Option<u64>) -> Finding {
    let margin = match may_fail {
        None => "writes are blocked until enough masters are up and have free disk space".to_owned(),
        Some(0) => "failure tolerance: 0 masters (losing any master stops writes)".to_owned(),
        Some(count) => format!("failure tolerance: {}", counted(count, "master")),
    };
    let down: Vec<_> = members.iter().copied().filter(|member| member.state != MemberState::Up).collect();
    if down.is_empty() {
        return Finding::good("hosts", format!("all {} hosts are up; {margin}", members.len()));
    }
    if may_fail.is_some() && down.iter().all(|member| member.catching_up) {
        let remedy = "wait. If `mgmt status` on that host shows no progress, run mgmt doctor HOST";
        return Finding::warning("hosts", format!("still catching up: {}; {margin}", names(&down)), remedy);
    }
    let last_seen = down.iter().filter_map(|member| member.last_seen.as_deref()).min();
    let since = last_seen.map(|time| format!(" since {time}")).unwrap_or_default();
    let found = format!("{} of {} hosts down{since}: {}; {margin}", down.len(), members.len(), names(&down));
    let remedy = "run mgmt doctor HOST; to remove a permanently lost host: mgmt cluster remove HOST";
    // Learners that the leader does not expect may be hosts between two batch runs.
    if last_seen.is_none() && down.iter().all(|member| member.role != MemberRole::Master) {
        return Finding::warning("hosts", found, remedy);
    }
    Finding::bad("hosts", found, remedy)
}

fn admins_finding(members: &[&Member]) -> Finding {
    let admins: Vec<_> = members.iter().copied().filter(|member| member.admin).collect();
    if admins.iter().all(|admin| admin.state != MemberState::Up) {
        let remedy = "start an admin host, or run on a quorum of masters: mgmt cluster grant-admin HOST";
        Finding::warning("admins", format!("no admin is up: {}", names(&admins)), remedy)
    } else if admins.len() == 1 {
        let remedy = "add a second admin: mgmt token create --role admin --host HOST, then mgmt join on that host";
        Finding::warning("admins", format!("only one admin: {}", names(&admins)), remedy)
    } else {
        Finding::good("admins", names(&admins))
    }
}
