//! Prints the problems of a graph.

use mgmt_base::diagnostic::{GraphProblems, Severity};
use mgmt_base::failure::print_message;
use mgmt_base::journal::{Priority, is_journal};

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
