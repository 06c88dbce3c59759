//! Describes a change whose contents must not be shown: how many lines go, and which SSH keys come and go. Pure.

use std::collections::BTreeMap;

use mgmt_base::plural::counted;
use mgmt_engine::Vertex;
use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::ContentChange;
use mgmt_host::system::lines::without_common_lines;
use mgmt_resources::kinds::user::fingerprint_and_comment;
use mgmt_resources::remnants::is_removal;

/// Why a plan shows no diff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HiddenBecause {
    /// The lines around a pruned part may be the secrets of a resource that was removed too.
    Pruned,
    Sensitive,
    Private,
    /// The plan leaves the host, and the contents are not known to be public.
    Remote,
}

impl HiddenBecause {
    pub(super) fn of(vertex: &Vertex, change: &ContentChange) -> Option<Self> {
        if vertex.meta.sensitive || replaces_with_secret(change) {
            Some(Self::Sensitive)
        } else if is_removal(&vertex.resource) {
            Some(Self::Pruned)
        } else {
            change.hidden.then_some(Self::Private)
        }
    }

    const fn text(self) -> Option<&'static str> {
        match self {
            Self::Pruned => None,
            Self::Sensitive => Some("contents hidden: the resource is sensitive"),
            Self::Private => Some("contents hidden: the file is not world-readable"),
            Self::Remote => Some("contents not sent: they may be private"),
        }
    }
}

/// Whether a known secret is in the lines that take the place of others. Those may hold its predecessor, which
/// redaction does not know.
fn replaces_with_secret(change: &ContentChange) -> bool {
    let Some((before, after)) = change.before.as_deref().zip(change.after.as_deref()) else { return false };
    let has_secret = |text: &[u8]| str::from_utf8(text).is_ok_and(|text| blank_secrets(text) != text);
    if !has_secret(after) {
        return false;
    }
    let lines = ChangedLines::between(before, after);
    !lines.removed.is_empty() && lines.added.into_iter().any(has_secret)
}

/// The lines that a change removes and adds. Binary contents have none.
#[derive(Default)]
pub(super) struct ChangedLines<'t> {
    pub(super) removed: Vec<&'t [u8]>,
    pub(super) added: Vec<&'t [u8]>,
}

impl<'t> ChangedLines<'t> {
    pub(super) fn between(before: &'t [u8], after: &'t [u8]) -> Self {
        if before.contains(&0) || after.contains(&0) {
            return Self::default();
        }
        let (before, after) = without_common_lines(before, after);
        Self { removed: lines_missing_from(before, after), added: lines_missing_from(after, before) }
    }
}

/// The lines that take the place of the diff. `None` if the plan already says all that there is to say.
pub(super) fn summarize(change: &ContentChange, reason: HiddenBecause, lists_keys: bool) -> Option<String> {
    let ChangedLines { removed, added } = ChangedLines::between(
        change.before.as_deref().unwrap_or_default(),
        change.after.as_deref().unwrap_or_default(),
    );
    let keys = if lists_keys { key_lines(&removed, &added) } else { Vec::new() };
    if !keys.is_empty() && removed.iter().chain(&added).all(|line| fingerprint_and_comment(line).is_some()) {
        return Some(keys.join("\n"));
    }
    let lines = |lines: &[&[u8]]| counted(lines.len() as u64, "line");
    let counts = match (removed.len(), added.len()) {
        (0, _) if keys.is_empty() && matches!(reason, HiddenBecause::Pruned | HiddenBecause::Sensitive) => return None,
        (0, 0) => None,
        (0, _) => Some(format!("would add {}", lines(&added))),
        (_, 0) => Some(format!("would delete {}", lines(&removed))),
        (_, count) => Some(format!("would delete {} and add {count}", lines(&removed))),
    };
    let parts: Vec<_> = reason.text().map(str::to_owned).into_iter().chain(counts).collect();
    Some([vec![format!("({})", parts.join("; "))], keys].concat().join("\n"))
}

