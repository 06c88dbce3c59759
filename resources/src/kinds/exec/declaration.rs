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
Runs `cmd` once in each `apply` or `run`, and under the service once after each boot.
It runs again when you edit its parameters, and
on every event: a change in `watchfiles` or `mtimes`, a line from
`watchcmd`, a tick of a timer before it, or a refresh (a notify edge whose source changed). The guards `creates`,
`ifcmd` and `nifcmd` can prevent a run, also after a refresh. They do not apply if a file in `mtimes` is newer than at
the last success, or, before any success, than when a guard first prevented the run.
With `refreshonly`, only a refresh causes a run. The log names a guard that has stopped a refresh.

With `refreshcmd`, a refresh runs that command instead of `cmd`, under the same guards. If `cmd` is due anyway, as in
the first run without `refreshonly`, `cmd` runs first and `refreshcmd` after it. `donecmd` follows once, at the end.

## A command that fails

A command may make its `creates`, or satisfy its guard, and then fail. It is then unfinished: it does not run against
its guard, and stays failed, also in later runs. Remove the path to run it again, or finish its work by hand and type
`mgmt resume 'exec[NAME]' --accept`. Its notifications are sent then. So let a command make `creates` as its last step.

## Environment and output

A command runs in its own process group, without a terminal and, unless `stdin` is given, without input. Its
environment contains PATH, HOME, USER, LANG=C.UTF-8 and `env`, and MGMT_FENCE with the fencing token if the resource
holds a semaphore that hosts share. The output goes to the log line by line, up to 1,000 lines or 256 KiB a run. The
error of a failed command contains its last lines of output, and an earlier line that seems to name the cause.

## Stopping a command

If mgmt stops the command, or it runs longer than `timeout`, its whole process group gets SIGTERM, and SIGKILL 10
seconds later. Background processes of a command that ends by itself keep running and do not delay it. Redirect their
output to a file, because the command's output is closed.

With `isolate`, the command runs in a transient systemd scope, and `unit` sets properties of that scope. A stop or a
timeout then also reaches processes that have left the process group. `donecmd` gets its own scope; guards and
`watchcmd` run without one. `systemctl status 'mgmt-exec-*.scope'` shows the scopes. Without systemd, a warning is
logged, and the command runs in its process group only; of `unit`, only `Nice` and `OOMScoreAdjust` apply then.

If mgmt crashes after a command has ended and before its result is recorded, the command may run twice. Use a guard if
that would do harm.",
    watches: "\
Watches `watchfiles`, `mtimes` and the output of `watchcmd`.

In a graph file without `graph: NAME`, an agent watches `creates`: if the path has been gone for 3 seconds, the
command runs again, unless it has `refreshonly`. That run waits while the resource is paused, while a program changes
packages, during a shutdown, and while the file system of the path is not mounted. If the path keeps vanishing within
ten minutes of the last time, the delay doubles from the seventh loss on, up to 51 minutes.

