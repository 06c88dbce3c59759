//! Parses the commands that scripts and timers run often, without the definitions of all the others.
//!
//! Building those definitions takes longer than the rest of a short run.

use std::ffi::OsString;

use clap::{Args, Parser};

use super::{CliArgs, CliCommand, LogArgs};

/// The arguments after the name of one command.
#[derive(Parser)]
struct OneCommand<A: Args> {
    #[command(flatten)]
    own: A,
    #[command(flatten)]
    log: LogArgs,
}

/// Parses a command line, the program name first.
///
/// # Errors
/// It is wrong, or asks for help or the version.
pub fn parse_arguments(arguments: &[OsString]) -> Result<CliArgs, clap::Error> {
    // Help and errors always come from the full definition.
    parse_frequent(arguments).map_or_else(|| CliArgs::try_parse_from(arguments), Ok)
}

fn parse_frequent(arguments: &[OsString]) -> Option<CliArgs> {
    match arguments.get(1)?.to_str()? {
        "run" => parse_one(arguments, CliCommand::Run),
        "apply" => parse_one(arguments, CliCommand::Apply),
        "plan" => parse_one(arguments, CliCommand::Plan),
        "validate" => parse_one(arguments, CliCommand::Validate),
        "status" => parse_one(arguments, CliCommand::Status),
        _ => None,
    }
}

fn parse_one<A: Args>(arguments: &[OsString], verb: fn(A) -> CliCommand) -> Option<CliArgs> {
    let OneCommand { own, log } = OneCommand::try_parse_from(&arguments[1..]).ok()?;
    Some(CliArgs { verb: verb(own), log })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_that_of_the_full_definition() {
        let endings =
            ["", "g.yaml", "-vv g.yaml -q", "yaml g.yaml", "--json --color never", "--help", "--no", "a b c d"];
        let mut accepted = 0;
        for verb in ["run", "apply", "plan", "validate", "status"] {
            for ending in endings {
                let arguments: Vec<OsString> =
                    format!("mgmt {verb} {ending}").split_whitespace().map(Into::into).collect();
                let (quick, full) = (parse_frequent(&arguments), CliArgs::try_parse_from(&arguments).ok());
                assert_eq!(format!("{quick:?}"), format!("{full:?}"), "{arguments:?}");
                accepted += usize::from(quick.is_some());
            }
        }
        assert!(accepted >= 10, "{accepted}");
    }
}
