//! Translates resources whose kind has other parameters in the original mgmt: `line`, `cron`, `mount` and `sysctl`.
//!
//! They are recognised by keys that only the original has. What has no counterpart here rejects the resource.

use std::borrow::Cow;
use std::path::Path;

use mgmt_base::diagnostic::{GraphProblem, SourceLocation};
use mgmt_base::time::parse_time_span;
use mgmt_host::shell::quoted;
use mgmt_resources::kind::{ParamType, ParamValue, Params};

use crate::assemble::convert::{self, ValueError};
use crate::document::{YamlNode, YamlPair, YamlValue};

/// A translated resource.
#[derive(Default)]
pub(super) struct Translation {
    /// The keys that were translated. They must not be read again.
    pub(super) keys: &'static [&'static str],
    /// Parameters in the words of this program.
    pub(super) params: Params,
    /// Values of the wrong type, and settings without effect.
    pub(super) problems: Vec<GraphProblem>,
    /// Settings without a counterpart. The resource must not be applied without them.
    pub(super) unsupported: Vec<GraphProblem>,
}

const LINE_KEYS: &[&str] = &["file", "content"];
const MOUNT_KEYS: &[&str] = &["type", "options", "state", "freq", "passno"];
const SYSCTL_KEYS: &[&str] = &["path"];
const CRON_KEYS: &[&str] =
    &["trigger", "time", "unit", "session", "accuracysec", "randomizeddelaysec", "wakesystem", "remainafterelapse"];

/// Translates the resource, if it uses parameters of the original.
pub(super) fn translate(kind: &str, name: &str, item: YamlNode<'_>, directory: &Path) -> Option<Translation> {
    let ("line" | "cron" | "mount" | "sysctl", YamlValue::Map(pairs)) = (kind, item.value()) else { return None };
    let find = |key: &str| pairs.clone().find(|pair| pair.key == key && !pair.value.is_null());
    let has_any = |keys: &[&str]| keys.iter().any(|key| find(key).is_some());
    let mut reader = Reader { subject: format!("{kind}[{name}]"), result: Translation::default() };
    match kind {
        "line" if has_any(LINE_KEYS) => reader.line(find("file"), find("content"), find("state"), directory),
        "cron" if has_any(&CRON_KEYS[..3]) => reader.cron(name, find),
        "mount" if has_any(&["type", "freq", "passno"]) || is_original_mount(find("options"), find("state")) => {
            reader.mount(find("type"), find("options"), find("state"));
            for key in ["freq", "passno"] {
                let used = find(key).filter(|pair| convert::text(pair.value).is_ok_and(|text| text != "0"));
                reader.without_effect(used, "mgmt writes 0 to /etc/fstab");
            }
        }
        "sysctl" if has_any(SYSCTL_KEYS) => {
            reader.result.keys = SYSCTL_KEYS;
            reader.without_effect(find("path"), "mgmt chooses the file that sets the parameter at boot");
        }
        _ => return None,
    }
    Some(reader.result)
}

fn is_original_mount(options: Option<YamlPair<'_>>, state: Option<YamlPair<'_>>) -> bool {
    options.is_some_and(|pair| matches!(pair.value.value(), YamlValue::Map(_)))
        || state.is_some_and(|pair| convert::text(pair.value).is_ok_and(|text| text == "exists"))
}

struct Reader {
    subject: String,
    result: Translation,
}

