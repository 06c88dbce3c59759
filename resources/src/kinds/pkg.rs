//! The `pkg` kind: a package that is installed, removed, up to date, or in one exact version.
//!
//! This file knows what is wanted of one package. How packages are checked and changed, and which ones are changed
//! together, is decided in [`packages`](mgmt_host::system::packages). The folder also has the kinds for sources, lists and
//! upgrades.

pub mod lists;
mod package_file;
mod settings;
pub mod source;
pub mod upgrade;
mod work;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, Disturbance, Drift, Fault, PlannedEffect, Prefetch,
    Purpose, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::gates::rights;
use mgmt_host::safety::held_change::HeldChange;
use mgmt_host::safety::removals::RemovalOwner;
use mgmt_host::system::packages::SOURCE_DIRECTORIES;
use mgmt_host::system::packages::change::{PackageChange, PackageOrigin, RemovalAllowance};
use mgmt_host::system::packages::dpkg::debconf;
use mgmt_host::system::packages::model::{DesiredPackageState, PackageDrift, Provider, list_packages};
use mgmt_host::system::packages::wanted::WantedPackage;
use mgmt_host::system::system_info::SystemInfo;
use mgmt_host::{HostRef, HostServices};

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, PackageFiles, PackageStep, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::kinds::pkg::package_file::PackageFile;
use crate::kinds::pkg::settings::PackageSettings;
use crate::kinds::pkg::work::{drifted, until_stopped};
use crate::objects::{Evidence, ManagedObject, Remedy};
use crate::traits::{CreatedPaths, KindTraits, Sharing, Subject};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "pkg",
    traits: KindTraits {
        subject: Subject::Package,
        paths: CreatedPaths::Nowhere,
        is_merged: true,
        private_fields: &["url", "debconf"],
        sharing: Sharing::NamedHosts,
        ..KindTraits::CAUTIOUS
    },
    summary: "installs, updates or removes a package",
    notes: "\
The resource name is the package name. For a foreign architecture, add a suffix, as in `libc6:i386`. To remove a
package, set `state: uninstalled`.

If apt already installed the package as a dependency, mgmt marks it as manually installed, so that `apt autoremove`
keeps it. That mark notifies no resource, and stays after a rollback.

## Pinning or upgrading a version

To pin a package to a specific version, put the full version in `state`, including the release: `state: 1.2-3`. An
epoch of 0 may be omitted. With dnf, `1.2` matches any release of that version.

`hold: true` stops other programs from upgrading the package, but mgmt still applies a new version in `state`. If you
omit `hold`, mgmt respects holds set by hand.

`state: newest` upgrades the package as soon as the host's package lists have a newer version. Use `pkg_lists` to keep
the lists current. Without `pkg_lists`, mgmt refreshes the lists only when a package or version is missing, at most once
an hour. `pkg_upgrade` upgrades all packages, and `pkg_source` adds a repository.

After a repository or its key changes, the package lists are updated before mgmt chooses a version. With apt,
`state: newest` and new installations fail while a recently changed repository has no package lists, because that
repository may offer a different version. This applies for one day after the repository is added or changed. You can
still install a package by putting an exact version in `state`.

## Resources that need a package

A resource may need a file, directory, unit, account or program that does not exist yet. If mgmt is installing any
packages, a resource with a missing prerequisite waits for the installation instead of failing. A `line` resource with
`create` also waits instead of creating its file, in case a package provides the file. It waits for every package that is not
ordered after it, for example in a later module. If a package installs a unit, or a file that mgmt edits, mgmt leaves
it alone until the installation ends. To make a resource always wait for a package, add a dependency such
as `after: [\"pkg[sudo]\"]`.

## Downloading ahead

With apt, mgmt downloads the packages of later modules while earlier ones install. The files wait in /var/cache/apt,
and unused ones are deleted when the run ends or, after a crash, at the next installation. If a download fails or space
is short, the installation fetches its packages as usual.

Nothing is downloaded ahead in a plan, with `noop`, for a paused resource or outside its window. A package also waits
for every earlier resource that configures apt, and for an `exec` that may add a repository: one whose command mentions
apt, or one in the package's own `after`.

