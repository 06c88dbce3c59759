//! Converts YAML values to the types that the table of a kind asks for.

pub(super) mod nested;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, Printable, SourceLocation, closest_word};
use mgmt_base::time::parse_time_span;
use mgmt_engine::id::Id;
use mgmt_resources::kind::{ParamType, ParamValue, Params};
use mgmt_resources::vocabulary::{TimeUnit, own_word};

use crate::assemble::foreign_words;
use crate::assemble::kinds::KindTable;
use crate::document::{YamlNode, YamlPair, YamlScalar, YamlValue};
use crate::host_choice::name_matches;

/// Why a value does not fit: its position, a message and a hint.
pub struct ValueError {
    location: SourceLocation,
    message: String,
    hint: Option<String>,
}

impl ValueError {
    /// An error at a place of a file, without a hint.
    pub fn new(location: SourceLocation, message: impl Into<String>) -> Self {
        Self { location, message: message.into(), hint: None }
    }

    fn expected(node: YamlNode<'_>, wanted: &str) -> Self {
        let found = match node.value() {
            YamlValue::Scalar(scalar) if !scalar.is_null() && !scalar.plain => {
                return Self {
                    hint: Some("remove the quotes".to_owned()),
                    ..Self::new(
                        node.place(),
                        format!("expected {wanted}, found the string '{}'", Printable(scalar.text)),
                    )
                };
            }
            YamlValue::Scalar(scalar) if !scalar.is_null() => format!("'{}'", Printable(scalar.text)),
            _ => node.type_name().to_owned(),
        };
        Self::new(node.place(), format!("expected {wanted}, found {found}"))
    }

    /// Adds a hint, unless there is one.
    pub(super) fn hint(mut self, hint: &str) -> Self {
        self.hint.get_or_insert_with(|| hint.to_owned());
        self
    }

    /// Replaces the hint, if there is a better one.
    pub(super) fn better_hint(mut self, hint: Option<&str>) -> Self {
        self.hint = hint.map(str::to_owned).or(self.hint);
        self
    }

    /// Turns it into a problem with the key of a subject.
    pub fn into_problem(self, subject: &str, key: impl Display) -> GraphProblem {
        GraphProblem::error(self.location, subject, format!("{key}: {}", self.message)).hint(self.hint)
    }
}

/// Converts a value to a shape. `None` means that the value counts as missing.
pub(super) fn convert(
    node: YamlNode<'_>,
    param_type: ParamType,
    directory: &Path,
) -> Result<Option<ParamValue>, ValueError> {
    if node.is_null() || param_type == ParamType::Ignored {
        return Ok(None);
    }
    Ok(Some(match param_type {
        ParamType::Text => ParamValue::Text(text(node)?.to_owned()),
        ParamType::Path => ParamValue::Text(absolute(text(node)?, node.place(), directory)?),
        ParamType::Bool => ParamValue::Bool(boolean(node)?),
        ParamType::Count => ParamValue::Count(count(node)?),
        ParamType::Seconds => ParamValue::Seconds(seconds(node)?),
        ParamType::WholeTime(unit) => ParamValue::Count(whole_time(node, unit)?),
        ParamType::Choice(words) => match choice(node, words)? {
            None => return Ok(None),
            Some(word) => ParamValue::Text(word),
        },
        ParamType::Texts => ParamValue::Texts(texts(node)?.into_iter().map(|(text, _)| text.to_owned()).collect()),
        ParamType::Paths => {
            let paths = texts(node)?.into_iter().map(|(text, location)| absolute(text, location, directory));
            ParamValue::Texts(paths.collect::<Result<_, _>>()?)
        }
        ParamType::TextMap => ParamValue::Map(map(node)?),
        ParamType::Nested => ParamValue::Text(nested_map(node)?),
        ParamType::Ignored => return Ok(None),
    }))
}

/// The pairs of a map. Any other node has no pairs.
pub(super) fn pairs(node: YamlNode<'_>) -> impl Iterator<Item = YamlPair<'_>> {
    let pairs = if let YamlValue::Map(pairs) = node.value() { Some(pairs) } else { None };
    pairs.into_iter().flatten()
}

/// Reads a string parameter without removing it.
pub(super) fn text_parameter<'p>(params: &'p Params, field: &str) -> Option<&'p str> {
    params.iter().find_map(|(name, value)| match value {
        ParamValue::Text(text) if name == field => Some(text.as_str()),
        _ => None,
    })
}

fn scalar<'d>(node: YamlNode<'d>, wanted: &str) -> Result<YamlScalar<'d>, ValueError> {
    match node.value() {
        YamlValue::Scalar(scalar) => Ok(scalar),
        _ => Err(ValueError::expected(node, wanted)),
    }
}

/// Any scalar, as spelled in the file.
pub fn text(node: YamlNode<'_>) -> Result<&str, ValueError> {
    Ok(scalar(node, "a string")?.text)
}

