//! Reads sudo's policy, far enough to tell who may run any command as root.
//!
//! A rule that is not understood, such as one for a netgroup or for certain hosts, grants nothing here.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::config_files::{ConfigFiles, IncludeBudget};

pub const MAIN_FILE: &str = "/etc/sudoers";
pub const DROP_IN_DIRECTORY: &str = "/etc/sudoers.d";

/// How an account may run any command as root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FullSudo {
    WithoutPassword,
    WithOwnPassword,
}

/// A rule for all commands.
#[derive(Debug)]
pub struct SudoRule {
    pub users: Vec<String>,
    /// `None` for `!ALL`.
    pub grant: Option<FullSudo>,
    pub file: PathBuf,
    /// Its line, without a comment.
    pub text: String,
}

#[derive(Debug, Default)]
pub struct SudoPolicy {
    aliases: BTreeMap<String, Vec<String>>,
    /// Only the rules for all commands. The last one that matches wins.
    rules: Vec<SudoRule>,
    files: BTreeSet<PathBuf>,
    /// The users of each rule that may allow all commands, but is not understood.
    unclear_rules: Vec<Vec<String>>,
    /// The users of each rule that allows any command.
    granted_users: Vec<Vec<String>>,
    asks_no_password: bool,
    asks_other_password: bool,
}

/// The lines without comments, with their continuations joined.
fn logical_lines(text: &str) -> Vec<String> {
    let joined = text.replace("\\\r\n", " ").replace("\\\n", " ");
    let without_comment = |line: &str| {
        // `#1000` is a user.
        let starts_comment = |at: &usize| {
            let rest = &line[at + 1..];
            !rest.starts_with(|next: char| next.is_ascii_digit()) && (*at > 0 || include_of(line).is_none())
        };
        let end = line.match_indices('#').map(|(at, _)| at).find(starts_comment);
        line[..end.unwrap_or(line.len())].trim().to_owned()
    };
    joined.lines().map(str::trim).map(without_comment).filter(|line| !line.is_empty()).collect()
}

/// The path of an include directive, and whether it is a directory.
pub fn include_of(line: &str) -> Option<(&str, bool)> {
    let (directive, path) = line.strip_prefix(['@', '#'])?.split_once(char::is_whitespace)?;
    let is_directory = directive == "includedir";
    (is_directory || directive == "include").then(|| (path.trim().trim_matches('"'), is_directory))
}

/// Whether sudo skips a file with this name in an included directory.
pub fn is_skipped_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.contains('.') || name.ends_with('~')
}

/// Whether the text has more than comments.
pub fn has_statements(text: &str) -> bool {
    !logical_lines(text).is_empty()
}

fn is_user_rule(line: &str) -> bool {
    let first_word = line.split_whitespace().next().unwrap_or_default();
    line.contains('=') && !first_word.starts_with("Defaults") && !first_word.ends_with("_Alias")
}

/// Splits at the commas outside of parentheses.
fn items(list: &str) -> impl Iterator<Item = &str> {
    let mut is_inside = false;
    let is_separator = move |sign| {
        is_inside = sign == '(' || (is_inside && sign != ')');
        sign == ',' && !is_inside
    };
    list.split(is_separator).map(str::trim)
}

/// One command of a rule, with the target users and tags that it has or inherits.
struct Command<'l> {
    text: &'l str,
    is_as_root: bool,
    needs_password: bool,
}

fn commands(list: &str) -> impl Iterator<Item = Command<'_>> {
    let (mut is_as_root, mut needs_password) = (true, true);
    items(list).map(move |mut text| {
        if let Some((targets, rest)) = text.strip_prefix('(').and_then(|text| text.split_once(')')) {
            let users = || items(targets.split(':').next().unwrap_or_default());
            is_as_root = users().any(|user| matches!(user, "ALL" | "root")) && users().all(|user| user != "!root");
            text = rest.trim();
        }
        let is_tag = |word: &str| word.trim().bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        while let Some((tag, rest)) = text.split_once(':').filter(|(tag, _)| is_tag(tag)) {
            needs_password = tag.trim() == "PASSWD" || (needs_password && tag.trim() != "NOPASSWD");
            text = rest.trim();
        }
        Command { text, is_as_root, needs_password }
    })
}

