//! Reads `kind.yaml`, and reports all of its mistakes with their places.

use std::time::Duration;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, Printable, SourceLocation, closest_word, suggest_word};
use mgmt_base::time::parse_seconds;
use mgmt_host::system::lines::pattern::LinePattern;
use mgmt_host::system::watches::polls::USUAL_POLL;
use mgmt_resources::kinds::script::manifest::{
    AccessRule, CallRules, Comparison, Manifest, Needs, Parameter, VARIABLE_PREFIX, ValueType, Watches, fill_in,
};
use mgmt_resources::vocabulary::TimeUnit;

use crate::document::{Document, YamlNode, YamlPair, YamlValue};

/// The only version so far.
const PROTOCOL: &str = "1";
const TOP_KEYS: &str = "protocol summary notes example parameters needs owns writes precedes watch timeout read_only \
 serial backup undo predict refresh batch sees holds_data removal access";
/// Keys that mean something in every resource.
const TAKEN_NAMES: &str = "names meta hosts after order_after notify sensitive for when";
/// The range of a poll or a timeout, in seconds.
const SECONDS: std::ops::RangeInclusive<f64> = 0.1..=604_800.0;

/// Whether a name can stand in that of a variable of the shell.
pub(super) fn is_plain_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

/// `None` if it has errors.
pub fn read_manifest(kind: &str, document: &Document, problems: &mut GraphProblems) -> Option<Manifest> {
    let (root, errors) = (document.root(), problems.errors());
    let mut reader = ManifestReader { problems, parameters: Vec::new() };
    match root.get("protocol") {
        Some(node) if node.as_text() == Some(PROTOCOL) => {}
        Some(node) => {
            reader.report(node.place(), "this mgmt supports only protocol 1", "upgrade mgmt, or correct the number");
            return None;
        }
        None => reader.report(root.place(), "the key 'protocol' is missing", "begin the file with `protocol: 1`"),
    }
    let manifest = reader.manifest(kind, root);
    (problems.errors() == errors).then_some(manifest)
}

/// A map that may be missing.
type Section<'d> = Option<YamlNode<'d>>;

struct ManifestReader<'p> {
    problems: &'p mut GraphProblems,
    parameters: Vec<Parameter>,
}

