//! Forecasts for plans: whether the changes of packages would succeed, and what else they would remove. Changes nothing
//! and refreshes no package lists.

use crate::system::packages::backend::PackageBackend;
use crate::system::packages::change::{PackageAction, PackageChange};
use crate::system::packages::model::ForecastError;
use crate::system::packages::transaction::forecast_transaction;
use crate::system::packages::wanted::WantedPackages;

/// The forecast of each change.
#[derive(Debug, Default)]
pub(super) struct PackageForecasts(Vec<(PackageChange, Result<Vec<String>, ForecastError>)>);

impl PackageForecasts {
    pub(super) fn of(&self, member: &PackageChange) -> Option<Result<Vec<String>, ForecastError>> {
        self.0.iter().find(|(other, _)| other == member).map(|(_, forecast)| forecast.clone())
    }
}

/// Examines these changes, those with the same action together.
pub(super) async fn examine(
    backend: &PackageBackend,
    changes: Vec<PackageChange>,
    wanted: &WantedPackages,
) -> PackageForecasts {
    let (installed, removed): (Vec<_>, Vec<_>) =
        changes.into_iter().partition(|change| change.action() == PackageAction::Install);
    let mut forecasts = Vec::new();
    for members in [installed, removed] {
        if !members.is_empty() {
            let results = forecast_transaction(backend, &members, wanted).await;
            forecasts.extend(members.into_iter().zip(results));
        }
    }
    PackageForecasts(forecasts)
}
