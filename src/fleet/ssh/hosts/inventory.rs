//! Reads an inventory through `ansible-inventory`, which alone knows all its forms.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::some_of;
use serde::Deserialize;
use serde_json::Value;

use super::entry::ListedHost;

/// Each variable that counts, with its older spelling.
const HOST: [&str; 2] = ["ansible_host", "ansible_ssh_host"];
const USER: [&str; 2] = ["ansible_user", "ansible_ssh_user"];
const PORT: [&str; 2] = ["ansible_port", "ansible_ssh_port"];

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

pub(super) fn read(path: &Path) -> Result<Vec<ListedHost>, String> {
    let mut command = Command::new("ansible-inventory");
    // Otherwise a file that it cannot parse is only a warning.
    command.env("ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED", "true").env("ANSIBLE_INVENTORY_UNPARSED_FAILED", "true");
    let output = command.arg("--list").arg("-i").arg(Path::new(".").join(path)).stdin(Stdio::null()).output();
    let failed = |why: &dyn std::fmt::Display| {
        format!("{} is no fleet.yaml with the key `hosts`, and ansible-inventory cannot read it: {why}", path.display())
    };
    let output = output.map_err(|error| failed(&format_args!("it does not run ({error})")))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ")));
    }
    let inventory: Inventory = serde_json::from_slice(&output.stdout).map_err(|error| failed(&error))?;
    let names = inventory.meta.hostvars.values().flat_map(BTreeMap::keys);
    let ignored: BTreeSet<_> = names.filter(|name| ![HOST, USER, PORT].concat().contains(&name.as_str())).collect();
    if !ignored.is_empty() {
        tracing::warn!("these variables of the inventory are ignored: {}", Escaped(&some_of(ignored)));
    }
    inventory.hosts().map_err(|why| format!("{}: {why}", path.display()))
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

    fn hosts(&self) -> Result<Vec<ListedHost>, String> {
        let (mut hosts, mut places) = (Vec::new(), BTreeMap::new());
        for name in self.members("all") {
            if !places.contains_key(name) {
                places.insert(name, hosts.len());
                hosts.push(self.host(name).map_err(|why| format!("{name}: {why}"))?);
            }
        }
        for group in self.groups.keys().filter(|group| !["all", "ungrouped"].contains(&group.as_str())) {
            for place in self.members(group).into_iter().filter_map(|name| places.get(name)) {
                hosts[*place].labels.insert(group.clone(), "true".to_owned());
            }
        }
        Ok(hosts)
    }

    fn host(&self, name: &str) -> Result<ListedHost, String> {
        let variable = |spellings: [&str; 2]| {
            let value = spellings.into_iter().find_map(|key| self.meta.hostvars.get(name)?.get(key))?;
            // Ansible wraps what a script or a plug-in has supplied.
            let value = value.get("__ansible_unsafe").unwrap_or(value);
            Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        };
        let port = variable(PORT).map(|port| port.parse().map_err(|_| format!("'{port}' is no port"))).transpose()?;
        ListedHost::new(Some(name), variable(USER).as_deref(), variable(HOST).as_deref().unwrap_or(name), port)
    }
}