/// A list of texts. A single text counts as a list of one, null as an empty list.
pub fn texts(node: YamlNode<'_>) -> Result<Vec<(&str, SourceLocation)>, ValueError> {
    match node.value() {
        YamlValue::Scalar(scalar) if scalar.is_null() => Ok(Vec::new()),
        YamlValue::Scalar(scalar) => Ok(vec![(scalar.text, node.place())]),
        YamlValue::List(items) => items
            .map(|item| match item.is_null() {
                true => Err(ValueError::expected(item, "a string")),
                false => Ok((text(item)?, item.place())),
            })
            .collect(),
        YamlValue::Map(_) => Err(ValueError::expected(node, "a list of strings")),
    }
}

fn map(node: YamlNode<'_>) -> Result<BTreeMap<String, String>, ValueError> {
    let YamlValue::Map(pairs) = node.value() else {
        return Err(ValueError::expected(node, "a map"));
    };
    pairs
        .map(|pair| {
            let value = if pair.value.is_null() { "" } else { text(pair.value)? };
            Ok((pair.key.to_owned(), value.to_owned()))
        })
        .collect()
}

fn nested_map(node: YamlNode<'_>) -> Result<String, ValueError> {
    if !matches!(node.value(), YamlValue::Map(_)) {
        // The text is not quoted, because `password=…` may be in it.
        let message = format!("expected a map, found {}", node.type_name());
        return Err(ValueError::new(node.place(), message).hint("write one `key: value` per line"));
    }
    nested::as_json(node)
        .map_err(|place| ValueError::new(place, "this number is out of range").hint("for a string, put it in quotes"))
}

/// A boolean of YAML 1.1.
pub fn boolean(node: YamlNode<'_>) -> Result<bool, ValueError> {
    const WANTED: &str = "yes or no";
    let scalar = scalar(node, WANTED)?;
    match scalar.text {
        _ if !scalar.plain => Err(ValueError::expected(node, WANTED)),
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Ok(true),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Ok(false),
        _ => Err(ValueError::expected(node, WANTED)),
    }
}

/// A whole number ≥ 0 of YAML 1.1: `010` is 8, `0x10` is 16, `1_000` is 1000.
pub fn count(node: YamlNode<'_>) -> Result<u64, ValueError> {
    const WANTED: &str = "a whole number, not below 0";
    let scalar = scalar(node, WANTED)?;
    scalar.plain.then_some(scalar.text).and_then(parse_whole).ok_or_else(|| ValueError::expected(node, WANTED))
}

fn parse_whole(text: &str) -> Option<u64> {
    let digits = text.strip_prefix('+').unwrap_or(text);
    if !digits.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let digits = digits.replace('_', "");
    match digits.as_bytes() {
        [b'0', b'x', ..] => u64::from_str_radix(&digits[2..], 16).ok(),
        [b'0', b'b', ..] => u64::from_str_radix(&digits[2..], 2).ok(),
        [b'0', b'o', ..] => u64::from_str_radix(&digits[2..], 8).ok(),
        [b'0', _, ..] => u64::from_str_radix(&digits, 8).ok(),
        _ => digits.parse().ok(),
    }
}

/// A number, including `.inf`.
pub(super) fn float(node: YamlNode<'_>, wanted: &str) -> Result<f64, ValueError> {
    let scalar = scalar(node, wanted)?;
    let number = match scalar.text {
        _ if !scalar.plain => None,
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => Some(f64::INFINITY),
        // The standard library also accepts words such as `infinity`, which YAML does not.
        text if text.starts_with(|c: char| c.is_ascii_digit() || c == '.') => {
            parse_whole(text).map(|whole| whole as f64).or_else(|| text.parse().ok())
        }
        _ => None,
    };
    number.ok_or_else(|| ValueError::expected(node, wanted))
}

/// The seconds of a time that is written with its unit.
fn time_with_unit(node: YamlNode<'_>, wanted: &str) -> Result<f64, ValueError> {
    let text = Some(scalar(node, wanted)?.text).filter(|text| text.ends_with(char::is_alphabetic));
    let seconds = text.and_then(|text| parse_time_span(text).ok()).filter(|seconds| *seconds <= f64::from(u32::MAX));
    seconds.ok_or_else(|| ValueError::expected(node, wanted))
}

fn seconds(node: YamlNode<'_>) -> Result<f64, ValueError> {
    const WANTED: &str = "a time such as 30s, 5m, 2h or 7d, or a number of seconds";
    float(node, WANTED).ok().filter(|number| number.is_finite()).map_or_else(|| time_with_unit(node, WANTED), Ok)
}

/// A time as a whole number of `unit`, which is also the unit of a bare number.
pub fn whole_time(node: YamlNode<'_>, unit: TimeUnit) -> Result<u64, ValueError> {
    count(node).or_else(|_| {
        let examples = if unit == TimeUnit::Days { "30d or 2w" } else { "30s, 5m, 2h or 7d" };
        let wanted = format!("a time such as {examples}, or a whole number of {}", unit.name());
        let whole = unit.count_in(Duration::from_secs_f64(time_with_unit(node, &wanted)?));
        whole.ok_or_else(|| ValueError::expected(node, &format!("a time in whole {}", unit.name())))
    })
}

