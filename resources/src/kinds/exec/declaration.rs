//! Builds an `exec` resource from its parameters: checks them, and derives how it relates to other resources.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::HostRef;
use mgmt_host::gates::{MountExemption, mentions_mounting};
use mgmt_host::system::paths::{normalize_path, paths_in_text};

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamInfo, ParamProblem, ParamType, ParamValue, Params,
    ResourceRelations, field,
};
use crate::kinds::exec::Exec;
use crate::kinds::exec::command::{CommandLine, CommandLineError};
use crate::kinds::exec::run::{GuardRules, ONLY_ZERO};
use crate::kinds::exec::scope::Isolation;
use crate::kinds::exec::settings::{CommandSettings, ExecTuning, LoggedOutput};
use crate::kinds::exec::shell_syntax::{ShellSyntax, find_shell_syntax, has_several_commands};
use crate::traits::{Identity, KindTraits, Sharing, Subject};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "exec",
    traits: KindTraits {
        leaves_remnants: false,
        is_refreshable: true,
        identity: Identity::Label,
        subject: Subject::Command,
        sharing: Sharing::NamedHosts,
        foreign_fields: &["once", "env"],
        private_fields: &["env", "stdin", "ifequals", "once", "creates", "cwd"],
        ..KindTraits::CAUTIOUS
    },
    summary: "runs a command",
    notes: "\
Runs `cmd` once per `mgmt apply` or `mgmt run`, or once per boot when mgmt runs as a service. The command runs again
when you edit its parameters or another resource notifies it (a refresh). It also runs when a file in `watchfiles` or
`mtimes` changes, when `watchcmd` prints a line, and when a `timer` dependency fires.

## Making a command idempotent

Add a guard to skip the command when its work is already done: `creates: /opt/app/bin`, `ifcmd` (like Puppet's
`onlyif`) or `nifcmd` (like `unless`). Guards also apply when the resource is notified, and the log shows which guard
skipped the command.

`mtimes` overrides the guards: the command runs if a listed file is newer than it was at the last successful run. If the
command has never succeeded, it runs when a listed file has become newer since a guard first skipped the command.

If mgmt crashes before recording a command's result, the command may run twice. Use a guard if a second run would be
harmful.

## Handlers

With `refreshonly: true`, the command runs only when notified, like an Ansible handler.

If you set `refreshcmd`, a notification runs that command instead of `cmd`; the guards still apply. If `cmd` is due
anyway when the notification arrives, for example on the first run, mgmt runs `cmd` and then `refreshcmd`. `donecmd`
runs once, after both. With `refreshonly`, `refreshcmd` always replaces `cmd`.

## Recovering from a failed command

Have your command create the `creates` path as its last step. If the command creates the path and then fails, later runs
skip the command and keep reporting the failure. To retry, delete the `creates` path from the host. Alternatively,
finish the work by hand and run `mgmt confirm 'exec[NAME]'`, which also notifies the resources in the command's
`notify`. A failed command also stays failed while `ifcmd` or `nifcmd` prevents it from running again.

## Environment and output

Commands run in their own process group, without a terminal. The environment contains PATH, HOME, USER, LANG=C.UTF-8
and `env`. If the resource holds a mesh-wide semaphore (`meta.sema`), MGMT_FENCE contains the fencing token, a number
that increases with each new holder.

Output is logged line by line, up to 1,000 lines or 256 KiB per run. On failure, the error quotes the last three lines
of stderr, or of stdout if stderr is empty. It may also quote an earlier line that suggests the cause, such as one
containing `error` or `denied`.

## Timeouts and background processes

When a command exceeds `timeout` or mgmt stops it, its process group gets SIGTERM, then SIGKILL 10 seconds later. When
a command exits normally, its background processes keep running, and mgmt does not wait for them. Redirect a background
process's output to a file, because mgmt closes the command's stdout and stderr.

With `isolate`, the command runs in a transient systemd scope, so stopping it also kills processes that left the process
group. Guards and `watchcmd` are not isolated. `systemctl status 'mgmt-exec-*.scope'` shows the scopes. Without systemd,
mgmt warns and runs the command without a scope. Stopping the command then kills only its process group, and only `Nice`
and `OOMScoreAdjust` in `unit` take effect.",
    watches: "\
Watches `watchfiles`, `mtimes` and the output of `watchcmd`.

