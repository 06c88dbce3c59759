//! The entries of a restore point, and their lines: a word, then fields in hexadecimal, with spaces between them.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use crate::system::files::if_present;
use crate::system::hex::{hex, unhex};

pub(super) const PATH_SUBJECT: &str = "path";
pub(super) const ATTRIBUTES_SUBJECT: &str = "attributes";

/// One state before a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EarlierState {
    /// Nothing was at the path.
    Absent(PathBuf),
    /// The tree at the path is new. Earlier entries say what was there.
    WithoutTree(PathBuf),
    /// The path had the entry whose copy has this number.
    Copy(PathBuf, u64),
    /// The path had this owner, group and mode.
    Attributes(PathBuf, [u32; 3]),
    /// The file in `/proc/sys` had this value.
    Sysctl(PathBuf, String),
    /// Nothing was mounted at the path.
    Unmounted(PathBuf),
    /// `mount` with these arguments and the path brings the mount back.
    Mounted(PathBuf, Vec<String>),
    Unit(EarlierUnit),
    /// The unit was started since, so a reload does not bring its old state back.
    Restarted(String),
}

/// The state of a unit of systemd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EarlierUnit {
    pub name: String,
    /// It belongs to the manager of the user.
    pub session: bool,
    pub was_running: bool,
    /// Such as `enabled` or `static`; empty without a unit file.
    pub file_state: String,
}

impl EarlierState {
    pub(super) fn subject(&self) -> (&'static str, PathBuf) {
        match self {
            Self::Absent(path) | Self::Copy(path, _) => (PATH_SUBJECT, path.clone()),
            Self::WithoutTree(path) => ("tree", path.clone()),
            Self::Attributes(path, _) => (ATTRIBUTES_SUBJECT, path.clone()),
            Self::Sysctl(path, _) => ("sysctl", path.clone()),
            Self::Unmounted(path) | Self::Mounted(path, _) => ("mount", path.clone()),
            Self::Unit(unit) => (if unit.session { "session unit" } else { "unit" }, unit.name.clone().into()),
            Self::Restarted(unit) => ("restart", unit.into()),
        }
    }

    pub(super) fn to_line(&self) -> String {
        let (word, texts) = match self {
            Self::Absent(_) => ("absent", Vec::new()),
            Self::WithoutTree(_) => ("without-tree", Vec::new()),
            Self::Copy(_, number) => ("copy", vec![number.to_string()]),
            Self::Attributes(_, numbers) => ("attributes", numbers.map(|number| number.to_string()).into()),
            Self::Sysctl(_, value) => ("sysctl", vec![value.clone()]),
            Self::Unmounted(_) => ("unmounted", Vec::new()),
            Self::Mounted(_, arguments) => ("mounted", arguments.clone()),
            Self::Unit(unit) => {
                ("unit", vec![unit.session.to_string(), unit.was_running.to_string(), unit.file_state.clone()])
            }
            Self::Restarted(_) => ("restarted", Vec::new()),
        };
        let fields: String = texts.iter().map(|text| format!(" {}", hex(text.as_bytes()))).collect();
        format!("{word} {}{fields}\n", hex(self.subject().1.as_os_str().as_bytes()))
    }

    pub(super) fn from_line(line: &str) -> Option<Self> {
        let mut fields = line.split(' ');
        let (word, path) = (fields.next()?, PathBuf::from(OsString::from_vec(unhex(fields.next()?)?)));
        let texts: Vec<String> = fields.map(|field| String::from_utf8(unhex(field)?).ok()).collect::<Option<_>>()?;
        Some(match (word, &texts[..]) {
            ("absent", []) => Self::Absent(path),
            ("without-tree", []) => Self::WithoutTree(path),
            ("copy", [number]) => Self::Copy(path, number.parse().ok()?),
            ("attributes", [user, group, mode]) => {
                Self::Attributes(path, [user.parse().ok()?, group.parse().ok()?, mode.parse().ok()?])
            }
            ("sysctl", [value]) => Self::Sysctl(path, value.clone()),
            ("unmounted", []) => Self::Unmounted(path),
            ("mounted", _) => Self::Mounted(path, texts),
            ("unit", [session, was_running, file_state]) => Self::Unit(EarlierUnit {
                name: path.to_str()?.to_owned(),
                session: session.parse().ok()?,
                was_running: was_running.parse().ok()?,
                file_state: file_state.clone(),
            }),
            ("restarted", []) => Self::Restarted(path.to_str()?.to_owned()),
            _ => return None,
        })
    }
}

/// The entries of a list, and the length of their lines. A last line without its end describes no change yet.
pub(super) fn read_list(path: &Path) -> io::Result<(Vec<EarlierState>, u64)> {
    let bytes = if_present(std::fs::read(path))?.unwrap_or_default();
    let length = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let entries = String::from_utf8_lossy(&bytes[..length]).lines().map(EarlierState::from_line).collect::<Option<_>>();
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", path.display()));
    Ok((entries.ok_or_else(damaged)?, length as u64))
}
