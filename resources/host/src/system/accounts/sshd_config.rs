//! Reads sshd's configuration with its includes, and finds the values that apply to an account.

mod precedence;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::config_files::{ConfigFiles, IncludeBudget};
use crate::system::paths::glob::{self, NameGlob};
use crate::system::text::decode_lossy;

pub const MAIN_FILE: &str = "/etc/ssh/sshd_config";
pub const DROP_IN_DIRECTORY: &str = "/etc/ssh/sshd_config.d";

/// One line of the configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SshdSetting {
    /// In lower case.
    pub keyword: String,
    pub arguments: Vec<String>,
    /// The keyword as it is written.
    pub spelling: String,
    /// The file and the line, counted from 1. Empty and 0 for a line parsed without its file.
    pub file: PathBuf,
    pub line: usize,
    /// The arguments of each `Match` line that the setting is below, including those of the files that include it.
    conditions: Vec<Vec<String>>,
}

impl SshdSetting {
    /// `None` for a comment or an empty line.
    pub fn parse(line: &str) -> Option<Self> {
        let line = decode_lossy(line.as_bytes());
        let (keyword, rest) = line.trim().split_once(|sign: char| sign.is_whitespace() || sign == '=')?;
        let words = rest.trim_start().trim_start_matches('=').split_whitespace();
        let arguments = words.take_while(|word| !word.starts_with('#')).map(|word| word.trim_matches('"').to_owned());
        let setting = Self {
            keyword: keyword.to_lowercase(),
            arguments: arguments.collect(),
            spelling: keyword.to_owned(),
            ..Self::default()
        };
        (!keyword.starts_with('#')).then_some(setting)
    }

    /// Whether it is outside of `Match` blocks.
    pub const fn is_global(&self) -> bool {
        self.conditions.is_empty()
    }
}

/// A connection, as `Match` lines see it.
#[derive(Debug, Clone, Copy)]
pub struct SshdClient<'a> {
    pub user: &'a str,
    pub groups: &'a BTreeSet<String>,
    /// The answer to all other criteria, such as `Address`.
    pub meets_other_criteria: bool,
}

/// Whether a list of patterns matches any of the names. A negated pattern that matches overrules all others.
fn matches_list<'n>(list: &str, names: impl Iterator<Item = &'n str> + Clone) -> bool {
    let matches = |pattern: &str| names.clone().any(|name| glob::matches(pattern, name));
    list.split(',').any(matches) && !list.split(',').filter_map(|pattern| pattern.strip_prefix('!')).any(matches)
}

/// Whether a list of addresses or hosts leaves out no ordinary client.
fn is_everywhere(list: &str) -> bool {
    !list.contains('!') && list.split(',').any(|pattern| ["*", "0.0.0.0/0"].contains(&pattern))
}

impl SshdClient<'_> {
    fn is_in_groups(&self, list: &str) -> bool {
        matches_list(list, self.groups.iter().map(String::as_str))
    }

    fn meets(&self, criteria: &[String]) -> bool {
        criteria.chunks(2).all(|criterion| match (&*criterion[0].to_lowercase(), criterion.get(1)) {
            ("all", _) => true,
            ("user", Some(list)) => matches_list(list, [self.user].into_iter()),
            ("group", Some(list)) => self.is_in_groups(list),
            ("address" | "host" | "localaddress", Some(list)) if is_everywhere(list) => true,
            _ => self.meets_other_criteria,
        })
    }
}

#[derive(Debug, Default)]
pub struct SshdConfig {
    /// In the order in which sshd reads them.
    settings: Vec<SshdSetting>,
    files: BTreeSet<PathBuf>,
}

impl SshdConfig {
    /// `None` if there is no main file.
    ///
    /// # Errors
    /// A file cannot be read, or the includes do not end.
    pub fn read(main_file: &Path, files: &dyn ConfigFiles) -> io::Result<Option<Self>> {
        let Some(text) = files.read(main_file)? else { return Ok(None) };
        let directory = main_file.parent().unwrap_or(main_file);
        let mut reader = Reader { files, directory, budget: IncludeBudget::default(), config: Self::default() };
        reader.add(main_file, &text, &[], 0)?;
        Ok(Some(reader.config))
    }

    /// Whether sshd reads this file.
    pub fn includes(&self, file: &Path) -> bool {
        self.files.contains(file)
    }

    /// The settings outside of `Match` blocks.
    pub fn global(&self) -> impl Iterator<Item = &SshdSetting> {
        self.settings.iter().filter(|setting| setting.is_global())
    }

    pub fn in_match_blocks(&self) -> impl Iterator<Item = &SshdSetting> {
        self.settings.iter().filter(|setting| !setting.is_global())
    }

