//! The identity of a peer: its randomly generated ids, the file that stores them, and the decision at startup whether
//! it may continue under them.
//!
//! A voter that lost its log and votes again under its old id can undo what a quorum has acknowledged, and Raft cannot
//! detect it. Each [`RaftId`] therefore belongs to one [`Incarnation`] of one state directory. A peer that has lost the
//! file or the log of its incarnation rejoins under a new id.

mod file;
pub mod life;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::HOST_NAME_BYTES_MAX;

pub use file::{FILE, IdentityFile, LoadError, SaveError, load, parse, render, save};

/// Id of a member in the Raft log: 1 for the founder, and for any other member the log index of its admission. An id is
/// never reused.
pub type RaftId = u64;

macro_rules! random_id {
    ($(#[$doc:meta])* $Name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[cfg_attr(feature = "testing", derive(Default))]
        pub struct $Name(pub u128);

        impl $Name {
            /// Generates a random id. The runtime provides the random numbers, so that a simulation is reproducible.
            pub fn draw(mut chance: impl FnMut() -> u64) -> Self {
                Self((u128::from(chance()) << 64) | u128::from(chance()))
            }

            /// Parses an id as it is printed: 32 hexadecimal digits in lower case.
            #[must_use]
            pub fn from_hex(text: &str) -> Option<Self> {
                u128::from_str_radix(text, 16).ok().map(Self).filter(|id| id.to_string() == text)
            }
        }

        impl fmt::Display for $Name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $Name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }
    };
}

random_id! {
    /// Id of a cluster. Two clusters never merge.
    ClusterId
}
random_id! {
    /// Id of a peer in the transport.
    PeerId
}
random_id! {
    /// Id of one lifetime of a peer's state directory. A directory that was lost and created again has a new one.
    Incarnation
}

/// What a peer stores about itself. It is synced to disk before the peer's Raft id enters the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The cluster that the peer belongs to.
    pub cluster: ClusterId,
    /// Id of the peer in the transport.
    pub peer: PeerId,
    /// The current incarnation of its state directory.
    pub incarnation: Incarnation,
    /// Its Raft id. `None` while it is attached.
    pub raft: Option<RaftId>,
    /// Its host name: see [`check_host_name`].
    pub host: String,
}

/// Why a host name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostNameError {
    #[error("a host name needs at least one letter or digit")]
    Empty,
    /// The name is longer than the domain name system allows.
    #[error("the host name is too long: {0} bytes, at most {HOST_NAME_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// The name has a character that is not allowed at its position.
    #[error("invalid character {0:?} in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first")]
    InvalidCharacter(char),
}

