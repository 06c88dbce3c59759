//! The origin of a drift, as it is stored, sent and shown.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Longer names are cut.
const NAME_BYTES_MAX: usize = 96;
pub(super) const PARENTS_MAX: usize = 3;

/// The process behind a change. It is a hint: programs choose their own names. It never has command-line arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// The programs that started it, the nearest first, without shells and wrappers such as sudo.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parents: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// Its systemd service or scope.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// The user who logged in, also after sudo and su.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<String>,
    /// A program such as tmux, whose sessions people can share. The login is unknown then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub multiplexer: Option<String>,
    /// The program was not seen making the change: it was a `systemctl stop` that ran at that moment.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub inferred: bool,
}

/// A name with only those characters that cannot pass for a part of a message, or control a terminal.
pub(super) fn plain_name(name: &str) -> String {
    let plain = |letter: char| if letter.is_ascii_alphanumeric() || "._-+@:\\".contains(letter) { letter } else { '?' };
    name.chars().take(NAME_BYTES_MAX).map(plain).collect()
}

impl Origin {
    /// The fields in which both agree.
    #[must_use]
    pub fn shared_with(self, other: &Self) -> Self {
        let has_same_parents = self.program == other.program && self.parents == other.parents;
        Self {
            program: self.program.filter(|it| other.program.as_ref() == Some(it)),
            parents: if has_same_parents { self.parents } else { Vec::new() },
            pid: self.pid.filter(|it| other.pid == Some(*it)),
            unit: self.unit.filter(|it| other.unit.as_ref() == Some(it)),
            login: self.login.filter(|it| other.login.as_ref() == Some(it)),
            multiplexer: self.multiplexer.filter(|it| other.multiplexer.as_ref() == Some(it)),
            inferred: self.inferred || other.inferred,
        }
    }

    pub const fn is_unknown(&self) -> bool {
        self.program.is_none() && self.unit.is_none() && self.login.is_none()
    }

    /// Limits an origin from another host to what this host would record.
    pub fn shorten(&mut self) {
        self.parents.truncate(PARENTS_MAX);
        let names = [&mut self.program, &mut self.unit, &mut self.login, &mut self.multiplexer];
        names.into_iter().flatten().chain(&mut self.parents).for_each(|name| *name = plain_name(name));
    }

    /// The length of its names.
    pub fn bytes(&self) -> usize {
        let names = [&self.program, &self.unit, &self.login, &self.multiplexer];
        names.into_iter().flatten().chain(&self.parents).map(String::len).sum()
    }
}

/// The words that follow a change, such as `by sed, login ops, session 12`.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let program = self.program.as_ref().map(|program| {
            let name = if self.inferred { format!("{program} stop ran") } else { program.clone() };
            if self.parents.is_empty() { name } else { format!("{name} (from {})", self.parents.join(" from ")) }
        });
        let unit = self.unit.as_ref().map(|unit| {
            let session = unit.strip_circumfix("session-", ".scope");
            session.map_or_else(|| unit.clone(), |number| format!("session {number}"))
        });
        let login = self.login.as_ref().map(|login| format!("login {login}"));
        let multiplexer = self.multiplexer.as_ref().map(|name| format!("in {name}"));
        let parts: Vec<_> = [program, login, unit, multiplexer].into_iter().flatten().collect();
        write!(f, "{} {}", if self.inferred { "while" } else { "by" }, parts.join(", "))
    }
}
