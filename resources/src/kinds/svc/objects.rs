//! A unit as a thing of the ledger. It is looked at in the files of systemd, which needs no connection.

use std::io;
use std::path::{Path, PathBuf};

use mgmt_host::HostServices;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::systemd::UNIT_DIRECTORY;

use super::files::UnitFiles;
use crate::kind::{BuildContext, ParamValue, Params};
use crate::objects::{Declaration, DeclaredObjects, Evidence, ManagedObject, PruneRule, Remedy};

pub(super) fn objects(unit: &str, params: &Params, context: &BuildContext<'_>) -> DeclaredObjects {
    let is_wanted = params.is("state", "running") || params.is("startup", "enabled");
    if params.iter().any(|parameter| parameter == ("session", &ParamValue::Bool(true))) {
        let object = ManagedObject::reported_only(
            format!("the session's unit {unit}"),
            Evidence::CheckOnly,
            Remedy::DeclareStopped,
        );
        return [object.unwanted_if(!is_wanted)].into();
    }
    let unit = &UnitFiles::of(unit, false).own_name;
    let kept: &[&str] = if context.sensitive { &["refresh"] } else { &["refresh", "refreshcmd", "check"] };
    let ending = [("state", "stopped"), ("startup", "disabled")].map(|(name, word)| (name.into(), word.into())).into();
    let removal = Declaration { ending, ..Declaration::absent("svc", unit, params, kept) };
    let object =
        ManagedObject::new(format!("the unit {unit}"), Evidence::Unit(unit.to_owned()), PruneRule::WithUnitFile)
            .removed_by(removal)
            .with_settings(["state", "startup"].map(|name| (name, params.has(name))));
    let mask = params.is("startup", "masked").then(|| {
        let link = Evidence::Exists(Path::new(UNIT_DIRECTORY).join(unit));
        ManagedObject::reported_only(
            format!("the mask of the unit {unit}"),
            link,
            Remedy::Other(format!("run `systemctl unmask {unit}`")),
        )
    });
    [if is_wanted { object } else { object.implied() }].into_iter().chain(mask).into()
}

/// The units that are enabled, and the services that are active.
///
/// # Errors
/// The directories of systemd cannot be read.
pub fn active_units(host: &HostServices) -> io::Result<Vec<String>> {
    // systemd keeps a link `invocation:UNIT` there from the start of a service until its stop.
    let mut links = paths_in(&host.machine.path("/run/systemd/units"))?;
    for directory in paths_in(&host.machine.path(UNIT_DIRECTORY))? {
        if directory.extension().is_some_and(|ending| ending == "wants" || ending == "requires") {
            links.extend(paths_in(&directory)?);
        }
    }
    Ok(links
        .iter()
        .filter_map(|link| Some(link.file_name()?.to_str()?.trim_start_matches("invocation:").to_owned()))
        .collect())
}

pub(crate) fn is_in_force(unit: &str, host: &HostServices) -> io::Result<bool> {
    // No file tells whether a timer or a socket is active.
    let may_be_active = !unit.ends_with(".service") && !unit_files(unit).is_empty();
    Ok(may_be_active || active_units(host)?.iter().any(|other| other == unit))
}

/// The files that define a unit, also those that another one overrides.
pub fn unit_files(unit: &str) -> Vec<PathBuf> {
    let script = unit.strip_suffix(".service").map(|name| Path::new("/etc/init.d").join(name));
    UnitFiles::of(unit, false).unit_paths.into_iter().chain(script).filter(|path| path.exists()).collect()
}
