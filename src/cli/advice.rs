//! Advice for words that are no commands or options here, but are elsewhere.

use std::ffi::OsString;

use clap::builder::{StyledStr, TypedValueParser as _};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, Error};
use mgmt_base::diagnostic::closest_word;

use crate::cli::args::CliArgs;
use crate::cli::args::topics::TopicParser;
use crate::cli::graph::source::check_language;

/// What to do for commands of other tools.
const COMMANDS: [(&[&str], &str); 14] = [
    (
        &["restore", "revert"],
        "`mgmt rollback` returns this host to an earlier site, `mgmt deploy rollback NUMBER` redeploys an earlier \
         version, and `mgmt undo PATH` restores one file",
    ),
    (
        &["start", "daemon", "watch", "serve"],
        "start the agent with `systemctl start mgmt`, or in the foreground with `mgmt run FILE`",
    ),
    (&["stop", "restart", "kill"], "stop the agent with ^C, or with `systemctl` if it runs as a service"),
    (&["reload"], "the agent reloads its graph automatically after each edit; `mgmt recheck` forces a reload"),
    (&["log", "history", "journal"], "`mgmt events --since 7d` shows what was changed on this host"),
    (&["diff", "preview", "check", "dry-run", "test", "noop"], "`mgmt plan FILE` shows what would change"),
    (&["lint", "fmt", "syntax", "verify"], "`mgmt validate FILE` checks a graph for errors"),
    (&["list", "show", "ps", "info"], "`mgmt status --all` lists the resources of a running agent"),
    (&["docs", "doc", "kinds", "resources"], "`mgmt explain` lists the kinds of resources"),
    (&["push", "lang", "yaml"], "`mgmt run FILE` enforces a graph on this host, `mgmt deploy DIR` on many hosts"),
    (&["firstboot", "install"], "`mgmt setup` installs the agent, `mgmt init DIR` creates a starter graph"),
    (&["disable", "enable", "unpause"], "`mgmt pause` suspends repairs, `mgmt resume` turns them back on"),
    (&["vault", "encrypt", "decrypt"], "`mgmt secret encrypt FILE` encrypts a file, `mgmt secret edit FILE` edits it"),
    (&["version"], "use `mgmt --version`"),
];

const DRY_RUN: &[&str] = &["--dry-run", "--dryrun", "--check", "--diff", "--what-if", "--noop", "-n", "-C"];
const LIMIT: &[&str] = &["--limit", "-l"];
const INVENTORY: &[&str] = &["--inventory", "-i"];
const VARIABLES: &[&str] = &["--extra-vars", "--var", "-e"];
const TAGS: &[&str] = &["--tags", "--skip-tags", "-t"];

