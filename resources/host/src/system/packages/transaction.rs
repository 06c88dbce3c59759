//! Runs one transaction for many packages, and finds the result of each.
//!
//! A package that fails does not affect the others. Packages that are unknown, held, or not available in the wanted
//! version are sorted out first. If the tool fails, packages that reached their wanted state count as done. The failed
//! ones are found by name, if the tool named them, or else by repeating the transaction with halves of the rest. The
//! package database alone decides about each package.
//!
//! No package is removed without a preview. A transaction that would remove a package that the graph wants installed is
//! refused: the two would replace each other forever. Other removed packages are reported. A preview takes about a
//! second, and few installations remove anything, so apt first runs with removals forbidden.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_engine::resource::Fault;

use crate::system::packages::backend::PackageBackend;
use crate::system::packages::change::{
    Conflicts, KnownPackageState, PackageAction, PackageChange, PackageOrigin, RemovalAllowances, StatesByPackage,
    TransactionPreview,
};
use crate::system::packages::error::TransactionError;
use crate::system::packages::model::{
    AvailableVersions, CurrentPackageState, DesiredPackageState, ForecastError, PackageDrift, PackageResult,
    VersionsByPackage, list_packages, same_version,
};
use crate::system::packages::wanted::WantedPackages;

/// The limit for runs of the tool in one transaction: enough to find three failing packages among a thousand by
/// halving.
const RUNS_MAX: u32 = 40;
/// How many available versions are named in an error.
const VERSIONS_SHOWN: usize = 5;

/// Whether missing packages and versions are reason to refresh the package lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListRefresh {
    Allowed,
    Never,
}

type PackageOutcome = Result<Option<PackageResult>, Fault>;

/// A transaction that is running.
struct PackageTransaction<'t> {
    backend: &'t PackageBackend,
    action: PackageAction,
    before: StatesByPackage,
    available: VersionsByPackage,
    /// The packages that provide the names of virtual packages.
    providers: BTreeMap<String, Vec<String>>,
    wanted: &'t WantedPackages,
    /// The last known state of each package.
    after: StatesByPackage,
    runs: u32,
    /// The members of the runs that may have changed something.
    touched: BTreeSet<String>,
    outcomes: BTreeMap<String, PackageOutcome>,
}

/// Runs a transaction for members with the same action. Returns the result of each in the same order, and the last
/// known state of the packages.
pub(super) async fn run_transaction(
    backend: &PackageBackend,
    members: &[PackageChange],
    wanted: &WantedPackages,
    allowances: &RemovalAllowances,
) -> (Vec<PackageOutcome>, Vec<(String, KnownPackageState)>) {
    let begun = PackageTransaction::begin(backend, members, wanted, ListRefresh::Allowed).await;
    let mut transaction = match begun {
        Err(fault) => return (members.iter().map(|_| Err(fault.clone().untouched())).collect(), Vec::new()),
        Ok((mut transaction, possible)) => {
            transaction.run(possible, allowances).await;
            transaction.accept_provided(members).await;
            transaction
        }
    };
    let no_result = || Err(Fault::new("the transaction ended without a result for this package"));
    let outcome = |PackageChange { name, .. }: &PackageChange| {
        let outcome = transaction.outcomes.remove(name).unwrap_or_else(no_result);
        outcome.map_err(|fault| fault.untouched_if(!transaction.touched.contains(name)))
    };
    let outcomes = members.iter().map(outcome).collect();
    let available = transaction.available;
    let states = transaction.after.into_iter().map(|(name, state)| {
        let newest = available.get(&name).and_then(|offer| offer.newest.clone());
        (name, KnownPackageState { state, newest })
    });
    (outcomes, states.collect())
}