The agent also watches `creates`, except in the legacy format (`graph: NAME`). If the `creates` path is missing for 3
seconds, the command runs again, unless it has `refreshonly`. mgmt postpones this rerun while the resource is paused, a
package manager is running, the host is shutting down, or the path's file system is unmounted. If the path keeps
disappearing within ten minutes of each rerun, mgmt delays the seventh rerun by 6 seconds. The delay then doubles each
time, up to 51 minutes.

`ifcmd` and `nifcmd` cannot be watched. The agent runs them after the command's first run, every 30 minutes, and on
`mgmt recheck`. If a guard then indicates that the command should run, `mgmt status` reports drift, but the command is
not rerun. To rerun the command automatically, set `meta.poll`. With `meta.poll` or `refreshonly`, the agent does not
run the guards just to report drift.",
    undo: "\
To reverse a command on rollback, list an undo command under `deploy.undo` in the graph file (`mgmt explain deploy`).",
    example: "\
resources:
  exec:
  - name: reload
    cmd: nginx -s reload
    refreshonly: true
  - name: unpack
    cmd: tar -xf /srv/app.tar -C /opt/app
    creates: /opt/app/bin
",
    task_examples: include_str!("../examples/exec.yaml"),
    fields: FIELDS,
    rare_fields: &[
        "args",
        "stdin",
        "group",
        "umask",
        "returns",
        "isolate",
        "unit",
        "tries",
        "try_sleep",
        "log_output",
        "refreshcmd",
        "once",
        "watchcmd",
        "watchshell",
        "watchcwd",
        "ifshell",
        "ifcwd",
        "ifequals",
        "nifshell",
        "nifcwd",
        "guard_timeout",
        "strict_guards",
        "mtimes",
        "donecmd",
        "doneshell",
        "donecwd",
        "state",
        "pollint",
    ],
    build,
};

