//! Advice for words that are no commands or options here, but are elsewhere.

use std::ffi::OsString;

use clap::builder::{StyledStr, TypedValueParser as _};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, Error};
use mgmt_base::diagnostic::closest_word;

use crate::cli::args::CliArgs;
use crate::cli::args::topics::TopicParser;

/// What to do for commands of other tools.
const COMMANDS: [(&[&str], &str); 13] = [
    (
        &["restore", "rollback", "revert"],
        "`mgmt undo PATH` brings back a file; for the rest, change the graph file back",
    ),
    (
        &["start", "daemon", "watch", "serve"],
        "start the service with `systemctl start mgmt`, or an agent of your own with `mgmt run FILE`",
    ),
    (&["stop", "restart", "kill"], "stop the agent with ^C, or with `systemctl` if it runs as a service"),
    (&["reload"], "the agent reads its graph file again after each edit, and at `mgmt recheck`"),
    (&["log", "history", "journal"], "`mgmt events --since 7d` shows what was changed on this host"),
    (&["diff", "preview", "check", "dry-run", "test", "noop"], "`mgmt plan FILE` shows what would change"),
    (&["lint", "fmt", "syntax", "verify"], "`mgmt validate FILE` reports all problems of a graph file"),
    (&["list", "show", "ps", "info"], "`mgmt status --all` lists the resources of a running agent"),
    (&["docs", "doc", "kinds", "resources"], "`mgmt explain` lists the kinds of resources"),
    (&["push", "lang", "yaml"], "`mgmt run FILE` keeps a graph in force here, `mgmt deploy DIR` on many hosts"),
    (&["firstboot", "install"], "`mgmt setup` installs the service, `mgmt init DIR` creates a first graph file"),
    (&["disable", "enable", "unpause"], "`mgmt pause` leaves resources alone, `mgmt resume` ends that"),
    (&["version"], "use `mgmt --version`"),
];

/// What to do for options of other tools that only show changes.
const DRY_RUN: [&str; 6] = ["--dry-run", "--dryrun", "--check", "--diff", "--what-if", "-n"];
const DRY_RUN_ADVICE: &str = "`mgmt plan FILE` shows what would change; --noop checks without changing anything";

/// Turns `mgmt help VERB` into `mgmt VERB --help`, and `mgmt help KIND` into `mgmt explain KIND`.
pub(super) fn expand_help(mut arguments: Vec<OsString>) -> Vec<OsString> {
    if arguments.get(1).is_none_or(|verb| verb != "help") {
        return arguments;
    }
    arguments.remove(1);
    let is_topic = arguments.get(1).and_then(|word| word.to_str()).is_some_and(is_topic);
    if is_topic && arguments.len() == 2 {
        arguments.insert(1, "explain".into());
    } else {
        arguments.push("--help".into());
    }
    arguments
}

/// Whether `mgmt explain` knows this word, and no command has this name.
fn is_topic(word: &str) -> bool {
    let is_verb = CliArgs::command().find_subcommand(word).is_some();
    !is_verb && TopicParser.possible_values().into_iter().flatten().any(|topic| topic.get_name() == word)
}

/// Replaces the suggestions of the argument parser where they would mislead.
pub(super) fn improve(error: &mut Error, arguments: &[OsString]) {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        _ => String::new(),
    };
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let word = text(ContextKind::InvalidSubcommand);
            let advice = COMMANDS.iter().find(|(words, _)| words.contains(&&*word)).map(|(_, advice)| *advice);
            // Commands below another one have suggestions that fit.
            if arguments.iter().skip(1).find(|argument| !argument.to_string_lossy().starts_with('-'))
                != Some(&word.clone().into())
            {
                return;
            }
            let program = CliArgs::command();
            let similar = closest_word(&word, program.get_subcommands().map(clap::Command::get_name));
            error.remove(ContextKind::SuggestedSubcommand);
            let advice = match (advice, similar) {
                (Some(advice), _) => advice.to_owned(),
                (None, Some(similar)) => format!("did you mean `mgmt {similar}`?"),
                (None, None) => return,
            };
            replace_advice(error, advice);
        }
        ErrorKind::UnknownArgument => {
            let argument = text(ContextKind::InvalidArg);
            if DRY_RUN.contains(&argument.split('=').next().unwrap_or_default()) {
                error.remove(ContextKind::SuggestedArg);
                replace_advice(error, DRY_RUN_ADVICE.to_owned());
            }
        }
        _ => {}
    }
}

fn replace_advice(error: &mut Error, advice: String) {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(advice)]));
}
