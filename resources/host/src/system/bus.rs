//! D-Bus: one shared connection to each message bus, opened on first use and reopened after it breaks.
//!
//! A caller gets a connection that was open a moment ago, or an error that names what is missing. This module
//! subscribes to no signals. Subscribers notice a broken connection when their own stream ends, and then ask for a new
//! connection. It must not know which messages are sent.

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::Mutex;
use zbus::connection::Builder;
use zbus::{Connection, DBusError as _};

use mgmt_engine::resource::Fault;

/// Incoming messages that may wait for a slow reader before the connection stops reading. A reload of systemd sends two
/// messages for each loaded unit at once.
const QUEUED_MESSAGES_MAX: NonZero<usize> = NonZero::new(4_096).expect("it is not zero");
/// Time limit for a method call. Starting a daemon on demand takes up to 25 s; one that needs longer than this hangs.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Identifies a message bus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BusAddress {
    /// The system bus: `DBUS_SYSTEM_BUS_ADDRESS`, or `/run/dbus/system_bus_socket`.
    System,
    /// The session bus of this user: `DBUS_SESSION_BUS_ADDRESS`, or `$XDG_RUNTIME_DIR/bus`.
    Session,
    /// The bus at this socket; for tests and for other users' buses.
    Socket(PathBuf),
}

/// A message bus and its connection, if one is open.
#[derive(Debug)]
pub struct Bus {
    address: BusAddress,
    connection: Mutex<Option<Connection>>,
}

impl Bus {
    /// A bus without a connection. The first use opens one.
    #[must_use]
    pub fn new(address: BusAddress) -> Self {
        Self { address, connection: Mutex::default() }
    }

    /// Returns the open connection, or opens one. Cancel safe.
    ///
    /// # Errors
    /// The bus does not exist, or refuses the connection.
    pub async fn connection(&self) -> Result<Connection, Fault> {
        let mut cached = self.connection.lock().await;
        if let Some(connection) = cached.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        let connection = self.builder().max_queued(QUEUED_MESSAGES_MAX).method_timeout(CALL_TIMEOUT).build().await;
        let connection = connection.map_err(|error| self.connect_fault(&error))?;
        *cached = Some(connection.clone());
        Ok(connection)
    }

    /// The path of the bus's socket, if it has one.
    #[must_use]
    pub fn socket(&self) -> Option<PathBuf> {
        let path_in_variable = |variable: &str| {
            let address = std::env::var(variable).ok()?;
            let path = address.strip_prefix("unix:path=")?;
            Some(PathBuf::from(path.split([',', ';']).next()?))
        };
        match &self.address {
            BusAddress::System => {
                path_in_variable("DBUS_SYSTEM_BUS_ADDRESS").or_else(|| Some("/run/dbus/system_bus_socket".into()))
            }
            BusAddress::Session => path_in_variable("DBUS_SESSION_BUS_ADDRESS")
                .or_else(|| Some(PathBuf::from(std::env::var_os("XDG_RUNTIME_DIR")?).join("bus"))),
            BusAddress::Socket(path) => Some(path.clone()),
        }
    }

    fn builder(&self) -> Builder<'static> {
        match &self.address {
            BusAddress::System => Builder::system(),
            BusAddress::Session => Builder::session(),
            BusAddress::Socket(path) => Builder::address(format!("unix:path={}", path.display()).as_str()),
        }
    }

    fn connect_fault(&self, error: &zbus::Error) -> Fault {
        let name = match &self.address {
            BusAddress::System => "the system bus".to_owned(),
            BusAddress::Session => "the session bus".to_owned(),
            BusAddress::Socket(path) => format!("the bus at {}", path.display()),
        };
        Fault::new(format!("cannot reach {name} (is D-Bus running here?): {}", error_text(error)))
    }
}

/// The text of a D-Bus error as its sender wrote it; the name of the error only if there is no text.
#[must_use]
pub fn error_text(error: &zbus::Error) -> String {
    match error_reply(error) {
        Some((name, _)) if name == "org.freedesktop.DBus.Error.InteractiveAuthorizationRequired" => {
            "not allowed: this needs root or a polkit rule".to_owned()
        }
        Some((name, "")) => name,
        Some((_, text)) => text.trim_end_matches('.').to_owned(),
        None => error.to_string(),
    }
}

/// The name of an error that the other side sent, such as `org.freedesktop.systemd1.NoSuchUnit`.
#[must_use]
pub fn error_name(error: &zbus::Error) -> Option<String> {
    error_reply(error).map(|(name, _)| name)
}

/// The name and text of an error that the other side sent. zbus has a separate variant for the names that D-Bus defines.
fn error_reply(error: &zbus::Error) -> Option<(String, &str)> {
    match error {
        zbus::Error::MethodError(name, text, _) => Some((name.to_string(), text.as_deref().unwrap_or_default())),
        zbus::Error::FDO(error) => Some((error.name().to_string(), error.description().unwrap_or_default())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use zbus::Message;

    use super::*;

    fn received_error(name: &str, text: &str) -> zbus::Error {
        let call = Message::method_call("/", "Call").build(&()).unwrap();
        Message::error(&call.header(), name).build(&text).unwrap().into()
    }

    #[test]
    fn standard_and_other_errors_keep_their_name_and_text() {
        for name in ["org.freedesktop.DBus.Error.FileNotFound", "org.freedesktop.systemd1.NoSuchUnit"] {
            let error = received_error(name, "It is missing.");
            assert_eq!(error_name(&error).as_deref(), Some(name));
            assert_eq!(error_text(&error), "It is missing");
            assert_eq!(error_text(&received_error(name, "")), name);
        }
        assert_eq!(error_name(&zbus::Error::InvalidReply), None);
    }
}