## Package managers and proxies

mgmt uses apt-get or dnf. On other distributions, or with `provider: packagekit`, it uses PackageKit over D-Bus.
Installation is non-interactive and keeps modified configuration files. apt-get and dnf inherit mgmt's `http_proxy`,
`https_proxy`, `ftp_proxy`, `all_proxy` and `no_proxy` variables, in lower or upper case.

`purged`, `hold` and `debconf` require apt. `source`, `url` and `recommends` require apt or dnf. A `pkg` resource that
another host exported cannot use `source`, `url` or `debconf`.

## Installing a .deb or .rpm file

With `source` or `url`, mgmt keeps the package at the file's version, and installs dependencies from the repositories.
The package in the file must have the resource's name. mgmt does not cache the file from `url`, and downloads it again
only to repair the package. If `state` is an exact version and that version is installed, the package file need not be
available.

Package files that depend on each other must be installed in one transaction (one run of apt or dnf). To get one
transaction, give their `pkg` resources the same `recommends` value and no dependencies on each other. If `file` or
`download` resources provide the package files, list all of those resources in every package's `after`. A plan examines
each package file separately, so it may show `unknown` for a package that depends on another package file.

## Preseeding with debconf

`debconf` answers are stored before an installation or upgrade. To apply changed answers to an installed package, set
`reconfigure`. Answers of type `password` are never shown. mgmt cannot check passwords for drift, because packages erase
them from debconf.

## Removal and dependencies

An uninstalled package may leave configuration files behind. `state: purged` deletes them too, and some packages then
delete their data. Dependent packages that are removed along with a purged package keep their configuration.

With apt and dnf, removing a package also removes its dependents, and installing a package removes those it conflicts
with or obsoletes. The plan, log and events list these additional removals. If a change would remove a package that the
graph declares as installed, the change fails, reports both packages and removes nothing. For example, with dnf,
`curl` replaces `curl-minimal`, and packages that accept either one stay installed.

A virtual package such as `awk` counts as installed if an installed package provides it. To install a virtual package,
declare a package that provides it, such as `gawk`. With dnf, a name that has a single provider also works: `vim`
installs `vim-enhanced`. To upgrade, pin or remove the provider, use its own name. A change fails if it would remove
the last provider of a declared virtual package, unless the graph declares another provider.

dnf groups (`@Development Tools`) and module streams (`nodejs:20`) are not packages. Declare a group's packages, or run
dnf in an `exec`.

## Transactions

mgmt changes several packages in one transaction (one package manager run), but reports each package's result
separately. A held, unavailable or failing package does not block the others. `meta: {autogroup: false}` gives a package
its own transaction. Transactions run one at a time.

A running transaction continues even if mgmt stops, and mgmt picks up the result when it next starts. mgmt never cancels
an apt or dnf transaction, but cancels a PackageKit transaction that stalls for 5 minutes. mgmt waits for other package
managers, and first completes any interrupted dpkg run.

needrestart still restarts services after a transaction, except the service in which mgmt runs. For as long as mgmt
runs, a file in /etc/needrestart/conf.d excludes that service, also when an `exec` or an administrator runs apt.

While a package manager is changing packages, mgmt postpones repairs to all packages, services and scheduled jobs. mgmt
still repairs files, except those that the package manager is changing. `mgmt status` shows which program mgmt is
waiting for. Service repairs are not delayed while apt is only downloading or prompting.",
    watches: "\
Watches the package database, and PackageKit's D-Bus signals if PackageKit is used. With `newest`, also watches the
package lists and apt's sources. Ignores notifications.

With apt, a package is reinstalled if one of its systemd units is deleted. Other deleted files are not detected.",
    undo: "To downgrade a package, put the earlier version in `state`.",
    example: "\
resources:
  pkg:
  - name: nginx
    state: installed
  - name: openssl
    state: newest
  - name: telnetd
    state: uninstalled
  - name: postfix
    recommends: false
    debconf:
      postfix/main_mailer_type: select Local only