impl ManifestReader<'_> {
    fn report(&mut self, place: SourceLocation, message: impl Into<String>, hint: impl Into<String>) {
        self.problems.push(GraphProblem::error(place, "", message).hint(hint.into()));
    }

    fn pairs<'d>(&mut self, node: Section<'d>) -> Vec<YamlPair<'d>> {
        let Some(node) = node.filter(|node| !node.is_null()) else { return Vec::new() };
        if let YamlValue::Map(pairs) = node.value() {
            return pairs.collect();
        }
        self.report(
            node.place(),
            format!("expected a map, found {}", node.type_name()),
            "write KEY: VALUE, without dashes",
        );
        Vec::new()
    }

    /// Reports the keys of a map that are not among these words.
    fn section<'d>(&mut self, node: Section<'d>, known: &str) -> Section<'d> {
        for pair in self.pairs(node).into_iter().filter(|pair| !known.split(' ').any(|key| key == pair.key)) {
            let hint = suggest_word(pair.key, known.split(' '));
            self.report(pair.location, format!("unknown key '{}'", Printable(pair.key)), hint);
        }
        node
    }

    fn scalar<T>(&mut self, map: Section<'_>, key: &str, wanted: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let node = map?.get(key)?;
        let value = node.as_text().and_then(parse);
        if value.is_none() {
            let found = node.as_text().map_or(node.type_name().to_owned(), |text| format!("'{}'", Printable(text)));
            self.report(node.place(), format!("{key} cannot be {found}"), format!("write {wanted}"));
        }
        value
    }

    fn text(&mut self, map: Section<'_>, key: &str) -> Option<String> {
        self.scalar(map, key, "a string", |text| Some(text.to_owned()))
    }

    fn flag(&mut self, map: Section<'_>, key: &str) -> Option<bool> {
        self.scalar(map, key, "true or false", parse_flag)
    }

    fn time(&mut self, map: Section<'_>, key: &str) -> Option<Duration> {
        let parse = |text: &str| {
            text.parse()
                .or_else(|_| parse_seconds(text).map(|time| time.as_secs_f64()))
                .ok()
                .filter(|it| SECONDS.contains(it))
                .map(Duration::from_secs_f64)
        };
        self.scalar(map, key, &format!("a time, from {} to {} seconds", SECONDS.start(), SECONDS.end()), parse)
    }

    /// A single text counts as a list of one.
    fn list(&mut self, map: Section<'_>, key: &str) -> Vec<(String, SourceLocation)> {
        let Some(node) = map.and_then(|map| map.get(key)) else { return Vec::new() };
        let items = if let YamlValue::List(items) = node.value() { items.collect() } else { vec![node] };
        let text = |item: YamlNode<'_>| {
            let text = item.as_text().filter(|text| !text.is_empty() && !text.contains(['\n', '\0']));
            if text.is_none() {
                self.report(item.place(), format!("{key}: expected one line of text"), "write a list such as [a, b]");
            }
            Some((text?.to_owned(), item.place()))
        };
        items.into_iter().filter_map(text).collect()
    }

    /// A list whose entries may contain parameters.
    fn templates(&mut self, map: Section<'_>, key: &str) -> Vec<String> {
        let list = self.list(map, key);
        for (text, place) in &list {
            let usable = || {
                self.parameters.iter().filter(|it| {
                    it.value_type != ValueType::Secret && (it.value_type != ValueType::Set || key == "resources")
                })
            };
            match fill_in(text, |name| usable().any(|it| it.name == name).then_some("/")) {
                Err(variable) => {
                    let message = format!("{key}: ${} cannot be substituted", Printable(variable));
                    let name = variable.trim_start_matches(VARIABLE_PREFIX);
                    let hint = match closest_word(name, usable().map(|it| &*it.name)) {
                        Some(name) => format!("did you mean ${VARIABLE_PREFIX}{name}?"),
                        None => "write $p_NAME, with a parameter that is neither a set nor a secret".to_owned(),
                    };
                    self.report(*place, message, hint);
                }
                Ok(path) if matches!(key, "paths" | "owns" | "writes" | "precedes") && !path.starts_with('/') => {
                    self.report(*place, format!("{key}: this is not an absolute path"), "begin it with a slash");
                }
                Ok(_) => {}
            }
        }
        list.into_iter().map(|(text, _)| text).collect()
    }

    fn manifest(&mut self, kind: &str, root: YamlNode<'_>) -> Manifest {
        let top = self.section(Some(root), TOP_KEYS);
        self.parameters = self.pairs(root.get("parameters")).into_iter().map(|pair| self.parameter(pair)).collect();
        if self.parameters.iter().all(|it| matches!(it.comparison, Comparison::Key | Comparison::Never)) {
            let hint = "add one under `parameters`, such as `state: {type: [exists, absent], default: exists}`";
            self.report(root.place(), "no parameter is compared, so nothing could ever differ", hint);
        }
        let needs = self.section(root.get("needs"), "programs advice paths units users groups resources");
        let [programs, paths, units, users, groups, resources] =
            ["programs", "paths", "units", "users", "groups", "resources"].map(|key| self.templates(needs, key));
        let watch = self.section(root.get("watch"), "paths units command shared poll");
        let (timeout, usual) = (self.section(root.get("timeout"), "get set"), CallRules::default());
        let (owns, writes) = (self.templates(top, "owns"), self.templates(top, "writes"));
        Manifest {
            summary: self.text(top, "summary").map_or("a kind of this site".to_owned(), |it| it.trim().to_owned()),
            notes: self.text(top, "notes").unwrap_or_default(),
            example: self.text(top, "example").unwrap_or_default(),
            needs: Needs { programs, advice: self.text(needs, "advice"), paths, units, users, groups, resources },
            writes: (!owns.is_empty() || root.get("writes").is_some()).then_some(writes),
            owns,
            precedes: self.templates(top, "precedes"),
            watch: Watches {
                paths: self.templates(watch, "paths"),
                units: self.templates(watch, "units"),
                command: self.text(watch, "command").filter(|line| !line.trim().is_empty()),
                shared: self.flag(watch, "shared").unwrap_or(false),
                poll: self.time(watch, "poll").unwrap_or(USUAL_POLL),
            },
            calls: CallRules {
                get: self.time(timeout, "get").unwrap_or(usual.get),
                set: self.time(timeout, "set").unwrap_or(usual.set),
                read_only: self.flag(top, "read_only").unwrap_or(usual.read_only),
                batch: self.flag(top, "batch") == Some(true),
            },
            serial: self.text(top, "serial").and_then(|word| match parse_flag(&word) {
                Some(is_serial) => is_serial.then(|| kind.to_owned()),
                None => Some(word),
            }),
            undo: self.flag(top, "undo") == Some(true),
            backup: self.flag(top, "backup") != Some(false),
            predict: self.flag(top, "predict") == Some(true),
            refresh: self.flag(top, "refresh") == Some(true),
            holds_data: self.holds_data(root),
            sees: self.list(top, "sees").into_iter().map(|(kind, _)| kind).collect(),
            removal: self.removal(root.get("removal")),
            access: root.get("access").map(|node| self.access(node)),
            parameters: std::mem::take(&mut self.parameters),
        }
    }

    fn holds_data(&mut self, root: YamlNode<'_>) -> bool {
        let holds_data = self.flag(Some(root), "holds_data") == Some(true);
        if holds_data
            && !self.parameters.iter().any(|it| it.can_be_absent() && (it.is_required || it.default.is_some()))
        {
            let hint = "add `state: {type: [exists, absent], default: exists}` under `parameters`";
            let place = root.get("holds_data").unwrap_or(root).place();
            self.report(place, "holds_data needs a parameter that can be `absent`, and always has a value", hint);
        }
        holds_data
    }

    fn access(&mut self, node: YamlNode<'_>) -> AccessRule {
        self.section(Some(node), "unless revoke entries");
        let mut rule = AccessRule::default();
        for (name, text, place) in self.parameter_values(node.get("unless")) {
            match LinePattern::expression(&text).and_then(|_| LinePattern::expression(&format!("^(?:{text})$"))) {
                Ok(pattern) => rule.unless.push((name, pattern)),
                Err(why) => self.report(place, format!("this is not a regular expression: {why}"), "correct it"),
            }
        }
        for (name, text, place) in self.parameter_values(node.get("revoke")) {
            let fits = |it: &Parameter| match &it.value_type {
                ValueType::Words(words) => words.contains(&text),
                ValueType::Boolean => text == "true" || text == "false",
                _ => false,
            };
            if !self.parameters.iter().any(|it| it.name == name && fits(it)) {
                let hint = "use a boolean parameter or one with a list of values, as in `revoke: {state: absent}`";
                self.report(place, format!("revoke cannot set {name} to '{}'", Printable(&text)), hint);
            }
            rule.revoke.push((name, text));
        }
        for (granting, revoking, place) in self.parameter_values(node.get("entries")) {
            let is_set =
                |name: &str| self.parameters.iter().any(|it| it.name == name && it.value_type == ValueType::Set);
            if !is_set(&granting) || !is_set(&revoking) {
                let hint =
                    "pair the list that grants with the list that revokes, as in `entries: {member_of: not_member_of}`";
                self.report(place, "entries has to name two parameters of the type `set`".to_owned(), hint);
            }
            rule.entries.push((granting, revoking));
        }
        rule
    }

    /// A map from parameters to texts.
    fn parameter_values(&mut self, map: Section<'_>) -> Vec<(String, String, SourceLocation)> {
        let mut values = Vec::new();
        for pair in self.pairs(map) {
            if self.parameters.iter().all(|parameter| parameter.name != pair.key) {
                let hint = suggest_word(pair.key, self.parameters.iter().map(|parameter| &*parameter.name));
                self.report(pair.location, format!("unknown parameter '{}'", Printable(pair.key)), hint);
            } else if let Some(text) = self.text(map, pair.key) {
                values.push((pair.key.to_owned(), text, pair.location));
            }
        }
        values
    }

    fn removal(&mut self, node: Section<'_>) -> Option<String> {
        match self.pairs(node)[..] {
            [] => None,
            [pair]
                if pair.value.as_text() == Some("absent")
                    && self.parameters.iter().any(|it| it.name == pair.key && it.can_be_absent()) =>
            {
                Some(pair.key.to_owned())
            }
            [pair, ..] => {
                self.report(
                    pair.location,
                    "removal has to name one parameter that can be `absent`",
                    "write `removal: {state: absent}`",
                );
                None
            }
        }
    }

    fn parameter(&mut self, YamlPair { key: name, location, value, .. }: YamlPair<'_>) -> Parameter {
        let map = self.section(Some(value), "type doc required default key match compare rare");
        let value_type = self.value_type(value);
        let parameter = Parameter {
            name: name.to_owned(),
            comparison: self.comparison(value, &value_type),
            doc: self.text(map, "doc").unwrap_or_default(),
            is_required: self.flag(map, "required") == Some(true),
            is_rare: self.flag(map, "rare") == Some(true),
            default: self.default(value, &value_type),
            pattern: self.text(map, "match").and_then(|text| {
                let whole =
                    LinePattern::expression(&text).and_then(|_| LinePattern::expression(&format!("^(?:{text})$")));
                let place = value.get("match").map_or(location, YamlNode::place);
                Some((
                    text,
                    whole
                        .map_err(|why| self.report(place, "match: this is not a valid regular expression", why))
                        .ok()?,
                ))
            }),
            value_type,
        };
        let mistake = match &parameter.default {
            _ if !is_plain_name(name) => {
                "a name may contain only a to z, digits and _, and must begin with a letter".to_owned()
            }
            _ if TAKEN_NAMES.split(' ').any(|taken| taken == name) => {
                "this key is reserved for all resources: rename the parameter".to_owned()
            }
            _ if name == "name" && parameter.value_type != ValueType::Text => {
                "the parameter `name` must have the type `text`".to_owned()
            }
            Some(_) if parameter.is_required => "remove `required` or `default`".to_owned(),
            Some(default) if let Err(why) = parameter.check(default) => format!("its default {why}"),
            _ => return parameter,
        };
        self.report(location, format!("the parameter '{}' cannot be declared like this", Printable(name)), mistake);
        parameter
    }

    fn value_type(&mut self, parameter: YamlNode<'_>) -> ValueType {
        if matches!(parameter.get("type").map(YamlNode::value), Some(YamlValue::List(words)) if words.count() > 0) {
            return ValueType::Words(self.list(Some(parameter), "type").into_iter().map(|(word, _)| word).collect());
        }
        let parse = |word: &str| match word {
            "text" => Some(ValueType::Text),
            "count" => Some(ValueType::Count),
            "seconds" => Some(ValueType::Time(TimeUnit::Seconds)),
            "days" => Some(ValueType::Time(TimeUnit::Days)),
            "boolean" => Some(ValueType::Boolean),
            "path" => Some(ValueType::Path),
            "set" => Some(ValueType::Set),
            "secret" => Some(ValueType::Secret),
            _ => None,
        };
        let wanted = "text, count, seconds, days, boolean, path, set, secret, or a list of words";
        self.scalar(Some(parameter), "type", wanted, parse).unwrap_or(ValueType::Text)
    }

    fn comparison(&mut self, parameter: YamlNode<'_>, value_type: &ValueType) -> Comparison {
        let (is_set, is_secret) = (*value_type == ValueType::Set, *value_type == ValueType::Secret);
        let parse = |word: &str| match word {
            "value" if !is_secret => Some(Comparison::Value),
            "subset" if is_set => Some(Comparison::Subset),
            "script" => Some(Comparison::Script),
            "never" => Some(Comparison::Never),
            _ => None,
        };
        let wanted = "script, never, value (not for a secret) or subset (for a set)";
        let given = self.scalar(Some(parameter), "compare", wanted, parse);
        if self.flag(Some(parameter), "key") != Some(true) {
            return given.unwrap_or(if is_secret { Comparison::Script } else { Comparison::Value });
        } else if is_set || is_secret || given.is_some() {
            self.report(parameter.place(), "a key is one plain value, and is not compared", "remove `key`");
        }
        Comparison::Key
    }

    fn default(&mut self, parameter: YamlNode<'_>, value_type: &ValueType) -> Option<String> {
        let (map, key) = (parameter.get("default").and(Some(parameter)), "default");
        match value_type {
            ValueType::Text => self.text(map, key),
            ValueType::Secret => self.scalar(map, key, "no default for a secret", |_| None),
            ValueType::Boolean => self.flag(map, key).map(|flag| flag.to_string()),
            ValueType::Time(unit) => self.scalar(map, key, &format!("a time in whole {}", unit.name()), |text| {
                Some(text.parse().ok().or_else(|| unit.count_in(parse_seconds(text).ok()?))?.to_string())
            }),
            ValueType::Count => {
                self.scalar(map, key, "a whole number", |text| Some(text.parse::<u64>().ok()?.to_string()))
            }
            ValueType::Path => {
                self.scalar(map, key, "an absolute path", |text| text.starts_with('/').then(|| text.into()))
            }
            ValueType::Words(words) => self.scalar(map, key, "one of the words of `type`", |text| {
                words.iter().find(|word| *word == text).cloned()
            }),
            ValueType::Set => {
                map.map(|_| self.list(map, key).into_iter().map(|(member, _)| member).collect::<Vec<_>>().join("\n"))
            }
        }
    }
}

fn parse_flag(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}
