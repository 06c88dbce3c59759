//! `mgmt --help`: how to start, and the commands under their headings. `mgmt -h` is one screen of it.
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

/// The three ways to work.
const WORKFLOWS: [(&str, &str); 3] = [
    ("mgmt apply SITE --agent", "One server: apply a site, and keep it enforced"),
    ("mgmt apply SITE --ssh LIST", "A few hosts: apply it once over SSH, with no agent"),
    ("mgmt deploy SITE", "A fleet (see `mgmt enroll`): canary, then the rest"),
];

/// The commands that `mgmt -h` lists.
const DAILY_COMMANDS: [&str; 8] = ["init", "plan", "explain", "status", "events", "pause", "undo", "doctor"];

const SHORT_HELP_NOTES: &str = "\nAll commands: mgmt --help        One command: mgmt COMMAND --help\n";

/// Commands for a new user, in the order in which to try them. None needs root, and none disturbs the service.
const FIRST_STEPS: [(&str, &str); 5] = [
    ("mgmt demo", "Watch three simulated hosts share and repair files"),
    ("mgmt init hello", "Create a starter graph in the directory hello"),
    ("mgmt plan hello", "See what the graph would change"),
    ("mgmt apply hello", "Make these changes"),
    ("mgmt explain file", "Look up the parameters of a resource kind"),
];

/// The columns at which the descriptions start.
const WORKFLOW_COLUMN: usize = 30;
const STEP_COLUMN: usize = 21;
const COMMAND_COLUMN: usize = 15;

/// Parses a command line, the program name first. A request for help is an error that has this page.
pub(in crate::cli) fn parse(arguments: &[OsString]) -> Result<CliArgs, clap::Error> {
    let mut matches =
        match_frequent_command(arguments).map_or_else(|| program(arguments).try_get_matches_from(arguments), Ok)?;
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

/// The definition of the command line, with the help page that these arguments would print.
fn program(arguments: &[OsString]) -> Command {
    let program = CliArgs::command();
    let style = *program.get_styles().get_header();
    let width = print::width();
    let heading = |title: &str| format!("\n{style}{title}:{style:#}\n");
    let commands = |names: &[&str]| -> String {
        let row = |command: &Command| {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            print::row(command.get_name(), COMMAND_COLUMN, &about, width)
        };
        names.iter().filter_map(|name| program.find_subcommand(name)).map(row).collect()
    };
    let about = program.get_about().map(ToString::to_string).unwrap_or_default();
    let mut page = print::wrap(&about, width).join("\n") + "\n\n{usage-heading} {usage}\n";
    page += &heading("Three ways to apply a site (a directory with graph.yaml)");
    page.extend(WORKFLOWS.map(|(line, purpose)| print::row(line, WORKFLOW_COLUMN, purpose, width)));
    if arguments.iter().all(|argument| argument != "--help") {
        page += &(heading("Everyday commands") + &commands(&DAILY_COMMANDS) + SHORT_HELP_NOTES);
    } else {
        page += &heading("Try it without root");
        page.extend(FIRST_STEPS.map(|(line, purpose)| print::row(line, STEP_COLUMN, purpose, width)));
        page.extend(HEADINGS.map(|(title, names)| heading(title) + &commands(names)));
        page += &(heading("Options") + "{options}{after-help}");
    }
    program.help_template(page)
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
                assert_eq!(
                    parsed(match_frequent_command(&words)),
                    parsed(program(&words).try_get_matches_from(&words).ok())
                );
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