/// The lines of `text` that `other` lacks. A line that only moves is not lost.
fn lines_missing_from<'t>(text: &'t [u8], other: &[u8]) -> Vec<&'t [u8]> {
    let mut unmatched = BTreeMap::<_, usize>::new();
    lines_of(other).for_each(|line| *unmatched.entry(line).or_default() += 1);
    let mut missing = Vec::new();
    for line in lines_of(text) {
        match unmatched.get_mut(line) {
            Some(count) if *count > 0 => *count -= 1,
            _ => missing.push(line),
        }
    }
    missing
}

fn lines_of(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\n").unwrap_or(line))
}

/// One line for each key, by its fingerprint and comment. Its options may hold commands, and stay hidden.
fn key_lines(removed: &[&[u8]], added: &[&[u8]]) -> Vec<String> {
    let keys =
        |lines: &[&[u8]]| -> BTreeMap<_, _> { lines.iter().filter_map(|it| fingerprint_and_comment(it)).collect() };
    let line = |sign: char, (fingerprint, comment): (&String, &String)| {
        format!("{sign} SSH key {fingerprint} {}", blank_secrets(comment)).trim_end().to_owned()
    };
    let old = keys(removed);
    let new = keys(added);
    let gone = old.iter().filter(|(key, _)| !new.contains_key(*key)).map(|key| line('-', key));
    let come = new.iter().map(|key| match old.contains_key(key.0) {
        true => line('~', key) + " (its options or comment change)",
        false => line('+', key),
    });
    gone.chain(come).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANNA: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAnna anna@desk\n";
    const BELA: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBela bela@desk\n";

    fn summary(before: &str, after: &str, reason: HiddenBecause, lists_keys: bool) -> Option<String> {
        let change = ContentChange { before: Some(before.into()), after: Some(after.into()), hidden: true };
        summarize(&change, reason, lists_keys)
    }

    #[test]
    fn lost_lines_are_counted_and_never_shown() {
        let cases = [
            ("a\nb\nb\n", "b\n", HiddenBecause::Pruned, Some("(would delete 2 lines)")),
            ("a\nb", "b\na\n", HiddenBecause::Private, Some("(contents hidden: the file is not world-readable)")),
            ("\0a\n", "\0b\n", HiddenBecause::Private, Some("(contents hidden: the file is not world-readable)")),
            ("", "secret\n", HiddenBecause::Sensitive, None),
            (
                "old\n",
                "new\nmore\n",
                HiddenBecause::Sensitive,
                Some("(contents hidden: the resource is sensitive; would delete 1 line and add 2)"),
            ),
        ];
        for (before, after, reason, expected) in cases {
            assert_eq!(summary(before, after, reason, false).as_deref(), expected, "{before:?} to {after:?}");
        }
    }

    #[test]
    fn a_line_that_a_secret_replaces_may_hold_an_old_secret() {
        mgmt_engine::redaction::add_secret("n3w-passw0rd");
        let change = |before: &str, after: &str| ContentChange {
            before: Some(before.into()),
            after: Some(after.into()),
            hidden: false,
        };
        assert!(replaces_with_secret(&change("pw=0ld\n", "pw=n3w-passw0rd\n")));
        assert!(!replaces_with_secret(&change("pw=n3w-passw0rd\nport=1\n", "pw=n3w-passw0rd\nport=2\n")));
    }

    #[test]
    fn keys_are_named_only_in_files_of_keys() {
        let signs_and_ends = |text: String| -> Vec<_> {
            text.lines().map(|line| (line[..1].to_owned(), line.rsplit(' ').next().unwrap().to_owned())).collect()
        };
        let swapped = summary(ANNA, BELA, HiddenBecause::Sensitive, true).unwrap();
        assert_eq!(signs_and_ends(swapped), [("-".into(), "anna@desk".into()), ("+".into(), "bela@desk".into())]);
        let restricted = summary(ANNA, &format!("command=\"secret\" {ANNA}"), HiddenBecause::Private, true).unwrap();
        assert!(restricted.starts_with("~ SSH key SHA256:") && !restricted.contains("secret"), "{restricted}");
        assert!(!summary(ANNA, BELA, HiddenBecause::Private, false).unwrap().contains("desk"));
    }
}
