//! Changes the account files with the machine's own programs, such as `useradd`. One program runs at a time, and it is
//! tried again while another process holds the lock of the files. Must not know what is changed, or why.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::resource::{CheckContext, CheckResult, Fault, PlannedEffect};

use crate::system::accounts::shadow::PasswordHash;
use crate::system::tools::{self, Tool, ToolOutput};

/// How long another process, such as `vipw`, may hold the lock. Each try of a program waits up to 15 s by itself.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between two tries.
pub(crate) const LOCK_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A program that runs longer than this hangs in a home directory or a directory service, and is killed. Killed between
/// two of its renames, it leaves a user without its group; the next check finds and repairs that.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// File events that a run causes arrive within this time after it.
pub(crate) const OWN_EVENTS_WINDOW: Duration = Duration::from_secs(2);
/// The longest name that the programs accept.
pub const NAME_BYTES_MAX: usize = 32;

/// One run of one of these programs, with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountCommand {
    pub program: &'static str,
    arguments: Vec<OsString>,
    /// A user and its new password. Arguments would be visible to every user of the machine.
    password: Option<(String, PasswordHash)>,
}

impl AccountCommand {
    /// A run without arguments.
    #[must_use]
    pub fn new(program: &'static str) -> Self {
        Self { program, arguments: Vec::new(), password: None }
    }

    /// A run that stores the password of a user.
    pub fn set_password(user: &str, password: PasswordHash) -> Self {
        // chpasswd of shadow 4.20 refuses `!!`. A lock without a hash is no secret, and may be an argument.
        if password.reveal().chars().all(|character| matches!(character, '!' | '*')) {
            return Self::new("usermod").arg("-p").arg(password.reveal()).arg("--").arg(user);
        }
        let command = Self::new("chpasswd").arg("-e");
        Self { password: Some((user.to_owned(), password)), ..command }
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, argument: impl AsRef<OsStr>) -> Self {
        self.arguments.push(argument.as_ref().to_owned());
        self
    }

    /// Checks that this program can run here.
    ///
    /// # Errors
    /// This process is not root, or the program is missing.
    pub fn check_runnable(&self) -> Result<(), Fault> {
        if !rustix::process::geteuid().is_root() {
            return Err(Fault::new("only root may change users and groups"));
        }
        if tools::is_installed(self.program) {
            return Ok(());
        }
        // busybox has `adduser`, which cannot change what exists.
        let why =
            format!("this machine has no '{}': install its package (passwd, shadow or shadow-utils)", self.program);
        Err(Fault::missing(why))
    }

    pub fn tool(&self) -> Tool {
        let line = self.password.as_ref().map(|(user, password)| format!("{user}:{}\n", password.reveal()));
        Tool::new(self.program).args(&self.arguments).input(line.unwrap_or_default()).within(COMMAND_TIMEOUT)
    }
}

/// Recognises `useradd: cannot lock /etc/passwd; try again later.`
pub(crate) fn is_locked(output: &ToolOutput) -> bool {
    output.stderr.contains("cannot lock /etc/")
}

/// The planned effects of every account change: the programs write these files in any case.
#[must_use]
pub fn planned_effects() -> Vec<(PathBuf, PlannedEffect)> {
    ACCOUNT_FILES.iter().map(|file| (PathBuf::from(file), PlannedEffect::File)).collect()
}

/// The account files that hold users and groups.
pub const ACCOUNT_FILES: [&str; 2] = ["/etc/passwd", "/etc/group"];

/// A user or group, as a plan tracks it: like a member of its account file.
#[derive(Debug, Clone, Copy)]
pub enum PlannedAccount<'a> {
    User(&'a str),
    Group(&'a str),
}

impl PlannedAccount<'_> {
    /// The effect of its creation.
    pub fn creation(self) -> (PathBuf, PlannedEffect) {
        let (file, name) = match self {
            Self::User(name) => (ACCOUNT_FILES[0], name),
            Self::Group(name) => (ACCOUNT_FILES[1], name),
        };
        (format!("{file}/{name}").into(), PlannedEffect::File)
    }

    /// Whether an earlier resource of the plan would create it.
    pub fn is_created(self, context: &CheckContext) -> bool {
        matches!(context.planned_effects.effect_on(&self.creation().0), Some((_, PlannedEffect::File, _)))
    }
}

/// Handles an account that is missing or in the way. That is a failure, except in a plan where another resource would
/// change the accounts first: then the result is unknown.
///
/// # Errors
/// No other resource would change the accounts first.
pub fn fail_or_unknown<D>(context: &CheckContext, fault: Fault) -> Result<CheckResult<D>, Fault> {
    match planned_change_by(context) {
        Some(resource) => Ok(CheckResult::Unknown(format!("{resource} would change first"))),
        None => Err(fault),
    }
}

/// The resource of a plan that would change the accounts before this one.
pub(crate) fn planned_change_by(context: &CheckContext) -> Option<&str> {
    ACCOUNT_FILES
        .iter()
        .find_map(|file| context.planned_effects.effect_on(Path::new(file)))
        .map(|(_, _, resource)| resource)
}

#[cfg(test)]
mod tests {
    use crate::system::accounts::Accounts;

    use super::*;

    #[test]
    fn a_failure_is_tried_again_only_after_a_change_of_the_accounts() {
        let root = tempfile::tempdir().unwrap();
        let (accounts, groups) = (Accounts::with_root(root.path()), root.path().join("etc/group"));
        std::fs::create_dir(root.path().join("etc")).and_then(|()| std::fs::write(&groups, "")).unwrap();
        let (command, other) = (AccountCommand::new("a").arg("x"), AccountCommand::new("a").arg("y"));
        let fault = Fault::new("group 'logs' does not exist");
        accounts.record_failure(&command, &fault);
        drop(std::fs::File::options().write(true).open(&groups).unwrap());
        assert_eq!(
            (accounts.check_not_just_failed(&command), accounts.check_not_just_failed(&other)),
            (Err(fault), Ok(()))
        );
        std::fs::write(&groups, "logs:x:50:\n").unwrap();
        assert_eq!(accounts.check_not_just_failed(&command), Ok(()));
    }

    #[test]
    fn a_missing_program_is_reported() {
        let fault = AccountCommand::new("no-such-tool").check_runnable().unwrap_err().to_string();
        assert!(fault.contains("no-such-tool") || fault.contains("root"), "{fault}");
    }
}
