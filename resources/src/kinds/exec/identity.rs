//! The user and group that a command runs as, its priority, umask and scope. If any of these differ from those of
//! mgmt, the command is started through a second copy of mgmt. That copy changes its own identity while it has a single
//! thread, and then replaces itself with the command. No code runs between fork and exec. Under a lock, one more copy
//! stays as the command's keeper.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use rustix::fs::Mode;
use rustix::process::{Gid, Uid, getegid, geteuid, getgroups, setpriority_process, umask};
use rustix::stdio::dup2_stdin;
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use mgmt_engine::resource::Fault;
use mgmt_host::HostRef;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::accounts::database::AccountUser;
use mgmt_host::system::keeper::feed::run_fed_keeper;
use mgmt_host::system::tools::Tool;

use crate::kinds::exec::start_errors::explain_start_error;

/// The hidden first argument that selects [`become_and_exec`].
pub const RUN_AS_VERB: &str = "__as";
/// The umask of the agent and of `apply --ssh`.
const USUAL_UMASK: u32 = 0o022;

/// The user that a command runs as, with the values for its environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommandIdentity {
    pub(super) home: String,
    pub(super) name: String,
    /// The IDs to change to; `None` if mgmt already has them.
    pub(super) change_to: Option<ProcessIds>,
}

/// The IDs that a command runs with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProcessIds {
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
}

impl CommandIdentity {
    /// Looks up `user` and `group`. If both are `None`, the identity is that of mgmt.
    ///
    /// # Errors
    /// The user or group does not exist, or mgmt may not change to it.
    pub(crate) async fn lookup(user: Option<&str>, group: Option<&str>, host: &HostRef) -> Result<Self, Fault> {
        if user.is_none() && group.is_none() {
            let (name, home) = current_user(&host.accounts).clone();
            return Ok(Self { home, name, change_to: None });
        }
        let (user, group, host) = (user.map(str::to_owned), group.map(str::to_owned), host.clone());
        // A name that is missing in the account files is looked up by a child process.
        let lookup_task =
            tokio::task::spawn_blocking(move || look_up(user.as_deref(), group.as_deref(), &host.accounts));
        lookup_task.await.map_err(|error| Fault::new(format!("user lookup failed: {error}")))?
    }

    /// The numbers of the user and the group.
    pub(crate) fn ids(&self) -> (u32, u32) {
        self.change_to.as_ref().map_or_else(|| (geteuid().as_raw(), getegid().as_raw()), |ids| (ids.uid, ids.gid))
    }

    /// A program of the host that runs with this identity.
    pub(crate) fn tool(&self, program: &'static str) -> Tool {
        self.tool_with_umask(program, None)
    }

    /// The same with the umask of the agent, which `mgmt apply` does not have on a hardened host.
    pub(crate) fn tool_with_usual_umask(&self, program: &'static str) -> Tool {
        self.tool_with_umask(program, Some(USUAL_UMASK).filter(|usual| own_umask().is_some_and(|own| own != *usual)))
    }

    fn tool_with_umask(&self, program: &'static str, umask: Option<u32>) -> Tool {
        let setup = PreExecSetup { umask, change_to: self.change_to.clone(), ..PreExecSetup::default() };
        let tool = Tool::new(program).env("HOME", &self.home).env("USER", &self.name);
        if setup.is_empty() { tool } else { tool.through_mgmt(setup.arguments()) }
    }
}

/// The system call cannot read the umask without changing it for all threads. `None` if /proc is missing.
fn own_umask() -> Option<u32> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    u32::from_str_radix(status.lines().find_map(|line| line.strip_prefix("Umask:"))?.trim(), 8).ok()
}

/// A command for a program that sees the files read-only. Only root can have that view.
pub(crate) fn read_only_command(program: &std::path::Path) -> tokio::process::Command {
    let mgmt = std::path::Path::new("/proc/self/exe");
    if !rustix::process::geteuid().is_root() || !mgmt.exists() {
        return tokio::process::Command::new(program);
    }
    let mut command = tokio::process::Command::new(mgmt);
    command.args(PreExecSetup { is_read_only: true, ..PreExecSetup::default() }.arguments()).arg(program);
    command
}

/// What the second copy of mgmt does before it becomes the command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PreExecSetup {
    /// Wait for a byte on standard input, which is empty afterwards. If the input ends first, exit.
    pub(super) wait_for_input: bool,
    /// The name of the feed of its lease, if the command runs under a lock.
    pub(super) lease_feed: Option<String>,
    /// Whether the command sees the files read-only.
    pub(super) is_read_only: bool,
    pub(super) nice: Option<i32>,
    pub(super) oom_score: Option<i32>,
    pub(super) umask: Option<u32>,
    pub(super) change_to: Option<ProcessIds>,
}

