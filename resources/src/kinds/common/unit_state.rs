//! Records the state of a unit in the restore point, for the kinds that change units.

use std::path::Path;

use mgmt_engine::resource::{Cause, Fault};
use mgmt_host::HostServices;
use mgmt_host::safety::change::{EarlierState, EarlierUnit, Keep, PathChange};
use mgmt_host::system::systemd::ActiveState;

const UNIT_LINK_DIRECTORIES: [&str; 2] = ["/etc/systemd/system", "/run/systemd/system"];

/// Does nothing while the restore point is closed.
pub(in crate::kinds) async fn keep_unit_state(host: &HostServices, session: bool, name: &str) -> Result<(), Fault> {
    if !host.safety.is_being_verified() {
        return Ok(());
    }
    let unit = if session { host.systemd.session() } else { host.systemd.system() }.read_unit(name).await?;
    // `systemctl disable` also removes the link through which systemd knows a unit from elsewhere.
    let links = UNIT_LINK_DIRECTORIES.map(|directory| Path::new(directory).join(name));
    let links = links.into_iter().filter(|link| !session && link.is_symlink());
    host.safety.change(&Vec::from_iter(links.map(|link| (link, PathChange::Entry))), Cause::Reload, Keep::ALWAYS)?;
    let was_running = matches!(unit.active, ActiveState::Active | ActiveState::Reloading | ActiveState::Activating);
    let unit = EarlierUnit { name: name.to_owned(), session, was_running, file_state: unit.file_state };
    host.safety.change_state(EarlierState::Unit(unit))
}
