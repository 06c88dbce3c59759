//! Lines and questions for the operator. A closed pipe must not stop a command half way.

use std::io::{self, IsTerminal, Write};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure, print_message};

use crate::cli::print::ResultStyle;

/// Prints one line, with control characters escaped.
pub(in crate::cli) fn print_line(text: impl AsRef<str>) -> Result<(), Failure> {
    Failure::unless_closed(writeln!(io::stdout(), "{}", Escaped(text.as_ref())))
}

pub(in crate::cli) fn print_diff(diff: &str, style: ResultStyle) -> Result<(), Failure> {
    Failure::unless_closed(write!(io::stdout(), "{}", style.diff(diff)))
}

/// Asks on a terminal, unless `yes` is given. Fails if the operator declines.
pub(in crate::cli) fn confirm(question: &str, yes: bool) -> Result<(), Failure> {
    if yes || !io::stdin().is_terminal() {
        return Ok(());
    }
    print_message(format_args!("{} [y/N] ", Escaped(question)));
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot read the answer: {error}")))?;
    match &*answer.trim().to_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(Exit::Failed, "declined: nothing was changed")),
    }
}
