//! The `pkg` kind: a package that is installed, removed, up to date, or in one exact version.
//!
//! This file knows what is wanted of one package. How packages are checked and changed, and which ones are changed
//! together, is decided in [`packages`](crate::system::packages).

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Drift, Fault, PlannedEffects, Purpose, Resource, ResourceWatch,
    Signal, Urgency,
};

use crate::host::{HostRef, HostServices};
use crate::kind::{
    BuildContext, BuiltResource, KindInfo, PackageFiles, ParamProblem, ParamType, Params, ResourceRelations, field,
};
use crate::safety::removals::{HeldRemoval, RemovalOwner};
use crate::system::machine::SystemInfo;
use crate::system::packages::change::RemovalAllowance;
use crate::system::packages::model::{DesiredPackageState, PackageDrift, Provider, list_packages};
use crate::system::packages::wanted::WantedPackage;
use crate::traits::{KindTraits, MadePaths, Sharing, Subject};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "pkg",
    traits: KindTraits {
        subject: Subject::Package,
        paths: MadePaths::Nowhere,
        is_merged: true,
        sharing: Sharing::NamedHosts,
        ..KindTraits::CAUTIOUS
    },
    summary: "installs, updates or removes a package",
    notes: "\
The name of the resource is the name of the package. For another architecture
than that of the machine, add it after a colon, as in `libc6:i386`.

With `state: newest` the package is updated as soon as the package lists of this machine have a newer version. mgmt
does not refresh these lists regularly: `apt-get update` does, by hand or by a timer of the distribution. mgmt
refreshes them at most once an hour if they lack a package or version.

With apt, a new or edited package source or key is read before a version is chosen; dnf does that by itself. While a
source that has changed within the last day cannot be read, `newest` and the installation of a missing package fail,
because that source may have another version. An exact version does not depend on it.

An exact version has to be complete, with its release, as in `1.2-3`; only an epoch of 0 may be left out. With dnf,
`1.2` is any release of that version.

While packages are installed, other resources that lack something wait for them instead of failing: a file to edit, a
directory, a unit, an account or a program, whatever the package is called. A `line` with `create` waits too. Units and
files that appear during the installation are left alone until its end. Only a resource that has to come before a
package does not wait. With an edge, as in `after: [\"pkg[sudo]\"]`, a resource also waits if it lacks nothing.

mgmt uses the package tool of the distribution, apt-get or dnf. On other machines, or with `provider: packagekit`, it
uses PackageKit over the system bus. apt-get and dnf get the variables `http_proxy`, `https_proxy`, `ftp_proxy`,
`all_proxy` and `no_proxy` of mgmt, in lower or upper case. No questions are asked, and changed configuration files
are kept. Recommended packages are installed if the distribution says so. A removed package may leave configuration
files behind.

Packages that depend on a removed one, or that an installed one excludes or makes obsolete, are removed too, with apt
and with dnf. The log, the events and `mgmt plan` name them. If the graph wants such a package installed, nothing is
removed, and the change fails and names both.

The name of a virtual package, such as `awk`, counts as installed if an installed package provides it. To install one,
name the package that provides it.

Packages that have to change at the same time are changed in one transaction, and each one is reported separately. A
package that is held, not available, or fails does not keep the others from being changed. `autogroup: false` in `meta`
gives a package its own transaction. One transaction runs at a time.

mgmt never kills a running transaction, not even when mgmt itself is stopped: the transaction runs to its end, and the
next start finds the result. Only a PackageKit transaction without progress for 5 minutes is cancelled. If another
package tool is running, mgmt waits for it. If dpkg was interrupted earlier, mgmt lets it finish first.

While any program changes packages, repairs of packages, services and jobs wait, and so do those of files that it
touches. `mgmt status` names the program. An apt that only downloads or asks a question delays no service.

With apt, a package is reinstalled if a systemd unit that belongs to it was deleted. Other deleted files are not
detected.

Watches the package database, with `newest` also the package lists and the sources of apt, and with PackageKit its
signals. A refresh does nothing.",
    example: "\
resources:
  pkg:
  - name: nginx
    state: installed
  - name: openssl
    state: newest
  - name: telnetd
    state: uninstalled
