//! Words of other tools and of the original mgmt that decide whether, where or how a resource is applied, and what to
//! write instead. Must not know what a graph file looks like.

/// Keys with one meaning.
struct ForeignKeys {
    /// The keys, separated by spaces.
    words: &'static str,
    /// The keys that replace them. The first one that the resource has is suggested.
    here: &'static [&'static str],
    /// The remedy if the resource has none of them.
    otherwise: &'static str,
}

const fn keys(words: &'static str, here: &'static [&'static str], otherwise: &'static str) -> ForeignKeys {
    ForeignKeys { words, here, otherwise }
}

const CONDITION: &str = "`hosts` limits a resource to some hosts; only an exec has conditions: ifcmd, nifcmd, creates";

/// Keys that must not be ignored, because the resource would do more than its author wants, or something else.
const KEYS: &[ForeignKeys] = &[
    keys("when if condition", &["when", "ifcmd"], CONDITION),
    keys("onlyif only_if ifequals ifequals_stdout", &["ifcmd"], CONDITION),
    keys("unless not_if notif", &["nifcmd"], CONDITION),
    keys("creates removes onlyifexists", &["creates", "ifcmd"], CONDITION),
    keys("failed_when changed_when returns", &["returns", "donecmd"], "the result of a resource cannot be redefined"),
    keys("ensure status running present absent", &["state", "action"], "this kind has no state to choose"),
    keys("enabled enable autostart boot onboot", &["startup", "persist"], "this kind has nothing to enable"),
    keys("mask masked", &["startup"], "only a svc can be masked"),
    keys("regexp regex pattern search search_string", &["match", "starts"], "this kind searches for nothing"),
    keys("insertafter insert_after below", &["below", "after"], "this kind has no position in a file"),
    keys("insertbefore insert_before above", &["above", "before"], "this kind has no position in a file"),
    keys("backrefs replace", &[], "a `line` replaces text with `match` and `replace`, also with groups"),
    keys("firstmatch", &[], "declare the desired result, not the replacement"),
    keys(
        "perm perms permission permissions chmod file_mode directory_mode dir_mode umask",
        &["mode"],
        "this kind has no mode",
    ),
    keys(
        "become_user runas run_as run_user sudo_user become sudo",
        &["user", "owner"],
        "this kind runs as the agent's user",
    ),
    keys("command script", &["cmd"], "this kind runs no command"),
    keys("chdir workdir working_dir working_directory", &["cwd"], "this kind has no working directory"),
    keys("environment environ", &["env"], "this kind has no environment"),
    keys("executable interpreter", &["shell"], "this kind runs no shell"),
    keys(
        "validate validate_cmd verify",
        &["check"],
        "a file, line or svc has `check`, in a graph file without `graph:`",
    ),
    keys("dest destination target filename file", &["path", "key"], "this kind has no path"),
    keys("template erb epp", &["template"], "only `file` and `line` have a template"),
    keys("src", &["source", "content"], "this kind has no source"),
    keys("exclude excludes except ignore keep exclude_pat", &["ignore"], "this kind has no exclusions"),
    keys("maxdepth recurselimit", &["depth"], "this kind has no depth"),
    keys(WORDS_FOR_SENSITIVE, &["sensitive"], ""),
    keys("checksum sha256sum digest hash integrity", &["sha256"], "this kind compares no checksum"),
    keys("version release", &["state"], "this kind has no version"),
    keys("hold held pin pinned", &["hold"], "only a pkg has `hold`, and only a pkg_source has `pin`"),
    keys("minute hour day weekday month dom dow special_time", &["schedule"], "this kind has no schedule"),
    keys("locked lock password_lock", &[], "lock the account with an exec"),
    keys("require requires depends_on depends dependencies needs wants", &["after"], ""),
    keys("before required_by require_in", &[], "write `after` on the other resource"),
    keys("subscribe listen watch onchanges", &[], "write `notify` on the other resource"),
    keys("notifies notify_service handler handlers watch_in", &["notify"], ""),
    keys("host node nodes only_on delegate_to servers", &["hosts"], ""),
    keys("loop foreach for for_each with_items with_dict", &["for"], "write one resource for each item"),
    keys("check_mode dry_run audit", &[], "write `meta: {noop: true}`"),
    keys("run_once once", &["once"], "only an exec can run once for all hosts"),
    keys("serial throttle", &[], "`sema` in `meta` limits how many run at the same time"),
];

/// Keys of other tools without which a resource only does less, and the keys that replace them.
const OPTIONAL_KEYS: &[(&str, &str)] = &[
    ("setype seuser serole selevel seltype seluser selrole selrange secontext", "selinux"),
    ("makedirs mkdirs create_parents create_dirs", "parents"),
    ("facl setfacl entity etype", "acl"),
    ("capability caps setcap", "capabilities"),
    ("repl replacement", "replace"),
];

/// What to write instead of such a key, for an item with these keys.
pub(super) fn optional_key_remedy(key: &str, known: &[&str]) -> Option<String> {
    let key = normalized(key);
    if key == "state" && known.contains(&"action") {
        return Some("write 'action', as in `action: absent`".to_owned());
    }
    let (_, here) = OPTIONAL_KEYS.iter().find(|(words, here)| contains(words, &key) && known.contains(here))?;
    Some(format!("write '{here}'"))
}

/// Keys that only tell something to readers or to another tool. They are ignored, whatever known key they resemble.
const NOTES: &str = "comment comments description desc note notes title label labels tag tags id doc docs info author \
                     maintainer ticket register vars see todo why reason";

/// Whether a key is a note for readers, and no misspelled key.
pub(super) fn is_note(key: &str) -> bool {
    key.starts_with(['_', '.', '#']) || key.starts_with("x-") || contains(NOTES, &normalized(key))
}

/// What to write instead of a key of another tool, for an item with these keys. Empty if there is no remedy, `None` if
/// the key decides nothing.
pub(super) fn key_remedy(key: &str, known: &[&str]) -> Option<String> {
    let key = normalized(key);
    let entry = KEYS.iter().find(|entry| contains(entry.words, &key))?;
    Some(match entry.here.iter().find(|word| known.contains(word)) {
        Some(word) => format!("write '{word}'"),
        // The other remedies are for resources.
        None if known.contains(&"meta") => entry.otherwise.to_owned(),
        None => String::new(),
    })
}

const WORDS_FOR_SENSITIVE: &str = "no_log secret confidential show_diff";

/// Whether a key is `sensitive`, a misspelling of it, or the word of another tool for it.
pub(super) fn means_sensitive(key: &str) -> bool {
    key.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("sens"))
        || WORDS_FOR_SENSITIVE.split(' ').any(|word| word.eq_ignore_ascii_case(key))
}

