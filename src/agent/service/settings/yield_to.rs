//! The key `yield_to`: the programs that repairs wait for, and the two that are built in.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::diagnostic::{Printable, suggest_word};
use mgmt_base::time::parse_seconds;
use mgmt_host::Machine;
use mgmt_host::safety::programs::{ProgramCoverage, ProgramRule, ProgramSign, lock_refusal};
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kinds::svc::name::unit_name;
use mgmt_site::assemble::convert::{self, ValueError};
use mgmt_site::document::{YamlNode, YamlValue};
use serde::{Deserialize, Serialize};

use crate::service::index::HostIndex;
use crate::service::selector::ResourceSelector;

/// certbot may sleep for eight minutes under its lock before it renews.
const DEFAULT_LIMIT: &str = "15m";
const EXAMPLE: &str = "{unit: backup.service, covers: [/srv/data/]}";

/// The programs by their names. `None` is one that is turned off.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct YieldSettings(BTreeMap<String, Option<ProgramKeys>>);

/// A complete entry has either `lock` or `unit`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct ProgramKeys {
    #[serde(skip_serializing_if = "Option::is_none")]
    lock: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unit: Option<String>,
    covers: Vec<String>,
    limit: String,
}

impl Default for YieldSettings {
    fn default() -> Self {
        let certbot = ProgramKeys {
            lock: Some("/etc/letsencrypt/.certbot.lock".into()),
            ..ProgramKeys::covering(&["/etc/nginx/", "/etc/apache2/", "/etc/httpd/", "/etc/letsencrypt/", "svc[*]"])
        };
        // Its lock is one of `flock`, which only taking it would show. logrotate would then fail.
        let logrotate = ProgramKeys { unit: Some("logrotate.service".into()), ..ProgramKeys::covering(&["/var/log/"]) };
        Self([("certbot".into(), Some(certbot)), ("logrotate".into(), Some(logrotate))].into())
    }
}

impl YieldSettings {
    /// The programs that are turned on.
    pub fn rules(&self) -> Vec<ProgramRule> {
        let rule = |(name, keys): (&String, &Option<ProgramKeys>)| {
            let ProgramKeys { lock, unit, covers, limit } = keys.clone()?;
            let sign = lock.map(ProgramSign::Lock).or(unit.map(ProgramSign::Unit))?;
            Some(ProgramRule { name: name.clone(), sign, covers, limit: parse_seconds(&limit).ok()? })
        };
        self.0.iter().filter_map(rule).collect()
    }

    /// Lays an entry over the earlier one of that name, key by key. A wrong entry changes nothing.
    pub(super) fn read_entry(&mut self, name: &str, node: YamlNode<'_>) -> Result<(), ValueError> {
        let invalid = |message: &str| Err(ValueError::new(node.place(), message));
        if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)) {
            return invalid("a program name may only contain letters, digits and '-_.'");
        } else if ["lock", "unit", "covers", "limit"].contains(&name) {
            return invalid("this key belongs below the name of a program, such as certbot");
        }
        let earlier = self.0.get(name).cloned().flatten().or_else(|| Self::default().0.remove(name)?);
        let unknown =
            || format!("no earlier entry has this name: {}", suggest_word(name, self.0.keys().map(|key| &**key)));
        let keys = match (node.value(), convert::boolean(node)) {
            (YamlValue::Map(_), _) => {
                let keys = earlier.unwrap_or_else(|| ProgramKeys::covering(&[])).overridden_by(node)?;
                if keys.lock.is_none() && keys.unit.is_none() {
                    return invalid(&format!("a new program needs `lock` or `unit`, and {}", unknown()));
                } else if keys.covers.is_empty() {
                    return invalid(&format!(
                        "`covers` must list the paths or resources that wait for the program, as in {EXAMPLE}"
                    ));
                }
                Some(keys)
            }
            (_, Ok(false)) if self.0.contains_key(name) => None,
            (_, Ok(true)) if earlier.is_some() => earlier,
            (_, Ok(_)) if !self.0.contains_key(name) => return invalid(&unknown()),
            _ => return invalid(&format!("expected false, or a map such as {EXAMPLE}")),
        };
        self.0.insert(name.to_owned(), keys);
        Ok(())
    }
}