",
    fields: &[
        field(
            "state",
            ParamType::Text,
            "installed",
            "`installed` (any version), `uninstalled`, `newest`, or an exact version, also an older one.",
        ),
        field(
            "provider",
            ParamType::Choice(&["auto", "apt", "dnf", "packagekit"]),
            "auto",
            "The package tool. `auto` is that of the distribution, or PackageKit if that tool is not supported.",
        ),
    ],
    build,
};

/// Limits for a name and a version. Longer ones are mistakes.
const NAME_BYTES_MAX: usize = 200;
const VERSION_BYTES_MAX: usize = 200;

#[derive(Debug, PartialEq)]
struct Pkg {
    package: String,
    wanted: DesiredPackageState,
    provider: Provider,
    /// Why PackageKit is used without being asked for: the reason, for error messages.
    unknown_tool: Option<String>,
    grouped: bool,
    removal_owner: RemovalOwner,
    host: HostRef,
    /// Keeps transactions of other packages from removing this one.
    _registration: WantedPackage,
}

/// What is wrong with the package. It keeps the default planned effects: installing a package may change any path.
#[derive(Debug, PartialEq, Eq)]
struct PkgDrift {
    difference: PackageDrift,
    /// In a plan: what else the change would do, or what it depends on.
    remark: Option<String>,
}

impl fmt::Display for PkgDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.difference.fmt(f)?;
        self.remark.iter().try_for_each(|remark| write!(f, "; {remark}"))
    }
}

impl Drift for PkgDrift {}

impl Resource for Pkg {
    type Drift = PkgDrift;

    fn installs_package(&self) -> bool {
        self.wanted != DesiredPackageState::Uninstalled
    }

    fn runs_last(&self) -> bool {
        is_own_package(&self.package)
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let HostServices { packages, watches, .. } = &*self.host;
        Ok(ResourceWatch::Guard(packages.watch(watches, self.provider, &self.package, &self.wanted, signal)?))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<PkgDrift>, Fault> {
        let difference = self.host.packages.difference(self.provider, &self.package, &self.wanted).await;
        let difference = difference.map_err(|fault| match &self.unknown_tool {
            Some(tool) => Fault::new(format!("{tool}, and {fault}")),
            None => fault,
        })?;
        let Some(difference) = difference else {
            if let Some(guard) = self.host.safety.removals.as_ref().filter(|_| !self.host.noop) {
                guard.release(&self.removal_owner.resource);
            }
            return Ok(CheckResult::Converged);
        };
        if context.purpose == Purpose::Converge {
            if let Some(event) = self.host.safety.commands_wait_for() {
                return Ok(CheckResult::NotReady(event.into()));
            }
            // The difference may be a step of that work, or gone after it.
            if let Some(wait) = self.host.packages.work().await {
                return Ok(CheckResult::NotReady(wait));
            }
            return Ok(CheckResult::Drifted(PkgDrift { difference, remark: None }));
        }
        self.forecast(difference, context).await
    }

    async fn apply(&self, _: PkgDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let summary = tokio::select! {
            biased;
            summary = self.change() => summary?,
            () = context.stop.wait_for(Urgency::Cancel) => {
                return Err(Fault::new("stopped waiting for the package; a running transaction continues to its end"));
            }
        };
        Ok(summary.map_or(Applied::Unchanged, Applied::changed))
    }
}

impl Pkg {
    /// Changes the package, unless that would remove too many others. Returns the summary.
    async fn change(&self) -> Result<Option<String>, Fault> {
        let (guard, owner) = (self.host.safety.removals.as_ref(), &self.removal_owner);
        let mut allowance = RemovalAllowance::default();
        if let Some(guard) = guard {
            (allowance.limit, allowance.accepted) = (guard.limit_for(owner), guard.accepted(&owner.resource));
        }
        let allowance = Arc::new(allowance);
        let result = self
            .host
            .packages
            .change(self.provider, &self.package, &self.wanted, !self.grouped, Arc::clone(&allowance))
            .await;
        match (guard, &result, allowance.held.get()) {
            (Some(guard), Err(fault), Some(items)) => {
                return Err(guard.hold(&HeldRemoval {
                    resource: owner.resource.clone(),
                    reason: fault.to_string(),
                    items: items.clone(),
                }));
            }
            (Some(guard), Ok(_), _) => guard.release(&owner.resource),
            _ => {}
        }
        Ok(result?.map(|summary| summary.to_string()))
    }

