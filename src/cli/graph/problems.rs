//! Prints the problems of a graph.

use crate::common::diagnostic::{GraphProblems, Severity};
use crate::common::failure::print_message;
use crate::common::journal::{Priority, is_journal};

/// Prints the problems on standard error.
pub fn print_problems(problems: &GraphProblems) {
    if !is_journal(std::io::stderr()) {
        return print_message(problems);
    }
    for problem in problems.shown() {
        let priority = if problem.severity == Severity::Error { Priority::Error } else { Priority::Warning };
        problems.lines(problem).iter().for_each(|line| print_message(format_args!("{}{line}\n", priority.prefix())));
    }
}