impl ProgramKeys {
    fn covering(targets: &[&str]) -> Self {
        let covers = targets.iter().map(|&target| target.to_owned()).collect();
        Self { lock: None, unit: None, covers, limit: DEFAULT_LIMIT.to_owned() }
    }

    fn overridden_by(mut self, node: YamlNode<'_>) -> Result<Self, ValueError> {
        let YamlValue::Map(pairs) = node.value() else { return Ok(self) };
        for pair in pairs {
            let invalid = |place, why: String| ValueError::new(place, format!("{}: {why}", pair.key));
            let read = |parse: fn(&str) -> Result<String, String>| {
                parse(convert::text(pair.value)?).map_err(|why| invalid(pair.value.place(), why))
            };
            match pair.key {
                "lock" | "unit" | "covers" | "limit" if pair.value.is_null() => {}
                "unit" if node.get("lock").is_some_and(|lock| !lock.is_null()) => {
                    return Err(ValueError::new(pair.location, "give `lock` or `unit`; for both, write two entries"));
                }
                "lock" => (self.lock, self.unit) = (Some(read(parse_lock)?.into()), None),
                "unit" => (self.lock, self.unit) = (None, Some(read(parse_unit)?)),
                "limit" => self.limit = read(parse_limit)?,
                "covers" => {
                    let target = |(text, place)| parse_target(text).map_err(|why| invalid(place, why));
                    self.covers = convert::texts(pair.value)?.into_iter().map(target).collect::<Result<_, _>>()?;
                }
                other => {
                    let hint = suggest_word(other, ["lock", "unit", "covers", "limit"]);
                    return Err(ValueError::new(pair.location, format!("unknown key '{}': {hint}", Printable(other))));
                }
            }
        }
        Ok(self)
    }
}

fn parse_lock(text: &str) -> Result<String, String> {
    if !text.starts_with('/') || text.contains(['*', '\0']) {
        return Err("expected the absolute path of one file, such as /run/backup.lock".to_owned());
    }
    let lock = normalize_path(Path::new(text));
    lock_refusal(&lock, &Machine::of_process()).map_or_else(|| Ok(lock.display().to_string()), Err)
}

fn parse_unit(text: &str) -> Result<String, String> {
    let unit = unit_name(text)?;
    match unit.rsplit_once('.') {
        Some((name, kind)) if kind != "service" => {
            Err(format!("a {kind} stays active between runs: specify the service, such as {name}.service"))
        }
        _ => Ok(unit),
    }
}

/// A bare number is refused, because it could mean seconds or minutes.
fn parse_limit(text: &str) -> Result<String, String> {
    match parse_seconds(text) {
        Ok(limit) if limit.is_zero() => {
            Err("must not be zero: to disable waiting, set the whole entry to false".to_owned())
        }
        Ok(_) if text.ends_with(char::is_alphabetic) => Ok(text.to_owned()),
        _ => Err("expected a duration of up to a year with its unit, such as 90s, 15m or 2h".to_owned()),
    }
}

fn parse_target(text: &str) -> Result<String, String> {
    if [", ", ",/", " /", "],", "] "].iter().any(|gap| text.contains(gap)) && !is_one_name(text) {
        return Err("several targets need a list, such as [/etc/nginx/, 'svc[nginx]']".to_owned());
    }
    match ResourceSelector::parse(text)? {
        ResourceSelector::Path(_) if !text.starts_with('/') => {
            Err(format!("'{}' is neither an absolute path, nor a resource such as 'svc[nginx]'", Printable(text)))
        }
        _ => Ok(text.to_owned()),
    }
}

/// The name of a resource may have commas and spaces.
fn is_one_name(text: &str) -> bool {
    !text.starts_with('/') && text.ends_with(']') && text.matches('[').count() == 1
}

/// The resources that a pause of these targets would cover. One that is just leaving the graph counts too.
pub(crate) fn program_coverage(index: &Arc<HostIndex>, targets: &[String]) -> ProgramCoverage {
    let selectors = targets.iter().filter_map(|target| ResourceSelector::parse(target).ok());
    let covered: HashSet<_> =
        selectors.flat_map(|selector| selector.select(index)).map(|resource| resource.id.0.clone()).collect();
    let index = Arc::clone(index);
    Box::new(move |id| covered.contains(id) || index.get(id).is_none())
}