/// Whether a part of a policy lets somebody do more: it allows a command, or lifts the need for a password.
pub fn grants_anything(text: &str) -> bool {
    logical_lines(text).iter().any(|line| match line.split_once('=').filter(|_| is_user_rule(line)) {
        Some((_, list)) => commands(list).any(|command| !command.text.starts_with('!')),
        None => line.starts_with("Defaults") && line.contains("!authenticate"),
    })
}

impl SudoPolicy {
    /// A host without the main file has no rules.
    ///
    /// # Errors
    /// A file cannot be read, or the includes do not end.
    pub fn read(main_file: &Path, files: &dyn ConfigFiles) -> io::Result<Self> {
        let mut policy = Self::default();
        policy.add_file(main_file, files, &mut IncludeBudget::default(), 0)?;
        Ok(policy)
    }

    fn add_file(
        &mut self,
        path: &Path,
        files: &dyn ConfigFiles,
        budget: &mut IncludeBudget,
        depth: usize,
    ) -> io::Result<()> {
        budget.spend(depth)?;
        self.files.insert(path.to_owned());
        for line in logical_lines(&files.read(path)?.unwrap_or_default()) {
            let Some((included, is_directory)) = include_of(&line) else {
                self.add_line(&line, path);
                continue;
            };
            let included = path.with_file_name("").join(included);
            let mut paths = if is_directory { files.list(&included)? } else { vec![included] };
            paths.retain(|path| !is_directory || !is_skipped_name(path));
            paths.iter().try_for_each(|path| self.add_file(path, files, budget, depth + 1))?;
        }
        Ok(())
    }

    fn add_line(&mut self, line: &str, file: &Path) {
        if let Some(options) = line.strip_prefix("Defaults") {
            // Without a space, the options are only for some users, hosts or commands.
            let is_global = options.starts_with(char::is_whitespace);
            for option in options.split([',', ' ', '\t']) {
                self.asks_no_password |= is_global && option == "!authenticate";
                self.asks_other_password |= matches!(option, "targetpw" | "rootpw" | "runaspw");
            }
        } else if let Some(definitions) = line.strip_prefix("User_Alias") {
            for (name, members) in definitions.split(':').filter_map(|definition| definition.split_once('=')) {
                self.aliases.insert(name.trim().to_owned(), items(members).map(str::to_owned).collect());
            }
        } else if let Some((subjects, list)) = line.split_once('=').filter(|_| is_user_rule(line)) {
            let Some((users, hosts)) = subjects.trim().rsplit_once(char::is_whitespace) else { return };
            let is_alias = |command: Command<'_>| command.text != "ALL" && command.text.starts_with(char::is_uppercase);
            if commands(list).any(|command| !command.text.starts_with('!')) {
                self.granted_users.push(items(users).map(str::to_owned).collect());
            }
            // Netgroups, numeric ids and the groups of a directory service may stand for anyone.
            if users.contains(['+', '#', ':']) {
                self.unclear_rules.push(vec!["ALL".to_owned()]);
            } else if hosts != "ALL" || commands(list).any(is_alias) {
                self.unclear_rules.push(items(users).map(str::to_owned).collect());
            }
            if hosts != "ALL" {
                return;
            }
            for command in commands(list).filter(|it| it.is_as_root && matches!(it.text, "ALL" | "!ALL")) {
                let grant = if command.needs_password { FullSudo::WithOwnPassword } else { FullSudo::WithoutPassword };
                let users = items(users).map(str::to_owned).collect();
                self.rules.push(SudoRule {
                    users,
                    grant: (command.text == "ALL").then_some(grant),
                    file: file.to_owned(),
                    text: line.to_owned(),
                });
            }
        }
    }