impl<'t> PackageTransaction<'t> {
    /// Reads the state of the packages and the available versions, and sorts out members that need no change or cannot
    /// get it.
    async fn begin(
        backend: &'t PackageBackend,
        members: &[PackageChange],
        wanted: &'t WantedPackages,
        refresh: ListRefresh,
    ) -> Result<(PackageTransaction<'t>, Vec<PackageChange>), Fault> {
        let action = members.first().map_or(PackageAction::Install, PackageChange::action);
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        let before = backend.current_states(&names).await?;
        let mut transaction = Self {
            backend,
            action,
            after: before.clone(),
            before,
            available: VersionsByPackage::new(),
            providers: BTreeMap::new(),
            wanted,
            runs: 0,
            touched: BTreeSet::new(),
            outcomes: BTreeMap::new(),
        };
        let mut refresh_error = None;
        if action == PackageAction::Install {
            transaction.available = backend.available_versions(&names).await?;
            let lacks_lists =
                members.iter().any(|member| transaction.exclusion(member, None).is_some_and(|why| why.temporary));
            let is_outdated = || backend.lacks_lists() || backend.unread_source().is_some();
            if refresh == ListRefresh::Allowed && (lacks_lists || is_outdated()) {
                refresh_error = backend.refresh_lists().await;
                transaction.available = backend.available_versions(&names).await?;
            }
            transaction.find_providers(members).await;
        }
        let unread = refresh_error.as_ref().and_then(|error| Some((backend.unread_source()?, error)));
        let mut possible = Vec::new();
        for member in members {
            let is_right = member.difference(&transaction.before, &transaction.available).is_none();
            let exclusion = transaction.exclusion(member, refresh_error.as_deref());
            // An exact version is the same from any source.
            let is_chosen = member.wanted == DesiredPackageState::Newest
                || (member.wanted == DesiredPackageState::Installed && !is_right);
            if let Some(exclusion) = exclusion {
                transaction.outcomes.insert(member.name.clone(), Err(exclusion.fault));
            } else if let Some((source, error)) = unread.as_ref().filter(|_| is_chosen) {
                let why = format!("the new package source {source} may have another version, and cannot be read");
                let fault = Fault::new(format!("{why}; correct or remove it: {error}"));
                transaction.outcomes.insert(member.name.clone(), Err(fault));
            } else if is_right {
                transaction.outcomes.insert(member.name.clone(), Ok(None));
            } else {
                possible.push(member.clone());
            }
        }
        // Of packages that exclude each other, the first one is installed, whichever was requested first.
        possible.sort_by(|a, b| a.name.cmp(&b.name));
        Ok((transaction, possible))
    }

