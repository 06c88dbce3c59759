//! What `kind.yaml` says, as plain values.

use std::time::Duration;

use mgmt_host::system::lines::pattern::LinePattern;
use serde::{Deserialize, Serialize};

use crate::vocabulary::TimeUnit;

/// The word that says that the thing does not exist.
pub const ABSENT: &str = "absent";
/// What the variable of a parameter begins with.
pub const VARIABLE_PREFIX: &str = "p_";

/// The declaration of a script kind. Entries of its lists may contain `$p_NAME`.
#[derive(Debug, Default)]
pub struct Manifest {
    /// One line.
    pub summary: String,
    /// Paragraphs for `mgmt explain`.
    pub notes: String,
    /// A short graph.
    pub example: String,
    /// In the order of the file.
    pub parameters: Vec<Parameter>,
    /// What comes before its resources.
    pub needs: Needs,
    /// The paths of one resource alone.
    pub owns: Vec<String>,
    /// Whether those files are copied before a change.
    pub backup: bool,
    /// The paths that it changes and shares. `None` if the manifest names no paths at all, and so any may change.
    pub writes: Option<Vec<String>>,
    /// The files that other resources write only after it.
    pub precedes: Vec<String>,
    /// What leads to a check.
    pub watch: Watches,
    /// How `run` is called.
    pub calls: CallRules,
    /// Calls with the same word take turns.
    pub serial: Option<String>,
    /// Whether an earlier answer can take a change back.
    pub undo: bool,
    /// Whether `run predict` exists.
    pub predict: bool,
    /// Whether `run refresh` exists.
    pub refresh: bool,
    /// Whether a missing object that existed before has lost data, so that recreating it needs confirmation.
    pub holds_data: bool,
    /// The kinds whose resources each call gets too.
    pub sees: Vec<String>,
    /// The parameter that is `absent` in the removal of a thing which has left the graph. Without one, it is only named.
    pub removal: Option<String>,
    /// Set if its things can let somebody in.
    pub access: Option<AccessRule>,
}

/// Which resources of a kind grant access, and how that ends.
#[derive(Debug, Default)]
pub struct AccessRule {
    /// A resource grants nothing if one of these parameters matches its expression.
    pub unless: Vec<(String, LinePattern)>,
    /// The values that end the access, by parameter.
    pub revoke: Vec<(String, String)>,
    /// The sets whose entries each grant access, with the sets that revoke an entry.
    pub entries: Vec<(String, String)>,
}

/// The prerequisites of a resource.
#[derive(Debug, Default)]
pub struct Needs {
    /// Names or paths. Nothing is called without them.
    pub programs: Vec<String>,
    /// What to do about a missing program, if adding its package is not the whole answer.
    pub advice: Option<String>,
    /// Files and directories. Nothing is called without them.
    pub paths: Vec<String>,
    /// Units of systemd.
    pub units: Vec<String>,
    /// Names of users.
    pub users: Vec<String>,
    /// Names of groups.
    pub groups: Vec<String>,
    /// `KIND`, or `KIND[KEYS]`.
    pub resources: Vec<String>,
}

/// The sources of events.
#[derive(Debug, Default)]
pub struct Watches {
    /// One that ends in a slash is watched with its members.
    pub paths: Vec<String>,
    /// Units of systemd.
    pub units: Vec<String>,
    /// A line for the shell, which prints at each event.
    pub command: Option<String>,
    /// Whether one command without parameters serves all resources.
    pub shared: bool,
    /// The interval of the checks that no event asks for.
    pub poll: Duration,
}

/// The limits of a call.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct CallRules {
    /// The time for `get` and `predict`.
    pub get: Duration,
    /// The time for `set`.
    pub set: Duration,
    /// Whether the first two see the files read-only.
    pub read_only: bool,
    /// Whether `get` answers for a list of resources.
    #[serde(default)]
    pub batch: bool,
}

impl Default for CallRules {
    fn default() -> Self {
        Self { get: Duration::from_secs(60), set: Duration::from_secs(600), read_only: true, batch: false }
    }
}

#[derive(Debug)]
pub struct Parameter {
    /// The key in a graph file.
    pub name: String,
    /// The values that it accepts.
    pub value_type: ValueType,
    /// Who compares it with the host, and how.
    pub comparison: Comparison,
    /// For `mgmt explain`.
    pub doc: String,
    /// Whether a graph has to give it.
    pub is_required: bool,
    /// Whether `mgmt explain` lists it apart.
    pub is_rare: bool,
    /// As the script gets it.
    pub default: Option<String>,
    /// The expression as written, and as it matches a whole value.
    pub pattern: Option<(String, LinePattern)>,
}

