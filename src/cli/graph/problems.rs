//! Prints the problems of a graph.

use mgmt_base::diagnostic::{GraphProblems, Severity};
use mgmt_base::failure::print_message;
use mgmt_base::journal::{Priority, is_journal};

/// Prints the problems on standard error.
pub fn print_problems(problems: &GraphProblems) {
    if !is_journal(std::io::stderr()) {
        return print_message(problems.labelled());
    }
    for problem in problems.shown() {
        let priority = match problem.severity {
            Severity::Error => Priority::Error,
            Severity::Warning => Priority::Warning,
            Severity::Note => Priority::Info,
        };
        problems
            .labelled_lines(problem)
            .iter()
            .for_each(|line| print_message(format_args!("{}{line}\n", priority.prefix())));
    }
}