impl Reader {
    /// The text of a key. A value of another type is reported.
    fn text<'d>(&mut self, pair: Option<YamlPair<'d>>) -> Option<&'d str> {
        let pair = pair?;
        convert::text(pair.value).map_err(|error| self.error(error, pair.key)).ok()
    }

    fn bool(&mut self, pair: Option<YamlPair<'_>>) -> bool {
        let Some(pair) = pair else { return false };
        convert::boolean(pair.value).map_err(|error| self.error(error, pair.key)).unwrap_or(false)
    }

    fn error(&mut self, error: ValueError, key: &str) {
        self.result.problems.push(error.into_problem(&self.subject, key));
    }

    fn without_effect(&mut self, pair: Option<YamlPair<'_>>, reason: &str) {
        if let Some(pair) = pair {
            let message = format!("the key '{}' from the original mgmt has no effect: {reason}", pair.key);
            self.result.problems.push(GraphProblem::warning(pair.location, &self.subject, message));
        }
    }

    fn set_text(&mut self, field: &'static str, text: impl Into<String>) {
        self.result.params.set(field, ParamValue::Text(text.into()));
    }

    fn unsupported(&mut self, location: SourceLocation, message: &str, hint: &str) {
        self.result.unsupported.push(GraphProblem::error(location, &self.subject, message).hint(hint.to_owned()));
    }

    /// `file` and `content`. The original creates a missing file.
    fn line(
        &mut self,
        file: Option<YamlPair<'_>>,
        content: Option<YamlPair<'_>>,
        state: Option<YamlPair<'_>>,
        directory: &Path,
    ) {
        self.result.keys = LINE_KEYS;
        if let Some(pair) = file {
            match convert::convert(pair.value, ParamType::Path, directory) {
                Ok(Some(path)) => self.result.params.set("path", path),
                Ok(None) => {}
                Err(error) => self.error(error, pair.key),
            }
            if self.text(state) != Some("absent") {
                self.result.params.set("create", ParamValue::Bool(true));
            }
        }
        let location = content.map(|pair| pair.value.place());
        if let (Some(text), Some(location)) = (self.text(content), location) {
            let line = text.strip_suffix('\n').unwrap_or(text);
            if line.contains('\n') {
                self.unsupported(location, "content has several lines", "write `block`, or one resource for each line");
            }
            self.set_text("line", line.lines().next().unwrap_or_default());
        }
    }

    /// A timer for a unit that exists. Here, a job starts that unit.
    fn cron<'d>(&mut self, name: &str, find: impl Fn(&str) -> Option<YamlPair<'d>>) {
        const REMEDY: &str = "write a `file` resource for the timer unit, and a `svc` that starts it";
        self.result.keys = CRON_KEYS;
        if let Some(pair) = find("trigger")
            && self.text(Some(pair)).is_some_and(|trigger| trigger != "OnCalendar")
        {
            self.unsupported(pair.location, "only the trigger OnCalendar is supported", REMEDY);
        }
        if let Some(pair) = find("session")
            && self.bool(Some(pair))
        {
            self.unsupported(pair.location, "session: timers of users are not supported", REMEDY);
        }
        // The schedule is required even if another trigger was refused.
        let time = find("time").and_then(|pair| convert::text(pair.value).ok());
        let schedule = time.filter(|_| self.result.unsupported.is_empty()).unwrap_or("daily");
        self.set_text("schedule", schedule);
        let unit = self.text(find("unit")).map_or_else(|| Cow::Owned(format!("{name}.service")), Cow::Borrowed);
        self.set_text("cmd", format!("systemctl start -- {}", quoted(&unit)));
        for (key, field) in [("accuracysec", "accuracy"), ("randomizeddelaysec", "delay")] {
            let Some(pair) = find(key) else { continue };
            let Some(text) = self.text(Some(pair)).filter(|text| !text.is_empty()) else { continue };
            match parse_time_span(text).ok() {
                Some(seconds) => self.result.params.set(field, ParamValue::Seconds(seconds)),
                None => self.unsupported(pair.location, "the time span is not understood", "write it in seconds"),
            }
        }
    }

    fn mount(&mut self, fstype: Option<YamlPair<'_>>, options: Option<YamlPair<'_>>, state: Option<YamlPair<'_>>) {
        self.result.keys = MOUNT_KEYS;
        if let Some(fstype) = self.text(fstype) {
            self.set_text("fstype", fstype);
        }
        if let Some(pair) = options {
            match mount_options(pair.value) {
                Ok(options) => self.result.params.set("options", ParamValue::Texts(options)),
                Err(error) => self.error(error, pair.key),
            }
        }
        match (self.text(state), state) {
            (Some("exists" | ""), _) | (_, None) => self.set_text("state", "mounted"),
            (Some(word @ ("absent" | "mounted" | "unmounted")), _) => self.set_text("state", word),
            (_, Some(pair)) => {
                self.error(ValueError::new(pair.value.place(), "expected one of exists, absent"), pair.key);
            }
        }
    }
}

