//! Keys, and the spaces of the store that they belong to.
//!
//! - `k/…`: keys for general use.
//! - `m/NAMESPACE/HOST`: maps with one entry per host.
//! - `x/HOST`: the manifest of a host's exports. `x/HOST/KIND/NAME`: one of these exports.
//! - `l/NAME`: a lock or a semaphore.
//! - `d/SITE/…`: the deploys of a site. `d/labels/HOST`: the labels from a host's token, which `d/tokens/ID` had.
//! - `_/…`: the mesh itself: `_/peers/HOST`, `_/tokens/ID`, `_/allow/PATTERN/PREFIX`, `_/ideal`, `_/feature`.
//!
//! Only `k/`, `m/` and `d/` contain values that clients write. The other spaces are written by commands for their purpose, in
//! the formats of [`record`](crate::model::record).

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt::{self, Write as _};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::model::host::HostName;
use crate::model::limits::{KEY_BYTES_MAX, NAME_BYTES_MAX, TOKEN_ID_BYTES_MAX};

/// A key that is valid for its space. Ordered by its bytes.
#[derive(Clone)]
pub struct Key(KeyForm);

#[derive(Clone)]
enum KeyForm {
    /// UTF-8 without control characters.
    Text(Arc<str>),
    /// Any other bytes in `k/`, with the text that stands for them.
    Binary(Arc<(Box<[u8]>, Box<str>)>),
}

/// The part of the store that a key belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// `x/`: exports of hosts.
    Exports,
    /// `k/`: keys for general use.
    Keys,
    /// `m/`: maps with one entry per host.
    Maps,
    /// `l/`: locks and semaphores.
    Locks,
    /// `_/`: the mesh itself.
    Mesh,
    /// `d/`: deploys, and the labels of hosts.
    Deploys,
}

/// Why a text is not a valid key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// It is longer than [`KEY_BYTES_MAX`].
    #[error("a key of {0} bytes is too long, {KEY_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// It belongs to none of the spaces.
    #[error("a key must begin with k/, m/, x/, l/, d/ or _/")]
    UnknownSpace,
    /// It does not have the form that its space requires.
    #[error("invalid key for the namespace {0:?}")]
    InvalidForm(Space),
    /// It contains a control character, which could mislead a reader or control a terminal.
    #[error("a key must not contain control characters")]
    ControlCharacter,
}

impl Space {
    /// The prefix of all keys in this space.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Exports => "x/",
            Self::Keys => "k/",
            Self::Maps => "m/",
            Self::Locks => "l/",
            Self::Mesh => "_/",
            Self::Deploys => "d/",
        }
    }

    /// The space of a key, or of a prefix whose keys all belong to one space.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        [Self::Exports, Self::Keys, Self::Maps, Self::Locks, Self::Mesh, Self::Deploys]
            .into_iter()
            .find(|space| text.starts_with(space.prefix()))
    }
}

impl Key {
    /// Prefix of the keys of the registry.
    pub const PEERS: &str = "_/peers/";
    /// Prefix of the keys of absences.
    pub const ABSENCES: &str = "_/absent/";
    /// Prefix of the keys of tokens.
    pub const TOKENS: &str = "_/tokens/";
    /// Prefix of the keys of rules.
    pub const RULES: &str = "_/allow/";

    /// Parses a key.
    ///
    /// # Errors
    /// If the text is not a valid key.
    pub fn parse(text: &str) -> Result<Self, InvalidKey> {
        if text.len() > KEY_BYTES_MAX {
            return Err(InvalidKey::TooLong(text.len()));
        }
        if text.chars().any(char::is_control) {
            return Err(InvalidKey::ControlCharacter);
        }
        let space = Space::of(text).ok_or(InvalidKey::UnknownSpace)?;
        let rest = &text[space.prefix().len()..];
        let is_valid = match space {
            Space::Keys | Space::Locks => !rest.is_empty(),
            Space::Maps => rest.split_once('/').is_some_and(|(name, host)| is_name(name) && is_host(host)),
            Space::Exports => match rest.split_once('/') {
                None => is_host(rest),
                Some((host, export)) => {
                    let parts = export.split_once('/');
                    is_host(host) && parts.is_some_and(|(kind, name)| is_name(kind) && !name.is_empty())
                }
            },
            Space::Mesh => is_mesh(rest),
            Space::Deploys => rest.split_once('/').is_some_and(|(site, rest)| is_name(site) && !rest.is_empty()),
        };
        if is_valid { Ok(Self::of_text(text)) } else { Err(InvalidKey::InvalidForm(space)) }
    }

    fn of_text(text: impl Into<Arc<str>>) -> Self {
        Self(KeyForm::Text(text.into()))
    }