    /// Looks up what provides the names that no package has.
    async fn find_providers(&mut self, members: &[PackageChange]) {
        let is_unknown = |name: &&str| {
            self.before.get(*name).is_none_or(|state| state.version.is_none())
                && self.available.get(*name).is_none_or(|versions| versions.newest.is_none())
        };
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).filter(is_unknown).collect();
        self.providers = self.backend.providers(&names).await;
    }

    /// Why a change of this package cannot succeed; `None` if it can be tried.
    fn exclusion(&self, member: &PackageChange, refresh_error: Option<&str>) -> Option<Exclusion> {
        let default = CurrentPackageState::default();
        let current = self.before.get(&member.name).unwrap_or(&default);
        let drift = member.difference(&self.before, &self.available)?;
        if let (true, Some(version)) = (
            current.held
                && member.hold.is_none()
                && !matches!(drift, PackageDrift::Broken(_) | PackageDrift::UnitMissing(_)),
            &current.version,
        ) {
            let hint = self.backend.unhold_command(&member.name);
            return Some(Exclusion::permanent(format!("it {drift}, but is held at {version} ({hint})")));
        }
        if self.action == PackageAction::Remove
            || member.origin != PackageOrigin::Sources
            || matches!(drift, PackageDrift::Broken(_) | PackageDrift::UnitMissing(_))
        {
            return None;
        }
        let refresh_message = refresh_error
            .map(|error| format!(". The package lists may be outdated, because refreshing them failed: {error}"))
            .unwrap_or_default();
        if let Some(providers) = self.providers.get(&member.name).filter(|providers| !providers.is_empty()) {
            let is_any_version = matches!(member.wanted, DesiredPackageState::Installed | DesiredPackageState::Newest);
            if providers.len() == 1 && is_any_version && self.backend.installs_sole_providers() {
                return None;
            }
            let message = match providers.iter().find(|provider| self.wanted.wants_installed(provider)) {
                Some(provider) => {
                    format!("it is a virtual package, and nothing provides it yet: {provider} must be installed first")
                }
                None => format!(
                    "it is a virtual package: specify one of the packages that provide it: {}",
                    list_packages(providers)
                ),
            };
            // Another resource may be about to install a provider.
            return Some(Exclusion { fault: Fault::missing(format!("{message}{refresh_message}")), temporary: true });
        }
        let Some(AvailableVersions { newest, versions, partial }) = self.available.get(&member.name) else {
            let hint = self.backend.hint_for_unknown(&member.name).map(|hint| format!(": {hint}")).unwrap_or_default();
            return Some(Exclusion::temporary(format!(
                "the package lists have no package with this name{hint}{refresh_message}"
            )));
        };
        match &member.wanted {
            DesiredPackageState::Version(wanted)
                if !partial && !versions.iter().any(|version| same_version(version, wanted)) =>
            {
                let shown: Vec<_> = versions.iter().take(VERSIONS_SHOWN).map(String::as_str).collect();
                let shown = if shown.is_empty() { "none".to_owned() } else { shown.join(", ") };
                Some(Exclusion::temporary(format!("version {wanted} is not available, only {shown}{refresh_message}")))
            }
            DesiredPackageState::Version(wanted) | DesiredPackageState::AnyRelease(wanted) => {
                let (epoch, _) = newest.as_ref().filter(|_| *partial && !wanted.contains(':'))?.split_once(':')?;
                Some(Exclusion::permanent(format!("its versions have an epoch: write {epoch}:{wanted}")))
            }
            _ if newest.is_none() => {
                let message = match versions.is_empty() {
                    true => "no package source offers it: its source was removed, or no package provides it",
                    false => {
                        "no version may be installed: a pin below 0 forbids it, or its source was removed (see `apt-cache policy`)"
                    }
                };
                Some(Exclusion::temporary(format!("{message}{refresh_message}")))
            }
            _ => None,
        }
    }

    /// Asks the tool what the transaction would do, and adds what that means for wanted virtual packages. A provider that
    /// a resource wants counts as present, because its installation may have to follow the removal.
    async fn preview(&self, group: &[PackageChange]) -> Result<TransactionPreview, TransactionError> {
        let mut preview = self.backend.preview(self.action, group).await?;
        let mut removed: BTreeSet<_> = preview.removed.iter().cloned().collect();
        if self.action == PackageAction::Remove {
            removed.extend(group.iter().map(|member| member.name.clone()));
        }
        if removed.is_empty() {
            return Ok(preview);
        }
        for (name, state) in self.states_of(&self.wanted.installed_names()).await? {
            if state.provided_by.is_none_or(|provider| !removed.contains(&provider)) {
                continue;
            }
            let Some(providers) = self.backend.providers(&[&name]).await.remove(&name) else { continue };
            let remains = |(provider, state): (&String, &CurrentPackageState)| {
                !removed.contains(provider)
                    && (state.version.is_some()
                        || preview.installed.contains(provider)
                        || self.wanted.wants_installed(provider))
            };
            if !providers.is_empty() && !self.states_of(&providers).await?.iter().any(remains) {
                preview.unprovided.push(name);
            }
        }
        Ok(preview)
    }

    async fn states_of(&self, names: &[String]) -> Result<StatesByPackage, TransactionError> {
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        self.backend.current_states(&names).await.map_err(|fault| TransactionError::general(fault.to_string()))
    }

    /// Asks the tool what the transaction would do, and judges it.
    async fn impact(&self, group: &[PackageChange], allowances: &RemovalAllowances) -> TransactionImpact {
        let impact = judge(self.action, group, self.preview(group).await, self.wanted);
        if let TransactionImpact::Run(removed) = &impact
            && !removed.is_empty()
        {
            let unnamed = removed.iter().filter(|name| !self.wanted.is_named(name)).cloned().collect();
            match group
                .iter()
                .filter_map(|member| allowances.get(&member.name))
                .find(|allowance| !allowance.covers(&unnamed))
            {
                Some(_) if group.len() > 1 => return TransactionImpact::Split,
                Some(allowance) => {
                    let count = allowance.held.get_or_init(|| unnamed).len();
                    return TransactionImpact::Refuse(format!(
                        "would remove {count} packages that no resource declares, which cannot be undone"
                    ));
                }
                None => {}
            }
            let members: Vec<_> = group.iter().map(|member| member.name.clone()).collect();
            let (action, members, removed) = (self.action, list_packages(&members), list_packages(removed));
            tracing::warn!("to {action} {members}, these packages are removed too: {removed}");
        }
        impact
    }

    /// Runs the tool until each package has a result.
    async fn run(&mut self, members: Vec<PackageChange>, allowances: &RemovalAllowances) {
        // Answers are stored before the run, and must not be stored for a package that the preview would refuse.
        let mut may_skip_preview = self.action == PackageAction::Install
            && self.backend.can_refuse_removals()
            && members.iter().all(|member| member.answers.is_empty());
        let mut groups = vec![members];
        while let Some(group) = groups.pop() {
            if group.is_empty() {
                continue;
            }
            self.runs += 1;
            let is_previewed = !std::mem::take(&mut may_skip_preview);
            let impact =
                if is_previewed { self.impact(&group, allowances).await } else { TransactionImpact::Run(Vec::new()) };
            let removed = match impact {
                TransactionImpact::Run(removed) => removed,
                TransactionImpact::Split if self.runs < RUNS_MAX => {
                    groups.extend(halves(&group));
                    continue;
                }
                TransactionImpact::Split => {
                    let fault =
                        || Fault::new("it was skipped: too many packages in this transaction conflict with each other");
                    self.outcomes.extend(group.iter().map(|member| (member.name.clone(), Err(fault()))));
                    continue;
                }
                TransactionImpact::Refuse(why) => {
                    self.outcomes
                        .extend(group.iter().map(|member| (member.name.clone(), Err(Fault::new(why.clone())))));
                    continue;
                }
            };
            let error = match self.backend.store_answers(self.action, &group, self.wanted).await {
                Ok(()) => {
                    // After a failed preview, nothing is known about removals, so none is allowed.
                    let conflicts = match (is_previewed, removed.is_empty()) {
                        (false, _) => Conflicts::NotPreviewed,
                        (true, true) => Conflicts::Fail,
                        (true, false) => Conflicts::Remove,
                    };
                    let run = Box::pin(self.backend.run_transaction(self.action, &group, conflicts));
                    let (result, is_untouched) = self.backend.observe(run).await;
                    self.touched.extend(group.iter().filter(|_| !is_untouched).map(|member| member.name.clone()));
                    result.err()
                }
                Err(fault) => Some(TransactionError { message: fault.to_string(), ..TransactionError::default() }),
            };
            if !is_previewed && error.as_ref().is_some_and(|error| error.is_refused_removal || error.is_conflict()) {
                groups.push(group);
                continue;
            }
            let names: Vec<&str> = group.iter().map(|member| member.name.as_str()).collect();
            let states = match self.backend.current_states(&names).await {
                Ok(states) => states,
                Err(fault) => {
                    self.outcomes.extend(names.iter().map(|name| ((*name).to_owned(), Err(fault.clone()))));
                    continue;
                }
            };
            self.after.extend(states.clone());
            let remaining = self.record_outcomes(&group, &states, error.as_ref(), removed);
            let Some(error) = error else { continue };
            if names.iter().all(|name| matches!(self.outcomes.get(*name), Some(Ok(_)))) {
                tracing::warn!("the package tool changed {}, and then failed: {}", names.join(", "), error.message);
            }
            groups.extend(self.retry_groups(remaining, group.len(), &error));
        }
    }

    /// Clears the failure of each virtual package whose provider this transaction has installed.
    async fn accept_provided(&mut self, members: &[PackageChange]) {
        let lacks_provider = |member: &&PackageChange| {
            self.providers.contains_key(&member.name) && matches!(self.outcomes.get(&member.name), Some(Err(_)))
        };
        let failed: Vec<_> = members.iter().filter(lacks_provider).collect();
        if failed.is_empty() {
            return;
        }
        let names: Vec<_> = failed.iter().map(|member| member.name.as_str()).collect();
        let states = self.backend.current_states(&names).await;
        for member in failed {
            let outcome = match &states {
                Ok(states) if member.difference(states, &self.available).is_some() => continue,
                Ok(_) => Ok(None),
                Err(fault) => Err(fault.clone()),
            };
            self.outcomes.insert(member.name.clone(), outcome);
        }
    }

    /// Records the results of packages that are done or have failed for good. Returns the others.
    fn record_outcomes(
        &mut self,
        group: &[PackageChange],
        after: &StatesByPackage,
        error: Option<&TransactionError>,
        mut removed: Vec<String>,
    ) -> Vec<PackageChange> {
        let mut remaining = Vec::new();
        for member in group {
            let current = after.get(&member.name).cloned().unwrap_or_default();
            let drift = member.difference(after, &self.available);
            let outcome = match (drift, error) {
                (None, _) => {
                    let before = self.before.get(&member.name).and_then(|state| state.version.clone());
                    Ok(Some(PackageResult {
                        before,
                        after: current
                            .version
                            .or(current.provided_by.filter(|_| self.action == PackageAction::Install)),
                        others: group.len() - 1,
                        removed: std::mem::take(&mut removed),
                    }))
                }
                (Some(drift), None) => Err(Fault::new(format!("it {drift}, although the transaction succeeded"))),
                (Some(_), Some(error)) => match error.about_package(&member.name) {
                    Some(message) => Err(Fault::new(message)),
                    None => {
                        remaining.push(member.clone());
                        continue;
                    }
                },
            };
            self.outcomes.insert(member.name.clone(), outcome);
        }
        remaining
    }

    /// Decides which packages are tried again, and in which groups, after a run with `group_size` packages has
    /// failed.
    fn retry_groups(
        &mut self,
        remaining: Vec<PackageChange>,
        group_size: usize,
        error: &TransactionError,
    ) -> Vec<Vec<PackageChange>> {
        let failed_are_known = remaining.len() < group_size && !error.by_package.is_empty();
        if remaining.is_empty() {
            return Vec::new();
        }
        if error.general || group_size == 1 || self.runs >= RUNS_MAX {
            let fault = |member: &PackageChange| Fault::new(error.message_for(&member.name));
            self.outcomes.extend(remaining.iter().map(|member| (member.name.clone(), Err(fault(member)))));
            return Vec::new();
        }
        if failed_are_known || remaining.len() == 1 {
            // The failing packages are sorted out already.
            return vec![remaining];
        }
        halves(&remaining).into()
    }
}

