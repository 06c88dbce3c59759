//! The table entry of the `cron` kind, and the function that builds a resource from its parameters.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::HostRef;
use mgmt_host::system::paths::{normalize_path, paths_in_text};
use mgmt_host::system::systemd::UNIT_DIRECTORY;

use crate::kind::ParamValue;
use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamInfo, ParamProblem, ParamType, Params,
    ResourceRelations, Teardown, field,
};
use crate::kinds::common::account_fields::account_name_problem;
use crate::kinds::common::unit_settings::UnitSettings;
use crate::kinds::cron::Cron;
use crate::kinds::cron::command::{self, CronCommand};
use crate::kinds::cron::crontab::Crontab;
use crate::kinds::cron::crontab_entry::{ANSIBLE_MARKER, CrontabEntry};
use crate::kinds::cron::schedule::Schedule;
use crate::kinds::cron::units::{self, CronJob};
use crate::kinds::file::FileResource;
use crate::objects::{Declaration, Evidence, ManagedObject, PruneRule, line_digest};
use crate::traits::KindTraits;
use crate::uncompared::Uncompared;

/// The default accuracy. systemd's own default would be a minute.
const DEFAULT_ACCURACY: Duration = Duration::from_secs(1);

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "cron",
    traits: KindTraits { private_fields: &["stdin"], ..KindTraits::RESTORED },
    summary: "runs a command on a schedule, with a systemd timer or in a crontab",
    notes: "\
By default, mgmt writes `mgmt-NAME.timer` and `mgmt-NAME.service` to /etc/systemd/system, then enables and starts the
timer. The resource name may contain letters, digits, `-`, `_`, `.` and `:`. Hosts without systemd need `crontab:
true`.

As with cron, `cmd` runs under /bin/sh in the user's home directory, with HOME, LOGNAME, USER and SHELL set. PATH
additionally includes the sbin and /usr/local directories. The job gets the variables in /etc/environment, except on
lines that start with `export`. Processes that it starts in the background keep running after it exits.

Runs never overlap. `journalctl -u mgmt-NAME` shows the output, and `systemctl list-timers` shows the next run.
`state: absent` stops the timer and removes both units, but lets a running command finish.

All users can read a unit's settings with `systemctl show`. A job that is `sensitive` or contains a secret therefore
keeps its `cmd` and `stdin` in `mgmt-NAME.sh`, beside the units, which only root can read. The arguments of the programs
that it runs are still visible in `ps`, so pass secrets in `stdin`.

## Failed runs

While the last run of a timer's job has failed, the host is WARNING, and `mgmt status` shows the exit status. The next
successful run clears the warning, and so does `mgmt confirm 'cron[NAME]'`. To run the job now, use `systemctl start
mgmt-NAME`. A failed run does not fail an apply or cause a rollback. cron does not tell mgmt about the runs of a job
with `crontab: true`.

## Schedule syntax

`schedule` accepts five crontab fields (`*/15 8-18 * * mon-fri`), a systemd.time(7) calendar event (`Mon..Fri 22:30`,
`hourly`), or one of `@yearly`, `@monthly`, `@weekly`, `@daily`, `@hourly` and `@reboot` (once per boot). If crontab
fields restrict both the day of the month and the weekday, the job runs when either matches, as in cron.

Timers handle daylight saving time differently from cron. When clocks go forward, a timer skips the runs in the
missing hour; cron runs them late. When clocks go back, a timer does not run again in the repeated hour; cron does, if
the job's hour or minute is `*`. `mgmt plan` lists the runs that a clock change affects.

## Percent signs

In a timer's `cmd`, a percent sign is normally literal, so `date +%F` works. If the command contains `\\%`, crontab
rules apply instead: `\\%` is a percent sign, and the first unescaped `%` ends the command. The text after that `%`
becomes standard input, in which each `%` is a newline.

## Jobs in a crontab

With `crontab: true`, mgmt uses the `crontab` command to add the job to the user's crontab. The entry consists of the
`marker` line, the `crontab_env` lines, and a line with `schedule` and `cmd` exactly as written. `schedule` must
therefore use crontab syntax, and percent signs need a backslash. The resource name can be any single line.

mgmt treats the marker comment, any `NAME=value` lines directly below it, and the job that follows them as its own
entry. Other crontab lines are preserved. If the crontab already has a job with the same schedule and command but no
marker, mgmt adds the marker instead of a duplicate job. If `crontab_env` is set, mgmt also moves that job to the end of
the crontab, so that the variables do not affect other jobs.

If you delete the job by hand, delete its marker too, or mgmt may mistake the next job for its own and replace it. mgmt
avoids this mistake only if the agent is running during your edit, and the next job differs from the deleted job in both
schedule and command. The plan and the log show any job that mgmt replaces.

