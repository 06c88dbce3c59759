//! The name of this host. `PREFIX/.name` has the name and the machine id of the first start, so that a host keeps its
//! identity when the machine is renamed. Another machine id means a cloned disk, which uses its own name, and
//! adds the name of its original as a third line.

use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use mgmt_host::Machine;
use mgmt_host::system::files::{Durability, ignore_missing, replace_file};
use mgmt_host::system::text;

use crate::failure::{Exit, Failure};

/// Longest host name, in bytes.
const HOSTNAME_BYTES_MAX: usize = 253;
/// The file with the name and the machine id, one on each line.
const NAME_FILE: &str = ".name";
/// The file with the enrolled name and the only machine id under which it is valid, in the same format.
pub const ENROLLED_FILE: &str = ".enrolled";
/// The file with the name under which `mgmt apply` last kept this machine's state, in the same format. Unlike
/// [`NAME_FILE`], it does not decide the host's name.
const APPLIED_FILE: &str = ".applied";
const MACHINE_ID_FILE: &str = "/etc/machine-id";
/// The type of a tmpfs in `statfs(2)`.
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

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
    let name = given.map_or_else(|| prefix.and_then(remembered).unwrap_or_else(machine_name), normalize_hostname);
    if is_valid(&name) {
        return Ok(name);
    }
    let hint = if given.is_some() { "" } else { "; set one with --hostname" };
    let message = format!("'{name}' is not a valid host name: use only letters, digits, '.' and '-'{hint}");
    Err(Failure::new(Exit::Usage, message))
}

/// Whether a host can have this name.
pub fn is_valid(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'.' || b == b'-';
    name.len() <= HOSTNAME_BYTES_MAX
        && name.bytes().all(is_allowed)
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
}

fn read_short(path: &Path) -> Option<String> {
    let file = std::fs::File::open(path).ok()?;
    Some(text::read(file.take(1024)).ok()?.trim().to_owned())
}

/// Empty if the machine has none.
pub fn machine_id() -> String {
    read_short(Path::new(MACHINE_ID_FILE)).unwrap_or_default()
}

/// The machine id, unless it is empty or transient. systemd mounts a transient id from a tmpfs, so the state under
/// the prefix outlives it.
pub fn persistent_machine_id(prefix: &Path) -> Option<String> {
    let file = Machine::of_process().path(MACHINE_ID_FILE);
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let is_transient = rustix::fs::statfs(&file).ok()?.f_type == TMPFS_MAGIC && device(&file) != device(prefix);
    let text = read_short(&file).filter(|_| !is_transient)?;
    text.split_whitespace().next().filter(|id| *id != "uninitialized").map(str::to_owned)
}

/// A host name, and the machine that saved it.
#[derive(Debug)]
pub struct SavedName {
    /// A valid host name.
    pub name: String,
    /// Empty if the file has none.
    pub machine_id: String,
}

impl SavedName {
    /// `None` if the file cannot be read, or has no valid name.
    pub fn read(path: &Path) -> Option<Self> {
        Self::parse(&read_short(path)?)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let name = words.next().map(normalize_hostname).filter(|name| is_valid(name))?;
        Some(Self { name, machine_id: words.next().unwrap_or_default().to_owned() })
    }
}

/// The names that have a mesh membership under the prefix.
pub fn member_names(prefix: &Path) -> Vec<String> {
    names_in(prefix).filter(|name| prefix.join(name).join(mgmt_consensus::identity::FILE).exists()).collect()
}

fn names_in(prefix: &Path) -> impl Iterator<Item = String> {
    std::fs::read_dir(prefix).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok())
}

/// The name that this machine saved under the prefix.
pub fn remembered(prefix: &Path) -> Option<String> {
    earlier_name(prefix, &machine_name(), &machine_id())
}

fn earlier_name(prefix: &Path, present_name: &str, machine_id: &str) -> Option<String> {
    if let Some(text) = read_short(&prefix.join(NAME_FILE)) {
        return SavedName::parse(&text).filter(|saved| saved.machine_id == machine_id).map(|saved| saved.name);
    }
    // The first release wrote no such file.
    let mut members = member_names(prefix);
    members.retain(|name| is_same_host(name, present_name));
    members.pop().filter(|_| members.is_empty())
}

