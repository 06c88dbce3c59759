//! For fuzzing: the parsers of this kind, without a host.

use mgmt_engine::resource::Cause;

use crate::kind::{ParamValue, Params};
use crate::kinds::cron::command::{CronCommand, may_expect_input};
use crate::kinds::cron::crontab_entry::{CrontabEntry, JobLine};
use crate::kinds::cron::duplicates::{after_fields, normalized};
use crate::kinds::cron::schedule::Schedule;

/// The calendar events of a schedule, and whether they never come. `None` if it is invalid, or runs at boot.
#[must_use]
pub fn calendar_events(schedule: &str) -> Option<(Vec<String>, bool)> {
    let schedule = Schedule::parse(schedule).ok()?;
    let never_comes = schedule.never_comes();
    match schedule {
        Schedule::Calendar(events) => Some((events, never_comes)),
        Schedule::Boot => None,
    }
}

/// The text for the shell, its standard input, and whether the command gets a warning. `None` if it is invalid.
#[must_use]
pub fn command_parts(cmd: &str) -> Option<(String, Option<String>, bool)> {
    let CronCommand { shell_text, input } = CronCommand::parse(cmd, None).ok()?;
    Some((shell_text, input, may_expect_input(cmd)))
}

/// A crontab with the job `fuzz` in this state. `None` if the job is invalid.
#[must_use]
pub fn edited_crontab(crontab: &str, state: &str, [schedule, cmd, variable]: [&str; 3]) -> Option<String> {
    let (mut params, mut problems) = (Params::default(), Vec::new());
    params.set("state", ParamValue::Text(state.into()));
    params.set("schedule", ParamValue::Text(schedule.into()));
    params.set("crontab_env", ParamValue::Texts(vec![variable.into()]));
    let entry = CrontabEntry::parse(&mut params, cmd, "fuzz", &mut problems);
    problems
        .is_empty()
        .then(|| entry.edit(crontab, Cause::First).map_or_else(|| crontab.to_owned(), |edited| edited.after))
}

/// The command in a line of a system crontab, as the search for duplicates compares it.
#[must_use]
pub fn compared_command(line: &str) -> Option<String> {
    JobLine::parse(line).map(|job| normalized(after_fields(job.command, 1)))
}