If you change `crontab`, `marker` or `user`, mgmt creates a new timer or crontab entry. The old one remains until you
prune (remove) it.

## Duplicate jobs and Ansible

If an undeclared job runs the same command as the same user, mgmt reports that job as a warning and never removes it.
mgmt searches the user's crontab, /etc/crontab, /etc/cron.d, /etc/cron.daily and its siblings, /etc/anacrontab, and
enabled systemd timers. Spacing and redirections to /dev/null do not make a command different.

With `crontab: true`, mgmt shares an identical job that Ansible's `cron` module wrote under the resource's name, so both
tools can run in turn. If Ansible's job has another name, mgmt reports it and adds no second job. To take that job over,
set `marker: '#Ansible: NAME'`.",
    watches: "\
Watches both unit files, whether the timer is enabled and running, and the job's result. With `crontab: true`, watches the crontab under
/var/spool/cron instead. Also watches crontabs for duplicate jobs. Notifying this resource has no effect.",
    undo: "\
A rollback restores the timer or crontab, but does not undo what the job did. `mgmt undo PATH` restores an earlier
unit file or crontab.",
    example: "\
resources:
  cron:
  - name: backup
    schedule: 30 2 * * *
    cmd: /usr/local/bin/backup --all
    user: backup
    persistent: true
",
    task_examples: include_str!("../examples/cron.yaml"),
    fields: FIELDS,
    rare_fields: &["stdin", "delay", "accuracy", "marker", "crontab_env"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field(
        "schedule",
        ParamType::Text,
        "",
        "Required. When to run: a crontab schedule, a systemd calendar event, or a shortcut such as `@daily`.",
    ),
    field("cmd", ParamType::Text, "", "Required. The command, run by /bin/sh."),
    field("stdin", ParamType::Text, "", "The command's standard input."),
    field("user", ParamType::Text, "root", "The user to run the command as. Must exist."),
    field(
        "persistent",
        ParamType::Bool,
        "false",
        "After a boot, run once if a run was missed while the machine was off.",
    ),
    field(
        "delay",
        ParamType::Seconds,
        "0",
        "The maximum random delay (splay) for each run, so that hosts do not all start together.",
    ),
    field(
        "accuracy",
        ParamType::Seconds,
        "1",
        "How late a run may start. systemd uses this margin to start several timers together.",
    ),
    field("state", ParamType::Choice(&["exists", "absent"]), "exists", "Whether the timer or crontab entry exists."),
    field(
        "crontab",
        ParamType::Bool,
        "false",
        "Use the user's crontab instead of a timer. Not allowed with `stdin`, `persistent`, `delay` or `accuracy`.",
    ),
    field(
        "marker",
        ParamType::Text,
        "# mgmt NAME",
        "With `crontab`: the comment line above the job, which mgmt uses to find the entry.",
    ),
    field(
        "crontab_env",
        ParamType::Texts,
        "",
        "With `crontab`: lines such as `MAILTO=ops` above the job. cron applies them to all later jobs too.",
    ),
];

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    if params.iter().any(|it| it == ("crontab", &ParamValue::Bool(true))) {
        build_crontab(params, context)
    } else {
        build_timer(params, context)
    }
}

fn build_crontab(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let removal = Declaration::absent(INFO.name, context.original_name, params, &["crontab", "user", "marker"]);
    let is_persistent = params.bool("persistent").unwrap_or(false);
    let given = ["stdin", "delay", "accuracy"].into_iter().filter(|field| params.has(field));
    for field in given.chain(is_persistent.then_some("persistent")) {
        problems.push(ParamProblem::new(field, "is only for timers, and cannot be combined with crontab"));
    }
    let user = params.non_empty_text("user").unwrap_or_else(|| "root".to_owned());
    problems.extend(account_name_problem(&user).map(|why| ParamProblem::new("user", why)));
    let cmd = params.text("cmd").unwrap_or_default();
    let entry = CrontabEntry::parse(params, &cmd, context.original_name, &mut problems);
    if !problems.is_empty() {
        return Err(problems);
    }
    let mut relations = ResourceRelations {
        exclusive_name: Some(format!("the entry '{}' in the crontab of {user}", entry.marker)),
        wants: vec![DependencyKey::PackageOf("/usr/bin/crontab".into())],
        ..ResourceRelations::default()
    };
    if entry.lines.is_some() {
        relations.wants.push(DependencyKey::User(user.clone()));
        add_command_relations(&mut relations, &cmd);
    } else {
        relations.teardown = Some(Teardown::releasing(vec![DependencyKey::User(user.clone())]));
    }
    let separates_marker = entry.marker.starts_with(ANSIBLE_MARKER) && entry.lines.iter().flatten().count() > 1;
    let message = "comes between Ansible's marker and the job, so Ansible's next run would add a second job";
    let warnings = Vec::from_iter(separates_marker.then(|| ParamProblem::new("crontab_env", message)));
    let (marker, is_absent) = (entry.marker.clone(), entry.lines.is_none());
    let job = entry.lines.iter().flatten().last().map_or_else(String::new, |line| line_digest(line.as_bytes()));
    let crontab = Crontab::new(user, entry, context);
    let object =
        |name| ManagedObject::new(name, Evidence::Job(marker, crontab.spool_files().into(), job), PruneRule::Always);
    relations.objects =
        relations.exclusive_name.clone().map(|name| object(name).removed_by(removal).unwanted_if(is_absent)).into();
    relations.also_writes = crontab.spool_files().into();
    Ok(BuiltResource { resource: Arc::new(crontab), relations, warnings })
}

