//! Shows the work on a fleet on standard output and standard error, and asks its questions.

use std::io::{self, IsTerminal as _, Write as _};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Failure, print_message};
use mgmt_fleet::console::Console;
use serde_json::Value;

use crate::cli::operate::dialog::{confirm, print_diff, print_line};
use crate::cli::print::{self, OutputArgs, ResultStyle};

/// The default prints text without colours.
#[derive(Default)]
pub(super) struct StandardStreams {
    pub(super) output: OutputArgs,
    pub(super) style: ResultStyle,
}

impl StandardStreams {
    pub(super) fn new(output: OutputArgs) -> Self {
        Self { output, ..Self::default() }
    }
}

impl Console for StandardStreams {
    fn line(&self, text: &str) -> Result<(), Failure> {
        if self.wants_records() { Ok(()) } else { print_line(text) }
    }

    fn table(&self, rows: &[Vec<String>]) -> Result<(), Failure> {
        print::table(rows).lines().try_for_each(|line| self.line(line))
    }

    fn diff(&self, diff: &str) -> Result<(), Failure> {
        let escaped =
            |line: &str| line.split('\t').map(|part| Escaped(part).to_string()).collect::<Vec<_>>().join("\t");
        let lines = diff.lines().filter(|_| !self.wants_records());
        print_diff(&lines.map(|line| escaped(line) + "\n").collect::<String>(), self.style)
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
}