const FIELDS: &[ParamInfo] = &[
    field(
        "cmd",
        ParamType::Text,
        "",
        "Required. The command. Without `shell`, it is split into words using shell quoting, but `|`, `>`, `&&`, \
         `$NAME`, `~` and `*` are not interpreted. `mgmt validate` rejects most unquoted shell syntax.",
    ),
    field("args", ParamType::Texts, "", "More arguments, passed unchanged. Not allowed with `shell`."),
    field("shell", ParamType::Text, "", "The shell that runs `cmd`, as `SHELL -c CMD`. May have arguments: `bash -e`."),
    field("stdin", ParamType::Text, "no input", "Standard input for `cmd`. Not allowed with `isolate`."),
    field(
        "cwd",
        ParamType::Path,
        "where mgmt was started",
        "The working directory for all of the resource's commands.",
    ),
    field("env", ParamType::TextMap, "", "Additional environment variables. Can override PATH, HOME, USER and LANG."),
    field(
        "user",
        ParamType::Text,
        "the agent's user",
        "Run all of the resource's commands as this user. Requires root.",
    ),
    field("group", ParamType::Text, "the user's", "Run all of the resource's commands with this group. Requires root."),
    field(
        "umask",
        ParamType::Text,
        "the agent's umask",
        "The octal umask for all of the resource's commands, such as `027`.",
    ),
    field(
        "returns",
        ParamType::Texts,
        "0",
        "The exit codes of `cmd` and `refreshcmd` that count as success, such as `[0, 2]`.",
    ),
    field("isolate", ParamType::Bool, "false", "Run `cmd`, `refreshcmd` and `donecmd` each in its own systemd scope."),
    field(
        "unit",
        ParamType::TextMap,
        "",
        "With `isolate`: properties of the scope, such as `MemoryMax: 512M`, `CPUQuota: 50%` or `TasksMax: 100` \
         (systemd.resource-control(5)); also `Nice` and `OOMScoreAdjust`.",
    ),
    field(
        "timeout",
        ParamType::Seconds,
        "0 (none)",
        "Stop `cmd`, `refreshcmd` or `donecmd` if it runs longer than this.",
    ),
    field(
        "tries",
        ParamType::Count,
        "1",
        "The maximum number of attempts to run a failing command. A command that times out is not tried again. Unlike \
         `meta.retry`, `tries` does not recheck `creates`, `ifcmd` or `nifcmd`.",
    ),
    field("try_sleep", ParamType::Seconds, "0", "With `tries`: the delay between attempts."),
    field(
        "log_output",
        ParamType::Choice(&["always", "on_failure", "never"]),
        "always",
        "When to log output. `on_failure` shows only a failed command's last lines, in the error message. `never` \
         shows no output, even in errors.",
    ),
    field("refreshonly", ParamType::Bool, "false", "Run only when notified."),
    field(
        "refreshcmd",
        ParamType::Text,
        "`cmd`",
        "The command to run instead of `cmd` when notified. It uses `shell`, but neither `args` nor `stdin`.",
    ),
    field(
        "once",
        ParamType::Text,
        "",
        "Run the command once, on only one host in the mesh. A new `once` value (such as a version) or resource name \
         runs it again. The other hosts wait for success; after a failure, the next host tries. Requires an agent in a \
         mesh: on a standalone host, use `creates`.",
    ),
    field(
        "watchcmd",
        ParamType::Text,
        "",
        "A long-running command. Each line it prints triggers the resource. Restarted with backoff (1 to 60 seconds) \
         unless it exits with 0.",
    ),
    field("watchshell", ParamType::Text, "", "The shell that runs `watchcmd`."),
    field("watchcwd", ParamType::Path, "`cwd`", "The working directory of `watchcmd`."),
    field(
        "watchfiles",
        ParamType::Paths,
        "",
        "Files, or directories and their entries, whose changes trigger the resource.",
    ),
    field(
        "ifcmd",
        ParamType::Text,
        "",
        "Run `cmd` only if this command exits with 0. `mgmt plan` may run it too, so it should change nothing.",
    ),
    field("ifshell", ParamType::Text, "", "The shell that runs `ifcmd`."),
    field("ifcwd", ParamType::Path, "`cwd`", "The working directory of `ifcmd`."),
    field(
        "ifequals",
        ParamType::Text,
        "",
        "Skip `cmd` if `ifcmd` prints exactly this string, including the trailing newline: `\"done\\n\"`. An empty \
         string means no output.",
    ),
    field("nifcmd", ParamType::Text, "", "Run `cmd` only if this command exits with a non-zero status."),
    field("nifshell", ParamType::Text, "", "The shell that runs `nifcmd`."),
    field("nifcwd", ParamType::Path, "`cwd`", "The working directory of `nifcmd`."),
    field("guard_timeout", ParamType::Seconds, "0 (none)", "Fail if `ifcmd` or `nifcmd` runs longer than this."),
    field(
        "strict_guards",
        ParamType::Bool,
        "false",
        "Fail if `ifcmd` or `nifcmd` exits with 127 (command not found), instead of treating that as an ordinary \
         non-zero status.",
    ),
    field("creates", ParamType::Path, "", "Run `cmd` only if this path does not exist."),
    field(
        "mtimes",
        ParamType::Paths,
        "",
        "Run `cmd`, regardless of guards, if any of these files is newer than it was when `cmd` last succeeded.",
    ),
    field("donecmd", ParamType::Text, "", "A command to run after `cmd` succeeds. If it fails, the resource fails."),
    field("doneshell", ParamType::Text, "", "The shell that runs `donecmd`."),
    field("donecwd", ParamType::Path, "`cwd`", "The working directory of `donecmd`."),
    field("state", ParamType::Ignored, "", "Has no effect."),
    field("pollint", ParamType::Ignored, "", "The same as `meta.poll`."),
];

pub(super) fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut issues = ExecProblems::default();
    let exec = build_exec(params, context, &mut issues);
    match exec {
        Some(exec) if issues.problems.is_empty() => {
            let also_writes = exec.creates.iter().filter(|_| exec.watches_creates).cloned().collect();
            let relations = ResourceRelations { needs_refresh: exec.refreshonly, also_writes, ..relations(&exec) };
            Ok(BuiltResource { resource: Arc::new(exec), relations, warnings: issues.warnings })
        }
        _ => Err(issues.problems),
    }
}

#[derive(Default)]
struct ExecProblems {
    problems: Vec<ParamProblem>,
    warnings: Vec<ParamProblem>,
}