fn build_timer(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    for field in ["marker", "crontab_env"].into_iter().filter(|field| params.has(field)) {
        problems.push(ParamProblem::new(field, "needs `crontab: true`"));
    }
    let stem = units::unit_stem(context.original_name)
        .map_err(|why| problems.push(ParamProblem::new("", why)))
        .unwrap_or_default();
    let wanted = params.non_empty_text("state").as_deref() != Some("absent");
    let job = parse_job(params, wanted, &mut problems, &mut warnings);
    if !problems.is_empty() {
        return Err(problems);
    }
    let job = job.filter(|_| wanted);
    let mode = if context.sensitive { "0600" } else { "0644" };
    let [timer_path, service_path, script_path] =
        ["timer", "service", "sh"].map(|suffix| Path::new(UNIT_DIRECTORY).join(format!("{stem}.{suffix}")));
    let file =
        |path, text: Option<String>| FileResource::with_contents(path, text.map(String::into_bytes), mode, context);
    let name = context.original_name;
    let script_file = context.sensitive.then_some(&*script_path);
    let timer = file(&timer_path, job.as_ref().map(|job| units::timer_text(name, job)))?;
    let service = file(&service_path, job.as_ref().map(|job| units::service_text(name, job, script_file)))?;
    let script = file(&script_path, script_file.and(job.as_ref()).map(units::script_text))?;
    let object =
        ManagedObject::new(format!("the timer {stem}.timer"), Evidence::Exists(timer_path.clone()), PruneRule::Always);
    let object = object.removed_by(Declaration::absent(INFO.name, context.original_name, params, &[]));
    let mut relations = relations(&stem, job.as_ref(), timer_path, service_path);
    if context.sensitive {
        relations.provides.extend(job.is_some().then(|| DependencyKey::Path(script_path.clone())));
        relations.also_writes.push(script_path);
    }
    let host = HostRef(Arc::clone(context.host));
    relations.objects = [object.unwanted_if(!wanted)].into();
    let resource = format!("{}[{}]", INFO.name, context.name);
    let cron = Cron { resource, stem, job, timer, service, script, host, schedule_validated: Uncompared::default() };
    Ok(BuiltResource { resource: Arc::new(cron), relations, warnings })
}

/// Parses the parameters of a job; `None` if there are problems, or if the timer should not exist.
fn parse_job(
    params: &mut Params,
    wanted: bool,
    problems: &mut Vec<ParamProblem>,
    warnings: &mut Vec<ParamProblem>,
) -> Option<CronJob> {
    let mut report = |field, why: &str| problems.push(ParamProblem::new(field, why));
    let (schedule, cmd) = (params.non_empty_text("schedule"), params.non_empty_text("cmd"));
    let (user, input) = (params.non_empty_text("user"), params.text("stdin"));
    let mut seconds = |field, default: Duration| match params.seconds(field).map(Duration::try_from_secs_f64) {
        None => default,
        Some(Ok(time)) => time,
        Some(Err(_)) => {
            report(field, "is too long");
            default
        }
    };
    let (delay, accuracy) = (seconds("delay", Duration::ZERO), seconds("accuracy", DEFAULT_ACCURACY));
    if !wanted {
        return None;
    }
    let schedule_text = schedule.unwrap_or_default();
    let schedule = Schedule::parse(&schedule_text).map_err(|why| report("schedule", &why)).ok();
    if schedule.as_ref().is_some_and(Schedule::never_comes) {
        warnings.push(ParamProblem::new("schedule", "specifies a date that does not exist, so the job never runs"));
    }
    if input.is_none() && cmd.as_ref().is_some_and(|cmd| command::may_expect_input(cmd)) {
        let message =
            "% is a literal percent sign here, unlike in a crontab. Put standard input in `stdin`, or quote the word";
        warnings.push(ParamProblem::new("cmd", message));
    }
    let command = cmd.ok_or("is required").and_then(|cmd| CronCommand::parse(&cmd, input));
    let command = command.map_err(|why| report("cmd", why)).ok();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if user.as_ref().is_some_and(|user| !user.chars().all(is_allowed)) {
        report("user", "is not a valid user name");
    }
    let persistent = params.bool("persistent").unwrap_or(false);
    Some(CronJob { schedule: schedule?, schedule_text, command: command?, user, persistent, accuracy, delay })
}

