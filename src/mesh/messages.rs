//! Messages between hosts outside the Raft protocol: joining, bootstrap, and requests between members.
//!
//! The format is JSON, `{"v":1,"FAMILY":{..}}`, with a size limit. A newer version may add fields, which an older one
//! ignores, and kinds of messages, which an older one rejects with a message. The sender may be anyone.

pub mod bootstrap;
pub mod ca;
pub mod changes;
pub mod join;
pub mod leader;
pub mod links;
pub mod member_request;
pub mod peer_query;

use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use mgmt_base::hex::{HexBlob, HexBytes, HexId};

/// Size limit of a message, unless its family has another one.
pub const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The longest text that is shown to another host, or from one.
const SHOWN_CHARS_MAX: usize = 300;

/// The version of a message. Another version cannot be decoded. It only changes if older programs must not ignore the
/// new fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version<const N: u32>;

impl<const N: u32> Serialize for Version<N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(N)
    }
}

impl<'de, const N: u32> Deserialize<'de> for Version<N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match u32::deserialize(deserializer)? {
            version if version == N => Ok(Self),
            version => Err(D::Error::custom(format_args!("its version is {version}, not {N}"))),
        }
    }
}

/// Why a message cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// Longer than the limit.
    #[error("a message of {0} bytes; the limit is {1}")]
    TooLong(usize, usize),
    /// Invalid JSON, or a version or kind that this program does not support.
    #[error("a message that this version of mgmt does not support: {0}")]
    Unsupported(String),
}

/// Encodes a message. `T` is a struct with a field `v` of type [`Version`] and one that is named after its family.
///
/// # Errors
/// [`MessageError::TooLong`].
pub fn write_message<T: Serialize>(message: &T) -> Result<Bytes, MessageError> {
    write_message_within(message, MESSAGE_BYTES_MAX)
}

/// Like [`write_message`], with another size limit.
///
/// # Errors
/// [`MessageError::TooLong`].
pub fn write_message_within<T: Serialize>(message: &T, bytes_max: usize) -> Result<Bytes, MessageError> {
    let text = serde_json::to_vec(message).map_err(|error| MessageError::Unsupported(error.to_string()))?;
    if text.len() > bytes_max { Err(MessageError::TooLong(text.len(), bytes_max)) } else { Ok(text.into()) }
}

/// Decodes a message.
///
/// # Errors
/// [`MessageError`], with a shortened copy of the invalid part.
pub fn read_message<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, MessageError> {
    read_message_within(bytes, MESSAGE_BYTES_MAX)
}

/// Like [`read_message`], with another size limit.
///
/// # Errors
/// [`MessageError`].
pub fn read_message_within<T: DeserializeOwned>(bytes: &[u8], bytes_max: usize) -> Result<T, MessageError> {
    if bytes.len() > bytes_max {
        return Err(MessageError::TooLong(bytes.len(), bytes_max));
    }
    serde_json::from_slice(bytes).map_err(|error| MessageError::Unsupported(printable(&error.to_string())))
}

/// Makes text from other hosts safe to show: limits the length and replaces control characters.
#[must_use]
pub fn printable(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// Like [`printable`], for a problem in one line. If its last sentence is a command to type, the cut comes before that.
pub fn abridged(text: &str) -> String {
    const REMEDY_CHARS_MAX: usize = 200;
    let text = text.replace('\n', " ");
    let is_remedy = |last: &str| last.contains("mgmt ") && last.chars().count() <= REMEDY_CHARS_MAX;
    match text.rsplit_once(". ") {
        Some((problem, remedy)) if text.chars().count() > SHOWN_CHARS_MAX && is_remedy(remedy) => {
            let problem: String = problem.chars().take(SHOWN_CHARS_MAX - remedy.chars().count() - 2).collect();
            printable(&format!("{problem}… {remedy}"))
        }
        _ => printable(&text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_problem_keeps_its_remedy() {
        let remedy = "To accept the current state: mgmt resume 'exec[a]' --accept";
        let short = abridged(&format!("failed ({}). {remedy}", "é\n".repeat(500)));
        assert!(short.starts_with("failed (é é") && short.ends_with(&format!("… {remedy}")), "{short}");
        assert_eq!(short.chars().count(), SHOWN_CHARS_MAX);
        assert_eq!(abridged(&format!("failed. {remedy}")), format!("failed. {remedy}"));
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Sent {
        v: Version<1>,
        ask: Ask,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Ask {
        Who,
        Name { text: String },
    }

    #[test]
    fn unknown_fields_are_ignored_and_unknown_kinds_are_rejected() {
        let message = Sent { v: Version, ask: Ask::Name { text: "a".to_owned() } };
        let bytes = write_message(&message).unwrap();
        assert_eq!(&bytes[..], br#"{"v":1,"ask":{"name":{"text":"a"}}}"#);
        assert_eq!(read_message::<Sent>(&bytes), Ok(message));
        let with_new_fields = br#"{"v":1,"more":[1],"ask":{"name":{"text":"a","more":{}}}}"#;
        assert!(read_message::<Sent>(with_new_fields).is_ok());
        let mut errors = Vec::new();
        let long = vec![b' '; MESSAGE_BYTES_MAX + 1];
        for bytes in [
            &br#"{"v":2,"ask":"who"}"#[..],
            br#"{"v":1,"ask":"why"}"#,
            br#"{"v":1}"#,
            b"{\"v\":1,\"ask\":\"\\u001b[2J\"}",
            b"\xff",
            b"",
            &long,
        ] {
            errors.push(read_message::<Sent>(bytes).unwrap_err().to_string());
        }
        expect_test::expect![[r#"
            a message that this version of mgmt does not support: its version is 2, not 1 at line 1 column 6
            a message that this version of mgmt does not support: unknown variant `why`, expected `who` or `name` at line 1 column 18
            a message that this version of mgmt does not support: missing field `ask` at line 1 column 7
            a message that this version of mgmt does not support: unknown variant `�[2J`, expected `who` or `name` at line 1 column 24
            a message that this version of mgmt does not support: expected value at line 1 column 1
            a message that this version of mgmt does not support: EOF while parsing a value at line 1 column 0
            a message of 65537 bytes; the limit is 65536"#]].assert_eq(&errors.join("\n"));
    }
}