/// Top-level keys of other tools that decide what is applied, and the remedies.
const TOP_LEVEL_KEYS: &[(&str, &str)] = &[
    ("tasks pre_tasks post_tasks handlers states", "write the resources under `resources`, by kind"),
    (
        "roles include includes import imports include_tasks import_tasks",
        "a file without `graph:` includes modules with `use`",
    ),
    ("when if unless condition", "only `hosts` limits a file"),
];

/// What to write instead of a top-level key of another tool.
pub(super) fn top_level_remedy(key: &str) -> Option<&'static str> {
    let key = normalized(key);
    TOP_LEVEL_KEYS.iter().find(|(words, _)| contains(words, &key)).map(|(_, remedy)| *remedy)
}

/// Values of other tools: kind and parameter, their words, and the remedy.
const VALUES: &[(&str, &str, &str, &str)] = &[
    ("svc", "state", "started start active up enabled", "write 'running'"),
    ("svc", "state", "inactive off down dead disabled absent", "write 'stopped'"),
    (
        "svc",
        "state",
        "restarted restart reloaded reload",
        "write 'running', and add `notify` to the resources whose changes should restart or reload it",
    ),
    ("svc", "startup", "true yes on enable automatic auto boot", "write 'enabled'"),
    ("svc", "startup", "false no off disable manual", "write 'disabled'"),
    ("pkg", "state", "present exists install", "write 'installed'"),
    ("pkg", "state", "latest upgraded updated newer", "write 'newest'"),
    ("pkg", "state", "absent removed remove", "write 'uninstalled'"),
    ("pkg", "state", "purge", "write 'purged'"),
    ("mount", "state", "present exists fstab", "write 'mounted', or 'in_fstab' for the entry alone"),
    ("file", "state", "directory", "write 'exists'; a path that ends with a slash is a directory"),
    ("file", "state", "link symlink", "write 'exists' and `symlink: true`"),
    ("", "state", "file touch installed created true", "write 'exists'"),
    ("", "state", "removed deleted purged missing false", "write 'absent'"),
];

/// What to write instead of a value of another tool.
pub(super) fn value_remedy(kind: &str, parameter: &str, value: &str) -> Option<&'static str> {
    // Long values, such as contents, are not compared.
    if !VALUES.iter().any(|entry| entry.1 == parameter) {
        return None;
    }
    let value = normalized(value);
    let is_common = !matches!(kind, "svc" | "pkg" | "mount");
    let fits = |entry: &&(&str, &str, &str, &str)| {
        (entry.0 == kind || (entry.0.is_empty() && is_common)) && entry.1 == parameter && contains(entry.2, &value)
    };
    VALUES.iter().find(fits).map(|entry| entry.3)
}

