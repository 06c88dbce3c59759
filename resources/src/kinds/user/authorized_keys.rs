//! The keys with which a user may log in over SSH. Pure; `ssh_directory` reads and writes the file.

use mgmt_host::system::lines::TextLines;

use crate::kinds::user::public_key::is_readable;

/// The types of keys that sshd knows, or the beginnings of their names.
const KEY_TYPES: [&str; 5] = ["ssh-ed25519", "ssh-rsa", "ssh-dss", "ecdsa-sha2-", "sk-"];
/// Every key begins with the length of its type, which reads like this in base64.
const KEY_START: &str = "AAAA";

/// The wanted keys of a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AuthorizedKeys {
    pub(super) lines: Vec<String>,
    /// Whether all other keys are removed.
    pub(super) exact: bool,
}

/// Reads keys, one or more in each text, as in an `authorized_keys` file.
///
/// # Errors
/// A line is no public key.
pub(super) fn parse_keys(texts: &[String], exact: bool) -> Result<AuthorizedKeys, String> {
    let lines = texts.iter().flat_map(|text| text.lines()).map(str::trim);
    let mut keys: Vec<String> = Vec::new();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.contains("PRIVATE KEY") {
            return Err("contains a private key. Give the public one, from the file that ends with .pub".to_owned());
        }
        if key_of(line.as_bytes()).is_none() || line.contains(char::is_control) {
            let start: String = line.chars().take(20).collect();
            return Err(format!("'{}…' is not a public key such as 'ssh-ed25519 AAAA… name'", start.escape_debug()));
        }
        // sshd tries each line of a key. Of lines that differ only in their comment, the last one counts.
        keys.retain(|other| without_comment(other) != without_comment(line));
        keys.push(line.to_owned());
    }
    Ok(AuthorizedKeys { lines: keys, exact })
}

/// The key in a line, without the options before it and the comment after it.
fn key_of(line: &[u8]) -> Option<Vec<u8>> {
    let words: Vec<&[u8]> = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
    if words.first()?.starts_with(b"#") {
        return None;
    }
    let is_key = |pair: &&[&[u8]]| {
        KEY_TYPES.iter().any(|name| pair[0].starts_with(name.as_bytes())) && pair[1].starts_with(KEY_START.as_bytes())
    };
    words.windows(2).find(is_key).map(|pair| pair[1].to_vec())
}

/// The options and the key of a line.
fn without_comment(line: &str) -> Vec<&str> {
    let (key, mut words) = (key_of(line.as_bytes()), line.split_ascii_whitespace().collect::<Vec<_>>());
    words.truncate(words.iter().position(|word| Some(word.as_bytes()) == key.as_deref()).map_or(0, |at| at + 1));
    words
}

/// The value of an option, such as `from`, before the key in a line.
pub(crate) fn key_option(line: &str, name: &str) -> Option<String> {
    let options = format!(",{}", without_comment(line).join(" ").to_ascii_lowercase());
    Some(options.split_once(&format!(",{name}=\""))?.1.split('"').next()?.to_owned())
}

impl AuthorizedKeys {
    /// Leaves out the keys that sshd cannot read, and describes the first one. No key is removed then, because it may
    /// be the one that a damaged key should replace.
    pub(super) fn remove_damaged(&mut self) -> Option<String> {
        let number = self.lines.iter().position(|line| !is_readable(line))? + 1;
        let damaged: Vec<_> =
            self.lines.iter().filter(|line| !is_readable(line)).map(|line| key_of(line.as_bytes())).collect();
        self.lines.retain(|line| !damaged.contains(&key_of(line.as_bytes())));
        self.exact = false;
        Some(format!(
            "key {number} is damaged, so it is not set and no key is removed. Copy it again as one line, and test it \
             with `ssh-keygen -lf FILE`"
        ))
    }

    /// Whether a wanted line has the same key and options.
    pub(super) fn has_line_like(&self, line: &str) -> bool {
        self.lines.iter().any(|wanted| without_comment(wanted) == without_comment(line))
    }

    /// The new text of the file and what changes, or `None` if it is as wanted.
    pub(super) fn new_text(&self, before: &[u8]) -> Option<(Vec<u8>, String)> {
        let mut lines = TextLines::parse(before);
        let is_wanted = |line: &[u8]| self.lines.iter().any(|wanted| wanted.as_bytes() == line);
        let mut set = 0;
        for wanted in &self.lines {
            if lines.find(|line| line == wanted.as_bytes()).is_some() {
                continue;
            }
            let key = key_of(wanted.as_bytes());
            match lines.find(|line| key_of(line) == key && !is_wanted(line)) {
                Some(number) => drop(lines.replace(number, wanted)),
                None => lines.insert(lines.count(), &[wanted]),
            }
            set += 1;
        }
        // Another line with a wanted key would let it in without the wanted restrictions.
        let keys: Vec<_> = self.lines.iter().filter_map(|wanted| key_of(wanted.as_bytes())).collect();
        let is_managed = |key: Vec<u8>| self.exact || keys.contains(&key);
        let others = lines.positions(|line| key_of(line).is_some_and(is_managed) && !is_wanted(line));
        let removed = others.len();
        lines.remove_at(&others);
        let change = match (set, removed) {
            (0, 0) => return None,
            (set, 0) => format!("{set} to set"),
            (0, removed) => format!("{removed} to remove"),
            (set, removed) => format!("{set} to set, {removed} to remove"),
        };
        Some((lines.into_bytes(), change))
    }
}