/// The name under which this machine has state. `mgmt apply` saves no name, so its directory counts too.
pub fn name_in_use(prefix: &Path) -> Option<String> {
    let saved = remembered(prefix);
    if saved.is_some() || prefix.join(NAME_FILE).exists() {
        return saved;
    }
    let names = names_in(prefix);
    let has_state =
        |name: &String| ["lock", "apply", "history"].iter().any(|part| prefix.join(name).join(part).exists());
    names.filter(has_state).min_by_key(|name| (*name != machine_name(), name.clone()))
}

/// Saves the name for later commands.
///
/// # Errors
/// The file cannot be written.
pub fn remember(prefix: &Path, name: &str) -> io::Result<()> {
    let path = prefix.join(NAME_FILE);
    if name != machine_name() {
        tracing::info!(
            "this machine is now called {}, but mgmt keeps using the host name {name} from {}",
            machine_name(),
            path.display()
        );
    }
    match original_name(prefix, name, &machine_id()).filter(|_| !machine_id().is_empty()) {
        Some(original) => save(&path, name, &format!("{}\n{original}", machine_id())),
        None => save(&path, name, &machine_id()),
    }
}

/// Records that this machine keeps its state under its present name, so that the state follows a rename.
///
/// # Errors
/// The file cannot be written.
pub fn record_applied(prefix: &Path, name: &str) -> io::Result<()> {
    save(&prefix.join(APPLIED_FILE), name, &machine_id())
}

/// The name under which `mgmt apply` kept this machine's state before the machine was renamed to `name`.
pub fn renamed_from(prefix: &Path, name: &str) -> Option<String> {
    let saved = SavedName::read(&prefix.join(APPLIED_FILE)).filter(|saved| saved.name != name)?;
    let is_this_machine = name == machine_name() && !saved.machine_id.is_empty() && saved.machine_id == machine_id();
    // A directory in which an agent has run belongs to a name that was chosen.
    let former = prefix.join(&saved.name);
    (is_this_machine && former.exists() && !former.join("lock").exists()).then_some(saved.name)
}

/// The name under which this machine had its state before it was cloned, if `name` is that of the machine.
pub fn cloned_from(prefix: &Path, name: &str) -> Option<String> {
    if name != machine_name() && remembered(prefix).as_deref() != Some(name) {
        return None;
    } else if prefix.join(NAME_FILE).exists() {
        return original_name(prefix, name, &machine_id());
    }
    // `mgmt apply` saves no name. A directory in which an agent has run belongs to a name that was chosen.
    let names = names_in(prefix);
    let has_part = |name: &String, part| prefix.join(name).join(part).exists();
    let mut others = Vec::from_iter(names.filter(|it| it != name && has_part(it, "apply") && !has_part(it, "lock")));
    others.pop().filter(|_| others.is_empty())
}

fn original_name(prefix: &Path, name: &str, machine_id: &str) -> Option<String> {
    let text = read_short(&prefix.join(NAME_FILE))?;
    let saved = SavedName::parse(&text)?;
    if saved.name == name {
        return text.lines().nth(2).map(normalize_hostname).filter(|original| is_valid(original));
    }
    (saved.machine_id != machine_id).then_some(saved.name)
}

/// Makes an enrolled name valid only under the current machine id. Without a persistent id, the name stays unbound.
///
/// # Errors
/// The file cannot be written.
pub fn bind_to_machine(prefix: &Path, name: &str) -> io::Result<()> {
    persistent_machine_id(prefix).map_or_else(|| unbind(prefix), |id| save(&prefix.join(ENROLLED_FILE), name, &id))
}

/// Undoes [`bind_to_machine`].
///
/// # Errors
/// The file cannot be removed.
pub fn unbind(prefix: &Path) -> io::Result<()> {
    ignore_missing(std::fs::remove_file(prefix.join(ENROLLED_FILE)))
}

fn save(path: &Path, name: &str, machine_id: &str) -> io::Result<()> {
    let text = format!("{name}\n{machine_id}\n");
    if read_short(path).as_deref() == Some(text.trim()) {
        return Ok(());
    }
    replace_file(path, 0o644, Durability::Durable, |file| file.write_all(text.as_bytes())).map(drop)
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
    fn a_clone_knows_its_original() {
        let prefix = tempfile::tempdir().unwrap();
        let original = |text: &str| {
            std::fs::write(prefix.path().join(NAME_FILE), text).unwrap();
            original_name(prefix.path(), "stage", "new-id")
        };
        assert_eq!(original("web1\nold-id\n").as_deref(), Some("web1"));
        assert_eq!(original("stage\nnew-id\nweb1\n").as_deref(), Some("web1"));
        assert_eq!((original("web1\nnew-id\n"), original("stage\nnew-id\n../x\n")), (None, None));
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
