//! Reads the answer of `run get`, and compares it with the wanted state. It runs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{ContentChange, Fault, Removals, ReportedOnly};
use serde::{Deserialize, Serialize};

use super::manifest::{ABSENT, Comparison, ValueType};

/// How much of a value a message shows.
const SHOWN_CHARS_MAX: usize = 200;
/// The same for the reason to leave a thing alone, which has paths and a remedy.
const REASON_CHARS_MAX: usize = 1000;

/// The lines that say "wrong, and left alone". The last one says so only if a value differs.
const ERROR: &str = "!error";
const WARNING: &str = "!warning";
const WARNING_IF_DIFFERS: &str = "!warning_if_differs";
/// The lines that say more about the thing, and decide nothing about its state.
const REMARKS: [&str; 6] = [UNDO, LOSES, REMOVES, AMONG, DETAIL, NOTE];
const UNDO: &str = "!undo";
const LOSES: &str = "!loses";
const REMOVES: &str = "!removes";
const AMONG: &str = "!among";
const DETAIL: &str = "!detail";
const NOTE: &str = "!note";
/// They are ignored. A restore point of mgmt 0.4.0 has copies of scripts that print them.
const RETIRED_REMARKS: [&str; 2] = ["!mended_rule", "!mended_in"];
/// The start of the answer for one resource of a batch.
const FRAME: &str = "!resource=";

/// A parameter of one resource.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Argument {
    /// That of the parameter.
    pub name: String,
    /// That of the parameter.
    pub value_type: ValueType,
    /// That of the parameter.
    pub comparison: Comparison,
    /// As the script gets it. One that is not given is not compared.
    pub value: Option<String>,
}

impl fmt::Debug for Argument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Argument {
    /// The paths of the host in its value. In a list, these are the items that start with a slash, up to a colon, such
    /// as the source of a container's volume.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let value = self.value.as_deref().unwrap_or_default();
        let texts = match self.value_type {
            ValueType::Path => vec![value],
            ValueType::Set => value.lines().filter_map(|item| item.split(':').next()).collect(),
            _ => Vec::new(),
        };
        texts.into_iter().filter(|text| text.starts_with('/')).map(PathBuf::from).collect()
    }

    pub(super) fn is_compared(&self) -> bool {
        self.value.is_some() && !matches!(self.comparison, Comparison::Key | Comparison::Never)
    }

    /// Whether it can say that the thing does not exist.
    pub(super) fn tells_absence(&self) -> bool {
        self.comparison == Comparison::Value
            && matches!(&self.value_type, ValueType::Words(words) if words.iter().any(|word| word == ABSENT))
    }

    pub(super) fn wants_absence(&self) -> bool {
        self.tells_absence() && self.value.as_deref() == Some(ABSENT)
    }
}

/// What differs. Both lists are empty if the host is as wanted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Differences {
    /// The parameters that `set` has to see to.
    pub(super) names: Vec<String>,
    /// For people.
    fragments: Vec<String>,
    /// What a `set` has done about each.
    changes: Vec<String>,
    /// With it, `set` must not be called, and the fragments begin with the reason.
    pub(super) reported_only: Option<ReportedOnly>,
    /// Whether each value was reported as wanted. The thing may be left alone all the same.
    pub(super) has_wanted_values: bool,
    /// What `set` destroys.
    pub(super) losses: Vec<String>,
    pub(super) removals: Option<Box<Removals>>,
    /// Whether the script has reported the thing as absent.
    pub(super) is_missing: bool,
    /// Warnings, which a thing without a difference may have too.
    pub(super) notes: Vec<String>,
}

impl Differences {
    pub(super) fn is_empty(&self) -> bool {
        self.fragments.is_empty()
    }

    /// For callers that only have to bring the values about: going back, and a test.
    pub(super) fn require_wanted_values(&self) -> Result<(), Fault> {
        if self.has_wanted_values { Ok(()) } else { Err(Fault::new(format!("reported only, not repaired: {self}"))) }
    }

    pub(super) fn summary(&self) -> String {
        self.changes.join("; ")
    }
}

impl fmt::Display for Differences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fragments.join("; "))
    }
}

/// What a script has reported about one resource.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Answer {
    values: BTreeMap<String, BTreeSet<String>>,
    /// Names and texts, in the order of the output.
    remarks: Vec<(String, String)>,
}