/// The fingerprint of the key in a line, as `ssh-keygen -l` prints it, and its comment.
pub fn fingerprint_and_comment(line: &[u8]) -> Option<(String, String)> {
    use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine as _};
    let key = key_of(line)?;
    let comment = String::from_utf8_lossy(line).split_once(&*String::from_utf8_lossy(&key))?.1.trim().to_owned();
    let hash = ring::digest::digest(&ring::digest::SHA256, &BASE64_STANDARD.decode(&key).unwrap_or(key));
    Some((format!("SHA256:{}", BASE64_STANDARD_NO_PAD.encode(hash)), comment))
}

/// The fingerprint of the key in a line of an `authorized_keys` file.
pub fn key_fingerprint(line: &str) -> Option<String> {
    fingerprint_and_comment(line.as_bytes()).map(|(fingerprint, _)| fingerprint)
}

/// A change of the file with the keys.
pub(super) trait KeysEdit {
    /// The new text; `None` if the file is as wanted.
    fn edit(&self, before: &[u8]) -> Option<Vec<u8>>;
}

impl KeysEdit for AuthorizedKeys {
    fn edit(&self, before: &[u8]) -> Option<Vec<u8>> {
        self.new_text(before).map(|(text, _)| text)
    }
}

/// Takes out each line with the key that has this fingerprint.
pub(super) struct KeyRemoval(pub(super) String);

impl KeysEdit for KeyRemoval {
    fn edit(&self, before: &[u8]) -> Option<Vec<u8>> {
        let mut lines = TextLines::parse(before);
        lines
            .remove(|_, line| fingerprint_and_comment(line).is_some_and(|(key, _)| key == self.0))
            .then(|| lines.into_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(texts: &[&str], exact: bool) -> Result<AuthorizedKeys, String> {
        parse_keys(&texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>(), exact)
    }

    const ALICE: &str = "ssh-ed25519 AAAAC3alice alice@desk";
    const BOB: &str = "ssh-rsa AAAAB3bob bob";

    #[test]
    fn only_public_keys_are_accepted() {
        let both = keys(&[&format!("# team\r\n{ALICE}\r\n\n  {BOB}\n")], false).unwrap();
        assert_eq!(both.lines, [ALICE, BOB]);
        assert_eq!(keys(&[ALICE, "ssh-ed25519 AAAAC3alice other"], false).unwrap().lines.len(), 1);
        assert!(keys(&["from=\"10.0.0.0/8\",command=\"a b\" sk-ssh-ed25519@openssh.com AAAAG x"], false).is_ok());
        for bad in ["~/.ssh/id_ed25519.pub", "ssh-ed25519", "AAAAC3alice", "-----BEGIN OPENSSH PRIVATE KEY-----"] {
            assert!(keys(&[bad], false).unwrap_err().contains("public"), "{bad}");
        }
    }

    #[test]
    fn other_keys_stay_unless_the_set_is_exact() {
        let edited = |keys: &AuthorizedKeys, before: &str| {
            let (after, change) = keys.new_text(before.as_bytes())?;
            assert_eq!(keys.new_text(&after), None, "a second time changes nothing");
            Some((String::from_utf8(after).unwrap(), change))
        };
        let result = |text: &str, change: &str| Some((text.to_owned(), change.to_owned()));
        let alice = keys(&[ALICE], false).unwrap();
        assert_eq!(edited(&alice, ""), result(&format!("{ALICE}\n"), "1 to set"));
        assert_eq!(edited(&alice, &format!("# x\n{BOB}")), result(&format!("# x\n{BOB}\n{ALICE}\n"), "1 to set"));
        assert_eq!(edited(&alice, &format!("{ALICE}\r\n")), None);
        let old = format!("no-pty ssh-ed25519 AAAAC3alice old\n{BOB}\n");
        assert_eq!(edited(&alice, &old), result(&format!("{ALICE}\n{BOB}\n"), "1 to set"));
        let exact = keys(&[ALICE], true).unwrap();
        assert_eq!(
            edited(&exact, &format!("# x\n{BOB}\n{ALICE}\n")),
            result(&format!("# x\n{ALICE}\n"), "1 to remove")
        );
        assert_eq!(edited(&keys(&[], true).unwrap(), &format!("{BOB}\n")), result("", "1 to remove"));
    }

    #[test]
    fn a_wanted_key_has_exactly_the_wanted_lines() {
        let wanted = ["from=\"a\" ssh-rsa AAAAk old", "from=\"a\" ssh-rsa AAAAk", "from=\"b\" ssh-rsa AAAAk"];
        let keys = parse_keys(&wanted.map(str::to_owned), false).unwrap();
        let (text, _) =
            keys.new_text(b"ssh-rsa AAAAk 1\nssh-rsa AAAAother\nssh-rsa AAAAk 2\nssh-rsa AAAAk 3\n").unwrap();
        assert_eq!(String::from_utf8_lossy(&text), format!("{}\nssh-rsa AAAAother\n{}\n", wanted[1], wanted[2]));
        assert_eq!(keys.new_text(&text), None);
    }
}