/// The type of a parameter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueType {
    /// Any text.
    Text,
    /// A whole number, 0 or more.
    Count,
    /// A time. The script gets it as a whole number of this unit.
    Time(TimeUnit),
    /// `true` or `false`.
    Boolean,
    /// An absolute path.
    Path,
    /// Texts in any order, one in a line.
    Set,
    /// A text that the script gets in a file.
    Secret,
    /// One of these.
    Words(Vec<String>),
}

impl ValueType {
    /// The value of this type that a text stands for, if there is one. It differs from a text in another spelling.
    pub(super) fn canonical(&self, text: &str) -> Option<String> {
        let bare = text.trim().trim_matches(['"', '\'']);
        match self {
            Self::Count | Self::Time(_) => bare.parse::<u64>().ok().map(|count| count.to_string()),
            Self::Boolean => match &*bare.to_ascii_lowercase() {
                "true" | "t" | "yes" | "y" | "on" | "1" => Some("true".to_owned()),
                "false" | "f" | "no" | "n" | "off" | "0" => Some("false".to_owned()),
                _ => None,
            },
            Self::Words(words) if words.iter().all(|word| word != text) => {
                words.iter().find(|word| word.eq_ignore_ascii_case(bare)).cloned()
            }
            _ => Some(text.to_owned()),
        }
    }
}

/// How a parameter is held against the answer of `get`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// Not at all: it says which thing is meant.
    Key,
    /// Not at all: it is an option of the script.
    Never,
    /// It has to be equal.
    Value,
    /// The host may have further members.
    Subset,
    /// The script compares, and answers `same` or `differs`.
    Script,
}

impl Parameter {
    /// Whether its value can say that the object does not exist.
    pub fn can_be_absent(&self) -> bool {
        self.comparison == Comparison::Value
            && matches!(&self.value_type, ValueType::Words(words) if words.iter().any(|word| word == ABSENT))
    }

    /// Checks a value in the form in which the script gets it.
    ///
    /// # Errors
    /// The reason for the refusal. The value is not quoted, because it may be a secret.
    pub fn check(&self, value: &str) -> Result<(), String> {
        /// Linux starts no program with a variable of 128 KiB.
        const VALUE_BYTES_MAX: usize = 120 << 10;
        let is_set = self.value_type == ValueType::Set;
        let members: Vec<_> = if is_set { value.lines().collect() } else { vec![value] };
        let mismatch =
            self.pattern.as_ref().filter(|(_, pattern)| !members.iter().all(|it| pattern.matches(it.as_bytes())));
        Err(if value.len() > VALUE_BYTES_MAX {
            format!("is longer than {} KiB: put it into a `file`", VALUE_BYTES_MAX >> 10)
        } else if value.contains('\0') {
            "contains a zero byte".to_owned()
        } else if value.is_empty() && self.is_required && !is_set && self.pattern.is_none() {
            "is empty".to_owned()
        } else if value.contains('\n') && !is_set && matches!(self.comparison, Comparison::Key | Comparison::Value) {
            "has a line break, and has to be one line".to_owned()
        } else if let Some((written, _)) = mismatch {
            let doc = self.doc.split_whitespace().collect::<Vec<_>>().join(" ");
            let doc = if doc.is_empty() { doc } else { format!(" {}.", doc.trim_end_matches('.')) };
            format!("{}has an invalid format.{doc} It has to match {written}", if is_set { "a list item " } else { "" })
        } else {
            return Ok(());
        })
    }
}

/// Replaces each `$p_NAME` and `${p_NAME}`.
///
/// # Errors
/// The first name without a value.
pub fn fill_in<'t, 'v>(template: &'t str, value_of: impl Fn(&str) -> Option<&'v str>) -> Result<String, &'t str> {
    let mut parts = template.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len());
        let (variable, rest) =
            part.strip_prefix('{').and_then(|inner| inner.split_once('}')).unwrap_or(part.split_at(end));
        text.extend([variable.strip_prefix(VARIABLE_PREFIX).and_then(&value_of).ok_or(variable)?, rest]);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_filled_in_once() {
        let fill = |template| fill_in(template, |name| (name == "a").then_some("$p_a"));
        assert_eq!(fill("/x/$p_a.conf/${p_a}_ä").as_deref(), Ok("/x/$p_a.conf/$p_a_ä"));
        assert_eq!(fill("$p_a_b"), Err("p_a_b"));
        assert_eq!(fill("$HOME/x"), Err("HOME"));
        assert_eq!(fill("${p_a"), Err(""));
    }
}