/// One of the given words. An empty text, as written by old exporters, counts as missing.
fn choice(node: YamlNode<'_>, words: &[&str]) -> Result<Option<String>, ValueError> {
    let text = text(node)?;
    if text.is_empty() {
        return Ok(None);
    }
    if let Some(word) = own_word(text, words) {
        return Ok(Some(word.to_owned()));
    }
    let wanted = words.join(", ");
    let mut error = ValueError::new(node.place(), format!("expected one of {wanted}, found '{}'", Printable(text)));
    let suggestion = closest_word(text, words.iter().copied());
    error.hint = suggestion.map(|suggestion| format!("did you mean '{suggestion}'?"));
    Err(error)
}

/// An absolute path. Its spelling is kept, above all a trailing slash.
pub fn absolute(text: &str, location: SourceLocation, directory: &Path) -> Result<String, ValueError> {
    if text.is_empty() || text.starts_with('/') {
        return Ok(text.to_owned());
    }
    if let Some(home) = home_prefix(text) {
        let message =
            format!("'{}' starts with {home}, which mgmt does not expand to a home directory", Printable(text));
        let hint = format!(
            "write the full path of the home directory; for a file with this literal name, write './{}'",
            Printable(text)
        );
        return Err(ValueError::new(location, message).hint(&hint));
    }
    Ok(format!("{}/{text}", directory.display().to_string().trim_end_matches('/')))
}

/// The start of a path that a shell would replace by a home directory: `~`, `~NAME`, `$HOME` or `${HOME}`.
fn home_prefix(path: &str) -> Option<&str> {
    let first = path.split('/').next().unwrap_or_default();
    let is_name = |name: &str| {
        !name.starts_with(|c: char| c.is_ascii_digit() || c == '-')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-')
    };
    (["$HOME", "${HOME}"].contains(&first) || first.strip_prefix('~').is_some_and(is_name)).then_some(first)
}

/// Whether a list of globs matches this host. A value of another type is reported, and matches every host.
pub(super) fn matches_host(node: YamlNode<'_>, hostname: &str, subject: &str, problems: &mut GraphProblems) -> bool {
    match texts(node) {
        Ok(globs) => {
            // An empty list counts as missing, as everywhere in a file with `graph:`.
            let matches = globs.is_empty() || globs.iter().any(|(glob, _)| name_matches(glob, hostname));
            if matches && (globs.is_empty() || globs.iter().any(|(glob, _)| glob.starts_with(['!', '&']))) {
                let message = "hosts: in a file with `graph:`, an empty list means all hosts, and ! and & mean nothing";
                let hint = "list the hosts, or convert the file with `mgmt import`";
                problems.push(GraphProblem::warning(node.place(), subject, message).hint(hint.to_owned()));
            }
            matches
        }
        Err(error) => {
            problems.push(error.into_problem(subject, "hosts"));
            true
        }
    }
}

/// Why `hosts` is most likely a mistake: it does not match this host, and cannot mean what its author expects.
pub(super) fn misleading_host(node: YamlNode<'_>, hostname: &str) -> Option<ValueError> {
    misleading_pattern(&texts(node).ok()?, hostname)
}

/// The same for patterns with their positions.
pub(super) fn misleading_pattern(globs: &[(&str, SourceLocation)], hostname: &str) -> Option<ValueError> {
    if globs.iter().any(|(glob, _)| name_matches(glob, hostname)) {
        return None;
    }
    globs.iter().find_map(|(glob, location)| {
        let remedy = match foreign_words::host_pattern_remedy(glob) {
            Some(remedy) => remedy,
            None if globs.len() == 1 && matches!(*glob, "localhost" | "127.0.0.1" | "self") => {
                "write the name of this host, or leave `hosts` out"
            }
            None => return None,
        };
        Some(ValueError::new(*location, format!("no host is named '{}'", Printable(glob))).hint(remedy))
    })
}

/// Reads `kind[name]`.
pub(super) fn parse_reference(text: &str, location: SourceLocation) -> Result<Id, ValueError> {
    let id = Id::parse(text).ok_or_else(|| {
        ValueError::new(location, format!("expected a resource such as file[motd], found '{}'", Printable(text)))
    })?;
    Ok(match KindTable::canonical(id.kind.as_str()) {
        kind if kind == id.kind.as_str() => id,
        kind => Id::new(&kind, &id.name),
    })
}

/// Reads the limit `removals`: a count, or `.inf`.
pub fn removal_limit(node: YamlNode<'_>) -> Result<u32, ValueError> {
    if float(node, "").is_ok_and(|number| number == f64::INFINITY) {
        return Ok(u32::MAX);
    }
    let limit = count(node).map_err(|error| error.hint(".inf means no limit"))?;
    Ok(u32::try_from(limit).unwrap_or(u32::MAX))
}