    /// Whether the change would succeed, for a plan.
    async fn forecast(&self, difference: PackageDrift, context: &CheckContext) -> Result<CheckResult<PkgDrift>, Fault> {
        // PackageKit may allow users to change packages.
        if self.provider != Provider::PackageKit && !rustix::process::geteuid().is_root() {
            return Err(Fault::new(format!("it {difference}, and changing packages needs root")));
        }
        if difference == PackageDrift::SourcesChanged {
            return Ok(CheckResult::Unknown(format!("it {difference}; a run refreshes them first")));
        }
        let remark = match self.host.packages.forecast(self.provider, &self.package, &self.wanted).await {
            Ok(removed) => (!removed.is_empty()).then(|| format!("would also remove {}", list_packages(&removed))),
            Err(error)
                if error.lists_missing || (error.depends_on_sources && changes_sources(&context.planned_effects)) =>
            {
                Some("it has to be in the package lists, which a run refreshes first".to_owned())
            }
            Err(error) => return Err(error.fault),
        };
        Ok(CheckResult::Drifted(PkgDrift { difference, remark }))
    }
}

/// Directories and files that describe package sources.
const SOURCES: [&str; 4] = ["/etc/apt", "/etc/yum.repos.d", "/etc/dnf", "/usr/share/keyrings"];

/// Whether another resource of the plan would change the package sources first.
fn changes_sources(planned: &PlannedEffects) -> bool {
    SOURCES.iter().map(Path::new).any(|path| planned.effect_on(path).is_some() || planned.effect_below(path).is_some())
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let package = context.original_name.to_owned();
    problems.extend(package_name_problem(&package).map(|why| ParamProblem::new("name", format!("'{package}' {why}"))));
    let wanted = parse_state(&params.non_empty_text("state").unwrap_or_else(|| "installed".to_owned()));
    let provider = params.non_empty_text("provider");
    let auto = provider.as_deref().is_none_or(|provider| provider == "auto");
    let provider = match provider.as_deref() {
        Some("apt") => Provider::Apt,
        Some("dnf") => Provider::Dnf,
        Some("packagekit") => Provider::PackageKit,
        _ => Provider::of(&context.host.system_info),
    };
    let wanted = match wanted {
        Ok(DesiredPackageState::Version(version)) if provider == Provider::Dnf && !version.contains('-') => {
            Ok(DesiredPackageState::AnyRelease(version))
        }
        wanted => wanted,
    };
    let wanted = match wanted {
        Ok(wanted) if problems.is_empty() => wanted,
        Ok(_) => return Err(problems),
        Err(problem) => {
            problems.push(problem);
            return Err(problems);
        }
    };
    if context.host.is_service && is_own_package(&package) && wanted == DesiredPackageState::Uninstalled {
        return Err(vec![ParamProblem::new("state", "the agent cannot uninstall itself: remove the package by hand")]);
    }
    let unknown_tool = auto.then(|| unknown_tool(&context.host.system_info)).flatten();
    let package_files = (wanted != DesiredPackageState::Uninstalled).then(|| {
        let (name, paths) = (package.clone(), context.host.packages.files(provider, &package).into());
        PackageFiles { name, paths }
    });
    let exclusive_name = Some(format!("the package {package}"));
    let host = HostRef(Arc::clone(context.host));
    let registration = context.host.packages.register(provider, &package, &wanted);
    let grouped = context.autogroup && !is_own_package(&package);
    let resource = Arc::new(Pkg {
        package,
        wanted,
        provider,
        unknown_tool,
        grouped,
        removal_owner: context.removal_owner("pkg"),
        host,
        _registration: registration,
    });
    Ok(BuiltResource {
        resource,
        relations: ResourceRelations { package: package_files, exclusive_name, ..ResourceRelations::default() },
        warnings: Vec::new(),
    })
}

fn is_own_package(name: &str) -> bool {
    name.split(':').next() == Some("mgmt")
}

/// Describes the package tool of a machine if it is not supported.
fn unknown_tool(machine: &SystemInfo) -> Option<String> {
    match machine.package_manager {
        Some("apt" | "dnf") => None,
        Some(other) => Some(format!("{other} is not supported (apt and dnf are)")),
        None => Some("this machine has no package tool (apt, dnf)".to_owned()),
    }
}

/// Why a text cannot be the name of a package. Tools would take some names for patterns, options, or removals.
fn package_name_problem(name: &str) -> Option<&'static str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.' | '_' | ':');
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Some("is not a package name: it needs 1 to 200 characters");
    }
    if let Some((_, architecture)) = name.split_once(':')
        && (architecture.is_empty() || architecture.contains(':'))
    {
        return Some("is not a package name: one architecture may follow a colon");
    }
    if !name.chars().all(is_allowed) {
        return Some("is not a package name: use letters, digits, and + - . _ (a version belongs into state)");
    }
    let has_bad_ends = !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || name.ends_with(['-', '.', '_', ':']);
    has_bad_ends.then_some("is not a package name: it has to start with a letter or digit, and cannot end with - . _")
}