/// Options of other tools, the commands to which a tip applies, and the tip. `VERB` stands for the command.
const OPTIONS: &[(&[&str], &[&str], &str)] = &[
    (&["--limit", "-n"], &["events"], "`mgmt events --last 20` shows the last 20 events"),
    (&["--limit", "-n"], &["logs"], "`mgmt logs -- -n 20` shows the last 20 lines"),
    (DRY_RUN, &["plan"], "`mgmt plan FILE` is already a dry run, and shows diffs"),
    (DRY_RUN, &["apply"], "`mgmt plan FILE` shows what would change, with diffs"),
    (DRY_RUN, &["run", "agent"], "`mgmt plan FILE` shows what would change; --noop checks without changing anything"),
    (&["--diff"], &["deploy"], "`mgmt deploy DIR --plan` already shows diffs; --full-diff shows long ones whole"),
    (DRY_RUN, &["deploy"], "for a dry run, use `mgmt deploy DIR --plan`"),
    (DRY_RUN, &["deploy rollback"], "for a dry run, use `mgmt deploy rollback NUMBER --plan`"),
    (DRY_RUN, &["enroll"], "for a dry run, use `mgmt enroll HOSTS --plan`"),
    (DRY_RUN, &["label"], "for a dry run, use `mgmt label HOSTS NAME=VALUE --plan`"),
    (DRY_RUN, &["setup"], "for a dry run, use `mgmt setup --dry-run`"),
    (DRY_RUN, &["prune"], "without --yes, `mgmt prune` lists the remnants and removes nothing until you confirm"),
    (DRY_RUN, &["undo"], "`mgmt undo PATH --list` lists the backups without restoring anything"),
    (DRY_RUN, &["recheck"], "`mgmt plan` shows what the agent would change"),
    (LIMIT, &["plan", "apply"], "to select hosts, use `mgmt VERB FILE --ssh INVENTORY --on HOSTS`"),
    (LIMIT, &["prune"], "to select hosts, use `mgmt prune --ssh INVENTORY --on HOSTS`"),
    (LIMIT, &["enroll"], "to select hosts, use `mgmt enroll INVENTORY --on HOSTS`"),
    (LIMIT, &["status", "facts"], "to select hosts, use `mgmt on HOSTS -- VERB`"),
    (LIMIT, &["run"], "`mgmt run` manages only this host; use `mgmt apply FILE --ssh HOSTS` for other hosts"),
    (
        LIMIT,
        &["deploy", "deploy rollback"],
        "a deploy goes to all of the site's hosts, and --limit is a time limit. Choose the canary with --first HOSTS, \
         or restrict resources with `hosts:` in the graph",
    ),
    (INVENTORY, &["plan", "apply"], "to use an inventory, run `mgmt VERB FILE --ssh INVENTORY`"),
    (INVENTORY, &["prune"], "to use an inventory, run `mgmt prune --ssh INVENTORY`"),
    (INVENTORY, &["run"], "`mgmt run` manages only this host; use `mgmt apply FILE --ssh INVENTORY` for other hosts"),
    (INVENTORY, &["enroll"], "to use an inventory, run `mgmt enroll INVENTORY`; -i selects the signing key"),
    (INVENTORY, &["deploy"], "a deploy goes to the hosts added by `mgmt enroll INVENTORY`; -i selects the signing key"),
    (
        VARIABLES,
        &["plan", "apply", "run", "agent", "validate", "values", "expand", "graph"],
        "to override a value, use --set NAME=VALUE",
    ),
    (VARIABLES, &["deploy"], "a deploy reads values only from the site's files; see `mgmt explain layers`"),
    (TAGS, &["plan", "apply"], "to select modules, graph files or resources, use --only PARTS or --except PARTS"),
    (
        TAGS,
        &["run", "agent"],
        "--only selects Puppet tags; for part of a YAML graph, use `mgmt apply FILE --only PARTS`",
    ),
    (TAGS, &["deploy"], "a deploy always applies the whole site; `mgmt deploy DIR --plan` shows what would change"),
];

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
        Some(ContextValue::Strings(texts)) => texts.join(" "),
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
        // `deploy` has its own --check and --limit, so there the habit shows as a missing or invalid value.
        ErrorKind::UnknownArgument | ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let argument = text(ContextKind::InvalidArg);
            advise_on_option(error, argument.split(['=', ' ']).next().unwrap_or_default(), arguments);
        }
        // In `deploy --check DIR` and `enroll -i INVENTORY`, the option consumes the required argument.
        ErrorKind::MissingRequiredArgument => {
            if command_path(arguments) == "apply" && text(ContextKind::InvalidArg).contains("--agent") {
                let advice = "without --agent or --ssh, `apply` changes this host immediately, with no prompt and no \
                    rollback. To preview the changes, run `mgmt plan FILE`";
                replace_advice(error, advice.to_owned());
            } else if let Some(option) =
                ["--check", "-i"].iter().find(|option| arguments.iter().any(|word| word == *option))
            {
                advise_on_option(error, option, arguments);
            }
        }
        _ => {}
    }
}

/// Says what `mgmt on` can do, if the parser knows no similar question.
pub(super) fn improve_question(error: &mut Error) {
    if error.kind() == ErrorKind::InvalidSubcommand && error.get(ContextKind::SuggestedSubcommand).is_none() {
        let advice = "`mgmt on` supports status, facts, plan, pause, resume, recheck, prune, events and who. Run other \
            commands on the host itself, such as `ssh HOST sudo mgmt logs`";
        replace_advice(error, advice.to_owned());
    }
}

