//! Calls to a service manager on one connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Semaphore;
use zbus::export::serde::Serialize;
use zbus::{Connection, DynamicType, Message, Variant};

use mgmt_engine::resource::Fault;

use crate::system::bus::{error_name, error_text};
use crate::system::systemd::unit::{self, LoadState, SystemdUnit};

/// The names of systemd on a bus.
pub(super) const SYSTEMD_NAME: &str = "org.freedesktop.systemd1";
pub(super) const SYSTEMD_PATH: &str = "/org/freedesktop/systemd1";
pub(super) const MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";
pub(super) const UNIT_INTERFACE: &str = "org.freedesktop.systemd1.Unit";

/// The most calls that wait for an answer at once. A bus allows 128 for each connection (`max_replies_per_connection`),
/// and other modules use the same connection.
pub(super) const PENDING_CALLS_MAX: usize = 64;

/// A change of the links that enable or mask a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkChange {
    /// Creates the links that the `[Install]` section names.
    Enable,
    /// Removes all links that enable the unit.
    Disable,
    /// Removes the links that enable the unit until the next boot.
    DisableRuntime,
    /// Creates a link to `/dev/null`, which stays across boots.
    Mask,
}

/// A connection, and the permits that limit the calls on it.
#[derive(Debug, Clone)]
pub(super) struct ManagerCalls {
    pub(super) connection: Connection,
    pub(super) permits: Arc<Semaphore>,
}

impl ManagerCalls {
    /// Calls a method. The inner result is systemd's answer or refusal.
    pub(super) async fn try_call(
        &self,
        path: &str,
        interface: &str,
        method: &str,
        body: &(impl Serialize + DynamicType + Sync),
    ) -> zbus::Result<Message> {
        let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
        self.connection.call_method(Some(SYSTEMD_NAME), path, Some(interface), method, body).await
    }

    pub(super) async fn call_manager(
        &self,
        method: &str,
        body: &(impl Serialize + DynamicType + Sync),
    ) -> Result<Message, Fault> {
        let reply = self.try_call(SYSTEMD_PATH, MANAGER_INTERFACE, method, body).await;
        reply.map_err(|error| Fault::new(error_text(&error)))
    }

    /// Returns whether a link was created or removed. After an error, some links may have changed.
    pub(super) async fn change_links(&self, units: &[&str], change: LinkChange) -> Result<bool, Fault> {
        type Links<'a> = Vec<(&'a str, &'a str, &'a str)>;
        let reply = match change {
            LinkChange::Enable => self.call_manager("EnableUnitFiles", &(units, false, false)).await,
            LinkChange::Disable => self.call_manager("DisableUnitFiles", &(units, false)).await,
            LinkChange::DisableRuntime => self.call_manager("DisableUnitFiles", &(units, true)).await,
            LinkChange::Mask => self.call_manager("MaskUnitFiles", &(units, false, false)).await,
        };
        let body = reply?.body();
        let links = match change {
            LinkChange::Enable => body.deserialize::<(bool, Links<'_>)>().map(|(_, links)| links),
            _ => body.deserialize::<Links<'_>>(),
        };
        Ok(!links.map_err(|error| unreadable_reply(&error))?.is_empty())
    }

    /// Reads the present state of a unit. systemd loads the unit if necessary.
    pub(super) async fn read_unit(&self, name: &str) -> Result<SystemdUnit, Fault> {
        let was_unloaded = self.is_unloaded(name).await;
        let mut unit = self.remembered_unit(name).await?;
        // A unit that was loaded only now has no outdated state. Behind an alias, it may have been loaded for long.
        let is_fresh = was_unloaded && unit.id == name;
        // Disabled units cost the longest search for links.
        if !(is_fresh && unit.load == LoadState::Loaded && unit.file_state == "disabled") {
            unit.file_state = self.file_state(&unit.id).await?;
        }
        Ok(unit)
    }

    pub(super) async fn is_unloaded(&self, name: &str) -> bool {
        let reply = self.try_call(SYSTEMD_PATH, MANAGER_INTERFACE, "GetUnit", &(name,)).await;
        reply.is_err_and(|error| error_name(&error).as_deref() == Some("org.freedesktop.systemd1.NoSuchUnit"))
    }

    /// Reads a unit, with the enablement state that systemd remembers.
    pub(super) async fn remembered_unit(&self, name: &str) -> Result<SystemdUnit, Fault> {
        let body = self.unit_properties(name).await?.body();
        let properties =
            body.deserialize::<BTreeMap<String, Variant<'_>>>().map_err(|error| unreadable_reply(&error))?;
        Ok(SystemdUnit::from_properties(name, &properties))
    }

    /// All properties that units of every type have.
    pub(super) async fn unit_properties(&self, name: &str) -> Result<Message, Fault> {
        let path = unit::unit_path(name);
        let reply = self.try_call(&path, "org.freedesktop.DBus.Properties", "GetAll", &(UNIT_INTERFACE,)).await;
        reply.map_err(|error| Fault::new(error_text(&error)))
    }

    /// The enablement state, as in `systemctl is-enabled`; empty if the unit has no file.
    pub(super) async fn file_state(&self, name: &str) -> Result<String, Fault> {
        match self.try_call(SYSTEMD_PATH, MANAGER_INTERFACE, "GetUnitFileState", &(name,)).await {
            Ok(reply) => reply.body().deserialize::<String>().map_err(|error| unreadable_reply(&error)),
            Err(error) if is_no_file(&error) => Ok(String::new()),
            // The file exists but cannot be read. The unit's own properties tell why.
            Err(error) if error_name(&error).is_some() => Ok("bad".to_owned()),
            Err(error) => Err(Fault::new(error_text(&error))),
        }
    }
}

pub(super) fn unreadable_reply(error: &zbus::Error) -> Fault {
    Fault::new(format!("cannot read systemd's response: {error}"))
}

/// Whether this error means that the unit has no file.
fn is_no_file(error: &zbus::Error) -> bool {
    matches!(
        error_name(error).as_deref(),
        Some("org.freedesktop.DBus.Error.FileNotFound" | "org.freedesktop.systemd1.NoSuchUnit" | "System.Error.ENOENT")
    )
}