    /// Parses a key that may be binary, as those of `k/` can.
    ///
    /// # Errors
    /// If the bytes are not a valid key.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, InvalidKey> {
        match str::from_utf8(bytes).map(Self::parse) {
            _ if bytes.len() > KEY_BYTES_MAX => Err(InvalidKey::TooLong(bytes.len())),
            Ok(Err(InvalidKey::ControlCharacter)) | Err(_) if bytes.starts_with(Space::Keys.prefix().as_bytes()) => {
                Ok(Self(KeyForm::Binary(Arc::new((bytes.into(), escape(bytes).into())))))
            }
            Ok(parsed) => parsed,
            Err(_) => Err(InvalidKey::ControlCharacter),
        }
    }

    /// The binary key that is shown as this text, if there can be one.
    #[must_use]
    pub fn binary_shown_as(text: &str) -> Option<Self> {
        let mut pieces = text.split("\\x");
        let mut bytes = Vec::from(pieces.next()?);
        for piece in pieces {
            let (digits, rest) = piece.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend(rest.bytes());
        }
        Self::from_bytes(&bytes).ok().filter(|key| key.is_binary() && key.as_str() == text)
    }

    /// Whether it is no text, or has control characters.
    #[must_use]
    pub fn is_binary(&self) -> bool {
        matches!(self.0, KeyForm::Binary(_))
    }

    /// The key as text, which is safe to print. A binary key has `\xNN` for each backslash and each byte that is not
    /// printable. Another key may have that very text, so compare [`Key::as_bytes`].
    #[must_use]
    pub fn as_str(&self) -> &str {
        match &self.0 {
            KeyForm::Text(text) => text,
            KeyForm::Binary(forms) => &forms.1,
        }
    }

    /// The key as it is stored and ordered.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            KeyForm::Text(text) => text.as_bytes(),
            KeyForm::Binary(forms) => &forms.0,
        }
    }

    /// Whether its bytes begin with this text.
    #[must_use]
    pub fn starts_with(&self, prefix: &str) -> bool {
        self.as_bytes().starts_with(prefix.as_bytes())
    }

    /// The bytes of the name of a key of `k/`.
    #[must_use]
    pub fn name_bytes(&self) -> Option<&[u8]> {
        self.as_bytes().strip_prefix(Space::Keys.prefix().as_bytes())
    }

    /// The start of its name up to the first `/` after the first byte, such as `/service/`. Else it is empty.
    #[must_use]
    pub fn first_directory(&self) -> &str {
        let name = self.name_bytes().unwrap_or_default();
        let end = name.iter().skip(1).position(|byte| *byte == b'/').map_or(0, |at| at + 2);
        str::from_utf8(&name[..end]).unwrap_or_default()
    }

    /// The space that the key belongs to.
    #[must_use]
    pub fn space(&self) -> Space {
        Space::of(self.as_str()).expect("a valid key belongs to a space")
    }

    /// The name of a key of `k/`, as users write and see it.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.as_str().strip_prefix(Space::Keys.prefix())
    }

    /// The host that owns this map entry or export.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        match self.space() {
            Space::Maps => self.as_str().rsplit('/').next(),
            Space::Exports => self.as_str().split('/').nth(1),
            Space::Keys | Space::Locks | Space::Mesh | Space::Deploys => None,
        }
    }

    /// Kind and name, if this is an export.
    #[must_use]
    pub fn export(&self) -> Option<(&str, &str)> {
        let (_, export) = self.as_str().strip_prefix("x/")?.split_once('/')?;
        export.split_once('/')
    }

    /// For a key of the mesh itself: its category, such as `peers`, and the rest.
    pub(crate) fn mesh_parts(&self) -> (&str, &str) {
        let rest = self.as_str().strip_prefix(Space::Mesh.prefix()).unwrap_or_default();
        rest.split_once('/').unwrap_or((rest, ""))
    }

    pub(crate) fn absence(host: &HostName) -> Self {
        Self::of_text(format!("{}{host}", Self::ABSENCES))
    }

    /// The key of the manifest of a host's exports.
    #[must_use]
    pub fn manifest_of(host: &HostName) -> Self {
        Self::of_text(format!("x/{host}"))
    }

    /// Prefix of the map entries by which admins state that no exports are missing.
    pub const EXPORTS_COMPLETE: &'static str = "m/mgmt-exports-complete/";

    /// The key by which this admin states that no exports are missing.
    #[must_use]
    pub fn exports_complete(host: &HostName) -> Self {
        Self::of_text(format!("{}{host}", Self::EXPORTS_COMPLETE))
    }

    /// The key that lists, one in each line, the maps whose entries go when this host leaves the registry.
    #[must_use]
    pub fn announcements_of(host: &HostName) -> Self {
        Self::of_text(format!("m/mgmt-announced/{host}"))
    }

    /// The entry by which a host confirms that its restored exports are current.
    #[must_use]
    pub fn republished_by(host: &HostName) -> Self {
        Self::of_text(format!("m/mgmt-republished/{host}"))
    }

    /// The name of the map, if this is an entry of a map that the program does not keep for itself.
    #[must_use]
    pub fn user_map(&self) -> Option<&str> {
        let (map, _) = self.as_str().strip_prefix(Space::Maps.prefix())?.split_once('/')?;
        let is_internal = ["mgmt-announced", "mgmt-exports-complete", "mgmt-republished"].contains(&map)
            || [Self::ONCE, Self::BREAK_REQUESTS, Self::REBOOT_TURNS]
                .iter()
                .any(|prefix| self.as_str().starts_with(prefix));
        (!is_internal).then_some(map)
    }

    const BREAK_REQUESTS: &'static str = "m/mgmt-break-";

    /// The key that asks a host to give up the locks of one of its leases.
    pub(crate) fn break_request(lease: u64, host: &HostName) -> Self {
        Self::of_text(format!("{}{}/{host}", Self::BREAK_REQUESTS, lease))
    }

    /// Prefix of the maps in which hosts record that a command has run for all of them.
    pub const ONCE: &'static str = "m/mgmt-once-";

    /// Prefix of the maps with the hosts that have their turn to reboot.
    pub const REBOOT_TURNS: &'static str = "m/mgmt-turn-";

    /// The key of one export of a host.
    ///
    /// # Errors
    /// If the key is too long, or the kind or name is empty or not allowed in a key.
    pub fn export_of(host: &HostName, kind: &str, name: &str) -> Result<Self, InvalidKey> {
        if kind.contains('/') {
            return Err(InvalidKey::InvalidForm(Space::Exports));
        }
        Self::parse(&format!("x/{host}/{kind}/{name}"))
    }

    /// The key of a lock.
    ///
    /// # Errors
    /// If the key is too long, or the name is empty or not allowed in a key.
    pub fn lock(name: &str) -> Result<Self, InvalidKey> {
        Self::parse(&format!("l/{name}"))
    }

    /// The key of a host in the registry.
    #[must_use]
    pub fn peer(host: &HostName) -> Self {
        Self::of_text(format!("_/peers/{host}"))
    }

    /// The key of a token.
    ///
    /// # Errors
    /// If the id is not a valid token id.
    pub fn token(id: &str) -> Result<Self, InvalidKey> {
        Self::parse(&format!("_/tokens/{id}"))
    }

    /// Prefix of the keys with the labels of tokens.
    pub const TOKEN_LABELS: &str = "d/tokens/";
    /// Prefix of the keys with the labels that hosts got from their tokens.
    pub const HOST_LABELS: &str = "d/labels/";

    /// The key of the labels that a host got from its token.
    #[must_use]
    pub fn labels_of(host: &HostName) -> Self {
        Self::of_text(format!("{}{host}", Self::HOST_LABELS))
    }

    /// The site, the kind and the host, if this is the report (`h`) or the permit (`go`) of a host in a deploy.
    pub(crate) fn deploy_host(&self) -> Option<(&str, &str, &str)> {
        let (site, rest) = self.as_str().strip_prefix(Space::Deploys.prefix())?.split_once('/')?;
        let (kind, host) = rest.split_once('/')?;
        matches!(kind, "h" | "go").then_some((site, kind, host))
    }

    /// The key of a rule that allows hosts to write under a prefix of `k/`.
    ///
    /// # Errors
    /// If the pattern is not a valid host pattern, or the key is too long.
    pub fn rule(pattern: &str, prefix: &str) -> Result<Self, InvalidKey> {
        if pattern.contains('/') {
            return Err(InvalidKey::InvalidForm(Space::Mesh));
        }
        Self::parse(&format!("_/allow/{pattern}/{prefix}"))
    }

    /// The key of the wanted number of masters.
    #[must_use]
    pub fn ideal_size() -> Self {
        Self::of_text("_/ideal")
    }

    #[must_use]
    pub fn feature_level() -> Self {
        Self::of_text(FEATURE_LEVEL)
    }

    /// Whether this is the key of the feature level.
    #[must_use]
    pub fn is_feature_level(&self) -> bool {
        self.as_bytes() == FEATURE_LEVEL.as_bytes()
    }
}