",
    task_examples: include_str!("examples/pkg.yaml"),
    fields: &[
        field(
            "state",
            ParamType::Text,
            "installed",
            "`installed` (any version), `uninstalled`, `purged`, `newest` (latest), or an exact version, which may be \
             a downgrade.",
        ),
        field(
            "provider",
            ParamType::Choice(&["auto", "apt", "dnf", "packagekit"]),
            "auto",
            "The package manager. `auto` uses the distribution's own if supported, and otherwise PackageKit.",
        ),
        field("hold", ParamType::Bool, "not managed", "Whether the package is on hold, as with `apt-mark hold`."),
        field("recommends", ParamType::Bool, "the host's setting", "Whether to also install recommended packages."),
        field("source", ParamType::Path, "", "A .deb or .rpm file to install."),
        field("url", ParamType::Text, "", "The HTTP or HTTPS URL of a .deb or .rpm file."),
        field("sha256", ParamType::Text, "", "The package file's checksum. Required with `url`."),
        field(
            "debconf",
            ParamType::TextMap,
            "",
            "Maps debconf questions to answers, written as `TYPE VALUE`. The types are string, boolean, select, \
             multiselect, note and password.",
        ),
        field(
            "reconfigure",
            ParamType::Bool,
            "false",
            "Run `dpkg-reconfigure` if the installed package's answers differ from `debconf`. This may restart its \
             service and replace its configuration.",
        ),
    ],
    rare_fields: &["provider", "source", "url", "sha256", "debconf", "reconfigure"],
    build,
};

/// Limits for a name and a version. Longer ones are mistakes.
const NAME_BYTES_MAX: usize = 200;
const VERSION_BYTES_MAX: usize = 200;
/// The packages that sources with https need.
const TLS_PACKAGES: [&str; 2] = ["ca-certificates", "apt-transport-https"];

#[derive(Debug, PartialEq)]
struct Pkg {
    package: PackageChange,
    file: Option<PackageFile>,
    settings: PackageSettings,
    provider: Provider,
    /// Why PackageKit is used without being asked for: the reason, for error messages.
    unknown_tool: Option<String>,
    unsupported: Option<ParamProblem>,
    grouped: bool,
    removal_owner: RemovalOwner,
    host: HostRef,
    /// Keeps transactions of other packages from removing this one.
    _registration: WantedPackage,
}

/// What is wrong with the package.
#[derive(Debug, PartialEq, Eq)]
enum PkgDrift {
    Differs(Vec<String>),
    /// Only that apt has it as a dependency of others.
    Automatic,
}

impl fmt::Display for PkgDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Differs(parts) => f.write_str(&parts.join("; ")),
            Self::Automatic => f.write_str("is marked as automatically installed"),
        }
    }
}

impl Drift for PkgDrift {
    fn is_only_noted(&self) -> bool {
        *self == Self::Automatic
    }

    fn is_restorable(&self) -> bool {
        *self == Self::Automatic
    }

    /// Installing a package may change any path.
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        if *self == Self::Automatic { Vec::new() } else { vec![("/".into(), PlannedEffect::Anything)] }
    }
}

