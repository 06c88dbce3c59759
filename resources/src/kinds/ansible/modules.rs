//! What mgmt knows about common modules: the files in which they keep their state, and the kinds that replace them. Pure.

use serde_json::{Map, Value};

/// The collections whose modules the tables mean.
const COLLECTIONS: [&str; 5] =
    ["ansible.builtin", "ansible.legacy", "ansible.posix", "community.general", "community.crypto"];

/// Modules that need a controller, and the kinds that do their work.
const REPLACED: [(&str, &str); 9] = [
    ("assemble copy template", "file"),
    ("command raw script shell", "exec"),
    ("dnf package yum", "pkg"),
    ("service", "svc"),
    ("unarchive", "archive"),
    ("debug", "msg"),
    ("reboot", "reboot"),
    ("wait_for_connection", "wait"),
    ("synchronize", "file"),
];

/// How much of a module's work its paths cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathCoverage {
    /// It changes nothing else.
    Complete,
    /// It may read and change anything.
    Partial,
}

use PathCoverage::{Complete, Partial};

/// Modules and their paths. `{a|b=x}` is the argument `a`, or else `b`, or else the text `x`. A slash at the end includes
/// the members of a directory.
const PATHS: &[(&str, PathCoverage, &[&str])] = &[
    ("blockinfile lineinfile replace htpasswd", Complete, &["{path|dest|destfile|name}"]),
    ("acl file xattr", Complete, &["{path|dest|name}"]),
    ("ini_file xml", Complete, &["{path|dest|file}"]),
    ("capabilities", Complete, &["{path|key}"]),
    ("filesize known_hosts openssl_csr openssl_dhparam openssl_privatekey", Complete, &["{path}"]),
    ("openssh_keypair", Complete, &["{path}", "{path}.pub"]),
    ("pamd", Complete, &["{path=/etc/pam.d}/{name}"]),
    ("pam_limits", Complete, &["{dest=/etc/security/limits.conf}"]),
    ("crypttab", Complete, &["{path=/etc/crypttab}"]),
    ("interfaces_file", Complete, &["{dest=/etc/network/interfaces}"]),
    ("kernel_blacklist", Complete, &["{blacklist_file=/etc/modprobe.d/blacklist-ansible.conf}"]),
    ("sudoers", Complete, &["{sudoers_path=/etc/sudoers.d}/{name}"]),
    ("yum_repository", Complete, &["{reposdir=/etc/yum.repos.d}/{file|name}.repo"]),
    ("git_config", Partial, &["{file=/etc/gitconfig}", "{repo}/.git/config"]),
    ("alternatives", Partial, &["/etc/alternatives/{name}", "{link}"]),
    ("apache2_module", Partial, &["/etc/apache2/mods-enabled/"]),
    ("apt dpkg_selections", Partial, &["/var/lib/dpkg/status"]),
    ("apt_repository deb822_repository", Partial, &["/etc/apt/sources.list", "/etc/apt/sources.list.d/"]),
    ("cron cronvar", Partial, &["/etc/cron.d/{cron_file}", "{cron_file}", "/var/spool/cron/crontabs/{user=root}"]),
    ("debconf", Partial, &["/var/cache/debconf/config.dat"]),
    ("dpkg_divert", Partial, &["/var/lib/dpkg/diversions"]),
    ("filesystem", Partial, &["{dev|device}"]),
    ("group user", Partial, &["/etc/passwd", "/etc/group", "/etc/shadow"]),
    ("locale_gen", Partial, &["/etc/locale.gen", "/usr/lib/locale/locale-archive"]),
    ("lvg lvol", Partial, &["/etc/lvm/backup/{vg}"]),
    ("mount", Partial, &["{fstab=/etc/fstab}"]),
    ("sysctl", Partial, &["{sysctl_file=/etc/sysctl.conf}"]),
    ("timezone", Partial, &["/etc/localtime"]),
    ("ufw", Partial, &["/etc/ufw/ufw.conf", "/etc/ufw/user.rules", "/etc/ufw/user6.rules"]),
];
const USUAL_PATHS: &[&str] = &["{path}", "{dest}"];

fn is_among(module: &str, names: &str) -> bool {
    let (collection, name) = module.rsplit_once('.').unwrap_or((COLLECTIONS[0], module));
    COLLECTIONS.contains(&collection) && names.split(' ').any(|other| other == name)
}

/// The kind to use in place of a module that needs an action plug-in.
pub(super) fn replacing_kind(module: &str) -> Option<&'static str> {
    REPLACED.iter().find(|(names, _)| is_among(module, names)).map(|(_, kind)| *kind)
}

/// Whether the check mode of a module can answer in a read-only view of the files. The tools of ufw and podman refuse to
/// start there, and the others would describe the mounts of the view.
pub(super) fn checks_read_only(module: &str) -> bool {
    !is_among(module, "mount ufw zfs") && !module.starts_with("containers.podman.")
}

/// Whether the check mode of a module is known to report a change, with some arguments, where the real call makes none.
pub(super) fn overstates_changes(module: &str) -> bool {
    is_among(module, "apt get_url git pip")
}

/// Whether a module creates and removes the entry at its path, as opposed to something in that entry.
pub(super) fn manages_entries(module: &str) -> bool {
    is_among(module, "file")
}

/// The absolute paths that a call works on.
pub(super) fn paths_of(module: &str, args: &Map<String, Value>) -> (Vec<String>, PathCoverage) {
    let known = PATHS.iter().find(|(names, ..)| is_among(module, names));
    let (coverage, patterns) = known.map_or((Partial, USUAL_PATHS), |(_, coverage, patterns)| (*coverage, *patterns));
    // Ansible replaces variables in a path.
    let is_certain = |path: &String| path.starts_with('/') && !path.contains(['$', '\0']);
    let paths: Vec<_> = patterns.iter().filter_map(|pattern| fill_in(pattern, args)).filter(is_certain).collect();
    let coverage = if paths.len() == patterns.len() { coverage } else { Partial };
    (paths, coverage)
}

fn fill_in(pattern: &str, args: &Map<String, Value>) -> Option<String> {
    let Some((start, rest)) = pattern.split_once('{') else { return Some(pattern.to_owned()) };
    let (choice, rest) = rest.split_once('}')?;
    let (keys, default) = choice.split_once('=').map_or((choice, None), |(keys, default)| (keys, Some(default)));
    let value = keys.split('|').find_map(|key| args.get(key)?.as_str()).or(default)?;
    Some(format!("{start}{}{}", value.trim_end_matches('/'), fill_in(rest, args)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_follow_from_the_arguments() {
        for (module, args, paths, coverage) in [
            ("pamd", r#"{"name": "su"}"#, "/etc/pam.d/su", Complete),
            ("community.general.pamd", r#"{"name": "su", "path": "/p/"}"#, "/p/su", Complete),
            ("my.own.pamd", r#"{"name": "su", "path": "/p/", "dest": "/d"}"#, "/p /d", Partial),
            ("lineinfile", r#"{"dest": "/f"}"#, "/f", Complete),
            ("lineinfile", r#"{"path": "~/f"}"#, "", Partial),
            ("lineinfile", r#"{"path": "/srv/$USER"}"#, "", Partial),
        ] {
            let found = paths_of(module, &serde_json::from_str(args).unwrap());
            assert_eq!((&*found.0.join(" "), found.1), (paths, coverage), "{module} {args}");
        }
    }
}