impl PreExecSetup {
    /// Whether there is nothing to do, so that the command can be started directly.
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The arguments for the second copy. The program to run follows them.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut args = vec![RUN_AS_VERB.to_owned()];
        let mut option = |name: &str, value: String| args.extend([name.to_owned(), value]);
        if self.wait_for_input {
            option("--hold", "0".to_owned());
        }
        if let Some(name) = &self.lease_feed {
            option("--lease", name.clone());
        }
        if self.is_read_only {
            option("--read-only", "1".to_owned());
        }
        if let Some(nice) = self.nice {
            option("--nice", nice.to_string());
        }
        if let Some(score) = self.oom_score {
            option("--oom-score", score.to_string());
        }
        if let Some(mask) = self.umask {
            option("--umask", format!("{mask:03o}"));
        }
        if let Some(ProcessIds { uid, gid, groups }) = &self.change_to {
            let groups: Vec<String> = groups.iter().map(u32::to_string).collect();
            option("--uid", uid.to_string());
            option("--gid", gid.to_string());
            option("--groups", groups.join(","));
        }
        args.push("--".to_owned());
        args
    }

    /// Parses the arguments. Returns the rest, which is the command.
    fn parse(args: &[OsString]) -> Option<(Self, &[OsString])> {
        let (mut setup, mut rest) = (Self::default(), args);
        let (mut uid, mut gid, mut groups) = (None, None, None);
        loop {
            let (name, after) = rest.split_first()?;
            if name == "--" {
                setup.change_to = match (uid, gid, groups) {
                    (None, None, None) => None,
                    (Some(uid), Some(gid), Some(groups)) => Some(ProcessIds { uid, gid, groups }),
                    _ => return None,
                };
                return Some((setup, after));
            }
            let (value, after) = after.split_first()?;
            let value = value.to_str()?;
            match name.to_str()? {
                "--hold" => setup.wait_for_input = true,
                "--lease" => setup.lease_feed = Some(value.to_owned()),
                "--read-only" => setup.is_read_only = true,
                "--nice" => setup.nice = Some(value.parse().ok()?),
                "--oom-score" => setup.oom_score = Some(value.parse().ok()?),
                "--umask" => setup.umask = Some(u32::from_str_radix(value, 8).ok()?),
                "--uid" => uid = Some(value.parse().ok()?),
                "--gid" => gid = Some(value.parse().ok()?),
                "--groups" => {
                    let numbers = value.split(',').filter(|group| !group.is_empty()).map(str::parse);
                    groups = Some(numbers.collect::<Result<Vec<u32>, _>>().ok()?);
                }
                _ => return None,
            }
            rest = after;
        }
    }

    /// Applies the settings to this process.
    fn apply(&self) -> Result<(), Fault> {
        let fault = |action: &str, error: &dyn std::fmt::Display| Fault::new(format!("cannot {action}: {error}"));
        if let Some(score) = self.oom_score {
            std::fs::write("/proc/self/oom_score_adj", score.to_string())
                .map_err(|error| fault("set OOMScoreAdjust", &error))?;
        }
        if let Some(nice) = self.nice {
            setpriority_process(None, nice).map_err(|error| fault("set Nice", &error))?;
        }
        if let Some(mask) = self.umask {
            umask(Mode::from_raw_mode(mask));
        }
        if self.is_read_only {
            super::read_only::enter();
        }
        let Some(ProcessIds { uid, gid, groups }) = &self.change_to else { return Ok(()) };
        let (uid, gid) = (Uid::from_raw(*uid), Gid::from_raw(*gid));
        let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).collect();
        // Groups come first, because only root may set them.
        set_thread_groups(&groups).map_err(|error| fault("set groups", &error))?;
        set_thread_res_gid(gid, gid, gid).map_err(|error| fault(&format!("become group {gid:?}"), &error))?;
        set_thread_res_uid(uid, uid, uid).map_err(|error| fault(&format!("become user {uid:?}"), &error))
    }
}

/// Waits for a byte on standard input, and then replaces the input by an empty one.
fn wait_for_input() -> io::Result<()> {
    io::stdin().read_exact(&mut [0])?;
    let empty_input = match std::fs::File::open("/dev/null") {
        Ok(device) => OwnedFd::from(device),
        // There is no /dev/null in a root directory without devices.
        Err(_) => io::pipe()?.0.into(),
    };
    Ok(dup2_stdin(empty_input)?)
}

