//! Binds the name from `mgmt enroll` to a machine id, so that a clone does not act as its original.
//!
//! The binding is `PREFIX/.enrolled`. It is not a setting, as older releases reject unknown keys. It is separate from
//! `PREFIX/.name`, which any `mgmt run` overwrites, and whose id may be outdated when a host is upgraded.

use std::io;
use std::path::Path;

use mgmt_base::host_name::{self, ENROLLED_FILE, SavedName};
use mgmt_host::system::files::ignore_missing;
use serde_json::{Value, json};

use super::{LoadedSettings, SettingsSource};

/// The file in `agent.d` that `enroll` writes.
const ENROLL_SETTINGS: &str = "00-enroll.yaml";
/// Below the prefix. It is the only trace of an older `enroll` on a host that kept its system hostname.
const SSH_WORK_DIRECTORY: &str = ".ssh";

/// Who set `hostname`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NameSetting<'a> {
    Unset,
    ByEnroll(&'a str),
    ByOperator,
}

#[derive(Debug, Clone, Copy)]
struct NameFacts<'a> {
    setting: NameSetting<'a>,
    /// The bound name and its machine id. The operator removes the id to accept a move.
    binding: Option<(&'a str, &'a str)>,
    /// `None` if the id is empty or transient.
    machine_id: Option<&'a str>,
    machine_name: &'a str,
    /// The name in `PREFIX/.name`, if it was saved under the current id.
    remembered: Option<&'a str>,
    /// The names that have a membership under the prefix.
    members: &'a [String],
    was_reached_by_ssh: bool,
    has_seeds: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum NameDecision {
    Keep,
    /// Bind this name to the current id.
    Bind(String),
    /// A clone joined under this name. What `enroll` wrote for the original no longer applies.
    Rejoined(String),
    /// The agent only checks, under a name without a membership, so that the original's state stays untouched.
    Mismatch {
        original: String,
        runs_as: String,
    },
}

fn decide(facts: NameFacts<'_>) -> NameDecision {
    let Some(machine_id) = facts.machine_id else { return NameDecision::Keep };
    let is_member = |name: &str| facts.members.iter().any(|member| member == name);
    let (name, is_from_enroll) = match facts.setting {
        NameSetting::ByOperator => return NameDecision::Keep,
        NameSetting::ByEnroll(name) => (name, true),
        NameSetting::Unset => (facts.remembered.unwrap_or(facts.machine_name), false),
    };
    let bind_if = |is_due: bool| if is_due { NameDecision::Bind(name.to_owned()) } else { NameDecision::Keep };
    let original = match facts.binding {
        None => return bind_if(is_from_enroll || (facts.was_reached_by_ssh && is_member(name))),
        Some((bound, _)) if is_from_enroll && bound != name => return NameDecision::Bind(name.to_owned()),
        Some((bound, "")) => return NameDecision::Bind(bound.to_owned()),
        Some((bound, id)) if id == machine_id => return bind_if(bound != name && is_member(name)),
        Some((bound, _)) => bound,
    };
    if let Some(own) = facts.remembered.filter(|own| *own != original && is_member(own)) {
        return NameDecision::Rejoined(own.to_owned());
    }
    // An image whose host left its mesh, or whose instances join under their own names.
    if !is_from_enroll && !is_member(name) && (facts.has_seeds || !is_member(original)) {
        return NameDecision::Keep;
    }
    let mut runs_as = facts.machine_name.to_owned();
    while runs_as == original || is_member(&runs_as) {
        runs_as.push_str("-clone");
    }
    NameDecision::Mismatch { original: original.to_owned(), runs_as }
}

/// This machine has the state of a host that was enrolled under another machine id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineMismatch {
    /// The enrolled name.
    pub original: String,
    /// The problem, with the remedies for a move and for a clone.
    pub message: String,
}

fn is_set_by_enroll(loaded: &LoadedSettings, key: &str) -> bool {
    let file = loaded.places.get(key).and_then(|place| place.rsplit_once(':'));
    file.is_some_and(|(file, _line)| Path::new(file).ends_with(ENROLL_SETTINGS))
}

fn decide_here(loaded: &LoadedSettings, prefix: &Path) -> NameDecision {
    let (settings, binding) = (loaded.settings(), SavedName::read(&prefix.join(ENROLLED_FILE)));
    decide(NameFacts {
        setting: match &settings.hostname {
            None => NameSetting::Unset,
            Some(name) if is_set_by_enroll(loaded, "hostname") => NameSetting::ByEnroll(name),
            Some(_) => NameSetting::ByOperator,
        },
        binding: binding.as_ref().map(|saved| (&*saved.name, &*saved.machine_id)),
        machine_id: host_name::persistent_machine_id(prefix).as_deref(),
        machine_name: &host_name::machine_name(),
        remembered: host_name::remembered(prefix).as_deref(),
        members: &host_name::member_names(prefix),
        was_reached_by_ssh: prefix.join(SSH_WORK_DIRECTORY).exists(),
        has_seeds: !settings.mesh.seeds.is_empty(),
    })
}