/// Returns `None` only if a problem has been reported.
fn build_exec(params: &mut Params, context: &BuildContext<'_>, issues: &mut ExecProblems) -> Option<Exec> {
    let args = params.texts("args");
    let args = if args == [""] { Vec::new() } else { args };
    let input = params.text("stdin");
    let refreshcmd = refreshcmd(params, issues);
    let command = command_line(params, &CMD, args, issues).map(|line| CommandLine { input, ..line });
    if command.is_none() && issues.problems.is_empty() {
        issues.problems.push(ParamProblem::new("cmd", "is required"));
    }
    let path = |text: Option<String>| text.map(PathBuf::from);
    let paths = |texts: Vec<String>| texts.into_iter().filter(|text| !text.is_empty()).map(PathBuf::from).collect();
    let settings = CommandSettings {
        id: format!("exec[{}]", context.name),
        cwd: path(params.non_empty_text("cwd")),
        env: environment(params, issues),
        user: params.non_empty_text("user"),
        group: params.non_empty_text("group"),
        umask: umask(params, issues),
        sensitive: context.sensitive,
        log_output: match params.text("log_output").as_deref() {
            Some("on_failure") => LoggedOutput::OnFailure,
            Some("never") => LoggedOutput::Never,
            _ => LoggedOutput::Always,
        },
        isolation: isolation(params, issues),
        host: HostRef(Arc::clone(context.host)),
        tuning: ExecTuning::default(),
    };
    if settings.isolation.is_some() && command.as_ref().is_some_and(|line| line.input.is_some()) {
        issues.problems.push(ParamProblem::new("stdin", "cannot be combined with isolate"));
    }
    let refreshonly = params.bool("refreshonly").unwrap_or(false);
    Some(Exec {
        name: context.name.to_owned(),
        refreshcmd,
        returns: returns(params, issues),
        watchcmd: command_line(params, &WATCHCMD, Vec::new(), issues),
        ifequals: ifequals(params, issues),
        ifcmd: command_line(params, &IFCMD, Vec::new(), issues),
        nifcmd: command_line(params, &NIFCMD, Vec::new(), issues),
        donecmd: command_line(params, &DONECMD, Vec::new(), issues),
        timeout: duration(params, "timeout", issues),
        tries: (params.count("tries").unwrap_or(1).max(1), duration(params, "try_sleep", issues).unwrap_or_default()),
        guard_rules: GuardRules {
            timeout: duration(params, "guard_timeout", issues),
            is_strict: params.bool("strict_guards").unwrap_or(false),
        },
        refreshonly,
        watches_creates: !(refreshonly || context.is_first_format || context.host.single_run),
        watchfiles: paths(params.texts("watchfiles")),
        creates: path(params.non_empty_text("creates")),
        mtimes: paths(params.texts("mtimes")),
        settings: Arc::new(settings),
        command: command?,
    })
}

/// The parameters of one command.
struct CommandFields {
    command: &'static str,
    shell: &'static str,
    /// The working directory, if the command can have its own.
    cwd: Option<&'static str>,
}

const CMD: CommandFields = CommandFields { command: "cmd", shell: "shell", cwd: None };
const REFRESHCMD: CommandFields = CommandFields { command: "refreshcmd", ..CMD };
const WATCHCMD: CommandFields = CommandFields { command: "watchcmd", shell: "watchshell", cwd: Some("watchcwd") };
const IFCMD: CommandFields = CommandFields { command: "ifcmd", shell: "ifshell", cwd: Some("ifcwd") };
const NIFCMD: CommandFields = CommandFields { command: "nifcmd", shell: "nifshell", cwd: Some("nifcwd") };
const DONECMD: CommandFields = CommandFields { command: "donecmd", shell: "doneshell", cwd: Some("donecwd") };

/// Leaves `shell` in the parameters, because `cmd` needs it too.
fn refreshcmd(params: &mut Params, issues: &mut ExecProblems) -> Option<CommandLine> {
    let text = params.non_empty_text(REFRESHCMD.command)?;
    let mut copy = params.clone();
    copy.set(REFRESHCMD.command, ParamValue::Text(text));
    command_line(&mut copy, &REFRESHCMD, Vec::new(), issues)
}

fn returns(params: &mut Params, issues: &mut ExecProblems) -> Vec<u8> {
    let mut codes = Vec::new();
    for text in params.texts("returns") {
        match text.parse() {
            Ok(code) => codes.push(code),
            Err(_) => {
                let message = format!("'{}' is not an exit code from 0 to 255", text.escape_debug());
                issues.problems.push(ParamProblem::new("returns", message));
            }
        }
    }
    if codes.is_empty() { ONLY_ZERO.to_vec() } else { codes }
}

