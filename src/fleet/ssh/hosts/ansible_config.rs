//! The settings of `ansible.cfg` and of Ansible's environment variables that concern a login, as `ansible-config` has them.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::Value;

/// The plug-ins whose settings count, each with its section.
const PLUGINS: [(&str, &str); 2] = [("CONNECTION_PLUGINS", "ssh"), ("BECOME_PLUGINS", "sudo")];
/// The general settings, which beat those of a plug-in, each with its key in the file.
const GENERAL: [(&str, &str); 9] = [
    // Unlike the value of the plug-in, this path starts at the directory of the file.
    ("DEFAULT_PRIVATE_KEY_FILE", "private_key_file"),
    ("DEFAULT_TRANSPORT", "transport"),
    ("DEFAULT_ASK_PASS", "ask_pass"),
    ("DEFAULT_BECOME", "become"),
    ("DEFAULT_BECOME_METHOD", "become_method"),
    ("DEFAULT_BECOME_ASK_PASS", "become_ask_pass"),
    ("BECOME_PASSWORD_FILE", "become_password_file"),
    ("CONNECTION_PASSWORD_FILE", "connection_password_file"),
    ("SSH_AGENT", "ssh_agent"),
];

#[derive(Deserialize)]
struct DumpedSetting {
    name: String,
    origin: String,
    value: Value,
}

/// The settings that differ from the defaults.
pub(super) fn read() -> Result<BTreeMap<String, Value>, String> {
    let mut command = Command::new("ansible-config");
    command.args(["dump", "--only-changed", "--type", "all", "--format", "json"]).env("PAGER", "cat");
    let output = command.stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().lines().last().unwrap_or_default().to_owned());
    }
    // The list mixes settings with sections, which are lists of maps from a plug-in to its settings.
    let dump: Vec<Value> = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
    let below = |items: &[Value], key: &str| -> Vec<Value> {
        items.iter().filter_map(|item| item.get(key)?.as_array()).flatten().cloned().collect()
    };
    let general = dump.iter().flat_map(DumpedSetting::deserialize).filter_map(|setting| {
        let (_, key) = GENERAL.iter().find(|(name, _)| *name == setting.name)?;
        Some(DumpedSetting { name: (*key).to_owned(), ..setting })
    });
    let of_plugins = PLUGINS.iter().flat_map(|(section, plugin)| below(&below(&dump, section), plugin));
    let all = of_plugins.flat_map(DumpedSetting::deserialize).chain(general);
    Ok(all.filter(|it| it.origin != "default" && !it.value.is_null()).map(|it| (it.name, it.value)).collect())
}