/// Parses the parameter `state`.
fn parse_state(state: &str) -> Result<DesiredPackageState, ParamProblem> {
    Ok(match state {
        "installed" => DesiredPackageState::Installed,
        "uninstalled" => DesiredPackageState::Uninstalled,
        "newest" => DesiredPackageState::Newest,
        version if is_version(version) => DesiredPackageState::Version(version.to_owned()),
        other => {
            let valid_states = "installed, uninstalled, newest, or a version (with a digit, without spaces)";
            let hint = match other {
                "latest" | "upgraded" | "updated" => " (did you mean newest?)",
                "absent" | "removed" | "purged" | "deinstalled" => " (did you mean uninstalled?)",
                "present" | "exists" => " (did you mean installed?)",
                _ => "",
            };
            return Err(ParamProblem::new("state", format!("'{other}' is not valid: use {valid_states}{hint}")));
        }
    })
}

fn is_version(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.' | '_' | ':' | '~' | '^');
    let has_valid_start = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    has_valid_start
        && text.len() <= VERSION_BYTES_MAX
        && text.chars().all(is_allowed)
        && text.contains(|c: char| c.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::ParamValue;
    use crate::system::packages::model::DesiredPackageState;
    use crate::system::watches::FileWatches;

    fn built(name: &str, state: Option<&str>) -> Result<BuiltResource, Vec<String>> {
        let mut params = Params::default();
        if let Some(state) = state {
            params.set("state", ParamValue::Text(state.to_owned()));
        }
        let machine = SystemInfo { package_manager: Some("apt"), ..SystemInfo::default() };
        let host = Arc::new(HostServices { system_info: machine, ..HostServices::with(FileWatches::shared()) });
        let context = BuildContext::new(&host, name);
        let text = |problem: ParamProblem| format!("{}: {}", problem.field, problem.message);
        build(&mut params, &context).map_err(|problems| problems.into_iter().map(text).collect())
    }

    #[test]
    fn states_are_words_or_versions() {
        for (state, expected) in [
            ("installed", DesiredPackageState::Installed),
            ("uninstalled", DesiredPackageState::Uninstalled),
            ("newest", DesiredPackageState::Newest),
            ("1:2.3-4+deb12u1~x", DesiredPackageState::Version("1:2.3-4+deb12u1~x".to_owned())),
            ("1", DesiredPackageState::Version("1".to_owned())),
        ] {
            assert_eq!(parse_state(state).unwrap(), expected, "{state}");
        }
        let message = |state: &str| parse_state(state).unwrap_err().message;
        assert!(message("latest").ends_with("(did you mean newest?)"));
        assert!(message("absent").ends_with("(did you mean uninstalled?)"));
        for bad in ["", "1 2", "-1", "1;2", "1=2", "instaled", "1\n"] {
            assert!(parse_state(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn names_that_tools_would_misread_are_refused() {
        for good in ["g++", "libc6:i386", "lib32stdc++6", "python3.11", "NetworkManager", "xorg-x11_x"] {
            assert_eq!(package_name_problem(good), None, "{good}");
        }
        for bad in ["", "-y", "foo-", "foo=1", "foo/stable", "foo*", "^foo", "foo bar", "a:b:c", "a:", ".", "ä", "a\nb"]
        {
            assert!(package_name_problem(bad).is_some(), "{bad}");
        }
        let messages = built("foo=1", Some("nonsense")).unwrap_err();
        assert_eq!(messages.len(), 2, "{messages:?}");
        assert!(messages[0].starts_with("name: 'foo=1' is not a package name"), "{messages:?}");
    }

    #[test]
    fn an_uninstalled_package_provides_no_files() {
        assert_eq!(built("nosuch", Some("uninstalled")).unwrap().relations.package, None);
        assert_eq!(built("nosuch", None).unwrap().relations.package.unwrap().name, "nosuch");
    }
}
