//! Corrects the check of a unit in a plan, in which earlier resources would write its files or install its package.

use std::path::Path;

use mgmt_engine::resource::{CheckContext, CheckResult, Fault, Forecast, PlannedEffect, PlannedEffects};

use crate::kinds::svc::decide::{DesiredUnitState, RunState, UnitDrift};
use crate::kinds::svc::files::UnitFiles;

/// podman's generator makes `NAME.service` from `NAME.container` in this directory.
const QUADLETS: &str = "/etc/containers/systemd";
const QUADLET_GENERATOR: &str = "/usr/lib/systemd/system-generators/podman-system-generator";

type UnitCheck = Result<CheckResult<UnitDrift>, Fault>;

/// A unit in a plan.
pub(super) struct PlannedUnit<'a> {
    pub(super) name: &'a str,
    pub(super) files: &'a UnitFiles,
    pub(super) desired: DesiredUnitState,
    /// Whether this user is sure to get the right to change it.
    pub(super) may_change: bool,
}

impl PlannedUnit<'_> {
    /// The result after the earlier changes, from the result for the `present` host.
    pub(super) fn forecast(&self, present: UnitCheck, context: &CheckContext) -> UnitCheck {
        let planned = &context.planned_effects;
        let unknown = |resource: &str| Ok(CheckResult::Unknown(format!("{resource} would change first")));
        let unit_files = self.files.unit_paths.iter().map(|path| planned.effect_on(path));
        let drop_ins =
            self.files.drop_ins.iter().flat_map(|path| [planned.effect_on(path), planned.effect_below(path)]);
        let changes: Vec<_> = unit_files.chain(drop_ins).flatten().collect();
        // A new file has the effect `Anything` on its own path. On a directory above, that may be a removal.
        let is_own =
            |path: &Path| self.files.unit_paths.iter().chain(&self.files.drop_ins).any(|own| path.starts_with(own));
        let may_remove = |path: &Path, effect| {
            effect == PlannedEffect::Absent || (effect == PlannedEffect::Anything && !is_own(path))
        };
        if let Some((_, _, resource)) = changes.iter().find(|(path, effect, _)| may_remove(path, *effect)) {
            return unknown(resource);
        }
        let has_to_run = self.may_change && self.desired.state == Some(RunState::Running);
        if let Err(fault) = &present
            && fault.is_missing()
        {
            if let Some(start) = self.first_start(context).filter(|_| has_to_run) {
                return Err(start);
            }
            if planned.effect_below(Path::new(QUADLETS)).is_some() {
                return Ok(CheckResult::Unknown(format!(
                    "{fault}, unless a systemd generator creates the unit after an earlier change"
                )));
            }
        }
        let Some((_, _, resource)) = changes.first() else { return present };
        match &present {
            // New files neither start nor stop a unit. They may change what enabling it means.
            Ok(CheckResult::Drifted(drift)) if drift.start || drift.stop => present,
            Ok(CheckResult::Converged) if context.refresh_pending && has_to_run => present,
            _ => unknown(resource),
        }
    }

    /// The forecast for a unit that has to run, and does not exist yet.
    fn first_start(&self, context: &CheckContext) -> Option<Fault> {
        let planned = &context.planned_effects;
        if let Some(resource) = self.files.unit_paths.iter().find_map(|path| writer_of(path, planned)) {
            let words = format!("would be started with the unit from {resource}");
            // A package with the same unit would start it.
            return Some(match planned.package().filter(|_| !context.refresh_pending) {
                Some(package) => {
                    Fault::with_forecast(Forecast::LikelyChange, format!("{words}, unless {package} starts it"))
                }
                None => Fault::with_forecast(Forecast::Change, words),
            });
        }
        let quadlet =
            self.name.strip_suffix(".service").map(|name| Path::new(QUADLETS).join(format!("{name}.container")));
        if let Some(resource) = quadlet.and_then(|path| writer_of(&path, planned))
            && (planned.package().is_some() || Path::new(QUADLET_GENERATOR).exists())
        {
            let words = format!("would be started, if podman generates its unit from {resource}");
            return Some(Fault::with_forecast(Forecast::Change, words));
        }
        // Without a refresh, all depends on whether the package starts its service.
        let package = planned.package().filter(|_| context.refresh_pending)?;
        Some(Fault::with_forecast(
            Forecast::Refresh,
            format!("would be started or refreshed if {package} provides its unit"),
        ))
    }
}

/// The resource that would write exactly this file.
fn writer_of<'p>(path: &Path, planned: &'p PlannedEffects) -> Option<&'p str> {
    let (changed, effect, resource) = planned.effect_on(path)?;
    (changed == path && matches!(effect, PlannedEffect::File | PlannedEffect::Anything)).then_some(resource)
}