/// The output of a call, divided among its resources.
pub(super) struct Frames {
    /// The lines before the first frame.
    common: String,
    /// By the position of the resource in the call.
    own: BTreeMap<usize, String>,
    /// The resource at which the script has ended.
    pub(super) last: Option<usize>,
}

impl Frames {
    /// A line with a number that the call does not have stays in the answer, which is then refused.
    pub(super) fn split(output: &[u8], count: usize) -> Self {
        let mut frames = Self { common: String::new(), own: BTreeMap::new(), last: None };
        for line in String::from_utf8_lossy(output).split('\n') {
            let number = line.strip_prefix(FRAME).and_then(|number| number.parse::<usize>().ok());
            let position = number.filter(|number| (1..=count).contains(number)).map(|number| number - 1);
            frames.last = position.or(frames.last);
            let text = frames.last.map_or(&mut frames.common, |last| frames.own.entry(last).or_default());
            if position.is_none() {
                text.extend([line, "\n"]);
            }
        }
        frames
    }

    /// `None` if the script has answered for others, and not for this resource.
    pub(super) fn answer(&self, position: usize) -> Option<String> {
        let own = if self.own.is_empty() { "" } else { self.own.get(&position)? };
        Some(format!("{}{own}", self.common))
    }
}

fn shown(text: &str) -> String {
    shortened(text, SHOWN_CHARS_MAX)
}

fn shortened(text: &str, chars_max: usize) -> String {
    let text = blank_secrets(text);
    let escaped = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    let mut start: String = text.chars().take(chars_max).map(escaped).collect();
    start.extend(text.chars().nth(chars_max).map(|_| '…'));
    if text.is_empty() || text.trim() != text { format!("'{start}'") } else { start }
}

impl Answer {
    /// # Errors
    /// A line is not about one of these parameters. The message follows the name of the call.
    pub fn parse(bytes: &[u8], arguments: &[Argument]) -> Result<Self, String> {
        let mut values = BTreeMap::<_, BTreeSet<_>>::new();
        let mut remarks = Vec::new();
        for line in String::from_utf8_lossy(bytes).split('\n').filter(|line| !line.trim().is_empty()) {
            let Some((name, value)) = line.split_once('=') else {
                return Err(format!(
                    "printed a line that is not NAME=VALUE: {}. Send other output to stderr",
                    shown(line)
                ));
            };
            if name == AMONG && value.parse::<usize>().is_err() {
                return Err(format!("printed {}, which is not an integer", shown(line)));
            } else if REMARKS.contains(&name) || RETIRED_REMARKS.contains(&name) {
                remarks.push((name.to_owned(), value.to_owned()));
                continue;
            } else if [ERROR, WARNING, WARNING_IF_DIFFERS].contains(&name) {
                if value.trim().is_empty() {
                    return Err(format!(
                        "printed `{name}=` without a reason: say what is wrong, or leave the line out"
                    ));
                }
            } else if !arguments.iter().any(|argument| argument.name == name) {
                // A secret may contain `=`, and is only recognised in the whole line.
                let line = shown(line);
                let name = line.split('=').next().unwrap_or_default();
                return Err(format!("reported {name}, which is not a parameter in kind.yaml"));
            }
            values.entry(name.to_owned()).or_default().insert(value.to_owned());
        }
        Ok(Self { values, remarks })
    }

    fn remarks(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.remarks.iter().filter(move |(other, _)| other == name).map(|(_, text)| &**text)
    }

    fn shown_remarks(&self, name: &'static str) -> Vec<String> {
        self.remarks(name).filter(|text| !text.is_empty()).map(|text| shortened(text, REASON_CHARS_MAX)).collect()
    }

    pub(super) fn has_undo_data(&self) -> bool {
        self.remarks(UNDO).next().is_some()
    }

    pub(super) fn undo_data(&self) -> String {
        self.remarks(UNDO).flat_map(|line| [line, "\n"]).collect()
    }

    pub(super) fn has_values_of(&self, other: &Self) -> bool {
        self.values == other.values
    }

    /// The two texts that the details are a diff of. A line without a sign counts as added.
    pub(super) fn details(&self) -> Option<ContentChange> {
        let side = |own: char, other: char| {
            let lines = self.remarks(DETAIL).filter(|line| !line.starts_with(other) && !line.starts_with("@@"));
            let lines = lines.filter_map(|line| line.strip_prefix([own, ' ']).or((own == '+').then_some(line)));
            Some(lines.flat_map(|line| [line, "\n"]).collect::<String>().into_bytes())
        };
        let (before, after) = (side('-', '+'), side('+', '-'));
        (before != after).then_some(ContentChange { before, after, hidden: false })
    }

