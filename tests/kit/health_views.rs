//! Reads the grade of one host from each view that a user has, as a script would.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

use crate::process::ProgramOutput;

/// By their exit code and their value in the gauge.
const GRADES: [&str; 3] = ["OK", "WARNING", "CRITICAL"];

/// The grade in each view; `None` if the view has none.
#[derive(Debug)]
pub struct HealthViews(BTreeMap<&'static str, Option<&'static str>>);

fn known_grade(word: &str) -> Option<&'static str> {
    GRADES.into_iter().find(|grade| grade.eq_ignore_ascii_case(word))
}

/// The word after `start` in the first line that begins with it.
fn word_after<'t>(text: &'t str, start: &str) -> Option<&'t str> {
    text.lines().find_map(|line| line.strip_prefix(start))?.split([' ', ':']).next()
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

impl HealthViews {
    /// `mgmt` runs the program on the host, with arguments that are separated by spaces.
    pub fn on_host(mgmt: impl Fn(&str) -> ProgramOutput) -> Self {
        let numbered = |number: &str| GRADES.get(number.parse::<usize>().ok()?).copied();
        let check = mgmt("status --check");
        let doctor = mgmt("doctor").out;
        let doctor = doctor.lines().find(|line| line.split_whitespace().nth(1) == Some("health"));
        Self(BTreeMap::from([
            ("check", word_after(&check.out, "MGMT ").and_then(known_grade)),
            ("exit code of the check", numbered(&check.code.to_string())),
            ("status", word_after(&mgmt("status --local").out, "health: ").and_then(known_grade)),
            ("JSON", json(&mgmt("status --local --json").out)["health"]["grade"].as_str().and_then(known_grade)),
            ("doctor", doctor.and_then(|line| known_grade(line.split_whitespace().nth(2)?))),
            ("metrics", word_after(&mgmt("metrics").out, "mgmt_health_status ").and_then(numbered)),
        ]))
    }

    /// Adds the outputs of `mgmt status` and `mgmt on HOSTS -- status`, and the state of the page.
    pub fn add_fleet(&mut self, host: &str, table: &str, answers: &str, page: &str) {
        let mut rows = table.lines().skip_while(|line| !line.starts_with("HOST "));
        let row = rows.find(|line| line.starts_with(&format!("{host} ")));
        self.0.insert("table", row.and_then(|row| known_grade(row.split_whitespace().next_back()?)));

        let names_host = |line: &&str| {
            line.split_once(": ").is_some_and(|(hosts, _)| hosts.split([' ', '(', ',', ')']).any(|name| name == host))
        };
        let answer = answers.lines().filter(|line| !line.starts_with(' ')).find(names_host);
        self.0.insert("on", answer.and_then(|line| known_grade(line.rsplit_once("; health ")?.1)));

        let page = json(page);
        let row = page["hosts"].as_array().into_iter().flatten().find(|row| row["host"] == host);
        self.0.insert("page", row.and_then(|row| known_grade(row["health"].as_str()?)));
        let of_state = |row: &Value| match row["state"].as_str()? {
            "ok" | "working" => Some("OK"),
            "waiting" | "warning" | "paused" | "would change" => Some("WARNING"),
            "refused" | "failed" => Some("CRITICAL"),
            _ => None,
        };
        self.0.insert("state on the page", row.and_then(of_state));
    }

    /// The grade, if all views have the same one.
    pub fn common_grade(&self) -> Option<&'static str> {
        let first = *self.0.values().next()?;
        first.filter(|_| self.0.values().all(|grade| *grade == first))
    }
}

impl fmt::Display for HealthViews {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(view, grade)| write!(f, "{view}: {}; ", grade.unwrap_or("none")))
    }
}
