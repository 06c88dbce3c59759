//! Decides what may be said about a process that has made a change, and which terminal may be told.

use tokio::time::Instant;

use super::origin::{Origin, PARENTS_MAX, plain_name};
use super::process::{self, ProcessFacts, ProcessStat};
use super::terminal::Terminal;

const SHELLS: [&str; 12] = ["ash", "bash", "csh", "dash", "elvish", "fish", "ksh", "mksh", "nu", "sh", "tcsh", "zsh"];
/// Programs that only start another one, and say nothing about the reason for a change.
const WRAPPERS: [&str; 11] =
    ["doas", "flock", "nohup", "run-parts", "runuser", "su", "su-rs", "sudo", "sudo-rs", "timeout", "xargs"];
/// Programs at which a person logs in.
const LOGIN_PROGRAMS: [&str; 3] = ["login", "sshd", "sshd-session"];
/// These set a login UID for their jobs, and on some systems open a session.
const SCHEDULERS: [&str; 4] = ["anacron", "atd", "cron", "crond"];
/// Programs whose sessions people can share, by the start of their process names.
const MULTIPLEXERS: [(&str, &str); 5] =
    [("tmux", "tmux"), ("tmate", "tmate"), ("screen", "screen"), ("SCREEN", "screen"), ("zellij", "zellij")];

/// A process that has made a change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Writer {
    pub(super) pid: u32,
    /// Empty if the process was gone before it could be read.
    pub(super) origin: Origin,
    pub(super) terminal: Option<Terminal>,
    /// Whether this agent has started it, directly or not.
    pub(super) is_own_child: bool,
}

/// What [`Writer::of`] needs to know besides the process.
struct Surroundings<'a> {
    agent_pid: u32,
    agent_parent: u32,
    names_in_cgroup: &'a dyn Fn(&str) -> Option<Vec<String>>,
    login_name: &'a dyn Fn(u32) -> Option<String>,
}

fn multiplexer(name: &str) -> Option<&'static str> {
    MULTIPLEXERS.iter().find(|(start, _)| name.starts_with(start)).map(|(_, shown)| *shown)
}

fn is_among(names: &[&str], process: &ProcessStat) -> bool {
    names.contains(&process.name.as_str())
}

impl Writer {
    /// Looks up the process that had this PID at `seen_at`.
    pub(super) fn look_up(pid: u32, seen_at: Instant) -> Self {
        let surroundings = Surroundings {
            agent_pid: std::process::id(),
            agent_parent: std::os::unix::process::parent_id(),
            names_in_cgroup: &process::names_in_cgroup,
            login_name: &process::login_name,
        };
        let facts = ProcessFacts::read(pid, seen_at.elapsed());
        facts.map_or(Self { pid, ..Self::default() }, |facts| Self::of(&facts, &surroundings))
    }

    fn of(facts: &ProcessFacts, surroundings: &Surroundings<'_>) -> Self {
        let (pid, ancestors) = (facts.stat.pid, &facts.ancestors[..]);
        let origin = Origin { program: Some(plain_name(&facts.stat.name)), pid: Some(pid), ..Origin::default() };
        if let Some(agent) = ancestors.iter().position(|ancestor| ancestor.pid == surroundings.agent_pid) {
            let mut parents = notable_parents(&ancestors[..agent]);
            parents.truncate(PARENTS_MAX - 1);
            parents.push("mgmt".to_owned());
            return Self { pid, origin: Origin { parents, ..origin }, terminal: None, is_own_child: true };
        }
        let mut origin = Origin { parents: notable_parents(ancestors), ..origin };
        let terminal = terminal_of(facts, surroundings.agent_parent);
        origin.multiplexer = ancestors.iter().find_map(|ancestor| multiplexer(&ancestor.name)).map(str::to_owned);
        if origin.multiplexer.is_none() {
            (origin.unit, origin.login) = unit_and_login(facts, surroundings);
        }
        Self { pid, origin, terminal, is_own_child: false }
    }
}

/// The ancestors up to the session or unit, without those that every command has.
fn notable_parents(ancestors: &[ProcessStat]) -> Vec<String> {
    let is_outside = |process: &ProcessStat| {
        process.pid == 1
            || process.name == "systemd"
            || is_among(&LOGIN_PROGRAMS, process)
            || is_among(&SCHEDULERS, process)
            || multiplexer(&process.name).is_some()
    };
    let inside = ancestors.iter().take_while(|process| !is_outside(process));
    let notable = inside.filter(|process| !is_among(&SHELLS, process) && !is_among(&WRAPPERS, process));
    let mut names: Vec<_> = notable.map(|process| plain_name(&process.name)).collect();
    names.dedup();
    names.truncate(PARENTS_MAX);
    names
}