    /// Adds what the script says about the repair of these differences.
    fn add_consequences(&self, found: &mut Differences) {
        let items = BTreeSet::from_iter(self.shown_remarks(REMOVES));
        if !items.is_empty() {
            let list = shortened(&Vec::from_iter(items.iter().cloned()).join(", "), REASON_CHARS_MAX);
            found.fragments.push(format!("removes {list}"));
            found.changes.push(format!("removed {list}"));
            let among = self.remarks(AMONG).filter_map(|count| count.parse().ok()).chain([items.len()]).max();
            found.removals = Some(Box::new(Removals { items, among, ..Removals::default() }));
        }
        found.losses = self.shown_remarks(LOSES);
        found.fragments.extend(found.losses.iter().map(|loss| format!("loses {loss}")));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(super) fn reports_absence(&self, argument: &Argument) -> bool {
        argument.tells_absence() && self.values.get(&argument.name).is_some_and(|values| values.contains(ABSENT))
    }

    /// An answer with only an error or a warning reports neither presence nor absence.
    pub(super) fn reports_presence(&self, argument: &Argument) -> bool {
        argument.tells_absence() && self.values.get(&argument.name).is_some_and(|values| !values.contains(ABSENT))
    }

    /// # Errors
    /// The answer does not say whether the host is as wanted. The message follows the name of the call.
    pub fn compare(&self, arguments: &[Argument]) -> Result<Differences, String> {
        let values = self.compare_values(arguments);
        let differs = values.as_ref().is_ok_and(|found| !found.is_empty());
        let names = [ERROR, WARNING].into_iter().chain(differs.then_some(WARNING_IF_DIFFERS));
        let reasons: Vec<_> = names.filter_map(|name| self.values.get(name)).flatten().map(String::as_str).collect();
        // Beside a reason, the values are optional.
        let mut found = if reasons.is_empty() { values? } else { values.unwrap_or_default() };
        found.notes = self.shown_remarks(NOTE);
        if !reasons.is_empty() {
            found.fragments.insert(0, shortened(&reasons.join("; "), REASON_CHARS_MAX));
            found.reported_only =
                Some(if self.values.contains_key(ERROR) { ReportedOnly::Error } else { ReportedOnly::Warning });
        } else if differs {
            self.add_consequences(&mut found);
        }
        Ok(found)
    }

    fn compare_values(&self, arguments: &[Argument]) -> Result<Differences, String> {
        let compared = || arguments.iter().filter(|argument| argument.is_compared());
        if compared().next().is_none() {
            return Err("has nothing to report, because none of the given parameters is compared".to_owned());
        }
        let deciding = compared().find(|argument| argument.wants_absence() || self.reports_absence(argument));
        let mut found =
            Differences { is_missing: deciding.is_some_and(|it| !it.wants_absence()), ..Differences::default() };
        for argument in compared().filter(|argument| deciding.is_none_or(|only| only.name == argument.name)) {
            if let Some((fragment, change)) = self.difference(argument)? {
                found.names.push(argument.name.clone());
                found.fragments.push(fragment);
                found.changes.push(change);
            }
        }
        if deciding.is_some_and(|argument| !argument.wants_absence()) {
            found.names = compared().map(|argument| argument.name.clone()).collect();
        }
        found.has_wanted_values = found.is_empty();
        Ok(found)
    }

    /// A sentence on the first value that its type does not have. Before a `set`, that is a state which no graph wants.
    pub(super) fn type_remark(&self, arguments: &[Argument]) -> Option<String> {
        let mut compared = arguments.iter().filter(|it| it.is_compared() && it.comparison == Comparison::Value);
        compared.find_map(|Argument { name, value_type, .. }| {
            self.values.get(name)?.iter().find(|value| value_type.canonical(value).is_none())?;
            let values = match value_type {
                ValueType::Words(words) => words.join(", "),
                ValueType::Boolean => "true, false".to_owned(),
                _ => "whole numbers".to_owned(),
            };
            Some(format!(". The type of {name} allows only {values}"))
        })
    }

    /// The words for the drift, and those for its repair.
    fn difference(&self, argument: &Argument) -> Result<Option<(String, String)>, String> {
        let (name, wanted) = (&argument.name, argument.value.as_deref().unwrap_or_default());
        let values =
            self.values.get(name).ok_or_else(|| format!("did not report {name}: it has to print `{name}=…`"))?;
        if argument.value_type == ValueType::Set && argument.comparison != Comparison::Script {
            return Ok(set_difference(argument, wanted, values));
        }
        let Some(present) = values.first().filter(|_| values.len() == 1) else {
            return Err(format!("reported {} different values of {name}", values.len()));
        };
        if argument.comparison != Comparison::Script {
            // `set` would run in vain, and could never end this difference.
            if let Some(value) = argument.value_type.canonical(present).filter(|value| value != present) {
                return Err(format!("reported {name} as {}: it has to print `{name}={value}`", shown(present)));
            }
            let is_same = present == wanted;
            let (present, wanted) = (shown(present), shown(wanted));
            let change = match self.reports_absence(argument) {
                _ if argument.wants_absence() => "removed".to_owned(),
                true => "created".to_owned(),
                false => format!("changed {name}"),
            };
            let words = (format!("{name} is {present}, wanted {wanted}"), change);
            return Ok((!is_same).then_some(words));
        }
        let fragment = match (present.as_str(), present.strip_prefix("differs:")) {
            ("same", _) => return Ok(None),
            ("differs", _) => format!("{name} differs"),
            (_, Some(words)) => format!("{name}: {}", shown(words.trim())),
            _ => return Err(format!("has to report `{name}=same` or `{name}=differs`")),
        };
        Ok(Some((fragment, format!("updated {name}"))))
    }

    /// The arguments with which `set` brings this state back, and the parameters whose present values it does not tell.
    pub(super) fn as_wanted(&self, arguments: &[Argument]) -> (Vec<Argument>, Vec<String>) {
        let is_absent = arguments.iter().any(|argument| self.reports_absence(argument));
        let (mut earlier, mut unknown) = (arguments.to_vec(), Vec::new());
        for argument in earlier.iter_mut().filter(|it| !matches!(it.comparison, Comparison::Key | Comparison::Never)) {
            // Bytes that are not UTF-8 would come back as other ones.
            let is_exact =
                |values: &&BTreeSet<String>| !values.iter().any(|it| it.contains(char::REPLACEMENT_CHARACTER));
            match self.values.get(&argument.name).filter(is_exact).filter(|_| argument.comparison != Comparison::Script)
            {
                Some(values) => {
                    let members: Vec<_> = values.iter().filter(|value| !value.is_empty()).cloned().collect();
                    (argument.value, argument.comparison) = (Some(members.join("\n")), Comparison::Value);
                }
                None if !is_absent && argument.is_compared() && self.difference(argument) != Ok(None) => {
                    unknown.push(argument.name.clone());
                    argument.comparison = Comparison::Never;
                }
                None => {}
            }
        }
        (earlier, unknown)
    }
}

fn set_difference(argument: &Argument, wanted: &str, values: &BTreeSet<String>) -> Option<(String, String)> {
    let present: BTreeSet<_> = values.iter().map(String::as_str).filter(|value| !value.is_empty()).collect();
    let wanted: BTreeSet<_> = wanted.lines().collect();
    let surplus = if argument.comparison == Comparison::Subset { BTreeSet::new() } else { &present - &wanted };
    let parts = [("lacks", "added", &wanted - &present), ("also has", "removed", surplus)];
    let (fragments, changes): (Vec<_>, Vec<_>) = parts
        .into_iter()
        .filter(|(_, _, members)| !members.is_empty())
        .map(|(state, change, members)| {
            let list = shown(&Vec::from_iter(members).join(", "));
            (format!("{state} {list}"), format!("{change} {list}"))
        })
        .unzip();
    let name = &argument.name;
    (!fragments.is_empty())
        .then(|| (format!("{name} {}", fragments.join(", and ")), format!("{name}: {}", changes.join(", and "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(state: &str) -> Vec<Argument> {
        [
            ("id", ValueType::Text, Comparison::Key, Some("7")),
            ("state", ValueType::Words(vec!["on".into(), ABSENT.into()]), Comparison::Value, Some(state)),
            ("all", ValueType::Set, Comparison::Value, Some("a\nb")),
            ("some", ValueType::Set, Comparison::Subset, Some("a")),
            ("pin", ValueType::Secret, Comparison::Script, Some("1234")),
            ("free", ValueType::Text, Comparison::Value, None),
        ]
        .map(|(name, value_type, comparison, value)| Argument {
            name: name.into(),
            value_type,
            comparison,
            value: value.map(Into::into),
        })
        .into()
    }

    fn answer(lines: &str) -> Result<Answer, String> {
        Answer::parse(lines.replace('|', "\n").as_bytes(), &arguments("on"))
    }

    #[test]
    fn an_answer_is_worded_or_refused() {
        for (state, lines, expected) in [
            ("on", "state=on|all=b||all=a|some=a|some=z|pin=same|free=x", " []"),
            ("on", "state=on\r|all=a|all=b|some=a|pin=same", "reported state as 'on\\r': it has to print `state=on`"),
            ("absent", "state=half on", "state is half on, wanted absent [state]"),
            ("on", "state=on|all=a|all=c|some=|pin=same", "all lacks b, and also has c; some lacks a [all some]"),
            ("on", "state=on|all=a|all=b|some=a|pin=differs: expired", "pin: expired [pin]"),
            ("on", "state=absent", "state is absent, wanted on [state all some pin]"),
            ("absent", "state=on", "state is on, wanted absent [state]"),
            (
                "absent",
                "state=on|!loses=a|!removes=b|!undo=c",
                "state is on, wanted absent; removes b; loses a [state]",
            ),
            ("absent", "state=absent|!loses=a|!note=b|!mended_rule=c", " []"),
            ("absent", "state=on|!among=few", "printed !among=few, which is not an integer"),
            ("absent", "state=absent", " []"),
            ("absent", "", "did not report state: it has to print `state=…`"),
            ("absent", "state=absent|state=on", "reported 2 different values of state"),
            ("on", "state=on|all=|some=|pin=1234", "has to report `pin=same` or `pin=differs`"),
            ("on", "stat=on", "reported stat, which is not a parameter in kind.yaml"),
        ] {
            let result = answer(lines).and_then(|answer| answer.compare(&arguments(state)));
            assert_eq!(result.map_or_else(|why| why, |found| format!("{found} [{}]", found.names.join(" "))), expected);
        }
    }

    #[test]
    fn each_resource_gets_the_common_lines_and_its_own() {
        let frames = Frames::split(b"a\n!resource=3\nb\n!resource=4\n!resource=1", 3);
        let answers = [0, 1, 2].map(|position| frames.answer(position));
        assert_eq!(answers, [Some("a\n".into()), None, Some("a\nb\n!resource=4\n".into())]);
        assert_eq!(frames.last, Some(0));
    }

    #[test]
    fn a_reason_leaves_the_whole_thing_alone() {
        let (error, warning) = (Some(ReportedOnly::Error), Some(ReportedOnly::Warning));
        for (lines, expected) in [
            ("!error=a=b", (error, "a=b", false)),
            ("!warning=a|state=absent|!error=b", (error, "b; a", true)),
            ("state=on|!warning=a", (warning, "a; state is on, wanted absent", false)),
            ("state=on|!warning_if_differs=a", (warning, "a; state is on, wanted absent", false)),
            ("state=absent|!warning_if_differs=a", (None, "", true)),
        ] {
            let found = answer(lines).unwrap().compare(&arguments("absent")).unwrap();
            assert_eq!((found.reported_only, &*found.to_string(), found.has_wanted_values), expected);
        }
        for lines in ["!error= ", "!warn=a", "!warning_if_differs=a"] {
            assert!(answer(lines).and_then(|answer| answer.compare(&arguments("on"))).is_err(), "{lines}");
        }
    }

    #[test]
    fn an_earlier_answer_can_be_wanted_again_except_for_secrets() {
        for (lines, lost) in [
            ("state=absent", ""),
            ("state=on|all=|some=x|some=y|pin=differs|free=1", "pin"),
            ("state=on|all=\u{fffd}|some=|pin=same", "all"),
        ] {
            let before = answer(lines).unwrap();
            let (earlier, unknown) = before.as_wanted(&arguments("on"));
            assert!(before.compare(&earlier).unwrap().is_empty());
            assert_eq!(unknown.join(" "), lost);
            let after = answer("state=on|all=a|all=b|some=a|pin=same|free=1").unwrap();
            assert!(!after.compare(&earlier).unwrap().is_empty());
        }
    }
}
