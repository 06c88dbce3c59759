//! Facts about the host by which kinds choose how to work: distribution, init system and package manager.
//!
//! They are determined only here; `mgmt facts` prints the same values. They are read from files below a root directory.
//! A fact that cannot be determined is absent, which is never an error.

use std::fs;
use std::path::{Path, PathBuf};

use crate::machine::Machine;

/// The distribution, init system and package manager of a host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SystemInfo {
    /// The distribution.
    pub os: OsRelease,
    /// The first process (PID 1): `systemd`, `openrc`, or the name of its command.
    pub init: Option<String>,
    /// The package manager, determined by which programs exist.
    pub package_manager: Option<&'static str>,
}

/// A distribution, as described by `os-release`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OsRelease {
    /// The identifier, such as `debian`.
    pub id: Option<String>,
    /// The distributions that it derives from, with blanks between them.
    pub like: Option<String>,
    /// The full name, for people.
    pub name: Option<String>,
    /// The version, such as `13`.
    pub version: Option<String>,
    /// The name of the release, such as `trixie`.
    pub codename: Option<String>,
}

/// Package managers, by a file that each one installs. Native ones precede those that any distribution can add.
const PACKAGE_MANAGERS: [(&str, &str); 9] = [
    ("usr/bin/apt-get", "apt"),
    ("usr/bin/dnf", "dnf"),
    ("usr/bin/zypper", "zypper"),
    ("usr/bin/pacman", "pacman"),
    ("sbin/apk", "apk"),
    ("usr/bin/emerge", "portage"),
    ("usr/bin/xbps-install", "xbps"),
    ("usr/bin/yum", "yum"),
    ("nix/store", "nix"),
];

impl SystemInfo {
    /// The facts of this host. The distribution and its tools are those of the programs that mgmt runs.
    #[must_use]
    pub fn read(machine: &Machine) -> Self {
        let installed = HostRoot(Path::new("/"));
        let init = HostRoot(&machine.path("/")).init();
        Self { os: installed.os(), init, package_manager: installed.package_manager() }
    }

    /// The facts of a host whose files are below `root`.
    #[must_use]
    pub fn read_below(root: &Path) -> Self {
        let reader = HostRoot(root);
        Self { os: reader.os(), init: reader.init(), package_manager: reader.package_manager() }
    }

    /// Whether systemd is the first process.
    #[must_use]
    pub fn has_systemd(&self) -> bool {
        self.init.as_deref() == Some("systemd")
    }

    /// The name of the first process, for messages.
    #[must_use]
    pub fn init_name(&self) -> &str {
        self.init.as_deref().unwrap_or("unknown")
    }
}

/// Reads files below a root directory. Any of them may be missing.
#[derive(Debug, Clone, Copy)]
pub struct HostRoot<'a>(pub &'a Path);

impl HostRoot<'_> {
    /// The full path of a file.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Whether an entry of this name exists.
    #[must_use]
    pub fn exists(&self, name: &str) -> bool {
        // A link that leads out of the root counts as well: it shows that something is installed.
        self.path(name).symlink_metadata().is_ok()
    }

    /// The text of a file, if the file can be read.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<String> {
        fs::read(self.path(name)).ok().map(String::from_utf8_lossy_owned)
    }

    /// The text of a file without surrounding white space; `None` if it is empty.
    #[must_use]
    pub fn line(&self, name: &str) -> Option<String> {
        self.text(name).map(|text| text.trim().to_owned()).filter(|line| !line.is_empty())
    }

    fn os(&self) -> OsRelease {
        let text = self.text("etc/os-release").or_else(|| self.text("usr/lib/os-release"));
        text.map(|text| parse_os_release(&text)).unwrap_or_default()
    }

    fn init(&self) -> Option<String> {
        if Machine::below(self.0).has_systemd() {
            return Some("systemd".to_owned());
        }
        if self.exists("run/openrc") {
            return Some("openrc".to_owned());
        }
        self.line("proc/1/comm")
    }

    fn package_manager(&self) -> Option<&'static str> {
        PACKAGE_MANAGERS.iter().find(|(file, _)| self.exists(file)).map(|(_, name)| *name)
    }
}

fn parse_os_release(text: &str) -> OsRelease {
    let value = |key: &str| {
        let assigned = |line: &str| line.trim().strip_prefix(key)?.strip_prefix('=').map(unquote);
        // As in a shell, the last assignment wins.
        text.lines().rev().find_map(assigned).filter(|value| !value.is_empty())
    };
    OsRelease {
        id: value("ID"),
        like: value("ID_LIKE"),
        name: value("PRETTY_NAME").or_else(|| value("NAME")),
        version: value("VERSION_ID"),
        codename: value("VERSION_CODENAME"),
    }
}

/// Removes the quotes from the value of a shell assignment.
fn unquote(text: &str) -> String {
    let text = text.trim();
    let inner = |quote: char| text.strip_circumfix(quote, quote);
    if let Some(text) = inner('\'') {
        return text.to_owned();
    }
    let mut out = String::new();
    let mut escaped = false;
    for c in inner('"').unwrap_or(text).chars() {
        if c == '\\' && !escaped {
            escaped = true;
        } else {
            out.push(c);
            escaped = false;
        }
    }
    out
}

/// Identifies this boot of the machine. Without /proc it identifies this process, so nothing counts as the same boot.
pub fn boot_id() -> &'static str {
    static BOOT_ID: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
        text.map_or_else(|_| format!("process-{}", std::process::id()), |text| text.trim().to_owned())
    });
    &BOOT_ID
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_release_is_read_as_a_shell_would() {
        let text = "# a comment\nNAME='Arch Linux'\nID=arch\nID_LIKE=x\nBUILD_ID=rolling\n";
        let read = parse_os_release(text);
        assert_eq!((read.id.as_deref(), read.name.as_deref(), read.version), (Some("arch"), Some("Arch Linux"), None));
        let read = parse_os_release("ID=a\nID=b\nPRETTY_NAME=\"say \\\"hi\\\"\"\nVERSION_ID=\"\"\n");
        assert_eq!((read.id.as_deref(), read.name.as_deref(), read.version), (Some("b"), Some("say \"hi\""), None));
        assert_eq!(parse_os_release("\u{0}=\n====\nID"), OsRelease::default());
    }
}