/// Checks that this is a valid host name: `[a-z0-9][a-z0-9.-]{0,252}`. Callers convert user input to lower case first.
///
/// # Errors
/// Returns the first violation.
pub fn check_host_name(name: &str) -> Result<(), HostNameError> {
    let plain = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit();
    match name.chars().next() {
        None => return Err(HostNameError::Empty),
        Some(first) if !plain(&first) => return Err(HostNameError::InvalidCharacter(first)),
        Some(_) => {}
    }
    if name.len() > HOST_NAME_BYTES_MAX {
        return Err(HostNameError::TooLong(name.len()));
    }
    match name.chars().find(|c| !plain(c) && !matches!(c, '.' | '-')) {
        Some(wrong) => Err(HostNameError::InvalidCharacter(wrong)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use crate::mutant::Mutant;

    use std::fmt::Write as _;

    use expect_test::expect;

    use super::*;
    use crate::identity::RaftId;
    use crate::identity::life::{LogCondition, ResumeDecision};
    use crate::mutant;

    fn identity(raft: Option<RaftId>) -> PeerIdentity {
        PeerIdentity {
            cluster: ClusterId(1),
            peer: PeerId(2),
            incarnation: Incarnation(3),
            raft,
            host: "web1.example".to_owned(),
        }
    }

    fn table() -> String {
        let files = [
            ("no file", IdentityFile::Missing),
            ("damaged file", IdentityFile::Damaged("it is short".to_owned())),
            ("file without id", IdentityFile::Valid(identity(None))),
            ("file with id 7", IdentityFile::Valid(identity(Some(7)))),
        ];
        let logs = [
            ("no log", LogCondition::Missing),
            ("damaged log", LogCondition::Damaged),
            ("log of this incarnation", LogCondition::Valid(Incarnation(3))),
            ("log of another incarnation", LogCondition::Valid(Incarnation(4))),
        ];
        let mut out = String::new();
        for (file, stored) in &files {
            for (name, log) in logs {
                let life = match ResumeDecision::decide(stored, log) {
                    ResumeDecision::New => "fresh".to_owned(),
                    ResumeDecision::Resume(who) => format!("resume as {}", who.raft.unwrap()),
                    ResumeDecision::Rejoin { old: Some(old), why } => format!("rejoin, remove {old}: {why}"),
                    ResumeDecision::Rejoin { old: None, why } => format!("rejoin: {why}"),
                };
                writeln!(out, "{file}, {name}: {life}").unwrap();
            }
        }
        out
    }

    #[test]
    fn a_membership_continues_only_with_its_file_and_its_log() {
        expect![[r#"
            no file, no log: fresh
            no file, damaged log: rejoin: there is a log, but peer.toml is missing
            no file, log of this incarnation: rejoin: there is a log, but peer.toml is missing
            no file, log of another incarnation: rejoin: there is a log, but peer.toml is missing
            damaged file, no log: rejoin: peer.toml is damaged
            damaged file, damaged log: rejoin: peer.toml is damaged
            damaged file, log of this incarnation: rejoin: peer.toml is damaged
            damaged file, log of another incarnation: rejoin: peer.toml is damaged
            file without id, no log: rejoin: the cluster has not admitted it yet
            file without id, damaged log: rejoin: the cluster has not admitted it yet
            file without id, log of this incarnation: rejoin: the cluster has not admitted it yet
            file without id, log of another incarnation: rejoin: the cluster has not admitted it yet
            file with id 7, no log: rejoin, remove 7: the log is missing
            file with id 7, damaged log: rejoin, remove 7: the log is damaged
            file with id 7, log of this incarnation: resume as 7
            file with id 7, log of another incarnation: rejoin, remove 7: the log belongs to another incarnation
        "#]]
        .assert_eq(&table());
    }

    #[cfg(feature = "testing")]
    #[test]
    fn the_mutant_resumes_an_old_id_without_its_log() {
        let wiped = || ResumeDecision::decide(&IdentityFile::Valid(identity(Some(7))), LogCondition::Missing);
        assert_matches!(wiped(), ResumeDecision::Rejoin { old: Some(7), .. });
        let _wrong = mutant::activate(Some(Mutant::IncarnationNotChecked));
        assert_eq!(wiped(), ResumeDecision::Resume(identity(Some(7))));
    }

    #[test]
    fn an_id_is_parsed_only_as_it_is_printed() {
        let id = PeerId(0xab << 100);
        assert_eq!(PeerId::from_hex(&id.to_string()), Some(id));
        for wrong in
            ["", "ab", &format!("{:032X}", id.0), &format!("+{:031x}", id.0), &format!("0{id}"), &"g".repeat(32)]
        {
            assert_eq!(PeerId::from_hex(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn host_names() {
        for good in ["a", "0", "web1", "web-1.example.org", "a-", "a.", &"a".repeat(253)] {
            assert_eq!(check_host_name(good), Ok(()), "{good}");
        }
        let mut out = String::new();
        for bad in ["", "-a", ".a", "Web", "a_b", "a b", "ä", "aä", "a\0", "a/b", "..", &"a".repeat(254)] {
            writeln!(out, "{:?}: {}", bad.get(..9).unwrap_or(bad), check_host_name(bad).unwrap_err()).unwrap();
        }
        expect![[r#"
            "": a host name needs at least one letter or digit
            "-a": invalid character '-' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            ".a": invalid character '.' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "Web": invalid character 'W' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "a_b": invalid character '_' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "a b": invalid character ' ' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "ä": invalid character 'ä' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "aä": invalid character 'ä' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "a\0": invalid character '\0' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "a/b": invalid character '/' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "..": invalid character '.' in a host name: use only a-z, 0-9, '.' and '-', with a letter or digit first
            "aaaaaaaaa": the host name is too long: 254 bytes, at most 253 are allowed
        "#]]
        .assert_eq(&out);
    }
}
