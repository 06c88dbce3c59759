//! The resource for a call that no check mode can judge. The graph says when it runs, and a plan never calls it.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckEffect, CheckResult, Disturbance, Drift, Fault, PackageOverlap,
    Purpose, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::system::watches::polls;

use super::invocation::{Invocation, differences_text};
use super::resident::CallTurn;
use crate::kinds::exec::creates::path_exists;

/// When the module runs.
#[derive(Debug, PartialEq)]
pub(super) enum Trigger {
    Refresh,
    MissingPath(PathBuf),
    EachCheck,
}

#[derive(Debug, PartialEq)]
pub(super) struct AnsibleAction {
    pub(super) invocation: Invocation,
    pub(super) trigger: Trigger,
    pub(super) poll: Option<Duration>,
}

/// Keeps the default planned effect, "anything".
#[derive(Debug)]
pub(super) struct DueCall(String);

impl fmt::Display for DueCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Drift for DueCall {
    /// The module may need a library or a program of any package.
    fn package_overlap(&self) -> PackageOverlap {
        PackageOverlap::Creates
    }
}

impl AnsibleAction {
    fn decide(&self, context: &CheckContext) -> Result<CheckResult<DueCall>, Fault> {
        let Invocation { module, host, .. } = &self.invocation;
        let due = |why: &str| Ok(CheckResult::Drifted(DueCall(format!("{module} has to run: {why}"))));
        let is_first = matches!(context.cause, Cause::First | Cause::Reload) && !context.has_failed;
        match &self.trigger {
            Trigger::Refresh if context.refresh_pending => due("refreshed"),
            Trigger::Refresh => Ok(CheckResult::Converged),
            Trigger::MissingPath(path) => match context.planned_effects.effect_on(path) {
                Some((_, _, resource)) => Ok(CheckResult::Unknown(format!("{resource} would change first"))),
                None if path_exists(path)? => Ok(CheckResult::Converged),
                None => due(&format!("{} is missing", path.display())),
            },
            Trigger::EachCheck if context.purpose != Purpose::Converge => Ok(CheckResult::Unknown(format!(
                "{module} would run; whether it changes anything is only known afterwards"
            ))),
            Trigger::EachCheck if is_first && !context.refresh_pending && host.safety.repeats_no_commands() => {
                Ok(CheckResult::Converged)
            }
            Trigger::EachCheck => due("`always` is set"),
        }
    }
}

impl Resource for AnsibleAction {
    type Drift = DueCall;

    fn traits(&self) -> ResourceTraits {
        let check_effect = match self.trigger {
            Trigger::Refresh => CheckEffect::Compares,
            Trigger::MissingPath(_) => CheckEffect::AsksGuard,
            Trigger::EachCheck => CheckEffect::Runs,
        };
        ResourceTraits {
            check_effect,
            uses_shipped_objects: true,
            disturbed_by: Disturbance::Both,
            ..ResourceTraits::DEFAULT
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let Invocation { paths, host, .. } = &self.invocation;
        // A single run calls the module once.
        if host.single_run {
            return Ok(ResourceWatch::Nothing);
        }
        let guards = Box::new(paths.watch_inputs(&host.watches, signal)?);
        Ok(match self.poll {
            Some(interval) => ResourceWatch::Both(guards, polls::poll(interval, signal)),
            None => ResourceWatch::Guard(guards),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<DueCall>, Fault> {
        let result = self.decide(context)?;
        if matches!(result, CheckResult::Drifted(_)) {
            self.invocation.installation().await?;
        }
        Ok(result)
    }

    async fn apply(&self, _: DueCall, context: &ApplyContext) -> Result<Applied, Fault> {
        let (module, _locks) = (&self.invocation.module, self.invocation.lock(&context.stop).await?);
        // A fault of something missing would lead to a second call, and the first may have done half of the work.
        let result = self.invocation.run(&mut CallTurn::default(), &context.stop).await;
        let result = result.map_err(|fault| Fault::new(fault.to_string()).with_effect(fault.effect()))?;
        match &self.trigger {
            Trigger::EachCheck if !result.changed => return Ok(Applied::Unchanged),
            Trigger::MissingPath(path) if path_exists(path) == Ok(false) && !self.invocation.sensitive => {
                tracing::warn!("{module} did not create {path:?}, so it runs each time; correct `creates`");
            }
            _ => {}
        }
        Ok(Applied::Changed { summary: format!("ran {module}{}", differences_text(&result)).into(), refreshed: true })
    }
}