impl Resource for Pkg {
    type Drift = PkgDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            installs_package: self.package.wanted != DesiredPackageState::Uninstalled,
            notices_drift_late: true,
            runs_last: is_own_package(&self.package.name),
            // debconf has the answers even if the package has not taken them.
            check_is_proof: !self.settings.reconfigure,
            check_starts_processes: self.settings.reconfigure,
            disturbed_by: Disturbance::PackageTools,
            ..ResourceTraits::DEFAULT
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let HostServices { packages, watches, .. } = &*self.host;
        let package = packages.watch(watches, self.provider, &self.package.name, &self.package.wanted, signal)?;
        let answers = self.settings.reconfigure.then_some(Path::new(debconf::DATABASE));
        let local_file = self.file.as_ref().and_then(PackageFile::path);
        let files = local_file.into_iter().chain(answers).map(|path| watches.watch_target(path, signal));
        Ok(ResourceWatch::Guard(Box::new((package, files.collect::<Result<Vec<_>, _>>()?))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<PkgDrift>, Fault> {
        if let Some(ParamProblem { field, message, .. }) = &self.unsupported {
            return Err(Fault::new(format!("its `{field}` {message}")));
        }
        let change = match &self.file {
            Some(file) => file.known_change(&self.package, &self.host, &context.planned_effects).await?,
            None => self.package.clone(),
        };
        let difference = self.host.packages.difference(self.provider, &change.name, &change.wanted).await;
        let difference = difference.map_err(|fault| match &self.unknown_tool {
            Some(tool) => Fault::new(format!("{tool}, and {fault}")),
            None => fault,
        })?;
        let Some(difference) = difference else {
            if let Some(guard) = self.host.safety.removals.as_ref().filter(|_| !self.host.noop) {
                guard.release(&self.removal_owner.resource);
            }
            return self.check_settings(&change, context).await;
        };
        if context.purpose == Purpose::Converge {
            return Ok(CheckResult::Drifted(PkgDrift::Differs(vec![difference.to_string()])));
        }
        Box::pin(self.forecast(&change, difference, context)).await
    }

    fn prefetch(&self) -> Option<Prefetch> {
        self.host.packages.prefetch(self.provider, &self.package)
    }

    async fn apply(&self, drift: PkgDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let repair = async {
            let tool = self.host.packages.maintenance(self.provider);
            if drift == PkgDrift::Automatic {
                tool.mark_manual(&self.package.name).await.map_err(Fault::untouched)?;
                return Ok(Applied::Noted("marked as manually installed".into()));
            }
            let applied = match &self.file {
                Some(file) => self.install_file(file, context).await?,
                None => self.change(self.package.clone()).await?,
            };
            let mut done = match applied {
                Applied::Unchanged => Vec::new(),
                Applied::Changed { summary, .. } | Applied::Noted(summary) => vec![summary.into_owned()],
                Applied::Deferred { .. } => return Ok(applied),
            };
            if self.needs_manual_mark(context.cause).await? {
                tool.mark_manual(&self.package.name).await?;
                done.push("marked as manually installed".to_owned());
            }
            done.extend(self.settings.repair(&self.package, &tool, context.is_unfinished).await?);
            Ok(if done.is_empty() { Applied::Unchanged } else { Applied::changed(done.join("; ")) })
        };
        until_stopped(context, Box::pin(repair)).await
    }
}

/// Whether the wanted version is that of a file which has not been read.
fn lacks_version(change: &PackageChange) -> bool {
    change.origin == PackageOrigin::UnreadFile && change.wanted == DesiredPackageState::Installed
}

impl Pkg {
    /// The rest of the check, for a package that needs no transaction as far as is known.
    async fn check_settings(
        &self,
        change: &PackageChange,
        context: &CheckContext,
    ) -> Result<CheckResult<PkgDrift>, Fault> {
        let (packages, is_plan) = (&self.host.packages, context.purpose != Purpose::Converge);
        let found =
            self.settings.differences(change, &packages.maintenance(self.provider), context.is_unfinished).await?;
        let mut differences: Vec<String> = found.iter().map(ToString::to_string).collect();
        if lacks_version(change) {
            let words = "the package file's version is not known yet".to_owned();
            if is_plan && differences.is_empty() {
                return Ok(CheckResult::Unknown(words));
            }
            differences.push(words);
        }
        if !differences.is_empty() {
            return drifted(PkgDrift::Differs(differences));
        }
        if is_plan
            && change.wanted == DesiredPackageState::Newest
            && packages.expects_other_versions(&context.planned_effects)
        {
            return Ok(CheckResult::Unknown("the package lists would change first".to_owned()));
        }
        let needs_mark = self.needs_manual_mark(context.cause).await?;
        Ok(if needs_mark { CheckResult::Drifted(PkgDrift::Automatic) } else { CheckResult::Converged })
    }

    /// Whether `apt autoremove` could remove a newly declared package.
    async fn needs_manual_mark(&self, cause: Cause) -> Result<bool, Fault> {
        Ok(matches!(cause, Cause::First | Cause::Reload)
            && self.package.wanted != DesiredPackageState::Uninstalled
            && rights::is_root()
            && self.host.packages.maintenance(self.provider).is_automatic(&self.package.name).await?)
    }

    async fn install_file(&self, file: &PackageFile, context: &ApplyContext) -> Result<Applied, Fault> {
        let known =
            file.known_change(&self.package, &self.host, &Default::default()).await.map_err(Fault::untouched)?;
        if !lacks_version(&known)
            && self.host.packages.difference(self.provider, &known.name, &known.wanted).await?.is_none()
        {
            return Ok(Applied::Unchanged);
        }
        let (change, mut directory) = self
            .host
            .packages
            .read_file(Box::pin(file.fetch(&self.package, &self.host, &context.stop)))
            .await
            .map_err(Fault::untouched)?;
        // If this future is dropped, the transaction continues and still needs the file.
        directory.disable_cleanup(true);
        let result = self.change(change).await;
        directory.disable_cleanup(false);
        let others = self.host.packages.other_files(self.provider, &self.package);
        if result.is_err() && !others.is_empty() {
            let (resource, others) = (&self.removal_owner.resource, list_packages(&others));
            tracing::warn!(
                "{resource}: if this package must change in one transaction with {others}, remove any edges between \
                 them: see `mgmt explain pkg`"
            );
        }
        result
    }

    /// Changes the package, unless that would remove too many others. Only the solved transaction tells, which it may
    /// share with other packages.
    async fn change(&self, change: PackageChange) -> Result<Applied, Fault> {
        let (guard, owner) = (self.host.safety.removals.as_ref(), &self.removal_owner);
        let mut allowance = RemovalAllowance::default();
        if let Some(guard) = guard {
            (allowance.limit, allowance.accepted) = (guard.limit_for(owner), guard.accepted(&owner.resource));
        }
        let allowance = Arc::new(allowance);
        let result = self.host.packages.change(self.provider, change, !self.grouped, Arc::clone(&allowance)).await;
        match (guard, &result, allowance.held.get()) {
            (Some(guard), Err(fault), Some(items)) => {
                let deferral = guard.hold(&HeldChange::removal(&owner.resource, fault.to_string(), items.clone()));
                return Ok(Applied::Deferred { deferral, done: None });
            }
            (Some(guard), Ok(_), _) => guard.release(&owner.resource),
            _ => {}
        }
        Ok(result?.map_or(Applied::Unchanged, |summary| Applied::changed(summary.to_string())))
    }

    /// Whether the change would succeed, for a plan.
    async fn forecast(
        &self,
        change: &PackageChange,
        difference: PackageDrift,
        context: &CheckContext,
    ) -> Result<CheckResult<PkgDrift>, Fault> {
        // PackageKit may allow users to change packages.
        if self.provider != Provider::PackageKit {
            rights::require_root(format!("it {difference}, and changing packages"))?;
        }
        if difference == PackageDrift::SourcesChanged {
            return Ok(CheckResult::Unknown(format!("it {difference}; a run refreshes them first")));
        }
        let (packages, planned) = (&self.host.packages, &context.planned_effects);
        let mut parts = vec![difference.to_string()];
        parts.extend(self.settings.purge.then(|| "would be purged".to_owned()));
        parts.extend((change.hold == Some(true)).then(|| "would be put on hold".to_owned()));
        if change.origin == PackageOrigin::UnreadFile {
            parts.push("the package file and its dependencies are only checked when applying".to_owned());
            return Ok(CheckResult::Drifted(PkgDrift::Differs(parts)));
        }
        let gets_new_lists = packages.expects_other_versions(planned)
            || packages.maintenance(self.provider).lacks_lists()
            || SOURCE_DIRECTORIES.iter().any(|path| planned.effect_on(Path::new(path)).is_some());
        match packages.forecast(self.provider, change).await {
            Ok(removed) if removed.is_empty() => {}
            Ok(removed) => parts.push(format!("would also remove {}", list_packages(&removed))),
            Err(error) if gets_new_lists && (error.depends_on_sources || self.file.is_some()) => {
                parts.push("this needs new package lists, which mgmt fetches before applying".to_owned());
            }
            Err(error) if packages.expects_other_versions(planned) => {
                let why = format!(
                    "the package lists would change first; with the current lists it would fail: {}",
                    error.fault
                );
                return Ok(CheckResult::Unknown(why));
            }
            Err(error) if self.grouped && !packages.other_files(self.provider, change).is_empty() => {
                let why = format!(
                    "it {difference}, and would fail unless another package file resolves the problem: {}",
                    error.fault
                );
                return Ok(CheckResult::Unknown(why));
            }
            // Another package may add its repository.
            Err(error) if error.depends_on_sources => return Err(Fault::missing(error.fault.to_string())),
            Err(error) => return Err(error.fault),
        }
        Ok(CheckResult::Drifted(PkgDrift::Differs(parts)))
    }

    fn relations(&self) -> ResourceRelations {
        let name = &self.package.name;
        let step = if TLS_PACKAGES.contains(&name.as_str()) { PackageStep::TlsSupport } else { PackageStep::Packages };
        let object = ManagedObject::reported_only(
            format!("the package {name}"),
            Evidence::Package(name.clone()),
            Remedy::DeclareWith("state: uninstalled".to_owned()),
        );
        let mut relations = ResourceRelations {
            objects: [object.unwanted_if(!self.traits().installs_package)].into(),
            exclusive_name: Some(format!("the package {name}")),
            provides: vec![DependencyKey::PackageStep(step)],
            ..ResourceRelations::default()
        };
        if self.traits().installs_package {
            let paths = self.host.packages.files(self.provider, name).into();
            relations.package = Some(PackageFiles { name: name.clone(), paths });
            relations.wants = step.earlier();
            relations.wants.extend(self.file.as_ref().and_then(PackageFile::dependency));
        } else if let Some(full) = name.strip_suffix("-minimal").filter(|_| self.provider == Provider::Dnf) {
            // The full package takes over its dependents, which a removal would take along.
            relations.wants.push(DependencyKey::Named(format!("the package {full}")));
        }
        relations
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let name = context.original_name;
    problems.extend(package_name_problem(name).map(|why| ParamProblem::new("name", format!("'{name}' {why}"))));
    let state = params.non_empty_text("state").unwrap_or_else(|| "installed".to_owned());
    let chosen = params.non_empty_text("provider").filter(|provider| provider != "auto");
    let provider = Provider::chosen(chosen.as_deref(), &context.host.system_info);
    let wanted = match parse_state(&state) {
        Ok(DesiredPackageState::Version(version)) if provider == Provider::Dnf && !version.contains('-') => {
            DesiredPackageState::AnyRelease(version)
        }
        Ok(wanted) => wanted,
        Err(problem) => {
            problems.push(problem);
            return Err(problems);
        }
    };
    if context.host.is_service && is_own_package(name) && wanted == DesiredPackageState::Uninstalled {
        return Err(vec![ParamProblem::new("state", "the agent cannot uninstall itself: remove the package by hand")]);
    }
    if context.name != name {
        let fields = ["source", "url", "debconf"].into_iter().filter(|field| params.has(field));
        problems.extend(fields.map(|field| {
            ParamProblem::new(
                field,
                "would let another host run code here: declare the package in this host's own graph",
            )
        }));
    }
    let unsupported = unsupported(params, &state, provider);
    // With `auto`, this may be the laptop that validates the graph of other hosts.
    problems.extend(unsupported.clone().filter(|_| chosen.is_some()));
    let mut package = PackageChange { recommends: params.bool("recommends"), ..PackageChange::new(name, wanted) };
    let file =
        PackageFile::parse(params, &mut package, provider).map_err(|problem| problems.push(problem)).ok().flatten();
    let settings = PackageSettings::parse(params, &state, &mut package, &mut problems);
    if !problems.is_empty() {
        return Err(problems);
    }
    let pkg = Pkg {
        _registration: context.host.packages.register(provider, &package),
        package,
        file,
        settings,
        provider,
        unsupported,
        unknown_tool: unknown_tool(&context.host.system_info).filter(|_| chosen.is_none()),
        grouped: context.autogroup && !is_own_package(name),
        removal_owner: context.removal_owner("pkg"),
        host: HostRef(Arc::clone(context.host)),
    };
    Ok(BuiltResource { relations: pkg.relations(), resource: Arc::new(pkg), warnings: Vec::new() })
}

/// The first parameter that the provider has no notion of.
fn unsupported(params: &Params, state: &str, provider: Provider) -> Option<ParamProblem> {
    let (field, remedy) = match provider {
        Provider::Apt => return None,
        _ if state == "purged" => ("state", "write `uninstalled` instead of `purged`"),
        _ if params.has("hold") => ("hold", "give a version in `state`, which pkg_upgrade respects"),
        _ if params.has("debconf") => ("debconf", "manage the configuration files instead"),
        Provider::Dnf => return None,
        Provider::PackageKit => {
            (["source", "url", "recommends"].into_iter().find(|field| params.has(field))?, "use apt or dnf")
        }
    };
    Some(ParamProblem::new(field, format!("is not supported with {provider}: {remedy}")))
}

fn is_own_package(name: &str) -> bool {
    name.split(':').next() == Some("mgmt")
}

/// Describes the package tool of a machine if it is not supported.
fn unknown_tool(machine: &SystemInfo) -> Option<String> {
    match machine.package_manager {
        Some("apt" | "dnf") => None,
        Some(other) => Some(format!("{other} is not supported (apt and dnf are)")),
        None => Some("this machine has no package manager (apt, dnf)".to_owned()),
    }
}

/// Why a text cannot be the name of a package. Tools would take some names for patterns, options, or removals.
fn package_name_problem(name: &str) -> Option<&'static str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.' | '_' | ':');
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Some("is not a package name: it needs 1 to 200 characters");
    }
    if name.starts_with('@') {
        return Some(
            "is a dnf group or module, which `pkg` does not manage: declare its packages, or run `dnf -y install` with \
             this name in an `exec` that has `creates`",
        );
    }
    if let Some((_, architecture)) = name.split_once(':')
        && (architecture.is_empty() || architecture.contains(':'))
    {
        return Some("is not a package name: one architecture may follow a colon");
    }
    if name.trim().contains([' ', ',']) && !name.contains(['=', '<', '>']) {
        return Some("is not a package name: for several packages, write a list such as `names: [git, curl]`");
    }
    if !name.chars().all(is_allowed) {
        return Some("is not a package name: use letters, digits, and + - . _ (a version belongs in state)");
    }
    let has_bad_ends = !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || name.ends_with(['-', '.', '_', ':']);
    has_bad_ends.then_some("is not a package name: it has to start with a letter or digit, and cannot end with - . _")
}

