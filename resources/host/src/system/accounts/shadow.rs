//! Reads the password and the end of one account from `/etc/shadow`. Nothing is cached, because only some users have
//! a managed password.

use std::fmt;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;

use mgmt_engine::resource::Fault;

use super::database::FILE_BYTES_MAX;
use crate::system::files::if_present;

/// The file with the passwords.
pub const SHADOW_FILE: &str = "/etc/shadow";

/// A password in crypt format. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash(String);

impl PasswordHash {
    /// Red Hat locks a hash with `!!`, which chpasswd of shadow 4.20 refuses. One `!` means the same.
    pub fn new(text: impl Into<String>) -> Self {
        let text = text.into();
        let hash = text.trim_start_matches('!');
        Self(if hash.starts_with('$') && text.starts_with('!') { format!("!{hash}") } else { text })
    }

    /// Whether the account is locked, which sshd without PAM also applies to keys.
    pub fn is_locked(&self) -> bool {
        self.0.starts_with('!')
    }

    /// Whether some password matches it.
    pub fn is_usable(&self) -> bool {
        !self.0.is_empty() && !self.0.starts_with(['!', '*'])
    }

    /// The text itself, only for the program that stores it.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(hidden)")
    }
}

/// The managed fields of one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShadowEntry {
    pub password: PasswordHash,
    /// The day on which the account ends, counted from 1970-01-01; `None` if it does not end.
    pub expires: Option<i64>,
}

/// The entry of a user; `None` if there is none.
pub fn read_entry(path: &Path, user: &str) -> Result<Option<ShadowEntry>, Fault> {
    let fault = |error| Fault::path("read", path, error);
    let Some(file) = if_present(File::open(path)).map_err(fault)? else { return Ok(None) };
    if file.metadata().map_err(fault)?.len() > FILE_BYTES_MAX {
        return Err(Fault::path("read", path, format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    for line in BufReader::new(file.take(FILE_BYTES_MAX)).split(b'\n') {
        let line = line.map_err(fault)?;
        if let Some(entry) = parse_entry(&String::from_utf8_lossy(&line), user) {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

/// `name:password:changed:minimum:maximum:warning:inactive:expires:`.
fn parse_entry(line: &str, user: &str) -> Option<ShadowEntry> {
    let mut fields = line.trim_start().split(':');
    fields.next().filter(|name| *name == user)?;
    let password = PasswordHash::new(fields.next()?);
    // A negative number means the same as an empty field.
    let expires = fields.nth(5).and_then(|day| day.trim().parse().ok()).filter(|day| *day >= 0);
    Some(ShadowEntry { password, expires })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("shadow");
        std::fs::write(&path, "# x\n\nbobby:*:1::::::\nbob:$6$x:19000:0:99999:7::20089:\neve:!:1:0:9:7::-1:\n")
            .unwrap();
        let entry = |user: &str| read_entry(&path, user).unwrap();
        assert_eq!(entry("bob"), Some(ShadowEntry { password: PasswordHash::new("$6$x"), expires: Some(20089) }));
        assert_eq!((entry("eve").unwrap().expires, entry("bobby").unwrap().expires), (None, None));
        assert_eq!((entry("b"), read_entry(&directory.path().join("none"), "bob")), (None, Ok(None)));
        assert_eq!(format!("{:?}", entry("bob").unwrap().password), "PasswordHash(hidden)");
    }
}
