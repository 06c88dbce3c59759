//! A command line: the program, its arguments, and the file that the program name stands for.
//!
//! Pure, except that [`find_program`] examines the file system. This module knows nothing about processes.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use mgmt_engine::resource::Fault;

use crate::kinds::exec::shell_syntax::{SHELL_COMMANDS, SHELL_TOOLS};

/// A program and its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommandLine {
    /// The program as written: a path, or a name to look up in `PATH`.
    pub(super) program: String,
    /// The arguments.
    pub(super) args: Vec<String>,
    /// The first word of a shell command, if it is an absolute path. Most often this is a script that is managed, too.
    pub(super) script: Option<PathBuf>,
    /// The working directory, if it differs from that of the resource.
    pub(super) cwd: Option<PathBuf>,
    /// The text on its standard input.
    pub(super) input: Option<String>,
}

/// What is wrong with a command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandLineError {
    Empty,
    /// A quote is not closed. The text is split at white space instead, as the original mgmt does.
    UnclosedQuote,
}

impl CommandLine {
    /// Splits `text` into words, to run it without a shell. `extra_args` are further arguments.
    pub(super) fn parse(text: &str, extra_args: Vec<String>) -> (Option<Self>, Option<CommandLineError>) {
        let (words, problem) = match shlex::split(text) {
            Some(words) => (words, None),
            None => (text.split_whitespace().map(str::to_owned).collect(), Some(CommandLineError::UnclosedQuote)),
        };
        let mut words = words.into_iter();
        let Some(program) = words.next().filter(|program| !program.is_empty()) else {
            return (None, Some(CommandLineError::Empty));
        };
        (Some(Self { program, args: words.chain(extra_args).collect(), script: None, cwd: None, input: None }), problem)
    }

    /// A command line that runs `text` with a shell. `shell` may have arguments: `bash -e`.
    pub(super) fn with_shell(shell: &str, text: &str) -> (Option<Self>, Option<CommandLineError>) {
        let (line, problem) = Self::parse(shell, vec!["-c".to_owned(), text.to_owned()]);
        let script = text.split_whitespace().next().filter(|word| word.starts_with('/')).map(PathBuf::from);
        (line.map(|line| Self { script, ..line }), problem)
    }

    /// The files that the program name may stand for, in the order in which they are tried.
    pub(super) fn candidates(&self, path: &str, directory: &Path) -> impl Iterator<Item = PathBuf> {
        // An empty entry of PATH means the working directory. Joining a relative entry to `directory` is correct as
        // well.
        let entries = if self.program.contains('/') { "" } else { path };
        entries.split(':').map(move |entry| {
            let mut candidate =
                PathBuf::with_capacity(directory.as_os_str().len() + entry.len() + self.program.len() + 2);
            candidate.extend([directory, Path::new(entry), Path::new(&self.program)]);
            candidate
        })
    }
}

/// Returns the absolute path of the program that `line` runs.
///
/// # Errors
/// The program does not exist or is not executable.
pub(super) fn find_program(line: &CommandLine, path: &str, directory: &Path) -> Result<PathBuf, Fault> {
    let mut unusable = None;
    for candidate in line.candidates(path, directory) {
        match check_executable(&candidate) {
            Ok(()) => return Ok(candidate),
            Err(reason) => unusable = unusable.or(reason.map(|reason| (candidate, reason))),
        }
    }
    Err(match unusable {
        Some((candidate, reason)) => Fault::path("run", &candidate, reason),
        None if line.program.contains('/') => {
            let path = directory.join(&line.program);
            Fault::missing(format!("cannot run {}: no such file or directory", path.display()))
        }
        None if [&SHELL_COMMANDS[..], &SHELL_TOOLS].concat().contains(&line.program.as_str())
            || line.program.contains('=') =>
        {
            Fault::new(format!("'{}' needs a shell: add `shell: /bin/sh`", line.program))
        }
        None => Fault::missing(format!("program '{}' not found in PATH ({path})", line.program)),
    })
}

/// Checks a candidate. `Err(None)` means that it does not exist. As in a shell, the next entry of PATH is tried after
/// any error.
fn check_executable(path: &Path) -> Result<(), Option<String>> {
    match fs::metadata(path) {
        Ok(metadata) if !metadata.is_file() => Err(Some("it is not a file".to_owned())),
        Ok(metadata) if metadata.permissions().mode() & 0o111 == 0 => Err(Some("it is not executable".to_owned())),
        Ok(_) => Ok(()),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Err(None),
        Err(error) => Err(Some(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        let line = CommandLine::parse(text, vec!["more".into()]).0.unwrap();
        std::iter::once(line.program).chain(line.args).collect()
    }

    #[test]
    fn words_are_split_as_a_shell_would() {
        assert_eq!(words("a 'b c' \"d e\" f\\ g"), ["a", "b c", "d e", "f g", "more"]);
        assert_eq!(words("  a  "), ["a", "more"]);
    }

    #[test]
    fn text_with_an_unclosed_quote_is_split_at_white_space() {
        let (line, problem) = CommandLine::parse("echo it's", Vec::new());
        assert_eq!(line.unwrap().args, ["it's"]);
        assert_eq!(problem, Some(CommandLineError::UnclosedQuote));
    }

    #[test]
    fn an_empty_text_is_no_command() {
        assert_eq!(CommandLine::parse("  ", Vec::new()), (None, Some(CommandLineError::Empty)));
        assert_eq!(CommandLine::parse("''", Vec::new()), (None, Some(CommandLineError::Empty)));
    }

    #[test]
    fn a_shell_may_have_arguments_and_run_a_script() {
        let line = CommandLine::with_shell("bash -e", "/opt/x.sh  'a'").0.unwrap();
        assert_eq!((line.program.as_str(), line.script), ("bash", Some(PathBuf::from("/opt/x.sh"))));
        assert_eq!(line.args, ["-e", "-c", "/opt/x.sh  'a'"]);
    }

    #[test]
    fn a_program_is_looked_up_in_path() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::write(root.join("plain"), "").unwrap();
        fs::create_dir(root.join("folder")).unwrap();
        let find = |program: &str| {
            let line = CommandLine::parse(program, Vec::new()).0.unwrap();
            find_program(&line, "/usr/bin:/bin:", root)
                .map_err(|fault| fault.to_string().replace(root.to_str().unwrap(), "D"))
        };
        assert!(find("true").unwrap().ends_with("bin/true"));
        assert_eq!(find("plain").unwrap_err(), "cannot run D/plain: it is not executable");
        assert_eq!(find("./folder").unwrap_err(), "cannot run D/./folder: it is not a file");
        assert_eq!(find("./none").unwrap_err(), "cannot run D/./none: no such file or directory");
        assert_eq!(find("none-such").unwrap_err(), "program 'none-such' not found in PATH (/usr/bin:/bin:)");
        assert_eq!(find("source x").unwrap_err(), "'source' needs a shell: add `shell: /bin/sh`");
        assert_eq!(find("A=1 make").unwrap_err(), "'A=1' needs a shell: add `shell: /bin/sh`");
    }
}
