//! What a plan expects of a path whose owner or package does not exist yet.

use mgmt_engine::resource::{CheckContext, CheckResult, Fault, Forecast, Purpose};
use mgmt_host::HostServices;
use mgmt_host::system::accounts::editing::PlannedAccount;

use crate::kinds::file::desired::{DesiredType, FileSpec};
use crate::kinds::file::drift::FileDrift;

/// The owner or group that does not exist, and that no earlier resource would create.
fn missing_account<'a>(desired: &'a FileSpec, host: &HostServices, context: &CheckContext) -> Option<&'a str> {
    let lacks_user = |name: &&str| {
        !matches!(host.accounts.cached_uid(name), Ok(Some(_))) && !PlannedAccount::User(name).is_created(context)
    };
    let lacks_group = |name: &&str| {
        !matches!(host.accounts.cached_gid(name), Ok(Some(_))) && !PlannedAccount::Group(name).is_created(context)
    };
    desired.owner.as_deref().filter(lacks_user).or(desired.group.as_deref().filter(lacks_group))
}

/// Whether a plan can do without the numbers of owner and group: the entry is new, and they would exist by then.
pub(super) fn has_planned_owner(desired: &FileSpec, host: &HostServices, context: &CheckContext) -> bool {
    context.purpose != Purpose::Converge
        && desired.create
        && desired.path.symlink_metadata().is_err()
        && (context.planned_effects.package().is_some() || missing_account(desired, host, context).is_none())
}

/// Adds to the result of a check how it depends on a package that would be installed first.
pub(super) fn after_package(
    desired: &FileSpec,
    host: &HostServices,
    mut result: CheckResult<FileDrift>,
    context: &CheckContext,
) -> Result<CheckResult<FileDrift>, Fault> {
    let Some(package) = context.planned_effects.package() else { return Ok(result) };
    match &mut result {
        CheckResult::Drifted(drift) => {
            let account = missing_account(desired, host, context);
            drift.remark.extend(account.map(|name| format!(" (it needs the account {name} from {package})")));
        }
        // The path is right only because its directory is missing too.
        CheckResult::Converged if package.is_predecessor && !desired.parent().exists() => {
            let words = match desired.entry_type {
                DesiredType::Absent { .. } => format!("would be removed if {package} provides it"),
                _ => format!("would be changed if {package} provides it and it differs"),
            };
            return Err(Fault::with_forecast(Forecast::LikelyChange, words));
        }
        _ => {}
    }
    Ok(result)
}
