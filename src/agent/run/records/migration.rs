//! Removes the records of the upgrade hold, which mgmt 0.4.0 and earlier kept. The changes that it held now apply.
//!
//! Those changes may request a reboot, and nobody has confirmed them. So reboots are paused first.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_base::failure::{Exit, Failure};
use mgmt_host::HostServices;
use mgmt_host::safety::removals::RemovalGuard;
use mgmt_host::system::files::ignore_missing;

use crate::kinds::reboot;
use crate::kinds::reboot::request::RebootRequest;
use crate::service::index::HostIndex;
use crate::service::pauses::{HostPause, PAUSE_TIME_MAX, PauseFile};
use crate::service::selector::ResourceSelector;

const HOLD_FILES: [&str; 2] = ["upgrade", "upgrade-kinds"];
/// A record in `held/` has this in front of the name of its resource or graph.
const HOLD_PREFIX: &str = "the upgrade of ";

/// Can be repeated after an interruption, because the records go last.
pub(in crate::run) fn remove_upgrade_hold(directory: &Path, host: &HostServices) -> Result<(), Failure> {
    let guard = RemovalGuard::in_directory(directory);
    let unreadable = |error| Failure::new(Exit::Disk, format!("cannot read the held changes: {error}"));
    let mut held = guard.held().map_err(unreadable)?;
    held.retain(|change| change.resource.starts_with(HOLD_PREFIX));
    let mut accepted = guard.all_accepted().map_err(unreadable)?;
    accepted.retain(|change| change.resource.starts_with(HOLD_PREFIX));

    let confirmed: BTreeSet<_> = accepted.iter().map(|change| &change.resource).collect();
    let has_unconfirmed = held.iter().any(|change| !confirmed.contains(&change.resource));
    let old_request = if host.is_service { RebootRequest::load_unsigned(&host.machine) } else { None };
    if has_unconfirmed || old_request.is_some() {
        pause_reboots(directory)?;
    }
    if let Some(request) = old_request {
        request
            .save(&host.machine)
            .map_err(|error| Failure::new(Exit::Disk, format!("cannot save the reboot request: {error}")))?;
    }

    for change in held.iter().chain(&accepted) {
        guard.release(&change.resource);
    }
    for path in HOLD_FILES.map(|name| directory.join(name)) {
        ignore_missing(std::fs::remove_file(&path)).map_err(|error| Failure::path("remove", &path, &error))?;
    }
    Ok(())
}

/// Only the agent reboots, so only its graph matters.
fn pause_reboots(directory: &Path) -> Result<(), Failure> {
    let index = HostIndex::load(directory);
    let Some(resource) = index.resources.iter().find(|resource| resource.id.0.kind.as_str() == reboot::INFO.name)
    else {
        return Ok(());
    };
    let target = ResourceSelector::Name(resource.id.0.to_string());
    let message = "the previous release held changes that may cause a reboot; to allow it, run `mgmt resume`";
    let pause =
        HostPause::new(target, PAUSE_TIME_MAX, "the upgrade of mgmt".to_owned(), Some(message.to_owned()), &index);
    PauseFile::in_directory(directory).change(|pauses| {
        pauses.retain(|other| !other.is_same(&pause));
        pauses.push(pause);
    })
}
