//! The `pkg_upgrade` kind: all packages in their newest version, and none that has lost its purpose.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::reason::Deferral;
use mgmt_engine::report::NOTE_TARGET;
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Disturbance, Drift, Fault, Purpose, Resource, ResourceTraits,
    ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::safety::held_change::HeldChange;
use mgmt_host::safety::removals::RemovalOwner;
use mgmt_host::system::packages::change::{RemovalAllowance, UpgradePreview, UpgradeStep};
use mgmt_host::system::packages::model::{Provider, list_packages};

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, PackageStep, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::kinds::pkg::work::{NATIVE_PROVIDER, drifted, until_stopped};
use crate::traits::{CreatedPaths, Identity, KindTraits, Subject};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "pkg_upgrade",
    traits: KindTraits {
        leaves_remnants: false,
        identity: Identity::Label,
        subject: Subject::Package,
        paths: CreatedPaths::Nowhere,
        ..KindTraits::CAUTIOUS
    },
    summary: "upgrades all packages, and can remove unused dependencies",
    notes: "\
Upgrades every installed package that has a newer version in the package lists. Use `pkg_lists` to keep the lists
current. Upgrades restart services, so consider a maintenance window (`meta.window`).

The upgrade runs after all `pkg` resources and never overrides them. The upgrade skips packages that are on hold, or
that a `pkg` resource declares with an exact version or a package file. The upgrade never removes a package declared as
installed, or installs one declared as uninstalled. Pins are respected, and modified configuration files are kept.

The plan and the log list the affected packages. The upgrade needs confirmation if the number of removed packages
exceeds the removal limit (`meta.removals`). Removed packages keep their configuration files. If apt keeps back a
package that is not on hold, mgmt warns, but the resource is still OK.

With apt, the resource is not OK while any package is half-installed or half-configured. If an upgrade fails partway,
the resources in `notify` are not notified until the upgrade is completed, by mgmt or by hand.",
    watches: "Watches the package lists. Ignores notifications.",
    undo: "",
    example: "\
resources:
  pkg_lists:
  - name: daily
  pkg_upgrade:
  - name: all
    autoremove: true
",
    task_examples: "",
    fields: &[
        field(
            "upgrade",
            ParamType::Choice(&["safe", "full", "none"]),
            "safe",
            "`safe` is `apt upgrade` or `dnf upgrade`. `full` also removes packages that block an upgrade.",
        ),
        field(
            "autoremove",
            ParamType::Bool,
            "false",
            "Remove packages that were installed as dependencies and are no longer needed.",
        ),
        NATIVE_PROVIDER,
    ],
    rare_fields: &["provider"],
    build,
};

#[derive(Debug, PartialEq)]
struct PkgUpgrade {
    provider: Provider,
    steps: Vec<UpgradeStep>,
    removal_owner: RemovalOwner,
    host: HostRef,
}

/// It keeps the default planned effects: an upgrade may change any path.
#[derive(Debug)]
struct UpgradeDrift(String);

impl fmt::Display for UpgradeDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Drift for UpgradeDrift {}

/// Names the packages after the verbs for upgrading and removing.
fn describe(preview: &UpgradePreview, verbs: [&str; 2]) -> Vec<String> {
    let lists = verbs.into_iter().zip([&preview.upgraded, &preview.removed]).filter(|(_, names)| !names.is_empty());
    lists.map(|(verb, names)| format!("{verb} {}", list_packages(names))).collect()
}

impl Resource for PkgUpgrade {
    type Drift = UpgradeDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { disturbed_by: Disturbance::PackageTools, ..ResourceTraits::PROVABLE }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let guards = self.host.packages.maintenance(self.provider).watch_lists(&self.host.watches, signal)?;
        Ok(ResourceWatch::Guard(Box::new(guards)))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<UpgradeDrift>, Fault> {
        self.provider.require_native()?;
        let (packages, planned) = (&self.host.packages, &context.planned_effects);
        let (tool, is_plan) = (packages.maintenance(self.provider), context.purpose != Purpose::Converge);
        if !is_plan && tool.lacks_lists() {
            return drifted(UpgradeDrift("the package lists are outdated".to_owned()));
        }
        if let Some((_, _, resource)) = planned.effect_on(Path::new("/")) {
            return Ok(CheckResult::Unknown(format!("{resource} would change first")));
        }
        let mut parts = Vec::new();
        for step in &self.steps {
            let preview = tool.preview(*step).await?;
            if !preview.kept_back.is_empty() {
                let (resource, names) = (&self.removal_owner.resource, list_packages(&preview.kept_back));
                let remedy = if *step == UpgradeStep::Safe { ", and `upgrade: full` may help" } else { "" };
                tracing::warn!("{resource}: kept back: {names}. `apt-get -s install NAME` shows why{remedy}");
            }
            if !preview.phased.is_empty() {
                let (resource, names) = (&self.removal_owner.resource, list_packages(&preview.phased));
                tracing::info!(
                    target: NOTE_TARGET,
                    "{resource}: deferred due to phasing: {names}. These updates will reach the host later"
                );
            }
            parts.extend(describe(&preview, ["to upgrade:", "to remove:"]));
        }
        if is_plan && (tool.lacks_lists() || packages.expects_other_versions(planned)) {
            if parts.is_empty() {
                return Ok(CheckResult::Unknown("the package lists would be refreshed first".to_owned()));
            }
            parts.push("refreshed lists may have other versions".to_owned());
        }
        if parts.is_empty() {
            parts.extend(self.unfinished().await?);
        }
        if !parts.is_empty() {
            return drifted(UpgradeDrift(parts.join("; ")));
        }
        if let Some(guard) = self.host.safety.removals.as_ref().filter(|_| !is_plan && !self.host.noop) {
            guard.release(&self.removal_owner.resource);
        }
        Ok(CheckResult::Converged)
    }

