//! The `pkg_lists` kind: package lists that are not older than a given age.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use mgmt_engine::Clock;
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Disturbance, Drift, Fault, PlannedEffect, Resource,
    ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::system::packages::model::Provider;
use mgmt_host::{HostRef, HostServices};
use parking_lot::Mutex;

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, PackageStep, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::kinds::pkg::work::{NATIVE_PROVIDER, drifted, until_stopped};
use crate::traits::{CreatedPaths, Identity, KindTraits, Subject};
use crate::uncompared::Uncompared;
use crate::vocabulary::TimeUnit;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "pkg_lists",
    traits: KindTraits {
        leaves_remnants: false,
        is_refreshable: true,
        identity: Identity::Label,
        subject: Subject::Package,
        paths: CreatedPaths::Nowhere,
        is_reversible: true,
        ..KindTraits::CAUTIOUS
    },
    summary: "refreshes the package lists when they are too old",
    notes: "\
Updates the package cache with `apt-get update` or `dnf makecache` when the last complete update is older than
`max_age`. Add a `pkg_lists` resource if you use `pkg_upgrade` or a `pkg` with `state: newest`, because both see only
cached versions. Even without this resource, mgmt updates the cache for a missing package or a new repository.

A cache update by another program does not reset the age, because package managers do not record whether every
repository responded.

The resource runs after every `pkg_source` and before packages. If a repository cannot be read, the resource fails,
and packages use the existing lists.",
    watches: "\
Runs when the lists reach `max_age`, and retries a failed update every five minutes. A notification updates the lists
immediately.",
    undo: "A rollback keeps the updated lists. Updating them changes no installed package.",
    example: "\
resources:
  pkg_lists:
  - name: hourly
    max_age: 1h
  pkg:
  - name: openssl
    state: newest
",
    task_examples: "",
    fields: &[
        field(
            "max_age",
            ParamType::WholeTime(TimeUnit::Seconds),
            "1d",
            "The maximum age of the lists, at least a minute.",
        ),
        NATIVE_PROVIDER,
    ],
    rare_fields: &["provider"],
    build,
};

const DEFAULT_AGE_MAX: Duration = Duration::from_secs(86_400);
/// Spares the servers of the distribution.
const AGE_MAX_MIN: Duration = Duration::from_secs(60);
/// The longest sleep: a refresh may have failed, or the clock may have been set.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug, PartialEq)]
struct PkgLists {
    provider: Provider,
    age_max: Duration,
    host: HostRef,
    /// Set while a refresh is due.
    announcement: Uncompared<Mutex<Option<Arc<()>>>>,
}

/// The age of the lists, if it is known.
#[derive(Debug)]
struct OldLists(Option<Duration>);

impl fmt::Display for OldLists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(age) => write!(f, "the lists are {} min old", age.as_secs() / 60),
            None => f.write_str("the lists may be outdated"),
        }
    }
}

impl Drift for OldLists {
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        Vec::new()
    }
}

/// The time since the last complete refresh; `None` if there was none, or the clock was set back.
fn age(host: &HostServices, provider: Provider) -> Result<Option<Duration>, Fault> {
    let record = host.saved_state.get(INFO.name, &provider.to_string());
    let record = record.map_err(|error| Fault::new(format!("cannot read the time of the last refresh: {error}")))?;
    let seconds = record.and_then(|record| String::from_utf8(record).ok()?.parse().ok());
    Ok(seconds.and_then(|seconds| since_epoch().checked_sub(Duration::from_secs(seconds))))
}

fn since_epoch() -> Duration {
    Clock::wall().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Resource for PkgLists {
    type Drift = OldLists;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            disturbed_by: Disturbance::PackageTools,
            only_supplies_packages: true,
            configures_packages: true,
            ..ResourceTraits::PROVABLE
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let (host, provider, age_max, signal) = (self.host.clone(), self.provider, self.age_max, signal.clone());
        Ok(ResourceWatch::Task(Box::pin(async move {
            loop {
                let time_left = age(&host, provider)?.and_then(|age| age_max.checked_sub(age));
                tokio::time::sleep(time_left.unwrap_or(age_max).min(CHECK_INTERVAL)).await;
                signal.raise();
            }
        })))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<OldLists>, Fault> {
        self.provider.require_native()?;
        let packages = &self.host.packages;
        let age = age(&self.host, self.provider)?;
        let age = age.filter(|_| !context.refresh_pending && !packages.maintenance(self.provider).lacks_lists());
        let is_due = age.is_none_or(|age| age >= self.age_max);
        *self.announcement.lock() = is_due.then(|| packages.announce_refresh());
        if is_due { drifted(OldLists(age)) } else { Ok(CheckResult::Converged) }
    }

    async fn apply(&self, _: OldLists, context: &ApplyContext) -> Result<Applied, Fault> {
        self.refresh(context).await
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        // After a failure the lists look new, so the last success must not count any longer.
        let removed = self.host.saved_state.remove(INFO.name, &self.provider.to_string());
        removed.map_err(|error| Fault::new(format!("cannot remove the time of the last refresh: {error}")))?;
        until_stopped(context, self.host.packages.maintenance(self.provider).refresh_lists()).await?;
        let record = since_epoch().as_secs().to_string();
        let saved = self.host.saved_state.save(INFO.name, &self.provider.to_string(), record.as_bytes());
        saved.map_err(|error| Fault::new(format!("cannot save the time of the refresh: {error}")))?;
        Ok(Applied::Changed { summary: "lists refreshed".into(), refreshed: true })
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let provider = Provider::chosen(params.text("provider").as_deref(), &context.host.system_info);
    let age_max = params.count("max_age").map_or(DEFAULT_AGE_MAX, Duration::from_secs);
    if age_max < AGE_MAX_MIN {
        return Err(vec![ParamProblem::new("max_age", "is too short: give at least 60 seconds")]);
    }
    let relations = ResourceRelations {
        exclusive_name: Some(format!("the package lists of {provider}")),
        provides: vec![DependencyKey::PackageStep(PackageStep::Lists)],
        wants: PackageStep::Lists.earlier(),
        ..ResourceRelations::default()
    };
    let lists =
        PkgLists { provider, age_max, host: HostRef(Arc::clone(context.host)), announcement: Uncompared::default() };
    Ok(BuiltResource { resource: Arc::new(lists), relations, warnings: Vec::new() })
}