const FEATURE_LEVEL: &str = "_/feature";

fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let push_bytes = |text: &mut String, bytes: &[u8]| {
        bytes.iter().for_each(|byte| write!(text, "\\x{byte:02x}").expect("a string takes all text"));
    };
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_control() || character == '\\' {
                push_bytes(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(character);
            }
        }
        push_bytes(&mut text, chunk.invalid());
    }
    text
}

/// Whether a name is valid between two slashes of a key.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('/') && !name.chars().any(char::is_control)
}

/// Whether this is a host name in lower case. A host must not have two keys.
fn is_host(host: &str) -> bool {
    HostName::parse(host).is_ok_and(|parsed| parsed.as_str() == host)
}

fn is_token(id: &str) -> bool {
    (1..=TOKEN_ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

fn is_mesh(rest: &str) -> bool {
    match rest.split_once('/') {
        None => matches!(rest, "ideal" | "feature"),
        Some(("peers" | "absent", host)) => is_host(host),
        Some(("tokens", id)) => is_token(id),
        Some(("allow", rule)) => rule.split_once('/').is_some_and(|(pattern, prefix)| {
            let is_pattern_byte =
                |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"*.-".contains(&byte);
            is_name(pattern) && pattern.bytes().all(is_pattern_byte) && prefix.len() <= NAME_BYTES_MAX
        }),
        Some(_) => false,
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl std::str::FromStr for Key {
    type Err = InvalidKey;
    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        Self::parse(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_space_accepts_only_valid_keys() {
        for valid in [
            "k/a",
            "k/a/b//c ü",
            "m/ns/web1",
            "x/web1",
            "x/web1/file//etc/motd",
            "l/upgrade",
            "_/peers/web1",
            "_/tokens/abc123",
            "_/allow/web*/app/",
            "_/allow/*/",
            "_/ideal",
            "_/feature",
        ] {
            assert_eq!(Key::parse(valid).unwrap().as_str(), valid);
        }
        for invalid in [
            "",
            "k",
            "k/",
            "d/1",
            "a/b",
            "m/ns",
            "m/ns/",
            "m//web1",
            "m/ns/Web1",
            "m/ns/a/b",
            "x/",
            "x/WEB",
            "x/web1/",
            "x/web1/file",
            "x/web1/file/",
            "x/web1//a",
            "l/",
            "_/",
            "_/peers/",
            "_/peers/A",
            "_/tokens/A",
            "_/tokens/",
            "_/allow/web",
            "_/allow/WEB/",
            "_/allow//a",
            "_/else",
            "_/else/a",
            "k/a\0",
            "k/\u{1b}[2J",
            "k/\u{85}",
        ] {
            assert!(Key::parse(invalid).is_err(), "{invalid:?}");
        }
        assert!(Key::parse(&format!("k/{}", "a".repeat(KEY_BYTES_MAX - 2))).is_ok());
        assert_eq!(
            Key::parse(&format!("k/{}", "a".repeat(KEY_BYTES_MAX - 1))),
            Err(InvalidKey::TooLong(KEY_BYTES_MAX + 1))
        );
    }

    #[test]
    fn binary_keys_are_ordered_by_their_bytes_and_shown_as_plain_text() {
        let keys = [
            (&b"k/\0"[..], r"k/\x00"),
            (b"k/\x1b[2J\\", r"k/\x1b[2J\x5c"),
            (b"k/A", "k/A"),
            (br"k/\x00", r"k/\x00"),
            (b"k/\xc2\x85", r"k/\xc2\x85"),
            (b"k/\xc3", r"k/\xc3"),
            ("k/é".as_bytes(), "k/é"),
            (b"k/\xc3\xa9\xff", r"k/é\xff"),
        ]
        .map(|(bytes, shown)| {
            let key = Key::from_bytes(bytes).unwrap();
            assert_eq!((key.as_bytes(), key.to_string().as_str()), (bytes, shown));
            assert!(!key.is_binary() || Key::binary_shown_as(shown) == Some(key.clone()), "{key}");
            key
        });
        assert!(keys.is_sorted_by(|one, next| one < next));
        assert!([&b"l/\0"[..], b"m/\xff/a", b"\xff"].iter().all(|bytes| Key::from_bytes(bytes).is_err()));
        assert!(["k/a", r"k/\x41", r"k/\x0", r"k/\x+1"].iter().all(|text| Key::binary_shown_as(text).is_none()));
    }

    #[test]
    fn keys_are_built_from_parts_and_split_again() {
        let host = HostName::parse("web1").unwrap();
        let export = Key::export_of(&host, "file", "/etc/motd").unwrap();
        assert_eq!((export.as_str(), export.host()), ("x/web1/file//etc/motd", Some("web1")));
        assert_eq!(export.export(), Some(("file", "/etc/motd")));
        assert_eq!(Key::manifest_of(&host).export(), None);
        assert_eq!(Key::parse("m/ns/web1").unwrap().host(), Some("web1"));
        assert!(Key::export_of(&host, "a/b", "c").is_err(), "the rest of the kind would become part of the name");
        assert!(Key::rule("a/b", "c").is_err(), "the rest of the pattern would become part of the prefix");
    }
}