    async fn apply(&self, _: UpgradeDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let tool = self.host.packages.maintenance(self.provider);
        if tool.lacks_lists() {
            until_stopped(context, tool.refresh_lists()).await.map_err(Fault::untouched)?;
        }
        let mut parts = Vec::new();
        for step in &self.steps {
            let mut held = None;
            let allow = |items| {
                held = self.hold_removal(items);
                held.as_ref().map_or(Ok(()), |deferral| Err(Fault::new(deferral.to_string())))
            };
            let result = until_stopped(context, Box::pin(tool.upgrade(*step, allow))).await;
            let done = (!parts.is_empty()).then(|| parts.join("; "));
            match (result, held, done) {
                (Ok(preview), ..) => parts.extend(describe(&preview, ["upgraded", "removed"])),
                (Err(_), Some(deferral), done) => return Ok(Applied::Deferred { deferral, done }),
                (Err(fault), None, Some(done)) => return Err(Fault::new(format!("{done}, but: {fault}"))),
                (Err(fault), None, None) => return Err(fault),
            }
        }
        if let Some(unfinished) = self.unfinished().await? {
            let fault = Fault::new(format!("{unfinished}, which apt does not repair: see `dpkg --audit`"));
            return Err(fault.untouched_if(parts.is_empty()));
        }
        Ok(if parts.is_empty() { Applied::Unchanged } else { Applied::changed(parts.join("; ")) })
    }
}

impl PkgUpgrade {
    async fn unfinished(&self) -> Result<Option<String>, Fault> {
        let names = self.host.packages.maintenance(self.provider).unfinished().await?;
        Ok((!names.is_empty()).then(|| format!("dpkg has not finished {}", list_packages(&names))))
    }

    fn hold_removal(&self, items: BTreeSet<String>) -> Option<Deferral> {
        let (Some(guard), owner) = (&self.host.safety.removals, &self.removal_owner) else { return None };
        let (limit, accepted) = (guard.limit_for(owner), guard.accepted(&owner.resource));
        if (RemovalAllowance { limit, accepted, ..RemovalAllowance::default() }).covers(&items) {
            return None;
        }
        let reason = format!("would remove {} packages that no resource declares, which cannot be undone", items.len());
        Some(guard.hold(&HeldChange::removal(&owner.resource, reason, items)))
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let provider = Provider::chosen(params.text("provider").as_deref(), &context.host.system_info);
    let mut steps = match params.text("upgrade").as_deref() {
        Some("none") => Vec::new(),
        Some("full") => vec![UpgradeStep::Full],
        _ => vec![UpgradeStep::Safe],
    };
    steps.extend((params.bool("autoremove") == Some(true)).then_some(UpgradeStep::Autoremove));
    if steps.is_empty() {
        return Err(vec![ParamProblem::new(
            "upgrade",
            "is none, so the resource does nothing: add `autoremove: true`",
        )]);
    }
    let mut wants = PackageStep::Packages.earlier();
    wants.extend([PackageStep::TlsSupport, PackageStep::Packages].map(DependencyKey::PackageStep));
    let exclusive_name = Some(format!("the upgrades of {provider}"));
    let (removal_owner, host) = (context.removal_owner(INFO.name), HostRef(Arc::clone(context.host)));
    Ok(BuiltResource {
        resource: Arc::new(PkgUpgrade { provider, steps, removal_owner, host }),
        relations: ResourceRelations { wants, exclusive_name, ..ResourceRelations::default() },
        warnings: Vec::new(),
    })
}
