//! Blanks the texts of secrets in what a process shows: the output of tools, faults and diffs.
//!
//! A tool may quote a secret that another resource has put into a file, so the texts are known to the whole process.
//! They stay known after a new graph, because the old secret may still be in that file. Only hashes are kept.

use std::borrow::Cow;
use std::hash::BuildHasher;
use std::sync::{LazyLock, PoisonError, RwLock};

use foldhash::HashSet;
use foldhash::fast::RandomState;

/// The text that replaces a secret.
pub const BLANK: &str = "(secret)";
/// A shorter text would blank parts of most messages, and hide nothing.
const BYTES_MIN: usize = 4;
/// Any part of a secret of this length is blanked, so a line that a tool has cut or escaped is found too.
const PART_BYTES: usize = 10;
/// About 20 MiB of memory.
const PARTS_MAX: usize = 1 << 20;

#[derive(Default)]
struct SecretTexts {
    hasher: RandomState,
    parts: HashSet<u64>,
    /// A bit for each length that a part has.
    lengths: u16,
}

static SECRETS: LazyLock<RwLock<SecretTexts>> = LazyLock::new(RwLock::default);

impl SecretTexts {
    fn add(&mut self, text: &str) {
        for line in text.lines().map(|line| line.trim().to_ascii_lowercase()).filter(|line| line.len() >= BYTES_MIN) {
            let length = line.len().min(PART_BYTES);
            self.lengths |= 1 << length;
            let room = PARTS_MAX.saturating_sub(self.parts.len());
            self.parts.extend(line.as_bytes().windows(length).take(room).map(|part| self.hasher.hash_one(part)));
        }
    }

    fn blank<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if self.parts.is_empty() {
            return text.into();
        } else if self.parts.len() >= PARTS_MAX {
            return "(hidden: too many secrets to redact)".into();
        }
        let (lower, mut is_secret) = (text.to_ascii_lowercase(), vec![false; text.len()]);
        for length in (BYTES_MIN..=PART_BYTES).filter(|length| self.lengths & (1 << length) != 0) {
            for (start, part) in lower.as_bytes().windows(length).enumerate() {
                if self.parts.contains(&self.hasher.hash_one(part)) {
                    is_secret[start..start + length].fill(true);
                }
            }
        }
        let (mut result, mut was_secret) = (String::new(), false);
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

/// Makes a text known as a secret.
pub fn add_secret(text: &str) {
    SECRETS.write().unwrap_or_else(PoisonError::into_inner).add(text);
}

/// The text without the known secrets, in any letter case.
pub fn blank_secrets(text: &str) -> Cow<'_, str> {
    SECRETS.read().unwrap_or_else(PoisonError::into_inner).blank(text)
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
}
