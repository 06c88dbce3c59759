//! The systemd unit of the service: its text, its places, and the directives that harm it.

use std::collections::BTreeMap;

use mgmt_host::Machine;

/// The unit as packages ship it.
pub const UNIT_TEXT: &str = include_str!("mgmt.service");
/// The place of a unit that `mgmt setup` or an administrator has written. It hides that of a package.
pub const LOCAL_UNIT: &str = "/etc/systemd/system/mgmt.service";
/// The places of a package's unit.
pub const PACKAGED_UNITS: [&str; 2] = ["/usr/lib/systemd/system/mgmt.service", "/lib/systemd/system/mgmt.service"];
/// SELinux refuses to start a service from a home directory, so the program is copied here.
pub const SETUP_PROGRAM: &str = "/usr/local/bin/mgmt";
/// The first line of a unit that this command may replace and remove.
pub const UNIT_MARK: &str = "# Written by mgmt setup.\n";

/// Whether the service starts at boot.
pub fn is_enabled() -> bool {
    Machine::of_process().path("/etc/systemd/system/multi-user.target.wants/mgmt.service").is_symlink()
}

/// The beginnings of directives that commands inherit, or that give the agent file systems of its own.
const SANDBOX_DIRECTIVES: &str = "Private Protect Restrict ReadOnly ReadWrite Inaccessible Bind TemporaryFileSystem Root \
    DynamicUser NoNewPrivileges NoExecPaths CapabilityBoundingSet SystemCallFilter MemoryDeny UMask Limit OOMScoreAdjust";

/// The last value of each directive.
fn directives(text: &str) -> BTreeMap<&str, &str> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    lines.filter_map(|line| line.split_once('=')).map(|(key, value)| (key.trim(), value.trim())).collect()
}

/// The directives of a unit or drop-in that confine the agent.
pub fn sandbox_directives(text: &str) -> Vec<&str> {
    let is_on = |value: &str| !["", "no", "false", "off", "0"].contains(&&*value.to_lowercase());
    let confines =
        |key: &str| key != "BindsTo" && SANDBOX_DIRECTIVES.split_whitespace().any(|start| key.starts_with(start));
    directives(text).into_iter().filter(|(key, value)| confines(key) && is_on(value)).map(|(key, _)| key).collect()
}

/// The directives of this program's unit that another unit lacks, or sets differently.
pub fn outdated_directives(text: &str) -> Vec<&'static str> {
    let present = directives(text);
    let differs = |(key, value): &(&str, &str)| match *key {
        "Description" | "Documentation" => false,
        "ExecStart" => present.get(key).is_none_or(|command| !command.split(' ').any(|word| word == "agent")),
        _ => present.get(key) != Some(value),
    };
    directives(UNIT_TEXT).into_iter().filter(differs).map(|(key, _)| key).collect()
}