/// Parses the parameter `state`.
fn parse_state(state: &str) -> Result<DesiredPackageState, ParamProblem> {
    Ok(match state {
        "installed" => DesiredPackageState::Installed,
        "uninstalled" | "purged" => DesiredPackageState::Uninstalled,
        "newest" => DesiredPackageState::Newest,
        version if is_version(version) => DesiredPackageState::Version(version.to_owned()),
        other => {
            let valid_states = "installed, uninstalled, purged, newest, or a version (with a digit, without spaces)";
            let hint = match other {
                "latest" | "upgraded" | "updated" => " (did you mean newest?)",
                "removed" | "deinstalled" => " (did you mean uninstalled?)",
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
    use mgmt_host::system::packages::model::DesiredPackageState;

    fn built(name: &str, state: Option<&str>) -> Result<BuiltResource, Vec<String>> {
        let mut params = Params::default();
        if let Some(state) = state {
            params.set("state", ParamValue::Text(state.to_owned()));
        }
        let machine = SystemInfo { package_manager: Some("apt"), ..SystemInfo::default() };
        let host = Arc::new(HostServices { system_info: machine, ..HostServices::for_tests() });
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
        assert!(message("removed").ends_with("(did you mean uninstalled?)"));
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
        for group in ["@Development Tools", "@nodejs:20"] {
            assert!(package_name_problem(group).unwrap().starts_with("is a dnf group or module"), "{group}");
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
