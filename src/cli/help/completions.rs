//! `mgmt completions`: prints a completion script for a shell.

use std::io::Write;

use clap::CommandFactory as _;
use clap_complete::Shell;
use mgmt_base::failure::{Exit, Failure};

use crate::cli::args::CliArgs;

/// Prints the script.
///
/// # Errors
/// Output cannot be written.
pub fn run(shell: Shell, out: &mut dyn Write) -> Result<Exit, Failure> {
    // The generator panics when a write fails. A write to memory cannot fail.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CliArgs::command(), "mgmt", &mut script);
    out.write_all(&script).and_then(|()| out.flush()).map_err(|error| Failure::output(&error))?;
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn every_shell_has_a_script_with_every_verb() {
        for shell in Shell::value_variants() {
            let mut out = Vec::new();
            assert_eq!(run(*shell, &mut out), Ok(Exit::Done));
            let script = String::from_utf8(out).expect("scripts are text");
            for verb in CliArgs::command().get_subcommands() {
                assert!(script.contains(verb.get_name()), "{shell}: {}", verb.get_name());
            }
        }
    }
}
