//! Blanks the texts of secrets in what a process shows: the output of tools, faults and diffs.
//!
//! A tool may quote a secret that another resource has put into a file, so the texts are known to the whole process.
//! They stay known after a new graph, because the old secret may still be in that file. Only hashes are kept.
//!
//! Text from outside mgmt passes [`blank_secrets`] where it enters a message. The finished message passes
//! [`blank_in_message`], which spares mgmt's own words: a secret configuration file often contains the same words.

use std::borrow::Cow;
use std::hash::BuildHasher;
use std::sync::{LazyLock, PoisonError, RwLock};

use foldhash::HashMap;
use foldhash::fast::RandomState;

/// The text that replaces a secret.
pub const BLANK: &str = "(secret)";
/// A shorter text would blank parts of most messages, and hide nothing.
const BYTES_MIN: usize = 4;
/// Any part of a secret of this length is blanked, so a line that a tool has cut or escaped is found too.
const PART_BYTES: usize = 10;
/// About 35 MiB of memory.
const PARTS_MAX: usize = 1 << 20;
/// What mgmt's sentences consist of, besides letters and spaces.
const PUNCTUATION: &[u8] = b".,:;'\"`-_/()[]";

/// The sort of secret that a part belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SecretShape {
    /// Several lines, such as a configuration file or a private key.
    Document,
    /// One line, which may be the value of a parameter.
    Value,
    /// A line that is one long word, such as a password of letters only. No punctuation tells it from mgmt's words.
    Word,
}

#[derive(Default)]
struct SecretTexts {
    hasher: RandomState,
    parts: HashMap<u64, SecretShape>,
    /// A bit for each length that a part has.
    lengths: u16,
}

static SECRETS: LazyLock<RwLock<SecretTexts>> = LazyLock::new(RwLock::default);

impl SecretTexts {
    fn add(&mut self, text: &str) {
        let shape = if text.trim().contains('\n') { SecretShape::Document } else { SecretShape::Value };
        for line in text.lines().map(|line| line.trim().to_ascii_lowercase()).filter(|line| line.len() >= BYTES_MIN) {
            let is_word = line.len() >= PART_BYTES && line.bytes().all(|byte| byte.is_ascii_alphabetic());
            let shape = if is_word { SecretShape::Word } else { shape };
            let length = line.len().min(PART_BYTES);
            self.lengths |= 1 << length;
            let room = PARTS_MAX.saturating_sub(self.parts.len());
            for part in line.as_bytes().windows(length).take(room) {
                let known = self.parts.entry(self.hasher.hash_one(part)).or_insert(shape);
                *known = shape.max(*known);
            }
        }
    }

    /// For each byte of the text, whether it lies in a part of a secret that `counts` accepts.
    fn find(&self, text: &str, counts: impl Fn(&[u8], SecretShape) -> bool) -> Vec<bool> {
        let (lower, mut is_secret) = (text.to_ascii_lowercase(), vec![false; text.len()]);
        for length in (BYTES_MIN..=PART_BYTES).filter(|length| self.lengths & (1 << length) != 0) {
            for (start, part) in lower.as_bytes().windows(length).enumerate() {
                if self.parts.get(&self.hasher.hash_one(part)).is_some_and(|shape| counts(part, *shape)) {
                    is_secret[start..start + length].fill(true);
                }
            }
        }
        is_secret
    }

    fn blank<'t>(&self, text: &'t str) -> Cow<'t, str> {
        self.replace(text, || self.find(text, |_, _| true))
    }

    fn blank_in_message<'t>(&self, message: &'t str, is_sensitive: bool) -> Cow<'t, str> {
        self.replace(message, || {
            let least = if is_sensitive { SecretShape::Value } else { SecretShape::Word };
            let mut is_secret = self.find(message, |_, shape| shape >= least);
            let in_words = self.find(message, |part, _| !part.iter().any(u8::is_ascii_whitespace));
            let mut start = 0;
            for run in in_words.chunk_by(|one, other| one == other) {
                let range = start..start + run.len();
                start = range.end;
                if run[0] && !is_prose(&message.as_bytes()[range.clone()]) {
                    is_secret[range].fill(true);
                }
            }
            is_secret
        })
    }

    /// Replaces the bytes that `find` marks.
    fn replace<'t>(&self, text: &'t str, find: impl FnOnce() -> Vec<bool>) -> Cow<'t, str> {
        if self.parts.is_empty() {
            return text.into();
        } else if self.parts.len() >= PARTS_MAX {
            return "(hidden: too many secrets to redact)".into();
        }
        let (is_secret, mut result, mut was_secret) = (find(), String::new(), false);
        for (offset, c) in text.char_indices() {
            let is_secret = is_secret[offset..offset + c.len_utf8()].contains(&true);
            match (is_secret, std::mem::replace(&mut was_secret, is_secret)) {
                (false, _) => result.push(c),
                (true, false) => result += BLANK,
                (true, true) => {}
            }
        }
        result.into()
    }
}

fn is_prose(word: &[u8]) -> bool {
    word.iter().all(|byte| byte.is_ascii_alphabetic() || PUNCTUATION.contains(byte))
}

/// Makes a text known as a secret.
pub fn add_secret(text: &str) {
    SECRETS.write().unwrap_or_else(PoisonError::into_inner).add(text);
}

/// Text from outside mgmt, such as a tool's output, without the known secrets in any letter case.
pub fn blank_secrets(text: &str) -> Cow<'_, str> {
    SECRETS.read().unwrap_or_else(PoisonError::into_inner).blank(text)
}

/// A message that mgmt has worded, without the secrets that a sensitive resource may have as parameters. As a
/// safeguard, any other part of a secret is blanked if it has a digit or symbol, and so cannot be one of mgmt's words.
/// So is a secret, or a line of one, that is a single long word.
pub fn blank_in_message(message: &str, is_sensitive: bool) -> Cow<'_, str> {
    SECRETS.read().unwrap_or_else(PoisonError::into_inner).blank_in_message(message, is_sensitive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_blanked_whole_cut_and_in_other_case() {
        let mut secrets = SecretTexts::default();
        ["Tr0ub", "no", "correct horse battery\n  zwölf Boxkämpfer"].into_iter().for_each(|text| secrets.add(text));
        for (text, wanted) in [
            ("mysql -pTR0UB: no access", "mysql -p(secret): no access"),
            ("bad word 'correct horse b…'", "bad word '(secret)…'"),
            ("line 2: zwölf Boxkämpfer!", "line 2: (secret)!"),
            ("a correct Tr0u", "a correct Tr0u"),
        ] {
            assert_eq!(secrets.blank(text), wanted);
        }
    }

    #[test]
    fn messages_keep_their_own_words_and_lose_passwords() {
        let mut secrets = SecretTexts::default();
        secrets.add("# this does not exist without permission\ngroup\nkey = abcdefghijklmn7\n");
        secrets.add("user\n");
        secrets.add("sword fish");
        secrets.add("correcthorsebattery");
        secrets.add("anna\nstaplestaple\n");
        for (message, is_sensitive, wanted) in [
            ("group notes does not exist", true, "group notes does not exist"),
            ("user anna: permission denied", false, "user anna: permission denied"),
            ("'sword fish' does not exist", true, "'(secret)' does not exist"),
            ("cannot parse 'ABCDEFGHIJKLMN7'", false, "cannot parse '(secret)'"),
            ("owner is CorrectHorseBattery", false, "owner is (secret)"),
            ("cannot read /srv/staplestaple", true, "cannot read /srv/(secret)"),
        ] {
            assert_eq!(secrets.blank_in_message(message, is_sensitive), wanted);
        }
    }
}