/// A login UID alone proves no login: cron jobs and a user's services have one too.
fn unit_and_login(facts: &ProcessFacts, surroundings: &Surroundings<'_>) -> (Option<String>, Option<String>) {
    let Some(cgroup) = &facts.cgroup else { return (None, None) };
    // The outermost unit, because its owner may give the cgroups below it any name.
    let unit = cgroup.split('/').find(|part| part.ends_with(".service") || part.ends_with(".scope"));
    let own_slice = |uid: &u32| cgroup.contains(&format!("/user-{uid}.slice/"));
    let is_session = unit.is_some_and(|unit| unit.starts_with("session-"));
    let has_ancestor = |names| facts.ancestors.iter().any(|ancestor| is_among(names, ancestor));
    let uid = match facts.login_uid.filter(own_slice) {
        Some(uid) if (is_session || facts.stat.terminal != 0) && !has_ancestor(&SCHEDULERS) => uid,
        _ => return (unit.map(plain_name), None),
    };
    // If a parent has exited, the ancestors do not tell whether a multiplexer or cron was among them.
    let is_misleading = |name: &String| multiplexer(name).is_some() || SCHEDULERS.contains(&name.as_str());
    let is_personal = || (surroundings.names_in_cgroup)(cgroup).is_some_and(|names| !names.iter().any(is_misleading));
    if !has_ancestor(&LOGIN_PROGRAMS) && (cgroup.contains("/tmux-spawn-") || !is_personal()) {
        return (None, None);
    }
    let login = (surroundings.login_name)(uid).map_or_else(|| uid.to_string(), |name| plain_name(&name));
    (unit.map(plain_name), Some(login))
}

/// The outermost terminal, if it belongs to a shell. sudo has a terminal of its own, which ends with the command.
fn terminal_of(facts: &ProcessFacts, agent_parent: u32) -> Option<Terminal> {
    let chain: Vec<_> = std::iter::once(&facts.stat).chain(&facts.ancestors).collect();
    let first = chain.iter().position(|process| process.terminal != 0)?;
    let on_terminal = chain[first..].iter().take_while(|process| process.terminal != 0 && process.name != "login");
    let (shell, started_by_shell) = chain[..first + on_terminal.count()].split_last()?;
    // A program that runs the agent and then causes drift, as the demo does, expects the repair.
    let is_expected = started_by_shell.iter().any(|process| process.pid == agent_parent);
    (shell.terminal != 0 && is_among(&SHELLS, shell) && !is_expected).then(|| Terminal::of_shell(shell))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGENT: u32 = 900;
    const SESSION: &str = "/user.slice/user-1000.slice/session-12.scope";

    /// Each process is `NAME`, or `NAME@TERMINAL`. The writer comes first.
    fn describe(chain: &[&str], cgroup: &str, neighbours: &[&str]) -> String {
        let stat = |(word, pid): (&&str, u32)| {
            let (name, terminal) = word.split_once('@').unwrap_or((word, "0"));
            let pid = [("mgmt", AGENT), ("demo", AGENT - 1)].iter().find(|it| it.0 == name).map_or(pid, |it| it.1);
            ProcessStat { pid, name: name.to_owned(), terminal: terminal.parse().unwrap(), ..ProcessStat::default() }
        };
        let mut ancestors: Vec<_> = chain.iter().zip(10..).map(stat).collect();
        let facts =
            ProcessFacts { stat: ancestors.remove(0), cgroup: Some(cgroup.into()), login_uid: Some(1000), ancestors };
        let surroundings = Surroundings {
            agent_pid: AGENT,
            agent_parent: AGENT - 1,
            names_in_cgroup: &|_| Some(neighbours.iter().map(ToString::to_string).collect()),
            login_name: &|_| Some("ops".to_owned()),
        };
        let writer = Writer::of(&facts, &surroundings);
        let notice = writer.terminal.map(|terminal| format!("; notice to {}", terminal.device())).unwrap_or_default();
        format!("{}{notice}", writer.origin)
    }

    #[test]
    fn logins_and_terminals_are_given_only_where_they_are_certain() {
        const CRON: &str = "/system.slice/cron.service";
        const USER_SERVICE: &str = "/user.slice/user-1000.slice/user@1000.service/app.slice/cron.service";
        let cases: [(&[&str], &str, &[&str], &str); 14] = [
            (
                &["sed@2", "sudo@2", "sudo@1", "bash@1", "sshd"],
                SESSION,
                &[],
                "by sed, login ops, session 12; notice to 1",
            ),
            (&["bash@1", "login@1"], SESSION, &[], "by bash, login ops, session 12; notice to 1"),
            (&["rm", "sudo", "sshd"], SESSION, &["tmux: server"], "by rm, login ops, session 12"),
            (&["rm@1", "python3@1", "sshd"], SESSION, &[], "by rm (from python3), login ops, session 12"),
            (&["dpkg", "apt-get", "sudo", "sshd"], SESSION, &[], "by dpkg (from apt-get), login ops, session 12"),
            (&["cp", "nightly", "sh", "cron"], CRON, &[], "by cp (from nightly), cron.service"),
            (&["cp", "crond"], SESSION, &[], "by cp, session 12"),
            (&["cp", "systemd"], USER_SERVICE, &[], "by cp, user@1000.service"),
            (&["rm@3", "bash@3", "tmux: server"], SESSION, &[], "by rm, in tmux; notice to 3"),
            (&["rm"], SESSION, &["bash", "tmux: server"], "by rm"),
            (&["rm"], SESSION, &["bash"], "by rm, login ops, session 12"),
            (&["sed@1", "sh@1", "mgmt@1", "bash@1", "sshd"], SESSION, &[], "by sed (from mgmt)"),
            (&["demo@1", "bash@1", "sshd"], SESSION, &[], "by demo, login ops, session 12"),
            (&["x, login root\u{1b}"], CRON, &[], "by x??login?root?, cron.service"),
        ];
        for (chain, cgroup, neighbours, expected) in cases {
            assert_eq!(describe(chain, cgroup, neighbours), expected, "{chain:?}");
        }
    }
}
