//! `ansible`: one call of a module of the Ansible that the user has installed. Nothing of Ansible is part of mgmt.

mod action;
mod installation;
mod invocation;
mod modules;
mod paths;
mod record;
mod resident;
mod task;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::HostRef;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::watches::polls::USUAL_POLL;
use serde_json::{Map, Value};

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, OMITTED, ParamProblem, ParamType, Params, ResourceRelations,
    field,
};
use crate::traits::{Identity, KindTraits};

use action::{AnsibleAction, Trigger};
use invocation::{Invocation, plugin_refusal};
use paths::CallPaths;
use record::CallRecord;
use task::{AnsibleTask, SharedCallHistory};

/// A year, which keeps every deadline within the range of the clock.
const SECONDS_MAX: f64 = 365.0 * 86400.0;
/// By these, the packages `ansible` and `ansible-core` are found before they are installed.
const PACKAGE_PATHS: [&str; 2] = ["/usr/bin/ansible", "/usr/bin/ansible-core"];

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "ansible",
    traits: KindTraits { identity: Identity::Label, private_fields: &["args", "env"], ..KindTraits::CAUTIOUS },
    summary: "keeps the state that a module of the installed Ansible describes",
    notes: "\
For things that mgmt has no kind for. `module` and `args` are those of a task, and values mean what they mean in a
playbook: `yes` is true, `0644` is an octal number, `'0644'` is a text. Expressions are those of mgmt. An argument
such as `{{ x if x is defined }}` is left out if it has no value.

## Check mode

A new or changed declaration gets one real call, as in a playbook, and so does one whose last call has failed. That is a
repair: it waits for a pause, and `noop` makes none. It notifies only if the module reports a change. A plan says
`unknown`, unless check mode finds a difference. After that call, the module runs only when its check mode finds one.

Check mode makes no backups. Under root it sees the files read-only, except for `/tmp`, `/run`, `/dev`, `/proc` and
`/sys`. `ufw`, `mount`, `zfs` and the modules of podman cannot work like that, and have `read_only: false`.

If check mode needs to write, or reports a change that the real call does not make, each `apply` and each poll makes the
real call. If both report a change every time, as `file` does with `state: touch`, the resource fails. The module is then
not run again until the resource or one before it changes, `mgmt recheck` is typed, or the agent restarts.

A module that always reports a change, or has no check mode, needs one of `refreshonly`, `creates` and `always`. It is
then like a command: a plan does not call it, its result is not checked, and no drift is found. With `refreshonly` or
`creates`, each run counts as a change. With `always`, the module says whether it has changed something, as in a
playbook, so a plan says `unknown`.

## Which modules work

A module that needs an action plug-in, such as `copy` or `service`, is refused: the message names the kind to use.
`uri` and `patch` work without their plug-ins, and read `src` on the host.

Ansible has to be on the host, from a package, pip or pipx. mgmt uses the Python of the program `ansible` in
`~/.local/bin`, `/usr/local/bin` or `/usr/bin`, and waits for a `pkg` of the same graph. Modules find the libraries of
that Python, and those of the host's packages. Collections and your own modules are found in Ansible's usual places, or
by `collections_path` and `library` in `~/.ansible.cfg` or `/etc/ansible/ansible.cfg`.

## Calls

Calls run one at a time, in the order of the edges. Once a call has taken five seconds, others run beside it, up to
eight, except for changes by the same module or of the same known files. One Python process forks for each call, and
ends after ten seconds without work.

Arguments reach the module through a pipe, and it does not log them. Its errors and warnings may quote them, except for
passwords and for secrets of the graph; `sensitive: true` hides those messages.",
    watches: "\
Watches the arguments `path` and `dest`, the files of common modules such as `pamd`, and `watchfiles`. It always polls
too, because no module says what it reads. A refresh only causes a check. With `creates` or `always`, it watches only
`watchfiles`, and polls only if `poll` is given.",
    undo: "",
    example: "\
resources:
  pkg:
  - name: ansible
  ansible:
  - name: open-files
    module: community.general.pam_limits
    args:
      domain: www-data
      limit_type: soft
      limit_item: nofile
      value: '8192'