/// Replaces the name and address that `enroll` wrote for another machine. A mismatch is also added to the problems of
/// the settings, so the agent changes nothing and is CRITICAL. Writes nothing.
pub fn check_machine(loaded: &mut LoadedSettings, prefix: &Path) -> Option<MachineMismatch> {
    let (name, original) = match decide_here(loaded, prefix) {
        NameDecision::Keep | NameDecision::Bind(_) => return None,
        NameDecision::Rejoined(name) => (name, None),
        NameDecision::Mismatch { original, runs_as } => (runs_as, Some(original)),
    };
    loaded.values["hostname"] = json!(name);
    if is_set_by_enroll(loaded, "address") {
        loaded.values["address"] = Value::Null;
    }
    let original = original?;
    let message = format!(
        "{original} was enrolled under a different machine id. If the new machine replaces {original} for good, run \
         `echo {original} >{} && systemctl restart mgmt` there as root. If the new machine is a clone, enroll it under \
         another name: `mgmt enroll NAME=TARGET`",
        prefix.join(ENROLLED_FILE).display()
    );
    loaded.problems.insert(0, message.clone());
    Some(MachineMismatch { original, message })
}

/// Adopts the current machine id after an upgrade, an accepted move, or a join under a new name.
///
/// # Errors
/// A file cannot be written or removed. The call can be repeated.
pub fn update_binding(source: &SettingsSource, prefix: &Path) -> io::Result<()> {
    let loaded = source.load();
    let name = match decide_here(&loaded, prefix) {
        // The unreadable part may have another name.
        _ if !loaded.problems.is_empty() => return Ok(()),
        NameDecision::Keep | NameDecision::Mismatch { .. } => return Ok(()),
        NameDecision::Bind(name) => name,
        NameDecision::Rejoined(name) => {
            ignore_missing(std::fs::remove_file(source.drop_in_directory().join(ENROLL_SETTINGS)))?;
            name
        }
    };
    host_name::remember(prefix, &name)?;
    host_name::bind_to_machine(prefix, &name)
}

#[cfg(test)]
mod tests {
    use super::NameDecision::{Bind, Keep, Mismatch, Rejoined};
    use super::NameSetting::{ByEnroll, ByOperator, Unset};
    use super::*;

    #[test]
    fn an_enrolled_name_is_valid_only_under_its_machine_id() {
        let both = ["web1".to_owned(), "copy".to_owned()];
        let original = NameFacts {
            setting: ByEnroll("web1"),
            binding: Some(("web1", "old")),
            machine_id: Some("old"),
            machine_name: "ip-1",
            remembered: Some("web1"),
            members: &both[..1],
            was_reached_by_ssh: true,
            has_seeds: false,
        };
        let clone = NameFacts { machine_id: Some("new"), machine_name: "copy", remembered: None, ..original };
        let unnamed = NameFacts { setting: Unset, ..clone };
        let unbound = NameFacts { setting: Unset, binding: None, ..original };
        let joined = NameFacts { remembered: Some("copy"), members: &both, ..clone };
        let bind = |name: &str| Bind(name.to_owned());
        let mismatch = |name: &str| Mismatch { original: "web1".to_owned(), runs_as: name.to_owned() };
        for (case, facts, expected) in [
            ("the original", original, Keep),
            ("a clone", clone, mismatch("copy")),
            ("a clone with seeds", NameFacts { has_seeds: true, ..clone }, mismatch("copy")),
            ("a clone after `mgmt run`", NameFacts { remembered: Some("copy"), ..clone }, mismatch("copy")),
            ("enrolled under its hostname", unnamed, mismatch("copy")),
            ("the hostname is cloned too", NameFacts { machine_name: "web1", ..unnamed }, mismatch("web1-clone")),
            ("another copied membership", NameFacts { members: &both, ..clone }, mismatch("copy-clone")),
            ("the operator's name", NameFacts { setting: ByOperator, ..clone }, Keep),
            ("no persistent id", NameFacts { machine_id: None, ..clone }, Keep),
            ("an upgrade", NameFacts { binding: None, ..clone }, bind("web1")),
            ("an upgrade without the setting", unbound, bind("web1")),
            ("never enrolled", NameFacts { was_reached_by_ssh: false, ..unbound }, Keep),
            ("only `apply --ssh`", NameFacts { members: &[], ..unbound }, Keep),
            ("an accepted move", NameFacts { binding: Some(("web1", "")), ..clone }, bind("web1")),
            ("a move without the setting", NameFacts { binding: Some(("web1", "")), ..unnamed }, bind("web1")),
            ("an interrupted enroll", NameFacts { setting: ByEnroll("web2"), ..clone }, bind("web2")),
            ("a clone after `mgmt join`", joined, Rejoined("copy".to_owned())),
            ("a renamed original", NameFacts { setting: Unset, machine_id: Some("old"), ..joined }, bind("copy")),
            ("an image with seeds", NameFacts { has_seeds: true, ..unnamed }, Keep),
            ("an image without a membership", NameFacts { members: &[], ..unnamed }, Keep),
        ] {
            assert_eq!(decide(facts), expected, "{case}");
        }
    }
}
