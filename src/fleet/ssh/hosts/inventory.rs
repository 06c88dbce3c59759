//! Reads an inventory through `ansible-inventory`, which alone knows all its forms.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::some_of;
use serde::Deserialize;
use serde_json::Value;

use crate::login::SshOptions;

use super::ansible_config;
use super::ansible_login::{AnsibleLogin, Unused};
use super::decoded_copy::DecodedCopy;
use super::entry::{HostList, ListedHost};

#[derive(Deserialize)]
struct Inventory {
    #[serde(rename = "_meta")]
    meta: InventoryMeta,
    #[serde(flatten)]
    groups: BTreeMap<String, Group>,
}

#[derive(Deserialize)]
struct InventoryMeta {
    hostvars: BTreeMap<String, BTreeMap<String, Value>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Group {
    hosts: Vec<String>,
    children: Vec<String>,
}

pub(super) fn read(path: &Path) -> Result<HostList, String> {
    let copy = DecodedCopy::of(path).map_err(|error| {
        format!("cannot make a temporary copy of {} without its byte-order mark: {error}", path.display())
    })?;
    let source = copy.as_ref().map_or(path, |copy| &copy.path);
    let mut command = Command::new("ansible-inventory");
    // Otherwise a file that it cannot parse is only a warning.
    command.env("ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED", "true").env("ANSIBLE_INVENTORY_UNPARSED_FAILED", "true");
    let output = command.arg("--list").arg("-i").arg(Path::new(".").join(source)).stdin(Stdio::null()).output();
    let failed = |why: &dyn std::fmt::Display| {
        format!(
            "{} is not a fleet.yaml with a `hosts` key, and ansible-inventory cannot read it: {why}",
            path.display()
        )
    };
    let output = output.map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => failed(&"that command is not installed. Install ansible-core on this machine"),
        _ => failed(&format_args!("the command failed to start ({error})")),
    })?;
    if !output.status.success() {
        let errors =
            String::from_utf8_lossy(&output.stderr).replace(&*source.to_string_lossy(), &path.to_string_lossy());
        // Python's own warnings come first.
        let start = ["[WARNING]", "[ERROR]"].iter().filter_map(|label| errors.find(label)).min().unwrap_or(0);
        return Err(failed(&errors[start..].split_whitespace().collect::<Vec<_>>().join(" ")));
    }
    let inventory: Inventory = serde_json::from_slice(&output.stdout).map_err(|error| failed(&error))?;
    let config = ansible_config::read().unwrap_or_else(|why| {
        let remedy = "Set remote_user, private_key_file and the like in the inventory or in ~/.ssh/config";
        tracing::warn!("ansible.cfg is ignored, because ansible-config failed: {}. {remedy}", Escaped(&why));
        BTreeMap::new()
    });
    let mut unused = BTreeSet::new();
    let hosts = inventory.hosts(&config, &mut unused);
    warn_of_unused(&Vec::from_iter(unused));
    // An empty group is only listed as a child.
    let groups = inventory.groups.iter().flat_map(|(name, group)| group.children.iter().chain([name]));
    Ok(HostList {
        hosts: hosts.map_err(|why| format!("{}: {why}", path.display()))?,
        groups: groups.cloned().collect(),
    })
}

fn warn_of_unused(sorted: &[(Unused, String)]) {
    for alike in sorted.chunk_by(|one, other| one.0 == other.0) {
        let (why, names) = (alike[0].0, Vec::from_iter(alike.iter().map(|(_, name)| name.as_str())));
        let (what, names) = match why {
            Unused::Variable => ("inventory variables", some_of(names)),
            _ => ("Ansible settings", names.join(", ")),
        };
        tracing::warn!("these {what} are ignored: {}. {}", Escaped(&names), why.remedy());
    }
}

fn listed_host(name: &str, login: AnsibleLogin) -> Result<ListedHost, String> {
    let port = login.port.map(|port| port.parse().map_err(|_| format!("'{port}' is not a valid port"))).transpose()?;
    let mut host = ListedHost::new(Some(name), login.user.as_deref(), login.host.as_deref().unwrap_or(name), port)?;
    if !login.arguments.is_empty() {
        let directory = std::env::current_dir().map_err(|error| format!("there is no current directory: {error}"))?;
        host.target.options = Some(SshOptions { arguments: login.arguments, directory });
    }
    Ok(host)
}

impl Inventory {
    /// The hosts of a group and of all groups below it.
    fn members<'a>(&'a self, group: &'a str) -> Vec<&'a String> {
        let (mut open, mut seen, mut hosts) = (vec![group], BTreeSet::new(), Vec::new());
        while let Some(name) = open.pop() {
            if let Some(group) = self.groups.get(name).filter(|_| seen.insert(name)) {
                hosts.extend(&group.hosts);
                open.extend(group.children.iter().rev().map(String::as_str));
            }
        }
        hosts
    }

    fn hosts(
        &self,
        config: &BTreeMap<String, Value>,
        unused: &mut BTreeSet<(Unused, String)>,
    ) -> Result<Vec<ListedHost>, String> {
        let (mut hosts, mut places) = (Vec::new(), BTreeMap::new());
        for name in self.members("all") {
            if !places.contains_key(name) {
                places.insert(name, hosts.len());
                let variables = self.meta.hostvars.get(name).cloned().unwrap_or_default();
                let host = AnsibleLogin::new(variables, config.clone()).and_then(|mut login| {
                    unused.append(&mut login.unused);
                    listed_host(name, login)
                });
                hosts.push(host.map_err(|why| format!("{name}: {why}"))?);
            }
        }
        for group in self.groups.keys().filter(|group| !["all", "ungrouped"].contains(&group.as_str())) {
            for place in self.members(group).into_iter().filter_map(|name| places.get(name)) {
                hosts[*place].labels.insert(group.clone(), "true".to_owned());
            }
        }
        Ok(hosts.into_iter().map(|host| ListedHost { states_labels: true, ..host }).collect())
    }
}