No event tells that a guard would answer differently. So an agent asks the guards again: after the first run of the
command, every 30 minutes, and at `mgmt recheck`. If a guard then wants the command to run, `mgmt status` reports
that, and the command does not run. To have it run, set `poll` in `meta`. Commands with `poll` or `refreshonly` are
left out of these rounds.",
    undo: "\
To reverse a command, name another one under `undo` in the `deploy` key of the graph file (`mgmt explain deploy`).",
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
        "Required. The command. Without `shell` it is split into words, with quotes as in a shell. `|`, `>`, `&&`, \
         `$NAME`, `~` and `*` then have no effect: `mgmt validate` refuses most such words, unless they are quoted.",
    ),
    field("args", ParamType::Texts, "", "More arguments, passed unchanged. Not allowed with `shell`."),
    field("shell", ParamType::Text, "", "The shell that runs `cmd`, as `SHELL -c CMD`. May have arguments: `bash -e`."),
    field(
        "stdin",
        ParamType::Text,
        "no input",
        "The text that `cmd` reads on its standard input. Not allowed with `isolate`.",
    ),
    field("cwd", ParamType::Path, "where mgmt was started", "The working directory of all commands of the resource."),
    field(
        "env",
        ParamType::TextMap,
        "",
        "Environment variables besides PATH, HOME, USER and LANG, or in place of them.",
    ),
    field(
        "user",
        ParamType::Text,
        "the user of mgmt",
        "The user that all commands of the resource run as. Needs root.",
    ),
    field("group", ParamType::Text, "the user's", "The group that all commands of the resource run as. Needs root."),
    field(
        "umask",
        ParamType::Text,
        "the umask of mgmt",
        "The umask of all commands of the resource, as an octal number such as `027`.",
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
        "How often `cmd` is started until it succeeds or runs out of time. Unlike `retry` in `meta`, it does not ask \
         the guards again.",
    ),
    field("try_sleep", ParamType::Seconds, "0", "The delay between two of these tries."),
    field(
        "log_output",
        ParamType::Choice(&["always", "on_failure", "never"]),
        "always",
        "Whether output is logged. `on_failure`: only its last lines, in the error. `never`: not even those.",
    ),
    field("refreshonly", ParamType::Bool, "false", "Run only on a refresh from a notify edge."),
    field(
        "refreshcmd",
        ParamType::Text,
        "`cmd`",
        "The command that a refresh runs instead of `cmd`. It uses `shell`, but neither `args` nor `stdin`.",
    ),
    field(
        "once",
        ParamType::Text,
        "",
        "One host of the mesh runs the command for this name and text, such as a version. The others wait for its success. \
         If it fails, the next host tries. It needs an agent in a mesh: on one server, use `creates`.",
    ),
    field(
        "watchcmd",
        ParamType::Text,
        "",
        "A command that keeps running; each line that it prints is an event. It is restarted \
         with growing delays (1 to 60 seconds) when it fails, and not restarted when it exits with 0.",
    ),
    field("watchshell", ParamType::Text, "", "The shell that runs `watchcmd`."),
    field("watchcwd", ParamType::Path, "`cwd`", "The working directory of `watchcmd`."),
    field(
        "watchfiles",
        ParamType::Paths,
        "",
        "Files to watch, or directories with their members; each change is an event.",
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
        "Do not run `cmd` if `ifcmd` prints exactly this text, including the newline at its end: `\"done\\n\"`. An \
         empty text stands for no output.",
    ),
    field("nifcmd", ParamType::Text, "", "Run `cmd` only if this command exits with a status other than 0."),
    field("nifshell", ParamType::Text, "", "The shell that runs `nifcmd`."),
    field("nifcwd", ParamType::Path, "`cwd`", "The working directory of `nifcmd`."),
    field("guard_timeout", ParamType::Seconds, "0 (none)", "Fail if `ifcmd` or `nifcmd` runs longer than this."),
    field(
        "strict_guards",
        ParamType::Bool,
        "false",
        "Fail if `ifcmd` or `nifcmd` exits with 127, as a shell does for a missing program. Otherwise that is an answer.",
    ),
    field("creates", ParamType::Path, "", "Run `cmd` only if this path does not exist."),
    field(
        "mtimes",
        ParamType::Paths,
        "",
        "Files. If one is newer than at the last success, `cmd` runs; `creates`, `ifcmd` and `nifcmd` do not apply.",
    ),
    field("donecmd", ParamType::Text, "", "Runs after each success of `cmd`. If it fails, the resource fails."),
    field("doneshell", ParamType::Text, "", "The shell that runs `donecmd`."),
    field("donecwd", ParamType::Path, "`cwd`", "The working directory of `donecmd`."),
    field("state", ParamType::Ignored, "", "Has no effect."),
    field("pollint", ParamType::Ignored, "", "The same as `poll` in `meta`."),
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
        Some(CommandLineError::Empty) => issues.problems.push(ParamProblem::new(faulty_field, "names no program")),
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
            "`{symbol}` has no effect without a shell: add `{shell_field}: {shell}`, or put it in single quotes if it is \
             meant as text"
        );
        return Some(ParamProblem::mistake(command, message));
    }
    has_several_commands(text).then(|| {
        let message = format!("runs all its lines as one command: if they are several, add `{shell_field}: /bin/sh`");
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
        issues.problems.push(ParamProblem::new("env", format!("'{key}' is not a valid name of a variable")));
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
    match Isolation::parse(&unit) {
        Ok(isolation) => Some(isolation),
        Err(messages) => {
            issues.problems.extend(messages.into_iter().map(|message| ParamProblem::new("unit", message)));
            None
        }
    }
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
    ResourceRelations { uses, wants, writes_into, mount_exemption, ..ResourceRelations::default() }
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
