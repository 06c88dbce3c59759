//! Lines and questions for the operator. A closed pipe must not stop a command half way.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use mgmt_agent::change::machine::FailureDecision;
use mgmt_agent::handover::open_apply::time_left_text;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure, print_message};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::Instant;

use crate::cli::print::ResultStyle;

/// The items of a loss that are shown. With them, its question still fits on a small screen.
const SHOWN_ITEMS_MAX: usize = 20;

/// What a command is about to destroy.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli) struct Loss {
    pub(in crate::cli) headline: String,
    pub(in crate::cli) items: Vec<String>,
    pub(in crate::cli) question: String,
}

impl Loss {
    /// Shows it on standard error, because standard output may be data, and asks like [`confirm`].
    pub(in crate::cli) fn confirm(&self, yes: bool) -> Result<(), Failure> {
        print_list(&self.headline, &self.items);
        confirm(&self.question, yes)
    }
}

/// Confirms the loss that `find` returns, if any. An answer takes time, so it counts only if the loss is still the same.
pub(in crate::cli) fn confirm_current(
    yes: bool,
    find: impl Fn() -> Result<Option<Loss>, Failure>,
) -> Result<(), Failure> {
    let Some(shown) = find()? else { return Ok(()) };
    shown.confirm(yes)?;
    if asks(yes) && find()?.is_some_and(|now| now != shown) {
        let message = "nothing was changed: the preview is out of date. Run the command again, or add --yes";
        return Err(Failure::new(Exit::TryAgain, message));
    }
    Ok(())
}

/// Prints a headline and the first items on standard error.
pub(in crate::cli) fn print_list(headline: &str, items: &[String]) {
    print_message(format_args!("{}{}\n", Escaped(headline), if items.is_empty() { "" } else { ":" }));
    items.iter().take(SHOWN_ITEMS_MAX).for_each(|item| print_message(format_args!("  {}\n", Escaped(item))));
    if items.len() > SHOWN_ITEMS_MAX {
        print_message(format_args!("  and {} more\n", items.len() - SHOWN_ITEMS_MAX));
    }
}

/// Prints one line, with control characters escaped.
pub(in crate::cli) fn print_line(text: impl AsRef<str>) -> Result<(), Failure> {
    Failure::unless_closed(writeln!(io::stdout(), "{}", Escaped(text.as_ref())))
}

pub(in crate::cli) fn print_diff(diff: &str, style: ResultStyle) -> Result<(), Failure> {
    Failure::unless_closed(write!(io::stdout(), "{}", style.diff(diff)))
}

/// Whether [`confirm`] asks.
pub(in crate::cli) fn asks(yes: bool) -> bool {
    !yes && io::stdin().is_terminal()
}

/// Asks on a terminal, unless `yes` is given. Fails if the operator declines.
pub(in crate::cli) fn confirm(question: &str, yes: bool) -> Result<(), Failure> {
    if !asks(yes) || ask(question)? { Ok(()) } else { Err(declined()) }
}

pub(in crate::cli) fn declined() -> Failure {
    Failure::new(Exit::Failed, "declined: nothing was changed")
}

/// Asks a question whose default answer is "no".
pub(in crate::cli) fn ask(question: &str) -> Result<bool, Failure> {
    let answer = read_answer(&format!("{question} [y/N]"))?;
    Ok(matches!(&*answer.to_lowercase(), "y" | "yes"))
}

/// The next line, without surrounding spaces.
pub(in crate::cli) fn read_answer(prompt: &str) -> Result<String, Failure> {
    print_message(format_args!("{} ", Escaped(prompt)));
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot read the answer: {error}")))?;
    Ok(answer.trim().to_owned())
}

/// Like [`read_answer`]. `None` if the time passes, or the terminal is gone.
fn read_answer_within(prompt: &str, time: Duration) -> Option<String> {
    print_message(format_args!("{} ", Escaped(prompt)));
    let stdin = io::stdin();
    let timeout = Timespec::try_from(time).ok()?;
    let mut answer = String::new();
    let is_ready = poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&timeout)).is_ok_and(|count| count > 0);
    if is_ready && stdin.read_line(&mut answer).is_ok_and(|length| length > 0) {
        return Some(answer.trim().to_owned());
    }
    print_message("\n");
    None
}

/// Makes the operator type the name of a host, to accept a lockout there.
pub(in crate::cli) fn confirm_lockout(hostname: &str) -> Result<(), Failure> {
    let prompt =
        format!("The lockout above will not be rolled back. To apply anyway, type the host name ({hostname}):");
    if read_answer(&prompt)? == hostname { Ok(()) } else { Err(declined()) }
}

/// `None` if the time passes, or the terminal is gone.
pub(in crate::cli) fn ask_to_roll_back(question: &str, time: Duration) -> Option<FailureDecision> {
    let deadline = Instant::now() + time;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let prompt = format!("{question} [Y/n] (rolling back in {})", time_left_text(left));
        match &*read_answer_within(&prompt, left)?.to_lowercase() {
            "" | "y" | "yes" => return Some(FailureDecision::RollBack),
            "n" | "no" => return Some(FailureDecision::Keep),
            _ => {}
        }
    }
}
