//! The name of this host. `PREFIX/.name` has the name and the machine id of the first start, so that a host keeps its
//! identity when the machine is renamed. Another machine id means a cloned disk, which uses its own name.

use std::io::{self, Read as _, Write as _};
use std::path::Path;

use mgmt_host::system::files::{Durability, replace_file};

use crate::failure::{Exit, Failure};

/// Longest host name, in bytes.
const HOSTNAME_BYTES_MAX: usize = 253;
/// The file with the name and the machine id, one on each line.
const NAME_FILE: &str = ".name";

/// A host name or a pattern as the mesh has it: in lower case, with `-` for `_`.
pub fn normalize_hostname(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', "-")
}

/// Whether two names are the same, or one is the other with a domain.
pub fn is_same_host(one: &str, other: &str) -> bool {
    let extends = |long: &str, short: &str| long.strip_prefix(short).is_some_and(|domain| domain.starts_with('.'));
    one == other || extends(one, other) || extends(other, one)
}

/// The present name of the machine.
pub fn machine_name() -> String {
    normalize_hostname(&rustix::system::uname().nodename().to_string_lossy())
}

/// The given name, the one that is remembered under the prefix, or the machine's.
///
/// # Errors
/// The name does not match `[a-z0-9][a-z0-9._-]{0,252}`, ignoring case.
pub fn resolve(given: Option<&str>, prefix: Option<&Path>) -> Result<String, Failure> {
    let name = given.map_or_else(
        || prefix.and_then(|prefix| earlier_name(prefix, &machine_name(), &machine_id())).unwrap_or_else(machine_name),
        normalize_hostname,
    );
    if is_valid(&name) {
        return Ok(name);
    }
    let hint = if given.is_some() { "" } else { "; set one with --hostname" };
    let message = format!("'{name}' is not a valid host name: use only letters, digits, '.' and '-'{hint}");
    Err(Failure::new(Exit::Usage, message))
}

fn is_valid(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'.' || b == b'-';
    name.len() <= HOSTNAME_BYTES_MAX
        && name.bytes().all(is_allowed)
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
}

fn read_short(path: &Path) -> Option<String> {
    let mut text = String::new();
    std::fs::File::open(path).ok()?.take(1024).read_to_string(&mut text).ok()?;
    Some(text.trim_start_matches('\u{feff}').trim().to_owned())
}

/// Empty if the machine has none.
pub fn machine_id() -> String {
    read_short(Path::new("/etc/machine-id")).unwrap_or_default()
}

fn earlier_name(prefix: &Path, present_name: &str, machine_id: &str) -> Option<String> {
    if let Some(text) = read_short(&prefix.join(NAME_FILE)) {
        let mut words = text.split_whitespace();
        let name = words.next().map(normalize_hostname).filter(|name| is_valid(name));
        return name.filter(|_| words.next().unwrap_or_default() == machine_id);
    }
    // The first release wrote no such file.
    let is_member = |name: &str| prefix.join(name).join(mgmt_consensus::identity::FILE).exists();
    let names = std::fs::read_dir(prefix).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut members: Vec<_> = names.filter(|name| is_same_host(name, present_name) && is_member(name)).collect();
    members.pop().filter(|_| members.is_empty())
}

/// The name under which this machine has state. `mgmt apply` saves no name, so its directory counts too.
pub fn name_in_use(prefix: &Path) -> Option<String> {
    let saved = earlier_name(prefix, &machine_name(), &machine_id());
    if saved.is_some() || prefix.join(NAME_FILE).exists() {
        return saved;
    }
    let names = std::fs::read_dir(prefix).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let has_state =
        |name: &String| ["lock", "apply", "history"].iter().any(|part| prefix.join(name).join(part).exists());
    names.filter(has_state).min_by_key(|name| (*name != machine_name(), name.clone()))
}

/// Saves the name for later commands.
///
/// # Errors
/// The file cannot be written.
pub fn remember(prefix: &Path, name: &str) -> io::Result<()> {
    let (path, text) = (prefix.join(NAME_FILE), format!("{name}\n{}\n", machine_id()));
    if name != machine_name() {
        tracing::info!(
            "this machine is now called {}, but mgmt keeps using the host name {name} from {}",
            machine_name(),
            path.display()
        );
    }
    if read_short(&path).as_deref() == Some(text.trim()) {
        return Ok(());
    }
    replace_file(&path, 0o644, Durability::Durable, |file| file.write_all(text.as_bytes())).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_machine_keeps_its_name_and_a_clone_does_not() {
        let prefix = tempfile::tempdir().unwrap();
        remember(prefix.path(), "web1").unwrap();
        assert_eq!(resolve(None, Some(prefix.path())).unwrap(), "web1");
        assert_eq!(resolve(Some("DB_server_1"), Some(prefix.path())).unwrap(), "db-server-1");
        assert_eq!(earlier_name(prefix.path(), "web2", "another-id"), None);
        for (text, expected) in [("\u{feff}Web1\r\nid\r\n", Some("web1")), ("../x\nid\n", None), ("", None)] {
            std::fs::write(prefix.path().join(NAME_FILE), text).unwrap();
            assert_eq!(earlier_name(prefix.path(), "web2", "id").as_deref(), expected, "{text:?}");
        }
    }

    #[test]
    fn a_member_without_the_file_is_found_by_its_short_name() {
        let prefix = tempfile::tempdir().unwrap();
        std::fs::create_dir(prefix.path().join("web1")).unwrap();
        std::fs::write(prefix.path().join("web1/peer.toml"), "").unwrap();
        assert_eq!(earlier_name(prefix.path(), "web1.example.com", "id").as_deref(), Some("web1"));
        assert_eq!(earlier_name(prefix.path(), "web10", "id"), None);
    }
}
