//! Reads a list of hosts: from the command line, a `fleet.yaml`, a file with one on each line, or an inventory of Ansible.

mod ansible_config;
mod ansible_login;
mod decoded_copy;
pub(super) mod entry;
mod inventory;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use mgmt_base::diagnostic::{Escaped, GraphProblem};
use mgmt_base::failure::{Exit, Failure};
use mgmt_site::document;
use mgmt_site::fleet::Fleet;
use mgmt_site::host_choice::HostLabels;
use serde::Deserialize as _;

use entry::{HostList, ListedHost};

const FILE_ENDINGS: [&str; 5] = [".yaml", ".yml", ".ini", ".txt", ".json"];

/// The hosts of a list, in its order.
pub(super) fn read(list: &str) -> Result<HostList, Failure> {
    let usage = |why: String| Failure::new(Exit::Usage, Escaped(&why));
    let is_name_of_file = list.contains('/') || FILE_ENDINGS.iter().any(|ending| list.to_lowercase().ends_with(ending));
    let hosts = if is_name_of_file || Path::new(list).exists() { of_file(list) } else { of_entries(list.split(',')) };
    let (read, mut names) = (hosts.map_err(usage)?, BTreeMap::new());
    for host in &read.hosts {
        if let Some(other) = names.insert(host.shown_name(), &host.target) {
            let targets =
                if *other == host.target { String::new() } else { format!(" (as {other} and as {})", host.target) };
            return Err(usage(format!("{} is in the host list twice{targets}", host.shown_name())));
        }
    }
    if read.hosts.is_empty() { Err(usage(format!("the list '{list}' has no hosts"))) } else { Ok(read) }
}

fn of_entries<'a>(entries: impl Iterator<Item = &'a str>) -> Result<HostList, String> {
    entries.map(str::trim).filter(|entry| !entry.is_empty()).map(ListedHost::parse).collect()
}

fn of_file(name: &str) -> Result<HostList, String> {
    let (path, describe) = (Path::new(name), |problem: GraphProblem| problem.line(name).to_string());
    if path.is_dir() {
        return inventory::read(path)
            .map_err(|why| format!("{why}. If it is the name of a host, put a comma after it"));
    }
    let bytes = document::read(path).map_err(describe)?;
    let text = document::decode(&bytes).map_err(describe)?;
    let lines = || text.split(['\n', '\r']).map(|line| line.split('#').next().unwrap_or_default().trim_end());
    let is_script = text.starts_with("#!") && path.metadata().is_ok_and(|file| file.permissions().mode() & 0o111 != 0);
    let is_entry = |line: &str| !line.trim().contains(' ') && !line.contains(['[', '{']) && !line.ends_with(':');
    if is_script {
        inventory::read(path)
    } else if lines().any(|line| line.starts_with("hosts:")) {
        of_fleet(&bytes).map_err(describe)?.map_err(|why| format!("{name}: {why}"))
    } else if lines().all(is_entry) {
        of_entries(lines()).map_err(|why| format!("{name}: {why}"))
    } else {
        inventory::read(path)
    }
}

/// `address` is no target: a host behind NAT reports one that leads elsewhere.
fn of_fleet(bytes: &[u8]) -> Result<Result<HostList, String>, GraphProblem> {
    let fleet = Fleet::parse(bytes)?;
    let host = |(name, login): &(String, Option<String>)| {
        let host = ListedHost::parse(&format!("{name}={}", login.as_ref().unwrap_or(name)))?;
        let labels = HostLabels::deserialize(&fleet.hosts[name]["labels"]).map_err(|error| error.to_string())?;
        Ok(ListedHost { states_labels: true, labels, ..host })
    };
    Ok(fleet.logins.iter().map(host).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(list: &str) -> String {
        let show =
            |host: &ListedHost| format!("{:?} {} {:?}", host.name.as_deref().unwrap_or("-"), host.target, host.labels);
        read(list).map_or_else(
            |failure| failure.to_string(),
            |read| read.hosts.iter().map(show).collect::<Vec<_>>().join("; "),
        )
    }

    #[test]
    fn entries_are_hosts_or_refused() {
        let lists = [
            "Web_1, db=ops@10.0.0.1:2222,,::1,v6=[fe80::1]:22",
            "a,A",
            "localhost",
            "a=-oProxyCommand=x",
            "a;reboot",
            "a:b",
            ",",
            "missing.yaml",
        ];
        expect_test::expect![[r#"
            "web-1" Web_1 {}; "db" ops@10.0.0.1 port 2222 {}; "-" ::1 {}; "v6" fe80::1 port 22 {}
            a is in the host list twice (as a and as A)
            localhost cannot be used as a host name: write NAME=localhost
            '-oProxyCommand=x' is not a valid host: write [NAME=][USER@]TARGET[:PORT]
            'a;reboot' is not a valid host: write [NAME=][USER@]TARGET[:PORT]
            'a:b' has no valid port
            the list ',' has no hosts
            missing.yaml: there is no such file"#]]
        .assert_eq(&lists.map(shown).join("\n"));
    }

    #[test]
    fn no_entry_becomes_an_option_of_ssh_or_a_path() {
        let mut random = mgmt_testkit::random::Random::new(mgmt_testkit::random::first_seed());
        let parts =
            ["a", "B", "-", "=", "@", ":", "[", "]", ".", "/", " ", "22", "::1", "10.0.0.1", "ü", "\0", "$", "'"];
        let entries = (0..20_000).map(|_| (0..random.below(8)).map(|_| random.pick(&parts)).collect::<String>());
        let hosts: Vec<_> = entries.filter_map(|entry| ListedHost::parse(&entry).ok()).collect();
        assert!(hosts.len() > 100);
        for ListedHost { name, target, .. } in hosts {
            assert!(
                !target.destination.starts_with('-') && !target.destination.contains([' ', '$', '\'', '/']),
                "{target}"
            );
            assert!(name.is_none_or(|name| !name.starts_with('.') && !name.contains('/')), "{target}");
        }
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let of_text = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            shown(file.path().to_str().unwrap())
        };
        assert_eq!(of_text("\u{feff}# all\r\nb # first\r\n\r\na=root@c\r\n"), r#""b" b {}; "a" root@c {}"#);
        assert_eq!(of_text("b # first\ra=root@c\r"), r#""b" b {}; "a" root@c {}"#);
        let fleet = "\u{feff}hosts:\r\n  b: {ssh: 'ops@c:23', labels: {tier: 1}}\r\n  A: {address: 10.0.2.15}\r\n";
        assert_eq!(of_text(fleet), r#""b" ops@c port 23 {"tier": "1"}; "a" a {}"#);
    }
}