fn look_up(user: Option<&str>, group: Option<&str>, accounts: &Accounts) -> Result<CommandIdentity, Fault> {
    let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
    let user = user.map(|user| accounts.user(user)).transpose()?;
    let group = group.map(|group| accounts.gid(group)).transpose()?;
    let ids = ProcessIds {
        uid: user.as_ref().map_or(uid, |user| user.uid),
        gid: group.or(user.as_ref().map(|user| user.gid)).unwrap_or(gid),
        groups: match &user {
            Some(user) => user.groups.clone(),
            None => current_groups()?,
        },
    };
    let change_to = ((ids.uid, ids.gid) != (uid, gid)).then_some(ids);
    if change_to.is_some() && uid != 0 {
        return Err(Fault::new("running as another user or group needs root"));
    }
    let (name, home) = match user {
        Some(AccountUser { name, home, .. }) => (name, home.to_string_lossy().into_owned()),
        None => current_user(accounts).clone(),
    };
    Ok(CommandIdentity { home, name, change_to })
}

fn current_groups() -> Result<Vec<u32>, Fault> {
    let groups =
        getgroups().map_err(|error| Fault::new(format!("cannot read the groups of the mgmt process: {error}")))?;
    Ok(groups.into_iter().map(Gid::as_raw).collect())
}

/// The name and home directory of the user of mgmt, looked up once. The environment is used only if the account files
/// do not know the user, so that a graph runs the same way from a shell and from a service.
fn current_user(accounts: &Accounts) -> &'static (String, String) {
    static OURSELVES: OnceLock<(String, String)> = OnceLock::new();
    OURSELVES.get_or_init(|| {
        let uid = geteuid().as_raw();
        if let Ok(user) = accounts.user(&uid.to_string()) {
            return (user.name, user.home.to_string_lossy().into_owned());
        }
        let (name, home) = if uid == 0 { ("root".to_owned(), "/root") } else { (uid.to_string(), "/") };
        (std::env::var("USER").unwrap_or(name), std::env::var("HOME").unwrap_or_else(|_| home.to_owned()))
    })
}

/// Changes the identity of this process and replaces it with a program. `args` follow [`RUN_AS_VERB`] on the command
/// line. Under a lock, it runs the program as its keeper instead, and returns its exit code.
///
/// Has to be called before anything else, while the process has a single thread.
///
/// # Errors
/// The program cannot be started, or has lost its lock.
pub fn become_and_exec(args: &[OsString]) -> Result<u8, Fault> {
    let usage = || {
        let options = "[--hold 0] [--lease NAME] [--nice N] [--oom-score N] [--umask N] [--uid N --gid N --groups N,…]";
        Fault::new(format!("{RUN_AS_VERB} is for internal use only: {options} -- PROGRAM …"))
    };
    let (mut setup, line) = PreExecSetup::parse(args).ok_or_else(usage)?;
    let (program, arguments) = line.split_first().ok_or_else(usage)?;
    let program = Path::new(program);
    if std::mem::take(&mut setup.wait_for_input) {
        wait_for_input().map_err(|error| Fault::new(format!("cannot wait for the scope: {error}")))?;
    }
    if let Some(feed) = setup.lease_feed.take() {
        // The keeper stays what mgmt is, so that the command can neither signal it nor get rights beyond its reach.
        let exit = run_fed_keeper(&feed, Command::new("/proc/self/exe").args(setup.arguments()).args(line));
        let exit = exit.map_err(|error| Fault::path("run", program, error))?;
        return exit.lost.map_or(Ok(exit.code), |why| Err(Fault::new(format!("{why}; the command was stopped"))));
    }
    setup.apply()?;
    let error = Command::new(program).args(arguments).exec();
    Err(Fault::path("run", program, explain_start_error(program, &error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_command_line_is_refused() {
        for args in [
            "",
            "--uid 1",
            "--uid x --gid 1 --groups 1 -- true",
            "--uid 1 --gid 1 --groups 1 --",
            "--uid 1 -- true",
            "--nice much -- true",
            "--what 1 -- true",
        ] {
            let args: Vec<OsString> = args.split_whitespace().map(OsString::from).collect();
            assert!(become_and_exec(&args).unwrap_err().to_string().starts_with("__as is for internal use only"));
        }
    }

    #[test]
    fn arguments_are_parsed_back() {
        let change_to = Some(ProcessIds { uid: 1, gid: 2, groups: vec![2, 3] });
        let setup = PreExecSetup { change_to, ..PreExecSetup::default() };
        assert_eq!(setup.arguments().join(" "), "__as --uid 1 --gid 2 --groups 2,3 --");
        let other = PreExecSetup {
            lease_feed: Some("feed".to_owned()),
            wait_for_input: true,
            is_read_only: true,
            nice: Some(-3),
            oom_score: Some(7),
            umask: Some(0o27),
            change_to: None,
        };
        for setup in [setup, other] {
            let arguments: Vec<OsString> =
                setup.arguments().iter().skip(1).chain([&"x".into()]).map(Into::into).collect();
            assert_eq!(PreExecSetup::parse(&arguments), Some((setup, &[OsString::from("x")][..])));
        }
    }
}
