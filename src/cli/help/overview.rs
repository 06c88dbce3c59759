//! The first page of `mgmt --help`: how to start, and the commands under their headings.
//!
//! Only the headings are written here. The text of each command comes from its definition in [`CliArgs`].

use std::ffi::OsString;

use clap::{Args as _, Command, CommandFactory as _, FromArgMatches as _};

use crate::cli::args::{ApplyArgs, CliArgs, LogArgs, PlanArgs, RunArgs, StatusArgs};
use crate::cli::print;

/// Each heading with its commands, those of every day first.
pub(super) const HEADINGS: [(&str, &[&str]); 5] = [
    (
        "Write a graph",
        &[
            "init", "plan", "apply", "run", "explain", "validate", "values", "expand", "test", "secret", "facts",
            "graph", "import", "schema", "kind",
        ],
    ),
    (
        "Operate this host",
        &[
            "status", "recheck", "doctor", "events", "logs", "pause", "resume", "edit", "undo", "confirm", "rollback",
            "prune", "who", "page", "metrics", "audit", "setup", "agent",
        ],
    ),
    ("Many hosts", &["enroll", "deploy", "on", "label", "obey"]),
    ("The mesh", &["demo", "members", "join", "token", "cluster", "exports", "kv", "lock", "locks", "snapshot"]),
    ("For the shell", &["completions", "man"]),
];

/// Commands for a new user, in the order in which to try them. None needs root, and none disturbs the service.
const FIRST_STEPS: [(&str, &str); 5] = [
    ("mgmt demo", "Watch three simulated hosts share and repair files"),
    ("mgmt init hello", "Create a starter graph in the directory hello"),
    ("mgmt plan hello", "See what the graph would change"),
    ("mgmt apply hello", "Make these changes"),
    ("mgmt explain file", "Look up the parameters of a resource kind"),
];

const KEEP_RUNNING: &str = "To repair drift continuously, use `mgmt run`, or give the graph to the agent as shown by \
    `mgmt init`. Check the result with `mgmt status`.";

/// The columns at which the descriptions start.
const STEP_COLUMN: usize = 21;
const COMMAND_COLUMN: usize = 15;

/// Parses a command line, the program name first. A request for help is an error that has this page.
pub(in crate::cli) fn parse(arguments: &[OsString]) -> Result<CliArgs, clap::Error> {
    let mut matches =
        match_frequent_command(arguments).map_or_else(|| program().try_get_matches_from(arguments), Ok)?;
    CliArgs::from_arg_matches_mut(&mut matches)
}

/// Parses a valid call of a command that timers run. To define all other commands takes a fifth of a small run's CPU time.
///
/// clap's `defer` would save that too, but lets the comments of argument groups replace the help of their commands.
fn match_frequent_command(arguments: &[OsString]) -> Option<clap::ArgMatches> {
    let command = match arguments.get(1)?.to_str()? {
        "run" => RunArgs::augment_args(Command::new("run")),
        "apply" => ApplyArgs::augment_args(Command::new("apply")),
        "plan" => PlanArgs::augment_args(Command::new("plan")),
        "status" => StatusArgs::augment_args(Command::new("status")),
        _ => return None,
    };
    LogArgs::augment_args(Command::new("mgmt").subcommand(command)).try_get_matches_from(arguments).ok()
}

/// The definition of the command line, with this page as its help.
fn program() -> Command {
    let program = CliArgs::command();
    let (style, width) = (*program.get_styles().get_header(), print::width());
    let heading = |title: &str| format!("\n{style}{title}:{style:#}\n");
    let about = program.get_about().map(ToString::to_string).unwrap_or_default();
    let mut page = print::wrap(&about, width).join("\n") + "\n\n{usage-heading} {usage}\n" + &heading("Start here");
    page.extend(FIRST_STEPS.map(|(line, purpose)| print::row(line, STEP_COLUMN, purpose, width)));
    page.push('\n');
    page.extend(print::wrap(KEEP_RUNNING, width - 2).iter().map(|line| format!("  {line}\n")));
    for (title, names) in HEADINGS {
        page += &heading(title);
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            page += &print::row(command.get_name(), COMMAND_COLUMN, &about, width);
        }
    }
    program.help_template(page + &heading("Options") + "{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_command_is_parsed_as_among_all_commands() {
        let parsed = |matches: Option<_>| format!("{:?}", matches.as_ref().map(CliArgs::from_arg_matches));
        for verb in ["run", "apply", "plan", "status"] {
            for rest in ["", "g -vv", "--prefix p --color never -q", "--json", "g -t 0", "--yes", "--help", "--version"]
            {
                let words: Vec<_> = format!("mgmt {verb} {rest}").split_whitespace().map(OsString::from).collect();
                assert_eq!(parsed(match_frequent_command(&words)), parsed(program().try_get_matches_from(&words).ok()));
            }
        }
    }

    #[test]
    fn every_command_is_under_exactly_one_heading() {
        let program = CliArgs::command();
        let mut defined: Vec<_> =
            program.get_subcommands().filter(|verb| !verb.is_hide_set()).map(Command::get_name).collect();
        let mut listed: Vec<_> = HEADINGS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        defined.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, defined);
    }
}
