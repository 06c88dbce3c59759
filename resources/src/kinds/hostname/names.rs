//! The three names of a machine: where each is stored, what it may contain, and how its file is written.

use std::path::Path;
use std::{fmt, fs};

use mgmt_engine::resource::Fault;
use mgmt_host::system::files::if_present;
use mgmt_host::system::lines::TextLines;

use crate::kinds::file::edited::{EditedVersion, FileEdit};

/// The file with the name that the machine gets at boot.
pub(crate) const STATIC: &str = "/etc/hostname";

/// The file with the name for people.
const INFO_FILE: &str = "/etc/machine-info";

/// The longest name that the kernel accepts.
const NAME_BYTES_MAX: usize = 64;
/// The longest part between dots.
const PART_BYTES_MAX: usize = 63;
/// The longest pretty name.
const PRETTY_BYTES_MAX: usize = 255;
const PRETTY_KEY: &str = "PRETTY_HOSTNAME=";

/// One of the names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostnameKind {
    Static,
    Pretty,
    Transient,
}

impl fmt::Display for HostnameKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Static => "static hostname",
            Self::Pretty => "pretty hostname",
            Self::Transient => "transient hostname",
        })
    }
}

impl HostnameKind {
    /// The file that stores the name; `None` for the transient name, which is in the kernel.
    pub(super) fn file(self) -> Option<&'static str> {
        match self {
            Self::Static => Some(STATIC),
            Self::Pretty => Some(INFO_FILE),
            Self::Transient => None,
        }
    }

    /// The current name; empty if there is none.
    pub(super) fn current(self) -> Result<String, Fault> {
        let Some(path) = self.file() else {
            return Ok(rustix::system::uname().nodename().to_string_lossy().into_owned());
        };
        let bytes = if_present(fs::read(path)).map_err(|error| Fault::path("read", Path::new(path), error))?;
        Ok(self.parse_file(&String::from_utf8_lossy(&bytes.unwrap_or_default())))
    }

    /// Reads the name from the text of its file.
    fn parse_file(self, text: &str) -> String {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        match self {
            Self::Pretty => {
                lines.filter_map(|line| line.strip_prefix(PRETTY_KEY)).next_back().map(unquote).unwrap_or_default()
            }
            _ => lines.next().unwrap_or_default().to_owned(),
        }
    }
}

/// Removes quotes and escapes as a shell would.
fn unquote(text: &str) -> String {
    if let Some(inner) = text.strip_circumfix('\'', '\'') {
        return inner.to_owned();
    }
    let inner = text.strip_circumfix('"', '"').unwrap_or(text);
    let (mut out, mut escaped) = (String::new(), false);
    for c in inner.chars() {
        escaped = c == '\\' && !escaped;
        if !escaped {
            out.push(c);
        }
    }
    out
}

/// One name that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HostnameDifference {
    pub(super) kind: HostnameKind,
    pub(super) current: String,
    pub(super) wanted: String,
}

impl fmt::Display for HostnameDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let current = if self.current.is_empty() { "not set" } else { &self.current };
        write!(f, "{} is {current}, wanted {}", self.kind, self.wanted)
    }
}

/// Writes the file of a name, where hostnamed does not do it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HostnameFile {
    pub(super) kind: HostnameKind,
    pub(super) wanted: String,
}

impl FileEdit for HostnameFile {
    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        let text = before.unwrap_or_default();
        if self.kind.parse_file(&String::from_utf8_lossy(text)) == self.wanted {
            return Ok(None);
        }
        let after = match self.kind {
            HostnameKind::Pretty => {
                let escaped: String = self
                    .wanted
                    .chars()
                    .flat_map(|c| matches!(c, '"' | '\\' | '$' | '`').then_some('\\').into_iter().chain([c]))
                    .collect();
                let mut lines = TextLines::parse(text);
                lines.remove(|_, line| line.trim_ascii_start().starts_with(PRETTY_KEY.as_bytes()));
                lines.insert(lines.count(), &[&format!("{PRETTY_KEY}\"{escaped}\"")]);
                lines.into_bytes()
            }
            _ => format!("{}\n", self.wanted).into_bytes(),
        };
        Ok(Some(EditedVersion { after, difference: "name differs", change: "name set" }))
    }
}

/// Why a text cannot be a host name; `None` if it can.
pub(super) fn hostname_problem(name: &str) -> Option<&'static str> {
    let is_valid_part = |part: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        (1..=PART_BYTES_MAX).contains(&part.len())
            && part.bytes().all(is_allowed)
            && !part.starts_with('-')
            && !part.ends_with('-')
    };
    if name.len() > NAME_BYTES_MAX {
        return Some("is longer than 64 bytes");
    }
    (!name.split('.').all(is_valid_part))
        .then_some("has to consist of letters, digits and hyphens, in labels separated by dots")
}

/// Why a text cannot be a pretty name; `None` if it can.
pub(super) fn pretty_hostname_problem(name: &str) -> Option<&'static str> {
    match name {
        _ if name.len() > PRETTY_BYTES_MAX => Some("is longer than 255 bytes"),
        _ if name.contains(char::is_control) => Some("has to be one line"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_refused() {
        for good in ["a", "web-1", "Web1.example.com", "1.2"] {
            assert_eq!(hostname_problem(good), None, "{good}");
        }
        for bad in ["", "-a", "a-", "a..b", "a_b", "a b", "ä", &"a".repeat(64), &"a.".repeat(40)] {
            assert!(hostname_problem(bad).is_some(), "{bad}");
        }
        assert!(pretty_hostname_problem("a\nb").is_some() && pretty_hostname_problem("Änne's \"box\"").is_none());
    }

    #[test]
    fn files_are_read_as_systemd_does() {
        assert_eq!(HostnameKind::Static.parse_file("# a comment\n\nweb1\n"), "web1");
        assert_eq!(HostnameKind::Static.parse_file(""), "");
        assert_eq!(
            HostnameKind::Pretty.parse_file("ICON_NAME=x\nPRETTY_HOSTNAME=\"a \\\"b\\\" \\\\c\"\n"),
            "a \"b\" \\c"
        );
        assert_eq!(HostnameKind::Pretty.parse_file("PRETTY_HOSTNAME='a b'\n"), "a b");
        assert_eq!(HostnameKind::Pretty.parse_file("CHASSIS=vm\n"), "");
    }

    #[test]
    fn a_written_name_is_read_back() {
        let version = |kind, wanted: &str, before: Option<&str>| {
            let file = HostnameFile { kind, wanted: wanted.to_owned() };
            let version = file.new_version(before.map(str::as_bytes)).unwrap()?;
            assert_eq!(file.new_version(Some(&version.after)), Ok(None));
            Some(String::from_utf8(version.after).unwrap())
        };
        assert_eq!(version(HostnameKind::Static, "a", None).unwrap(), "a\n");
        assert_eq!(version(HostnameKind::Static, "a", Some("a\n")), None);
        let quoted = version(HostnameKind::Pretty, "a $\"b\"", Some("X=1\nPRETTY_HOSTNAME=z\nY=2")).unwrap();
        assert_eq!(quoted, "X=1\nY=2\nPRETTY_HOSTNAME=\"a \\$\\\"b\\\"\"\n");
    }
}