    /// Whether there are `ListenAddress` lines, and none of them stands for all addresses.
    pub fn listens_on_chosen_addresses(&self) -> bool {
        let lines = self.global().filter(|setting| setting.keyword == "listenaddress");
        let addresses: Vec<_> = lines.filter_map(|setting| setting.arguments.first()).collect();
        let is_wildcard = |address: &&String| {
            *address == "::" || ["0.0.0.0", "[::]", "*"].iter().any(|wildcard| address.starts_with(wildcard))
        };
        !addresses.is_empty() && !addresses.iter().any(is_wildcard)
    }

    /// The ports that `Port` and `ListenAddress` ask for. Empty if they leave that to the default.
    pub fn ports(&self) -> BTreeSet<u16> {
        let first_arguments = |keyword| self.all(keyword).filter_map(|setting| setting.arguments.first());
        let port_of = |address: &String| {
            let (host, port) = address.rsplit_once(':')?;
            port.parse().ok().filter(|_| host.ends_with(']') || !host.contains(':'))
        };
        let of_addresses: Vec<Option<u16>> = first_arguments("listenaddress").map(port_of).collect();
        // `Port` only applies to addresses without one.
        let is_used = of_addresses.is_empty() || of_addresses.contains(&None);
        let plain = first_arguments("port").filter(|_| is_used).filter_map(|port| port.parse().ok());
        plain.chain(of_addresses.into_iter().flatten()).collect()
    }

    /// All settings with a keyword, which has to be in lower case.
    pub fn all<'s>(&'s self, keyword: &'s str) -> impl Iterator<Item = &'s SshdSetting> + Clone {
        self.settings.iter().filter(move |setting| setting.keyword == keyword)
    }

    /// The lines that apply. Those in a matching `Match` block replace the global ones.
    fn applying<'s>(&'s self, keyword: &'s str, client: SshdClient<'_>) -> Vec<&'s SshdSetting> {
        let applying = self.all(keyword).filter(|it| it.conditions.iter().all(|criteria| client.meets(criteria)));
        let (global, matched): (Vec<_>, Vec<_>) = applying.partition(|setting| setting.conditions.is_empty());
        if matched.is_empty() { global } else { matched }
    }

    /// The arguments of a keyword whose first occurrence wins.
    pub fn arguments<'s>(&'s self, keyword: &'s str, client: SshdClient<'_>) -> Option<&'s [String]> {
        self.applying(keyword, client).first().map(|setting| &setting.arguments[..])
    }

    /// The first of those arguments, in lower case.
    pub fn value(&self, keyword: &str, client: SshdClient<'_>) -> Option<String> {
        Some(self.arguments(keyword, client)?.first()?.to_lowercase())
    }

    /// Whether `AllowUsers`, `DenyUsers`, `AllowGroups` and `DenyGroups` let the account in from some host.
    pub fn lists_admit(&self, client: SshdClient<'_>) -> bool {
        let patterns = |keyword| self.applying(keyword, client).into_iter().flat_map(|setting| &setting.arguments);
        let is_user = |pattern: &String| glob::matches(pattern.split('@').next().unwrap_or_default(), client.user);
        let is_member = |pattern: &String| client.is_in_groups(pattern);
        !patterns("denyusers").any(is_user)
            && !patterns("denygroups").any(is_member)
            && (patterns("allowusers").next().is_none() || patterns("allowusers").any(is_user))
            && (patterns("allowgroups").next().is_none() || patterns("allowgroups").any(is_member))
    }
}

struct Reader<'a> {
    files: &'a dyn ConfigFiles,
    /// Where relative includes start.
    directory: &'a Path,
    budget: IncludeBudget,
    config: SshdConfig,
}

impl Reader<'_> {
    /// A `Match` block ends with its file.
    fn add(&mut self, file: &Path, text: &str, outer: &[Vec<String>], depth: usize) -> io::Result<()> {
        self.config.files.insert(file.to_owned());
        let mut conditions = outer.to_vec();
        for (setting, line) in text.lines().zip(1..).filter_map(|(text, line)| Some((SshdSetting::parse(text)?, line)))
        {
            match &*setting.keyword {
                "match" => conditions = [outer, &[setting.arguments]].concat(),
                "include" => {
                    for pattern in &setting.arguments {
                        self.include(&self.directory.join(pattern), &conditions, depth + 1)?;
                    }
                }
                _ => {
                    let (file, conditions) = (file.to_owned(), conditions.clone());
                    self.config.settings.push(SshdSetting { file, line, conditions, ..setting });
                }
            }
        }
        Ok(())
    }

    fn include(&mut self, pattern: &Path, conditions: &[Vec<String>], depth: usize) -> io::Result<()> {
        let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let directory = pattern.parent().unwrap_or(pattern);
        let glob = NameGlob::parse(&name(pattern)).filter(|_| !directory.to_string_lossy().contains(['*', '?', '[']));
        let glob = glob.ok_or_else(|| io::Error::other("an `Include` pattern is not supported"))?;
        for path in self.files.list(directory)? {
            // Wildcards skip hidden files.
            if glob.matches(&name(&path)) && (path == pattern || !name(&path).starts_with('.')) {
                self.budget.spend(depth)?;
                self.add(&path, &self.files.read(&path)?.unwrap_or_default(), conditions, depth)?;
            }
        }
        Ok(())
    }
}