/// Mount options, written as a map (`size: 10m`) or as a list.
fn mount_options(node: YamlNode<'_>) -> Result<Vec<String>, ValueError> {
    let YamlValue::Map(pairs) = node.value() else {
        return Ok(convert::texts(node)?.into_iter().map(|(text, _)| text.to_owned()).collect());
    };
    pairs
        .map(|pair| match convert::text(pair.value)? {
            _ if pair.value.is_null() => Ok(pair.key.to_owned()),
            "" => Ok(pair.key.to_owned()),
            value => Ok(format!("{}={value}", pair.key)),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document;

    /// The parameters and problems of a translated resource.
    fn show(kind: &str, item: &str) -> String {
        let document = document::parse(item.as_bytes()).expect("the test is YAML");
        let Some(translation) = translate(kind, "x", document.root(), Path::new("/nowhere")) else {
            return "not translated".to_owned();
        };
        let params: Vec<_> = translation.params.iter().map(|(field, value)| format!("{field}={value:?}")).collect();
        let problems =
            translation.problems.iter().chain(&translation.unsupported).map(|problem| problem.message.clone());
        params.into_iter().chain(problems).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn parameters_of_the_original_are_translated() {
        for (kind, item, expected) in [
            (
                "line",
                "{file: /f, content: \"a\\n\", state: exists}",
                r#"create=Bool(true) line=Text("a") path=Text("/f")"#,
            ),
            ("line", "{file: /f, content: a, state: absent}", r#"line=Text("a") path=Text("/f")"#),
            (
                "cron",
                "{trigger: OnCalendar, time: '*:0', unit: b.service, accuracysec: 1min 30s}",
                r#"accuracy=Seconds(90.0) cmd=Text("systemctl start -- 'b.service'") schedule=Text("*:0")"#,
            ),
            ("cron", "{trigger: OnCalendar, time: daily}", {
                r#"cmd=Text("systemctl start -- 'x.service'") schedule=Text("daily")"#
            }),
            (
                "mount",
                "{type: tmpfs, options: {ro: '', size: 10m}, state: exists, passno: 0}",
                r#"fstype=Text("tmpfs") options=Texts(["ro", "size=10m"]) state=Text("mounted")"#,
            ),
            ("mount", "{state: exists}", r#"state=Text("mounted")"#),
        ] {
            assert_eq!(show(kind, item), expected, "{kind} {item}");
        }
    }

    #[test]
    fn resources_in_our_words_are_left_alone() {
        for (kind, item) in [
            ("line", "{path: /f, line: a}"),
            ("cron", "{schedule: daily, cmd: a, persistent: yes}"),
            ("mount", "{fstype: tmpfs, options: [ro], state: absent}"),
            ("sysctl", "{key: a.b, value: 1}"),
            ("file", "{path: /f, content: a, type: b}"),
        ] {
            assert_eq!(show(kind, item), "not translated", "{kind} {item}");
        }
    }

    #[test]
    fn settings_without_a_counterpart_are_not_dropped() {
        assert!(show("line", "{file: /f, content: \"a\\nb\"}").contains("several lines"));
        assert!(show("cron", "{trigger: OnBootSec, time: 5min}").contains("only the trigger OnCalendar"));
        assert!(show("cron", "{time: daily, session: true}").contains("timers of users"));
        assert!(show("cron", "{time: daily, accuracysec: soon}").contains("not understood"));
    }
}
