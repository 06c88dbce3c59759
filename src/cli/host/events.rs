//! `mgmt events`: prints recorded events of a running agent's resources.

use std::io::Write as _;

use mgmt_base::control::ControlRequest;
use mgmt_base::control::event_lines::EventLine;
use mgmt_base::diagnostic::{Escaped, Printable};
use mgmt_base::event_log::EventRecord;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_fleet::reach::Subject;
use serde::Serialize;

use crate::cli::{args, print};

/// Runs `mgmt events`.
///
/// # Errors
/// There is no agent, or output cannot be written.
pub fn run(args: &args::EventsArgs) -> Result<Exit, Failure> {
    let request =
        ControlRequest::Events { last: args.last.unwrap_or(usize::MAX), follow: args.follow, local: args.local };
    let mut out = std::io::stdout().lock();
    let with_hint = |failure: Failure| match failure.exit {
        Exit::Unavailable => failure.with_hint("`mgmt events --since 7d` needs no agent"),
        _ => failure,
    };
    let agent = if args.local { args.agent.reach_named()? } else { args.agent.reach_for(Subject::HostOrMesh)? };
    agent.connect().map_err(with_hint)?.request(&request, |line: EventLine| {
        let line = if args.json { print::versioned(record(&line)).to_string() } else { text(&line) };
        writeln!(out, "{line}").and_then(|()| out.flush()).map_err(|e| Failure::output(&e))?;
        Ok(true)
    })?;
    match agent.remote().filter(|_| args.follow) {
        Some(_) => Err(Failure::new(Exit::Unavailable, "the agent stopped, or the connection to its host was lost")),
        None => Ok(Exit::Done),
    }
}

/// One line of `--json`.
#[derive(Serialize)]
#[serde(untagged)]
enum LineRecord<'a> {
    Event(&'a EventRecord),
    Missed { missed: u64 },
    Lost { host: &'a str, missed: u64 },
    Note { host: &'a str, note: &'a str },
}

fn record(line: &EventLine) -> LineRecord<'_> {
    match line {
        EventLine::Event(event) | EventLine::Told(event) => LineRecord::Event(event),
        EventLine::Missed(missed) => LineRecord::Missed { missed: *missed },
        EventLine::Lost { host, missed } => LineRecord::Lost { host, missed: *missed },
        EventLine::Note { host, note } => LineRecord::Note { host, note },
    }
}

fn text(line: &EventLine) -> String {
    match line {
        EventLine::Event(event) => format!("{} {}", Printable(&event.time), Escaped(&event.to_string())),
        EventLine::Told(event) => {
            let host = event.host.as_deref().unwrap_or("?");
            format!("{} {}: {}", Printable(&event.time), Printable(host), Escaped(&event.to_string()))
        }
        EventLine::Missed(missed) => format!("({} missed: they came too fast)", counted(*missed, "event")),
        EventLine::Lost { host, missed } => {
            format!("({}: {} missed: they came too fast)", Printable(host), counted(*missed, "event"))
        }
        EventLine::Note { host, note } => format!("({}: {})", Printable(host), Escaped(note)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mgmt_base::json::to_json;
    use serde_json::json;

    #[test]
    fn events_of_a_mesh_name_their_host() {
        let event =
            json!({"host": "a", "time": "2026-07-24T12:00:00.123Z\u{1b}", "resource": "file[x]", "event": "recovered"});
        let event: EventRecord = serde_json::from_value(event).unwrap();
        let (host, note) = ("b".to_owned(), "has gone\n".to_owned());
        let lines = [
            EventLine::Event(event.clone()),
            EventLine::Told(event),
            EventLine::Missed(3),
            EventLine::Lost { host: host.clone(), missed: 4 },
            EventLine::Note { host, note },
        ];
        let all: Vec<_> = lines.iter().flat_map(|line| [text(line), to_json(record(line)).to_string()]).collect();
        expect_test::expect![[r#"
            2026-07-24T12:00:00.123Z\u{1b} file[x]: recovered
            {"event":"recovered","host":"a","resource":"file[x]","time":"2026-07-24T12:00:00.123Z\u001b"}
            2026-07-24T12:00:00.123Z\u{1b} a: file[x]: recovered
            {"event":"recovered","host":"a","resource":"file[x]","time":"2026-07-24T12:00:00.123Z\u001b"}
            (3 events missed: they came too fast)
            {"missed":3}
            (b: 4 events missed: they came too fast)
            {"host":"b","missed":4}
            (b: has gone\n)
            {"host":"b","note":"has gone\n"}"#]]
        .assert_eq(&all.join("\n"));
    }
}