    /// The last matching item decides. `open` has the aliases that were entered, each of which counts once.
    fn includes<'p>(
        &'p self,
        list: &'p [String],
        (user, groups): (&str, &BTreeSet<String>),
        open: &mut BTreeSet<&'p str>,
    ) -> bool {
        const ALIASES_MAX: usize = 100;
        let decisive = list.iter().rfind(|item| {
            let name = item.trim_start_matches('!').trim();
            match (name.strip_prefix('%'), self.aliases.get(name)) {
                (Some(group), _) => groups.contains(group),
                (_, Some(members)) => {
                    open.len() < ALIASES_MAX && open.insert(name) && self.includes(members, (user, groups), open)
                }
                _ => name == user || name == "ALL",
            }
        });
        decisive.is_some_and(|item| !item.starts_with('!'))
    }

    /// Whether the policy may give this account more than [`Self::full_sudo`] finds.
    pub fn is_unclear_for(&self, user: &str, groups: &BTreeSet<String>) -> bool {
        let applies = |users: &Vec<String>| self.includes(users, (user, groups), &mut BTreeSet::new());
        self.unclear_rules.iter().any(applies)
            || (self.asks_other_password && self.rules.iter().any(|rule| applies(&rule.users)))
    }

    /// Whether a rule allows this account at least one command.
    pub fn has_rule_for(&self, user: &str, groups: &BTreeSet<String>) -> bool {
        self.granted_users.iter().any(|users| self.includes(users, (user, groups), &mut BTreeSet::new()))
    }

    /// Whether sudo looks for this file.
    pub fn includes_file(&self, path: &Path) -> bool {
        self.files.contains(path)
    }

    pub fn rules(&self) -> impl Iterator<Item = &SudoRule> {
        self.rules.iter()
    }

    /// The rule for all commands that decides for this account.
    pub fn last_rule_for(&self, user: &str, groups: &BTreeSet<String>) -> Option<&SudoRule> {
        self.rules.iter().rfind(|rule| self.includes(&rule.users, (user, groups), &mut BTreeSet::new()))
    }

    pub fn full_sudo(&self, user: &str, groups: &BTreeSet<String>) -> Option<FullSudo> {
        match self.last_rule_for(user, groups)?.grant? {
            _ if self.asks_no_password => Some(FullSudo::WithoutPassword),
            FullSudo::WithOwnPassword if self.asks_other_password => None,
            grant => Some(grant),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FullSudo::{WithOwnPassword, WithoutPassword};
    use super::*;

    #[test]
    fn only_a_rule_for_all_commands_as_root_is_full_sudo() {
        for (text, expected) in [
            ("%staff\tALL=(ALL:ALL) ALL # why", Some(WithOwnPassword)),
            ("bob, ann ALL = NOPASSWD:SETENV: \\\n ALL", Some(WithoutPassword)),
            ("ann ALL=(bob, root) NOPASSWD: /bin/ls, PASSWD: ALL", Some(WithOwnPassword)),
            ("User_Alias A = bob, B : B = %staff, A\nA ALL=ALL", Some(WithOwnPassword)),
            ("Defaults env_reset, !authenticate\nann ALL=ALL", Some(WithoutPassword)),
            ("#includedir /etc/sudoers.d", Some(WithOwnPassword)),
            ("@include sudoers.d/old.bak", Some(WithoutPassword)),
            ("# ann ALL=(ALL) ALL", None),
            ("ann ALL=(ALL) NOPASSWD: /usr/bin/systemctl restart app", None),
            ("ann ALL=(postgres) ALL", None),
            ("ann web1=(ALL) ALL", None),
            ("ALL, !ann ALL=(ALL) ALL", None),
            ("%staff ALL=(ALL) ALL\nann ALL=(ALL) !ALL", None),
            ("Defaults targetpw\nALL ALL=(ALL) ALL", None),
        ] {
            let files = [
                (MAIN_FILE, text),
                ("/etc/sudoers.d/ann", "ann ALL=ALL"),
                ("/etc/sudoers.d/old.bak", "ann ALL=NOPASSWD: ALL"),
            ];
            let files = BTreeMap::from(files.map(|(path, text)| (PathBuf::from(path), text.to_owned())));
            let policy = SudoPolicy::read(Path::new(MAIN_FILE), &files).unwrap();
            assert_eq!(policy.full_sudo("ann", &["staff".to_owned()].into()), expected, "{text}");
        }
    }

    #[test]
    fn options_aliases_and_bans_grant_nothing() {
        for text in ["Defaults secure_path=/bin", "Cmnd_Alias A = /bin/ls", "ann ALL=(ALL) !/bin/su", "# ann ALL=ALL"] {
            assert!(!grants_anything(text), "{text}");
        }
        assert!(grants_anything("#1000 ALL=/bin/ls") && grants_anything("Defaults:ann !authenticate"));
    }
}