fn umask(params: &mut Params, issues: &mut ExecProblems) -> Option<u32> {
    let text = params.non_empty_text("umask")?;
    let digits = text.strip_prefix("0o").unwrap_or(&text);
    let mask = u32::from_str_radix(digits, 8).ok().filter(|mask| *mask <= 0o777 && !digits.starts_with('+'));
    if mask.is_none() {
        let message = format!("'{}' is not an octal number from 000 to 777", text.escape_debug());
        issues.problems.push(ParamProblem::new("umask", message));
    }
    mask
}

fn ifequals(params: &mut Params, issues: &mut ExecProblems) -> Option<String> {
    // An empty text is a value, too: `ifcmd` prints nothing.
    let text = params.text("ifequals")?;
    if !params.has("ifcmd") {
        issues.warnings.push(ParamProblem::new("ifequals", "has no effect without ifcmd"));
    }
    Some(text)
}

fn command_line(
    params: &mut Params,
    fields: &CommandFields,
    args: Vec<String>,
    issues: &mut ExecProblems,
) -> Option<CommandLine> {
    let (field, shell_field) = (fields.command, fields.shell);
    let (text, shell) = (params.non_empty_text(field), params.non_empty_text(shell_field));
    let cwd = fields.cwd.and_then(|field| params.non_empty_text(field)).map(PathBuf::from);
    let Some(text) = text else {
        let unused_cwd = fields.cwd.filter(|_| cwd.is_some());
        for unused in shell.map(|_| shell_field).into_iter().chain(unused_cwd) {
            issues.warnings.push(ParamProblem::new(unused, format!("has no effect without {field}")));
        }
        return None;
    };
    let (line, problem, faulty_field) = match shell {
        Some(_) if !args.is_empty() => {
            issues
                .problems
                .push(ParamProblem::new("args", "cannot be combined with shell: put the arguments into cmd"));
            return None;
        }
        Some(shell) => {
            let (line, problem) = CommandLine::with_shell(&shell, &text);
            (line, problem, shell_field)
        }
        None => {
            let (line, problem) = CommandLine::parse(&text, args);
            if problem.is_none() {
                issues.warnings.extend(shell_syntax_problem(&text, fields));
            }
            (line, problem, field)
        }
    };
    match problem {
        None => {}
        Some(CommandLineError::Empty) => {
            issues.problems.push(ParamProblem::new(faulty_field, "does not specify a program"))
        }
        Some(CommandLineError::UnclosedQuote) => {
            issues
                .warnings
                .push(ParamProblem::new(faulty_field, "has an unclosed quote, and is split at white space instead"));
        }
    }
    reject_zero_bytes(faulty_field, line.iter().flat_map(|line| line.args.iter().chain([&line.program])), issues);
    line.map(|line| CommandLine { cwd, ..line })
}

/// Reports syntax that has no effect without a shell. The message contains no other part of the command, which may be
/// secret.
fn shell_syntax_problem(text: &str, fields: &CommandFields) -> Option<ParamProblem> {
    let CommandFields { command, shell: shell_field, .. } = fields;
    if let Some(ShellSyntax { symbol, shell }) = find_shell_syntax(text) {
        let message = format!(
            "`{symbol}` has no effect without a shell: add `{shell_field}: {shell}`, or put it in single quotes if \
             it is meant literally"
        );
        return Some(ParamProblem::mistake(command, message));
    }
    has_several_commands(text).then(|| {
        let message = format!("runs all its lines as one command: for separate commands, add `{shell_field}: /bin/sh`");
        ParamProblem::mistake(command, message)
    })
}

/// Reports zero bytes. The kernel accepts none in arguments and environment, but fails only when the command is
/// started.
fn reject_zero_bytes<'a>(field: &'static str, mut texts: impl Iterator<Item = &'a String>, issues: &mut ExecProblems) {
    if texts.any(|text| text.contains('\0')) {
        issues.problems.push(ParamProblem::new(field, "contains a zero byte, which no command accepts"));
    }
}

fn environment(params: &mut Params, issues: &mut ExecProblems) -> std::collections::BTreeMap<String, String> {
    let env = params.map("env");
    if let Some(key) = env.keys().find(|key| key.is_empty() || key.contains('=')) {
        issues.problems.push(ParamProblem::new("env", format!("'{key}' is not a valid variable name")));
    }
    reject_zero_bytes("env", env.iter().flat_map(|(key, value)| [key, value]), issues);
    env
}

