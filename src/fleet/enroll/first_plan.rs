//! What the deployed versions of a site would change on hosts that do not obey it yet. Their workers make the plans.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_agent::deploy::messages::HostPlan;
use mgmt_agent::deploy::signed::manifest::{CheckTime, DeployManifest, DeployPolicy};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;
use mgmt_site::host_choice::HostLabels;
use mgmt_site::host_choice::review::KnownHosts;
use mgmt_site::secrets::is_secret_file;

use crate::console::Console;
use crate::parallel::in_parallel;
use crate::patterns;
use crate::plan_text::{Extent, host_rows};
use crate::ssh::Setback;
use crate::ssh::protocol::{FutureMember, WorkerRequest};

use super::candidate::Candidate;
use super::mesh::EnrolledMesh;
use super::site::{SiteInMesh, VersionFiles};

/// What a graph collects may depend on what it has collected.
const ROUNDS_MAX: usize = 3;

/// A missing plan is named, and refuses no host: a restored mesh has no files until its hosts are back for a deploy.
///
/// Returns the hosts on which a version would certainly lock the operator out.
pub(super) fn show(
    candidates: &mut [Candidate],
    mut known: KnownHosts,
    mesh: &EnrolledMesh,
    site: &SiteInMesh,
    console: &dyn Console,
) -> Result<BTreeSet<String>, Failure> {
    known.hosts.extend(site.known_hosts().hosts);
    known.hosts.extend(candidates.iter().map(|it| (it.name().to_owned(), it.steps.labels.clone())));
    let mut lockouts = BTreeSet::new();
    if candidates.iter().any(|candidate| candidate.steps.is_new()) {
        for version in site.versions()? {
            lockouts.extend(show_version(&version, candidates, &known, mesh, site, console)?);
        }
    }
    Ok(lockouts)
}

fn show_version(
    version: &DeployManifest,
    candidates: &mut [Candidate],
    known: &KnownHosts,
    mesh: &EnrolledMesh,
    site: &SiteInMesh,
    console: &dyn Console,
) -> Result<Vec<String>, Failure> {
    let new: Vec<_> = candidates.iter_mut().filter(|candidate| candidate.steps.is_new()).collect();
    let (number, names) = (version.number, some_of(new.iter().map(|candidate| candidate.name())));
    let files = match site.files(version) {
        Ok(files) => files,
        Err(failure) => {
            console
                .line(&format!("Cannot preview version {number}, which may still be applied on {names}: {failure}"))?;
            return Ok(Vec::new());
        }
    };
    console.line(&format!("Enrolling also applies version {number} on {names}:"))?;
    let mut remarks = check_remarks(&version.policy, new.iter().map(|it| (it.name(), &it.steps.labels)));
    let mut plans = BTreeMap::new();
    for (name, result) in in_parallel(new, |candidate| (candidate.name().to_owned(), plan(candidate, &files, mesh))) {
        match result {
            Ok(plan) => _ = plans.insert(name, plan),
            Err(setback) => remarks.extend(setback.why.lines().map(|why| format!("Cannot plan on {name}: {why}"))),
        }
    }
    let secrets = some_of(files.list.entries.keys().filter(|path| is_secret_file(path.as_ref())));
    if !secrets.is_empty() {
        remarks.push(format!(
            "If a new host needs {secrets} and cannot decrypt it, run `mgmt secret rekey` and deploy again."
        ));
    }
    remarks.push("SSH logins are not tested afterwards. Check the result with `mgmt deploy status`.".to_owned());
    console.plan(&host_rows(&plans, Extent::Usual))?;
    console.lines(remarks)?;
    let lockouts = plans.iter().filter(|(_, plan)| plan.lockout.is_some()).map(|(name, _)| name.clone()).collect();
    patterns::check_site(known, plans.into_values().filter_map(|plan| plan.patterns)).map_err(|failure| {
        Failure::new(
            failure.exit,
            format!("no host was enrolled: fix the errors in version {number} and deploy again first\n{failure}"),
        )
    })?;
    Ok(lockouts)
}

/// One line for each health check that can keep new hosts from applying the version.
fn check_remarks<'h>(policy: &DeployPolicy, hosts: impl Iterator<Item = (&'h str, &'h HostLabels)>) -> Vec<String> {
    let mut checks = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, labels) in hosts {
        for check in policy.checks_for(name, labels, CheckTime::BeforeChange) {
            checks.entry(check).or_default().insert(name);
        }
    }
    let remark = |(check, names): (String, BTreeSet<&str>)| {
        format!(
            "Nothing is applied on {} until the check `{}` passes there. If the check needs the version, set `before: \
             false` on it and deploy again.",
            some_of(names),
            Escaped(&check)
        )
    };
    checks.into_iter().map(remark).collect()
}

fn plan(
    Candidate { host, steps }: &mut Candidate,
    files: &VersionFiles,
    mesh: &EnrolledMesh,
) -> Result<HostPlan, Setback> {
    host.stage(&files.list, &files.contents)?;
    let mut member = FutureMember {
        labels: steps.labels.clone(),
        address: steps.address,
        kinds: BTreeSet::new(),
        shared: Vec::new(),
    };
    let mut round = 1;
    loop {
        let mut plan: HostPlan = host.worker.ask(&WorkerRequest::PlanAsMember(member.clone()))?;
        if plan.collects.is_subset(&member.kinds) {
            return Ok(plan);
        }
        member.kinds.extend(plan.collects.iter().cloned());
        let why = match mesh.shared(member.kinds.clone()) {
            Ok(shared) if round < ROUNDS_MAX => {
                (member.shared, round) = (shared, round + 1);
                continue;
            }
            Ok(_) => "the collected resources depend on themselves".to_owned(),
            Err(failure) => failure.to_string(),
        };
        plan.warnings.push(format!("this plan omits the resources collected from other hosts: {why}"));
        return Ok(plan);
    }
}

#[cfg(test)]
mod tests {
    use mgmt_agent::deploy::signed::manifest::LimitedCheck;
    use mgmt_site::host_choice::HostSelector;

    use super::*;

    #[test]
    fn only_checks_that_must_pass_beforehand_are_announced() {
        let later = LimitedCheck { cmd: "later".to_owned(), hosts: HostSelector::default(), before: false };
        let policy =
            DeployPolicy { checks: vec!["first".to_owned()], limited_checks: vec![later], ..DeployPolicy::default() };
        let labels = HostLabels::new();
        let remarks = check_remarks(&policy, [("a", &labels), ("b", &labels)].into_iter());
        assert_eq!(remarks.len(), 1, "{remarks:?}");
        assert!(remarks[0].starts_with("Nothing is applied on a, b until the check `first` passes"), "{remarks:?}");
    }
}