/// Both halves of a group. The first one is last, because groups are taken from the end.
fn halves(group: &[PackageChange]) -> [Vec<PackageChange>; 2] {
    let half = group.len() / 2;
    [group[half..].to_vec(), group[..half].to_vec()]
}

/// Why a package is left out of the transaction.
struct Exclusion {
    fault: Fault,
    /// Refreshed package lists may help.
    temporary: bool,
}

impl Exclusion {
    fn permanent(message: String) -> Self {
        Self { fault: Fault::new(message), temporary: false }
    }

    fn temporary(message: String) -> Self {
        Self { fault: Fault::new(message), temporary: true }
    }
}

/// What follows from the preview of a transaction.
#[derive(Debug, PartialEq, Eq)]
enum TransactionImpact {
    /// Run it. It also removes these packages.
    Run(Vec<String>),
    /// Some of its members exclude each other or a wanted package: find them by running parts.
    Split,
    /// Its only member cannot be changed without removing a wanted package.
    Refuse(String),
}

/// Judges a preview. Pure.
fn judge(
    action: PackageAction,
    group: &[PackageChange],
    preview: Result<TransactionPreview, TransactionError>,
    wanted: &WantedPackages,
) -> TransactionImpact {
    let removed = match preview {
        Ok(preview) if preview.unprovided.is_empty() => preview.removed,
        Ok(_) if group.len() > 1 => return TransactionImpact::Split,
        Ok(preview) => {
            return TransactionImpact::Refuse(format!(
                "this would remove the last provider of {}, which the graph declares: declare another package that \
                 provides it",
                list_packages(&preview.unprovided)
            ));
        }
        Err(error) if group.len() > 1 && error.is_conflict() => return TransactionImpact::Split,
        Err(_) => Vec::new(),
    };
    let plain = |name: &str| name.split(':').next().unwrap_or_default().to_owned();
    let is_member =
        |name: &String| group.iter().any(|member| member.name == *name || plain(&member.name) == plain(name));
    // One package of an installation may replace another one of it.
    if action == PackageAction::Install && group.len() > 1 && removed.iter().any(is_member) {
        return TransactionImpact::Split;
    }
    let removed: Vec<_> = removed.into_iter().filter(|name| !is_member(name)).collect();
    let (endangered, others): (Vec<_>, Vec<_>) = removed.into_iter().partition(|name| wanted.wants_installed(name));
    match (endangered.is_empty(), group) {
        (true, _) => TransactionImpact::Run(others),
        (false, [_]) => {
            let (endangered, name) = (list_packages(&endangered), &group[0].name);
            TransactionImpact::Refuse(match action {
                PackageAction::Install => format!(
                    "{name} and {endangered} conflict, but the graph declares both: installing {name} would remove \
                     {endangered}"
                ),
                PackageAction::Remove => format!(
                    "removing {name} would also remove {endangered}, which depends on it and is declared as installed"
                ),
            })
        }
        (false, _) => TransactionImpact::Split,
    }
}