fn isolation(params: &mut Params, issues: &mut ExecProblems) -> Option<Isolation> {
    let (isolate, unit) = (params.bool("isolate").unwrap_or(false), params.map("unit"));
    if !isolate {
        if !unit.is_empty() {
            issues.problems.push(ParamProblem::new("unit", "has no effect without `isolate: true`"));
        }
        return None;
    }
    let problem = |message: String| ParamProblem::new("unit", message);
    Isolation::parse(&unit).map_err(|messages| issues.problems.extend(messages.into_iter().map(problem))).ok()
}

fn duration(params: &mut Params, field: &'static str, issues: &mut ExecProblems) -> Option<Duration> {
    let seconds = params.seconds(field).filter(|seconds| *seconds > 0.0)?;
    let limit = Duration::try_from_secs_f64(seconds);
    if limit.is_err() {
        issues.problems.push(ParamProblem::new(field, "is too long"));
    }
    limit.ok()
}

fn relations(exec: &Exec) -> ResourceRelations {
    let settings = &exec.settings;
    let mut wants = Vec::new();
    for line in exec.command_lines() {
        let program = Path::new(&line.program);
        let cwd = line.cwd.as_ref().or(settings.cwd.as_ref());
        let relative = cwd.filter(|_| line.program.contains('/')).map(|cwd| cwd.join(program));
        let programs = [program.is_absolute().then(|| program.to_path_buf()), relative, line.script.clone()];
        for program in programs.into_iter().flatten().map(|program| normalize_path(&program)) {
            wants.push(DependencyKey::PackageOf(program.clone()));
            wants.push(DependencyKey::Path(program));
        }
        if !line.program.contains('/') {
            // Where packages install programs. `/usr/bin` is treated as the same directory.
            let packages =
                ["/bin", "/sbin"].map(|directory| DependencyKey::PackageOf(Path::new(directory).join(program)));
            wants.extend(packages);
        }
    }
    for cwd in exec.command_lines().filter_map(|line| line.cwd.as_ref()).chain(&settings.cwd) {
        wants.push(DependencyKey::Path(normalize_path(cwd)));
        wants.push(DependencyKey::NearestParent(normalize_path(cwd)));
    }
    wants.extend(settings.user.clone().map(DependencyKey::User));
    wants.extend(settings.group.clone().map(DependencyKey::Group));
    wants.sort();
    wants.dedup();
    let used = exec.creates.iter().chain(&exec.watchfiles).chain(&exec.mtimes);
    let mut uses: Vec<PathBuf> = used.map(|path| normalize_path(path)).collect();
    for line in exec.command_lines() {
        let cwd = line.cwd.as_ref().or(settings.cwd.as_ref());
        uses.extend(line.args.iter().flat_map(|word| paths_in_text(word, cwd.map(PathBuf::as_path))));
    }
    let cwd = exec.command.cwd.as_deref().or(settings.cwd.as_deref());
    let writes_into: Vec<_> =
        exec.creates.iter().filter_map(|path| path.parent()).chain(cwd).map(normalize_path).collect();
    let mount_exemption = (!writes_into.is_empty()).then(|| Box::new(mount_exemption(exec)));
    let working_directories = exec.command_lines().filter_map(|line| line.cwd.as_ref()).chain(&settings.cwd);
    let tool_paths = working_directories.cloned().collect();
    ResourceRelations { uses, wants, writes_into, tool_paths, mount_exemption, ..ResourceRelations::default() }
}

/// What tells whether the command may itself mount the disk on which it works.
fn mount_exemption(exec: &Exec) -> MountExemption {
    let line = &exec.command;
    let cwd = line.cwd.as_deref().or(exec.settings.cwd.as_deref());
    let mut programs: Vec<_> = line.candidates(exec.settings.path(), cwd.unwrap_or(Path::new("/"))).collect();
    programs.extend(line.script.clone());
    programs.extend(line.args.iter().flat_map(|word| paths_in_text(word, cwd)));
    let may_mount = mentions_mounting(&format!("{} {}", line.program, line.args.join(" ")));
    MountExemption { later_mounts: Vec::new(), may_mount, programs }
}
