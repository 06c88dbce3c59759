//! Shows the work on a fleet on standard output and standard error, and asks its questions.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use mgmt_agent::change::machine::FailureDecision;
use mgmt_agent::deploy::messages::FleetAnswer;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Failure, print_message};
use mgmt_base::json::to_json;
use mgmt_fleet::console::{Console, PlanRow, StatusLine, Tone};
use serde::Serialize;
use serde_json::Value;

use crate::cli::logging::ColorMode;
use crate::cli::operate::dialog::{ask_to_roll_back, confirm, confirm_lockout, print_line};
use crate::cli::print::{self, OutputArgs, ResultStyle};

/// Rows and columns of a terminal that does not report its size.
const USUAL_SIZE: (usize, usize) = (24, 80);

/// The default prints text without colours.
#[derive(Default)]
pub(super) struct StandardStreams {
    pub(super) output: OutputArgs,
    pub(super) style: ResultStyle,
}

/// The answer of one host, for `--json`.
#[derive(Serialize)]
struct AnswerRecord<'a> {
    host: &'a str,
    /// Also true for a refusal.
    answered: bool,
    answer: &'a Value,
    error: Option<&'a str>,
}

impl StandardStreams {
    pub(super) fn new(output: OutputArgs) -> Self {
        Self { output, ..Self::default() }
    }

    /// A record for each host. They are dropped if the operator wants lines.
    pub(super) fn answer_records(&self, answers: &BTreeMap<String, FleetAnswer>) -> Result<(), Failure> {
        let record = |(host, answer): (&String, &FleetAnswer)| {
            let (answer, error, answered) = match answer {
                FleetAnswer::Answer(value) => (value, None, true),
                FleetAnswer::Refused(why) => (&Value::Null, Some(why.as_str()), true),
                FleetAnswer::Silent(why) => (&Value::Null, Some(why.as_str()), false),
                FleetAnswer::Pending | FleetAnswer::NotMeant => {
                    (&Value::Null, Some("the host is still working"), false)
                }
            };
            to_json(AnswerRecord { host, answered, answer, error })
        };
        self.host_records(answers.iter().map(record).collect())
    }

    /// Prints an escaped line. On a terminal, a long line is broken between words.
    fn print_folded(&self, line: &str) -> Result<(), Failure> {
        if self.wants_records() {
            return Ok(());
        }
        Failure::unless_closed(write!(io::stdout(), "{}", ResultStyle::for_stdout(ColorMode::Never).fold(line)))
    }

    fn painted(&self, line: &StatusLine, mut columns: usize) -> String {
        let [prefix, mark, text] = [&line.prefix, &line.mark, &line.text].map(|part| {
            let part: String = Escaped(part).to_string().chars().take(columns).collect();
            columns -= part.chars().count();
            part
        });
        format!("{prefix}{}{text}", self.style.paint(line.tone.into(), &mark))
    }

    /// Erases the screen below the cursor, draws the lines, and returns the cursor to the first of them.
    fn live_frame(&self, lines: &[StatusLine], (rows, columns): (usize, usize)) -> String {
        let mut shown: Vec<_> = lines.iter().take(rows / 2).map(|line| self.painted(line, columns)).collect();
        if let more @ 1.. = lines.len() - shown.len() {
            shown.push(format!("  and {more} more"));
        }
        match shown.len() {
            0 => "\r\x1b[J".to_owned(),
            // Wrapping is off meanwhile, because wide characters could add a row.
            count => format!("\r\x1b[J\x1b[?7l{}\x1b[?7h\n\x1b[{count}A", shown.join("\n")),
        }
    }
}

impl Console for StandardStreams {
    fn line(&self, text: &str) -> Result<(), Failure> {
        self.print_folded(&Escaped(text).to_string())
    }

    fn status(&self, line: &StatusLine) -> Result<(), Failure> {
        self.print_folded(&self.painted(line, usize::MAX))
    }

    fn marked_lines(&self, texts: Vec<String>) -> Result<(), Failure> {
        texts.iter().try_for_each(|line| {
            let tone = match line.split_whitespace().next() {
                Some("!" | "-") => Tone::Failure,
                Some("~" | "warning:") => Tone::Warning,
                Some("?") => Tone::Active,
                _ => return self.line(line),
            };
            let (mark, text) = line.split_at(line.find(": ").unwrap_or(line.len()));
            self.status(&StatusLine::new(tone, mark, text.to_owned()))
        })
    }

    fn is_live(&self) -> bool {
        !self.wants_records() && io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|it| it != "dumb")
    }

    fn live(&self, lines: &[StatusLine]) -> Result<(), Failure> {
        if !self.is_live() {
            return Ok(());
        }
        let size = rustix::termios::tcgetwinsize(rustix::stdio::stdout()).ok();
        let size = size.filter(|it| it.ws_row > 0 && it.ws_col > 0).map(|it| (it.ws_row.into(), it.ws_col.into()));
        let (frame, mut out) = (self.live_frame(lines, size.unwrap_or(USUAL_SIZE)), io::stdout().lock());
        Failure::unless_closed(out.write_all(frame.as_bytes()).and_then(|()| out.flush()))
    }

    fn table(&self, rows: &[Vec<String>]) -> Result<(), Failure> {
        print::table(rows).lines().filter(|_| !self.wants_records()).try_for_each(print_line)
    }

    fn plan(&self, rows: &[PlanRow]) -> Result<(), Failure> {
        if self.wants_records() {
            return Ok(());
        }
        Failure::unless_closed(io::stdout().write_all(self.style.plan(rows).as_bytes()))
    }

    fn note(&self, text: &str) {
        print_message(format_args!("{}\n", Escaped(text)));
    }

    fn wants_records(&self) -> bool {
        self.output.is_data()
    }

    fn record(&self, record: Value) -> Result<(), Failure> {
        if self.wants_records() { self.output.print(&print::versioned(record), &mut io::stdout()) } else { Ok(()) }
    }

    /// A line of JSON, or a document of YAML, for each.
    fn host_records(&self, records: Vec<Value>) -> Result<(), Failure> {
        let out = &mut io::stdout().lock();
        let mut records = records.into_iter().filter(|_| self.wants_records()).map(print::versioned);
        Failure::unless_closed(records.try_for_each(|record| match self.output.is_json() {
            true => writeln!(out, "{record}"),
            false => writeln!(out, "---").and_then(|()| self.output.write(&record, out)),
        }))
    }

    fn can_ask(&self) -> bool {
        io::stdin().is_terminal()
    }

    fn confirm(&self, question: &str, yes: bool) -> Result<(), Failure> {
        confirm(question, yes)
    }

    fn confirm_lockout(&self, host: &str) -> Result<(), Failure> {
        confirm_lockout(host)
    }

    fn ask_to_roll_back(&self, question: &str, time: Duration) -> Option<FailureDecision> {
        ask_to_roll_back(question, time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_lines_fit_the_terminal() {
        let lines = vec![StatusLine::new(Tone::Active, "waiting", " for a long time".to_owned()); 3];
        let frame = StandardStreams::default().live_frame(&lines, (3, 13));
        assert_eq!(frame, "\r\x1b[J\x1b[?7lwaiting for a\n  and 2 more\x1b[?7h\n\x1b[2A");
    }
}