/// Kinds of other tools, and the kind that replaces them.
const KINDS: &[(&str, &str)] = &[
    ("package packages apt apt_get yum dnf zypper apk pacman snap", "pkg"),
    ("copy template directory link symlink files tempfile acl posix_acl capabilities", "file"),
    ("apt_repository deb822_repository apt_key yum_repository yumrepo rpm_key", "pkg_source"),
    ("lineinfile blockinfile replace file_line concat authorized_key ssh_authorized_key", "line"),
    ("ini_file ini_setting", "ini"),
    ("services systemd systemd_service systemd_unit daemon", "svc"),
    ("command commands cmd shell script bash run execute", "exec"),
    ("cronjob cron_job crontab job", "cron"),
    ("get_url remote_file fetch url", "download"),
    ("unarchive tar unzip", "archive"),
    ("vcsrepo", "git"),
    ("wait_for", "wait"),
    ("accounts users account", "user"),
    ("groups", "group"),
    ("debug notify echo message log", "msg"),
    ("host", "line"),
    ("mounts fstab filesystem", "mount"),
];

/// The kind that replaces a kind of another tool.
pub(super) fn kind_remedy(kind: &str) -> Option<&'static str> {
    let kind = kind.rsplit(['.', ':']).next().unwrap_or(kind);
    let kind = normalized(kind);
    KINDS.iter().find(|(words, _)| contains(words, &kind)).map(|(_, here)| *here)
}

/// Why a pattern in `hosts` cannot mean what its author expects.
pub(super) fn host_pattern_remedy(pattern: &str) -> Option<&'static str> {
    match pattern {
        "all" | "any" | "every" | "everywhere" | "everyone" => Some("for every host write '*', or leave `hosts` out"),
        _ if pattern.contains([',', ';', ':']) || pattern.trim().contains(char::is_whitespace) => {
            Some("write several names as a list: [web1, web2]")
        }
        _ if pattern.starts_with(['!', '~', '^', '&']) || pattern.contains(['[', '(', '{', '|', '/']) => {
            Some("patterns support only * and ?")
        }
        _ => None,
    }
}

fn contains(words: &str, word: &str) -> bool {
    !word.is_empty() && words.split(' ').any(|other| other == word)
}

fn normalized(word: &str) -> String {
    word.to_ascii_lowercase().replace('-', "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_key_is_one_that_the_resource_has() {
        assert_eq!(key_remedy("regexp", &["path", "match", "starts"]).as_deref(), Some("write 'match'"));
        assert_eq!(key_remedy("regexp", &["path", "starts"]).as_deref(), Some("write 'starts'"));
        assert_eq!(key_remedy("Become-User", &["user"]).as_deref(), Some("write 'user'"));
        assert_eq!(key_remedy("when", &["path", "meta"]).as_deref(), Some(CONDITION));
        assert_eq!(key_remedy("when", &["from", "to"]).as_deref(), Some(""));
        assert_eq!(optional_key_remedy("setype", &["selinux"]).as_deref(), Some("write 'selinux'"));
        assert!(optional_key_remedy("state", &["action"]).unwrap().contains("action: absent"));
        assert_eq!(key_remedy("colour", &["path"]), None);
    }

    #[test]
    fn each_word_has_one_meaning_and_a_remedy() {
        let mut seen = std::collections::BTreeSet::new();
        for entry in KEYS {
            // An empty remedy is for keys that all resources have.
            let common = entry.here.iter().any(|key| super::super::resources::COMMON_KEYS.contains(key));
            assert!(common || !entry.otherwise.is_empty(), "{}", entry.words);
            for word in entry.words.split(' ') {
                assert!(seen.insert(word), "{word} is there twice");
                assert!(!is_note(word), "{word} is a note as well");
            }
        }
    }

    #[test]
    fn remedies_for_kinds_name_existing_ones() {
        for (_, here) in KINDS {
            assert!(mgmt_resources::KINDS.iter().any(|info| info.name == *here), "{here}");
        }
        assert_eq!(kind_remedy("ansible.builtin.copy"), Some("file"));
        assert_eq!(kind_remedy("zebra"), None);
    }

    #[test]
    fn values_are_explained_for_their_kind() {
        assert_eq!(value_remedy("svc", "state", "started"), Some("write 'running'"));
        assert_eq!(value_remedy("pkg", "state", "latest"), Some("write 'newest'"));
        assert_eq!(value_remedy("user", "state", "created"), Some("write 'exists'"));
        assert_eq!(value_remedy("pkg", "state", "1.2.3"), None);
    }

    #[test]
    fn host_patterns_of_other_tools_are_explained() {
        for pattern in ["all", "web1,web2", "web1 web2", "web:db", "!db", "web[1-3]", "~web.*"] {
            assert!(host_pattern_remedy(pattern).is_some(), "{pattern}");
        }
        for pattern in ["web1", "web*", "db-?.example.org", "*"] {
            assert_eq!(host_pattern_remedy(pattern), None, "{pattern}");
        }
    }
}