/// The file that an argument of `AuthorizedKeysFile` names for a user.
pub fn key_file_path(pattern: &str, name: &str, uid: Option<u32>, home: &Path) -> PathBuf {
    let path = pattern.replace("%h", &home.to_string_lossy()).replace("%u", name);
    let path = match uid {
        Some(uid) => path.replace("%U", &uid.to_string()),
        None => path,
    };
    home.join(path.strip_prefix("~/").unwrap_or(&path))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn config(main: &str, drop_in: &str) -> io::Result<SshdConfig> {
        let files = [(MAIN_FILE, main), ("/etc/ssh/d/a.conf", drop_in), ("/etc/ssh/d/a.conf.bak", "Port 9")];
        let files = BTreeMap::from(files.map(|(path, text)| (PathBuf::from(path), text.to_owned())));
        SshdConfig::read(Path::new(MAIN_FILE), &files).map(Option::unwrap)
    }

    #[test]
    fn a_key_file_may_be_named_by_home_name_or_uid() {
        let path = |pattern| key_file_path(pattern, "ops", Some(1000), Path::new("/srv/ops"));
        for pattern in [".ssh/keys", "~/.ssh/keys", "%h/.ssh/keys"] {
            assert_eq!(path(pattern), Path::new("/srv/ops/.ssh/keys"));
        }
        assert_eq!(path("/etc/ssh/%u/%U"), Path::new("/etc/ssh/ops/1000"));
    }

    #[test]
    fn the_first_value_wins_unless_a_match_block_applies() {
        let groups = BTreeSet::from(["staff".to_owned()]);
        let client = SshdClient { user: "ann", groups: &groups, meets_other_criteria: false };
        for (main, drop_in, expected) in [
            ("Include d/*.conf\nBanner a", "# Banner c\r\nbanner = \"B\" # why\r\n", "b"),
            ("Banner a\nInclude /etc/ssh/d/*.conf", "Banner b", "a"),
            ("Include d/*.conf\nBanner a", "Match User bob\nBanner b", "a"),
            ("Banner a\nMatch User bob,a*\nBanner b", "", "b"),
            ("Banner a\nMatch User *,!ann\nBanner b", "", "a"),
            ("Banner a\nMatch Group staff Address 10.*\nBanner b\nMatch all\nBanner c", "", "c"),
            ("Banner a\nMatch User bob\nInclude d/*.conf", "Match all\nBanner b", "a"),
        ] {
            let config = config(main, drop_in).unwrap();
            assert_eq!(config.value("banner", client).as_deref(), Some(expected), "{main}");
            assert_eq!(config.value("port", client), None);
        }
        assert!(config("Include d/*.conf", "Include d/*.conf").is_err());
    }

    #[test]
    fn ports_come_from_port_and_from_addresses() {
        for (text, expected) in [
            ("", &[][..]),
            ("Port 22\nport=2222", &[22, 2222]),
            ("Port 22\nListenAddress [::1]:23\nListenAddress 10.0.0.1:24", &[23, 24]),
            ("Port 22\nListenAddress fe80::1\nListenAddress localhost:24", &[22, 24]),
        ] {
            assert_eq!(Vec::from_iter(config(text, "").unwrap().ports()), expected, "{text}");
        }
    }

    #[test]
    fn lists_of_users_and_groups_add_up() {
        let groups = BTreeSet::from(["staff".to_owned()]);
        let client = SshdClient { user: "ann", groups: &groups, meets_other_criteria: false };
        for (text, expected) in [
            ("", true),
            ("AllowUsers bob", false),
            ("AllowUsers bob\nAllowUsers eve ann@10.*", true),
            ("AllowUsers ann\nAllowGroups ssh", false),
            ("AllowGroups st*\nDenyUsers ann", false),
        ] {
            assert_eq!(config(text, "").unwrap().lists_admit(client), expected, "{text}");
        }
    }
}
