//! Panics are bugs: explains how to report one, and ends the program with the exit code for an internal error.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Once;

use mgmt_base::failure::{Exit, print_message};

/// Runs the program, and exits with [`Exit::Bug`] if the main thread panics.
///
/// A panic on another thread does not end the program: a resource whose code panics fails, and all others continue.
/// It is printed and explained all the same.
pub fn run_reporting_bugs(program: impl FnOnce() -> ExitCode) -> ExitCode {
    explain_first_panic();
    exit_code_of(program)
}

/// Adds to the first panic message of the process how to report the bug.
fn explain_first_panic() {
    let print_panic = std::panic::take_hook();
    let explained = Once::new();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        explained.call_once(|| {
            let version = env!("CARGO_PKG_VERSION");
            print_message(format_args!(
                "mgmt: internal error: this is a bug in mgmt {version}. Report it to its maintainers, with the lines \
                 above, the command, and the graph file if there is one\n"
            ));
        });
    }));
}

fn exit_code_of(program: impl FnOnce() -> ExitCode) -> ExitCode {
    // The program ends here, so no code sees a value that the panic has left incomplete.
    catch_unwind(AssertUnwindSafe(program)).unwrap_or_else(|_| Exit::Bug.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_exits_with_the_code_for_a_bug() {
        let code = |program: fn() -> ExitCode| format!("{:?}", exit_code_of(program));
        assert_eq!(code(|| panic!("expected by this test")), format!("{:?}", ExitCode::from(70)));
        assert_eq!(code(|| ExitCode::from(3)), format!("{:?}", ExitCode::from(3)));
    }
}
