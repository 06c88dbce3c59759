//! The rules of an SELinux policy for the labels of paths, as selabel_file(5) describes them. Pure.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use regex::bytes::{Regex, RegexBuilder};
use rustix::fs::FileType;

const SPECIAL_CHARACTERS: [char; 10] = ['.', '^', '$', '?', '*', '+', '|', '[', '(', '{'];

/// The rules and the equivalent directories of a policy.
pub(super) struct FileContexts {
    /// The last one that matches counts.
    rules: Vec<ContextRule>,
    /// For each file of them: a directory, and the one whose labels it gets.
    equivalents: Vec<Vec<(PathBuf, PathBuf)>>,
}

struct ContextRule {
    pattern: String,
    /// The length of the start that all matching paths have. A policy has thousands of rules, and compiling all of them
    /// would take seconds.
    start_length: usize,
    /// `None` if it cannot be compiled.
    regex: OnceLock<Option<Regex>>,
    file_type: Option<FileType>,
    /// `None` for `<<none>>`: the label is left to the kernel.
    label: Option<String>,
}

impl FileContexts {
    pub(super) fn parse(rule_files: &[String], equivalent_files: &[String]) -> Self {
        let mut rules: Vec<_> = rule_files.iter().flat_map(|text| rows(text)).filter_map(ContextRule::parse).collect();
        // A rule for one exact path wins over all patterns.
        rules.sort_by_key(ContextRule::is_exact);
        let pair = |row: Vec<&str>| Some((PathBuf::from(row.first()?), PathBuf::from(row.get(1)?)));
        Self { rules, equivalents: equivalent_files.iter().map(|text| rows(text).filter_map(pair).collect()).collect() }
    }

    /// The label for a path without symbolic links.
    pub(super) fn label(&self, path: &Path, file_type: FileType) -> Option<&str> {
        let substitute = |path: PathBuf, pairs: &Vec<(PathBuf, PathBuf)>| {
            let other = pairs.iter().rev().find_map(|(from, to)| Some(to.join(path.strip_prefix(from).ok()?)));
            other.map_or(path, |other| other.components().collect())
        };
        let path = self.equivalents.iter().fold(path.to_owned(), substitute);
        self.rules.iter().rev().find(|rule| rule.matches(path.as_os_str().as_bytes(), file_type))?.label.as_deref()
    }
}

fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().filter(|line| !line.trim_start().starts_with('#')).map(|line| line.split_whitespace().collect())
}

impl ContextRule {
    fn parse(row: Vec<&str>) -> Option<Self> {
        let (pattern, file_type, label) = match row[..] {
            [pattern, label] => (pattern, None, label),
            [pattern, "--", label] => (pattern, Some(FileType::RegularFile), label),
            [pattern, "-d", label] => (pattern, Some(FileType::Directory), label),
            [pattern, "-l", label] => (pattern, Some(FileType::Symlink), label),
            // mgmt creates no devices, pipes or sockets.
            _ => return None,
        };
        // The character before the first special one may be optional.
        let special = pattern.find(|character| character == '\\' || SPECIAL_CHARACTERS.contains(&character));
        Some(Self {
            pattern: pattern.to_owned(),
            start_length: special.map_or(pattern.len(), |at| at.saturating_sub(1)),
            regex: OnceLock::new(),
            file_type,
            label: (label != "<<none>>").then(|| label.to_owned()),
        })
    }

    fn is_exact(&self) -> bool {
        let mut is_escaped = false;
        self.pattern.chars().all(|character| {
            let was_escaped = is_escaped;
            is_escaped = !was_escaped && character == '\\';
            was_escaped || !SPECIAL_CHARACTERS.contains(&character)
        })
    }

    fn matches(&self, path: &[u8], file_type: FileType) -> bool {
        let compile = || {
            RegexBuilder::new(&format!("^(?:{})$", self.pattern)).unicode(false).dot_matches_new_line(true).build().ok()
        };
        self.file_type.is_none_or(|own| own == file_type)
            && path.starts_with(&self.pattern.as_bytes()[..self.start_length])
            && self.regex.get_or_init(compile).as_ref().is_some_and(|regex| regex.is_match(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_rule_gives_the_label() {
        let rules = "# comment\n/.* default\n/etc/hosts\\.allow -- exact\n/etc(/.*)? etc\n/etc/ssh/ssh_host.*_key -- key\n\
                     /usr/libs?/x lib\n/tmp/.* <<none>>\n/etc/( broken\n";
        let homes = "/homes/[^/]+/\\.ssh(/.*)? ssh\n";
        let contexts =
            FileContexts::parse(&[rules.into(), homes.into()], &["/srv/users /homes".into(), "/lib /usr/lib".into()]);
        for (path, file_type, label) in [
            ("/etc/hosts.allow", FileType::RegularFile, Some("exact")),
            ("/etc/hosts.allow", FileType::Symlink, Some("etc")),
            ("/etc/ssh/ssh_host_ed25519_key", FileType::RegularFile, Some("key")),
            ("/etcetera", FileType::Directory, Some("default")),
            ("/srv/users/anna/.ssh", FileType::Directory, Some("ssh")),
            ("/lib/x", FileType::RegularFile, Some("lib")),
            ("/tmp/x", FileType::RegularFile, None),
        ] {
            assert_eq!(contexts.label(Path::new(path), file_type), label, "{path}");
        }
    }
}