fn advise_on_option(error: &mut Error, option: &str, arguments: &[OsString]) {
    // The original mgmt is started with `mgmt run lang FILE.mcl`.
    if let Err(failure) = check_language(option) {
        return replace_advice(error, failure.to_string());
    }
    let verb = command_path(arguments);
    let lists_hosts = verb == "enroll" || arguments.iter().any(|word| word == "--ssh");
    if lists_hosts && error.kind() == ErrorKind::UnknownArgument && !option.starts_with('-') {
        return replace_advice(error, "separate hosts with commas and no spaces, as in web1,web2".to_owned());
    }
    let mut tips = OPTIONS.iter().filter(|(options, ..)| options.contains(&option)).peekable();
    // The parser suggests `-- OPTION`, which only helps where the word can be a key, or is passed on.
    if tips.peek().is_some() && !["lock", "logs"].contains(&&*verb) && !verb.starts_with("kv ") {
        error.remove(ContextKind::Suggested);
    }
    if let Some((.., tip)) = tips.find(|(_, verbs, _)| verbs.contains(&&*verb)) {
        error.remove(ContextKind::SuggestedArg);
        replace_advice(error, tip.replace("VERB", &verb));
    }
}

/// The command that an invalid command line calls, such as `deploy rollback`.
pub(super) fn command_path(arguments: &[OsString]) -> String {
    let program = CliArgs::command();
    let (mut command, mut path) = (&program, Vec::new());
    for word in arguments.iter().skip(1) {
        match command.find_subcommand(word) {
            Some(subcommand) => {
                command = subcommand;
                path.push(command.get_name());
            }
            // Global options and their values may come first.
            None if path.is_empty() => {}
            None => break,
        }
    }
    path.join(" ")
}

fn replace_advice(error: &mut Error, advice: String) {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(advice)]));
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn tip(line: &str) -> Option<String> {
        let arguments: Vec<_> = format!("mgmt {line}").split(' ').map(OsString::from).collect();
        let mut error = CliArgs::try_parse_from(&arguments).unwrap_err();
        improve(&mut error, &arguments);
        error.to_string().lines().find_map(|line| line.trim().strip_prefix("tip: ").map(str::to_owned))
    }

    #[test]
    fn a_tip_fits_the_command() {
        for (line, expected) in [
            ("revert", "`mgmt deploy rollback NUMBER`"),
            ("apply site --yes", "no prompt and no rollback"),
            ("apply site --check", "`mgmt plan FILE`"),
            ("--color never deploy site --dry-run", "`mgmt deploy DIR --plan`"),
            ("vault", "`mgmt secret edit FILE`"),
            ("deploy site --plan --diff", "already shows diffs"),
            ("deploy site --check", "`mgmt deploy DIR --plan`"),
            ("deploy --check site", "`mgmt deploy DIR --plan`"),
            ("deploy site -m rollback --dry-run", "`mgmt deploy DIR --plan`"),
            ("deploy rollback 2 --dry-run", "`mgmt deploy rollback NUMBER --plan`"),
            ("deploy site --limit web1", "--first HOSTS"),
            ("apply site --limit=web1", "`mgmt apply FILE --ssh INVENTORY --on HOSTS`"),
            ("plan -i hosts site", "`mgmt plan FILE --ssh INVENTORY`"),
            ("enroll -i hosts", "`mgmt enroll INVENTORY`"),
            ("enroll web1 web2", "with commas"),
            ("run site -e a=b", "--set NAME=VALUE"),
            ("plan site --tags web", "--only PARTS"),
        ] {
            assert!(tip(line).is_some_and(|tip| tip.contains(expected)), "{line}: {:?}", tip(line));
        }
        assert_eq!(tip("init hello --dry-run"), None);
    }

    fn assert_commands_parse(tip: &str) {
        for line in tip.replace("NUMBER", "2").split('`').filter(|part| part.starts_with("mgmt ")) {
            if let Err(error) = CliArgs::try_parse_from(line.split(' ')) {
                assert_eq!(error.kind(), ErrorKind::DisplayVersion, "{line}: {error}");
            }
        }
    }

    #[test]
    fn every_suggested_command_and_option_is_accepted() {
        for (_, tip) in COMMANDS {
            assert_commands_parse(tip);
        }
        let program = CliArgs::command();
        for (_, verbs, tip) in OPTIONS {
            for verb in *verbs {
                assert_commands_parse(&tip.replace("VERB", verb));
                let command = verb.split(' ').fold(&program, |parent, name| parent.find_subcommand(name).unwrap());
                let prose = tip.split('`').step_by(2).flat_map(|part| part.split([' ', ',']));
                for option in prose.filter_map(|word| word.strip_prefix("--")) {
                    assert!(command.get_arguments().any(|known| known.get_long() == Some(option)), "{verb}: {tip}");
                }
            }
        }
    }
}