type Forecast = Result<Vec<String>, ForecastError>;

/// For each member, the other packages that its change would remove, or why it would fail.
pub(super) async fn forecast_transaction(
    backend: &PackageBackend,
    members: &[PackageChange],
    wanted: &WantedPackages,
) -> Vec<Forecast> {
    let (transaction, possible) = match PackageTransaction::begin(backend, members, wanted, ListRefresh::Never).await {
        Ok(begun) => begun,
        Err(fault) => return members.iter().map(|_| Err(permanent(fault.clone()))).collect(),
    };
    let mut forecasts = transaction.preview_all(possible).await;
    let forecast = |member: &PackageChange| {
        if let Some(exclusion) = transaction.exclusion(member, None) {
            return Err(ForecastError { fault: exclusion.fault, depends_on_sources: exclusion.temporary });
        }
        forecasts.remove(&member.name).unwrap_or(Ok(Vec::new()))
    };
    members.iter().map(forecast).collect()
}

fn permanent(fault: Fault) -> ForecastError {
    ForecastError { fault, depends_on_sources: false }
}

/// Forecasts the result of a transaction without running it.
impl PackageTransaction<'_> {
    /// Previews packages together. Those that would fail, or remove others, are found by previews of smaller groups.
    async fn preview_all(&self, members: Vec<PackageChange>) -> BTreeMap<String, Forecast> {
        let (mut forecasts, mut accepted, mut groups) = (BTreeMap::new(), Vec::new(), vec![members]);
        let (mut runs, mut known) = (0, Vec::new());
        while let Some(group) = groups.pop() {
            if group.is_empty() {
                continue;
            }
            runs += 1;
            let together: Vec<PackageChange> = accepted.iter().chain(&group).cloned().collect();
            let preview = self.preview(&together).await;
            let error = preview.as_ref().err().map(|error| error.message_for(&group[0].name).to_owned());
            let forecast = match (error, judge(self.action, &group, preview, self.wanted)) {
                (Some(message), _) => Some(Err(permanent(Fault::new(message)))),
                (None, TransactionImpact::Refuse(why)) => Some(Err(permanent(Fault::new(why)))),
                (None, TransactionImpact::Run(removed)) => {
                    Some(Ok(removed.into_iter().filter(|name| !known.contains(name)).collect::<Vec<_>>()))
                }
                (None, TransactionImpact::Split) => None,
            };
            let is_clear = matches!(&forecast, Some(Ok(removed)) if removed.is_empty());
            if group.len() > 1 && !is_clear && runs < RUNS_MAX {
                groups.extend(halves(&group));
                continue;
            }
            // Without a preview of its own, a package is expected to succeed.
            let forecast = forecast.filter(|_| group.len() == 1).unwrap_or(Ok(Vec::new()));
            if let Ok(removed) = &forecast {
                known.extend(removed.iter().cloned());
                accepted = together;
            }
            forecasts.extend(group.into_iter().map(|member| (member.name, forecast.clone())));
        }
        forecasts
    }
}

#[cfg(test)]
pub(super) mod tests;
