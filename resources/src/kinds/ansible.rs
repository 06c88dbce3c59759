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
use crate::uncompared::Uncompared;

use action::{AnsibleAction, Trigger};
use invocation::{Invocation, plugin_refusal};
use paths::CallPaths;
use record::CallRecord;
use task::AnsibleTask;

/// A year, which keeps every deadline within the range of the clock.
const SECONDS_MAX: f64 = 365.0 * 86400.0;
/// By these, the packages `ansible` and `ansible-core` are found before they are installed.
const PACKAGE_PATHS: [&str; 2] = ["/usr/bin/ansible", "/usr/bin/ansible-core"];

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "ansible",
    traits: KindTraits { identity: Identity::Label, private_fields: &["args", "env"], ..KindTraits::CAUTIOUS },
    summary: "runs an Ansible module and enforces its state",
    notes: "\
Use an Ansible module when mgmt has no matching kind. Write `module` and `args` as in a playbook task: `yes` is true,
`0644` is an octal number and `'0644'` is a string. mgmt, not Ansible, evaluates Jinja expressions. If an expression
yields no value, as `{{ x if x is defined }}` does for an undefined `x`, mgmt omits that argument.

## Check mode

Normally, mgmt runs the module for real only when Ansible's check mode finds drift. If the resource is new, was edited,
or failed last time, mgmt runs the module once even without drift. mgmt skips this forced run during a pause or a dry
run (`noop`). A forced run notifies other resources only if the module reports a change. If a forced run is due and
check mode finds no drift, `mgmt plan` shows the resource as `unknown`.

Check mode makes no backups. When mgmt runs as root, check mode sees a read-only file system, except for `/tmp`, `/run`,
`/dev`, `/proc` and `/sys`. `ufw`, `mount`, `zfs` and the podman modules do not work on a read-only file system, so they
default to `read_only: false`.

Some modules have an unreliable check mode: it fails on the read-only file system, or predicts changes that do not
happen. mgmt runs these modules for real on every `apply` and poll.

## Modules that are not idempotent

The resource fails if its module always reports a change, both in check mode and in a real run. Ansible's `file` with
`state: touch` is an example. After this failure, mgmt retries the module only when the resource or a dependency
changes, on `mgmt recheck`, or after an agent restart.

Set `refreshonly`, `creates` or `always` for a module that always reports a change or has no check mode. These
parameters turn off check mode, so mgmt does not call the module during a plan, verify its work or detect drift. With
`refreshonly` or `creates`, every run counts as a change. With `always`, a run counts as a change only if the module
reports one. A plan cannot predict the module's report, so it shows the resource as `unknown`.

## Supported modules

Modules that need an action plugin, such as `copy` or `service`, are rejected, and the error suggests an mgmt kind to
use instead. `uri` and `patch` are exceptions: they work, but their `src` file must already be on the managed host.

Install Ansible on the host from a package, pip or pipx. If the graph installs the Ansible package, `ansible` resources
wait for it. mgmt uses the same Python as the `ansible` command in `~/.local/bin`, `/usr/local/bin` or `/usr/bin`.
Modules can import Python libraries from both Ansible's environment and the distribution's packages. Collections and
custom modules come from Ansible's default locations, or from `collections_path` and `library` in `~/.ansible.cfg` or
`/etc/ansible/ansible.cfg`.

## Concurrency and logging

Modules run one at a time, in dependency order. If a module takes over five seconds, the next module starts alongside
it, up to eight in parallel. Outside check mode, two resources never run together if they use the same module, or if
mgmt knows that they write the same file. mgmt keeps a Python process running and forks it for each module call; the
process exits after ten idle seconds.

Arguments are passed through a pipe and are not logged. The module's errors and warnings may quote its arguments, with
passwords and the graph's secrets redacted. `sensitive: true` hides the errors and warnings.",
    watches: "\
Watches the `path` and `dest` arguments, the files that common modules such as `pamd` edit, and `watchfiles`. mgmt also
polls, because modules do not declare what they read. A notification makes mgmt check for drift; with `refreshonly`, it
runs the module. With `creates` or `always`, mgmt watches only `watchfiles`, and polls only if `poll` is set.",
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
    task_examples: "",
    fields: &[
        field(
            "module",
            ParamType::Text,
            "",
            "Required. The module's short or fully qualified name, such as `community.general.pamd`.",
        ),
        field("args", ParamType::Nested, "", "The module's arguments. Relative paths start at `/`."),
        field("refreshonly", ParamType::Bool, "false", "Skip check mode, and run only when notified."),
        field("creates", ParamType::Path, "", "Skip check mode, and run only if this path does not exist."),
        field(
            "always",
            ParamType::Bool,
            "false",
            "Skip check mode, and run on every `mgmt apply`, agent start, or event such as a change in `watchfiles`.",
        ),
        field("user", ParamType::Text, "the agent's user", "Run the module as this user, like `become_user`."),
        field("env", ParamType::TextMap, "", "Environment variables for the module and its commands."),
        field(
            "watchfiles",
            ParamType::Paths,
            "",
            "Additional files to watch. A trailing slash includes a directory's entries.",
        ),
        field("poll", ParamType::Seconds, "300", "How often the agent checks for drift."),
        field(
            "timeout",
            ParamType::Seconds,
            "60 for a check, 600 for a change",
            "Kill the module if one run takes longer than this.",
        ),
        field(
            "python",
            ParamType::Path,
            "the Python that `ansible` uses",
            "The Python interpreter that has Ansible installed, such as `/opt/ansible/bin/python`.",
        ),
        field(
            "read_only",
            ParamType::Bool,
            "true for most modules",
            "Run check mode on a read-only view of the file system.",
        ),
    ],
    rare_fields: &["env", "watchfiles", "poll", "timeout", "python", "read_only"],
    build,
};

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let module = params.text("module").unwrap_or_default();
    let mut problems = Vec::from_iter(module_problem(&module).map(|why| ParamProblem::new("module", why)));
    let args = params.text("args").unwrap_or_else(|| "{}".to_owned());
    let mut arguments: Map<String, Value> =
        serde_json::from_str(&args).map_err(|error| vec![ParamProblem::new("args", error.to_string())])?;
    arguments.retain(|_, value| value.as_str() != Some(OMITTED));
    if arguments.keys().any(|key| key.starts_with("_ansible_")) {
        problems.push(ParamProblem::new("args", "keys that start with _ansible_ are set by mgmt: remove the key"));
    }
    let env = params.map("env");
    if env.iter().any(|(name, value)| name.is_empty() || name.contains(['=', '\0']) || value.contains('\0')) {
        problems.push(ParamProblem::new(
            "env",
            "a variable name is empty or contains =, or a name or value contains a zero byte",
        ));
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
    let record =
        CallRecord { name: context.name.to_owned(), call_digest: invocation.digest(), host: invocation.host.clone() };
    let poll = poll.unwrap_or(USUAL_POLL);
    let task = AnsibleTask { invocation, record: Uncompared(record), poll, history: Uncompared::default() };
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
        _ => Some("expected a name such as community.general.pamd; its arguments belong in `args`".to_owned()),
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
        tool_paths: task.paths.opened.iter().chain(&task.python).cloned().collect(),
        needs_refresh: trigger == Some(&Trigger::Refresh),
        only_polled: trigger.is_none() && !task.paths.has_watches(),
        ..ResourceRelations::default()
    }
}