",
    fields: &[
        field("module", ParamType::Text, "", "Required. A full name such as `community.general.pamd`, or a short one."),
        field("args", ParamType::Nested, "", "The arguments of the module. A relative path in them starts at `/`."),
        field(
            "refreshonly",
            ParamType::Bool,
            "false",
            "Use no check mode, and run only on a refresh from a notify edge.",
        ),
        field("creates", ParamType::Path, "", "Use no check mode, and run only if this path does not exist."),
        field(
            "always",
            ParamType::Bool,
            "false",
            "Use no check mode, and run in each `apply`, at each start of an agent, and at each event.",
        ),
        field("user", ParamType::Text, "the agent's user", "Run the module as this user, like `become_user`."),
        field("env", ParamType::TextMap, "", "Environment variables for the module and its commands."),
        field(
            "watchfiles",
            ParamType::Paths,
            "",
            "Further files whose change leads to a check. A slash at the end includes the members of a directory.",
        ),
        field("poll", ParamType::Seconds, "300", "The time between two checks without an event."),
        field("timeout", ParamType::Seconds, "60 for a check, 600 for a change", "A call that takes longer is killed."),
        field(
            "python",
            ParamType::Path,
            "that of the program `ansible`",
            "The Python in which Ansible is installed, such as `/opt/ansible/bin/python`.",
        ),
        field("read_only", ParamType::Bool, "true for most modules", "Whether check mode sees the files read-only."),
    ],
    rare_fields: &["env", "watchfiles", "poll", "timeout", "python", "read_only"],
    build,
};

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let declaration_digest = params.digest();
    let module = params.text("module").unwrap_or_default();
    let mut problems = Vec::from_iter(module_problem(&module).map(|why| ParamProblem::new("module", why)));
    let args = params.text("args").unwrap_or_else(|| "{}".to_owned());
    let mut arguments: Map<String, Value> =
        serde_json::from_str(&args).map_err(|error| vec![ParamProblem::new("args", error.to_string())])?;
    arguments.retain(|_, value| value.as_str() != Some(OMITTED));
    if arguments.keys().any(|key| key.starts_with("_ansible_")) {
        problems.push(ParamProblem::new("args", "a key that starts with _ansible_ is set by mgmt: remove it"));
    }
    let env = params.map("env");
    if env.iter().any(|(name, value)| name.is_empty() || name.contains(['=', '\0']) || value.contains('\0')) {
        problems.push(ParamProblem::new("env", "a name is empty or contains =, or a text contains a zero byte"));
    }
    let trigger = parse_trigger(params, &mut problems);
    let poll = parse_time(params, "poll", &mut problems);
    let invocation = Invocation {
        paths: Arc::new(CallPaths::new(&module, &arguments, params.texts("watchfiles"))),
        read_only: params.bool("read_only").unwrap_or_else(|| modules::checks_read_only(&module)),
        module,
        args,
        env,
        user: params.non_empty_text("user"),
        python: params.non_empty_text("python").map(PathBuf::from),
        timeout: parse_time(params, "timeout", &mut problems),
        sensitive: context.sensitive,
        host: HostRef(Arc::clone(context.host)),
    };
    if !problems.is_empty() {
        return Err(problems);
    }
    let (relations, warnings) = (relations(&invocation, trigger.as_ref(), &arguments), Vec::new());
    if let Some(trigger) = trigger {
        return Ok(BuiltResource {
            relations,
            resource: Arc::new(AnsibleAction { invocation, trigger, poll }),
            warnings,
        });
    }
    let record = CallRecord {
        name: context.name.to_owned(),
        call_digest: invocation.digest(),
        declaration_digest,
        host: invocation.host.clone(),
    };
    let task =
        AnsibleTask { invocation, record, poll: poll.unwrap_or(USUAL_POLL), history: SharedCallHistory::default() };
    Ok(BuiltResource { relations, resource: Arc::new(task), warnings })
}

/// `None` if the check mode decides.
fn parse_trigger(params: &mut Params, problems: &mut Vec<ParamProblem>) -> Option<Trigger> {
    let given = [
        (params.bool("refreshonly") == Some(true)).then_some(Trigger::Refresh),
        params.non_empty_text("creates").map(|path| Trigger::MissingPath(normalize_path(Path::new(&path)))),
        (params.bool("always") == Some(true)).then_some(Trigger::EachCheck),
    ];
    let mut given = given.into_iter().flatten();
    let trigger = given.next()?;
    if given.next().is_some() {
        problems.push(ParamProblem::new("", "give only one of `refreshonly`, `creates` and `always`"));
    }
    for field in ["poll", "watchfiles"].into_iter().filter(|field| trigger == Trigger::Refresh && params.has(field)) {
        problems.push(ParamProblem::new(field, "has no effect with `refreshonly`: remove it, or use `always`"));
    }
    Some(trigger)
}

fn module_problem(module: &str) -> Option<String> {
    let is_word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    match module.split('.').count() {
        _ if module.is_empty() => Some("is required: a name such as community.general.pamd".to_owned()),
        1 | 3.. if module.split('.').all(is_word) => modules::replacing_kind(module).map(|_| plugin_refusal(module)),
        _ => Some("expected a name such as community.general.pamd; its arguments belong into `args`".to_owned()),
    }
}

fn parse_time(params: &mut Params, field: &'static str, problems: &mut Vec<ParamProblem>) -> Option<Duration> {
    let seconds = params.seconds(field)?;
    if seconds < 1.0 {
        problems.push(ParamProblem::new(field, "has to be at least 1 second"));
    }
    Some(Duration::from_secs_f64(seconds.min(SECONDS_MAX)))
}

fn relations(task: &Invocation, trigger: Option<&Trigger>, arguments: &Map<String, Value>) -> ResourceRelations {
    let text = |key: &str| Some(arguments.get(key)?.as_str()?.to_owned());
    let mut wants = Vec::from(PACKAGE_PATHS.map(|path| DependencyKey::PackageOf(path.into())));
    for path in task.paths.read().iter().chain(&task.python) {
        wants.extend([DependencyKey::Path(path.clone()), DependencyKey::NearestParent(path.clone())]);
    }
    wants.extend([task.user.clone(), text("owner"), text("user")].into_iter().flatten().map(DependencyKey::User));
    wants.extend(text("group").map(DependencyKey::Group));
    let mut also_writes = task.paths.written.clone();
    if let Some(Trigger::MissingPath(path)) = trigger {
        wants.push(DependencyKey::NearestParent(path.clone()));
        also_writes.push(path.clone());
    }
    ResourceRelations {
        wants,
        also_writes,
        needs_refresh: trigger == Some(&Trigger::Refresh),
        only_polled: trigger.is_none() && !task.paths.has_watches(),
        ..ResourceRelations::default()
    }
}