fn relations(stem: &str, job: Option<&CronJob>, timer: PathBuf, service: PathBuf) -> ResourceRelations {
    let mut relations = ResourceRelations { owns: Some(timer.clone()), ..ResourceRelations::default() };
    relations.wants.push(DependencyKey::NearestParent(timer.clone()));
    relations.also_writes.push(service.clone());
    let Some(job) = job else {
        let settings = UnitSettings::read(&format!("{stem}.service"), [service]);
        return ResourceRelations { teardown: Some(Teardown::releasing(settings.in_use())), ..relations };
    };
    let units = ["timer", "service"].map(|suffix| DependencyKey::Unit(format!("{stem}.{suffix}")));
    relations.provides = [timer, service].map(DependencyKey::Path).into_iter().chain(units).collect();
    relations.wants.extend(job.user.clone().map(DependencyKey::User));
    add_command_relations(&mut relations, &job.command.shell_text);
    relations
}

fn add_command_relations(relations: &mut ResourceRelations, shell_text: &str) {
    // The program that it runs, if the path is given: often a script of another resource, or a file of a package.
    if let Some(program) = shell_text.split_ascii_whitespace().next().filter(|word| word.starts_with('/')) {
        let program = normalize_path(Path::new(program));
        relations.wants.extend([DependencyKey::Path(program.clone()), DependencyKey::PackageOf(program)]);
    }
    relations.uses = paths_in_text(shell_text, None).collect();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bed::{self, TestBed};

    #[test]
    fn invalid_parameters_are_refused() {
        let bed = TestBed::new();
        let problems_of = |pairs: &[(&str, &str)]| bed.build(&INFO, &build, pairs).unwrap_err();
        assert_eq!(problems_of(&[]), "schedule: is required\ncmd: is required");
        let message = problems_of(&[("schedule", "99 * * * *"), ("cmd", "x"), ("user", "a\nb"), ("delay", "1e30")]);
        let fields: Vec<_> = message.lines().map(|line| line.split(':').next().unwrap()).collect();
        assert_eq!(fields, ["delay", "schedule", "user"], "{message}");
        assert!(bed.build(&INFO, &build, &[("state", "absent")]).is_ok());
        let built =
            bed.build(&INFO, &build, &[("schedule", "hourly"), ("cmd", "/opt/x.sh a"), ("user", "app")]).unwrap();
        assert!(built.relations.wants.contains(&DependencyKey::Path("/opt/x.sh".into())));
        assert!(built.relations.wants.contains(&DependencyKey::User("app".into())));
        assert_eq!(built.relations.owns, Some("/etc/systemd/system/mgmt-it.timer".into()));
    }

    #[tokio::test]
    async fn without_systemd_a_check_fails() {
        let mut bed = TestBed::new();
        Arc::get_mut(&mut bed.host).unwrap().system_info.init = Some("openrc".to_owned());
        let cron = bed.build(&INFO, &build, &[("schedule", "hourly"), ("cmd", "x")]).unwrap().resource;
        let message = bed::check_text(&cron).await.unwrap_err();
        assert!(message.contains("needs systemd"), "{message}");
    }

    #[test]
    fn parameters_of_timers_and_crontabs_do_not_mix() {
        let bed = TestBed::new();
        let job = [("crontab", "true"), ("schedule", "@daily"), ("cmd", "/opt/x.sh")];
        let built = |pairs: &[(&str, &str)]| bed.build(&INFO, &build, &[&job, pairs].concat());
        for (field, value) in [("stdin", "a"), ("delay", "1"), ("accuracy", "1"), ("persistent", "true")] {
            let message = format!("{field}: is only for timers, and cannot be combined with crontab");
            assert_eq!(built(&[(field, value)]).unwrap_err(), message);
        }
        assert_eq!(built(&[("crontab", "false"), ("marker", "# x")]).unwrap_err(), "marker: needs `crontab: true`");
        assert_eq!(built(&[("user", "-r")]).unwrap_err(), "user: '-r' starts with '-'");
        let relations = built(&[("user", "app")]).unwrap().relations;
        assert_eq!(relations.exclusive_name.unwrap(), "the entry '# mgmt it' in the crontab of app");
        assert!(relations.wants.contains(&DependencyKey::Path("/opt/x.sh".into())) && relations.owns.is_none());
        assert!(relations.wants.contains(&DependencyKey::User("app".into())));
    }
}
