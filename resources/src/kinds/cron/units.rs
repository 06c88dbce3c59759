//! Produces the text of the timer unit and of the service unit that it starts. Pure.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use crate::kinds::cron::command::{CronCommand, INPUT_END};
use crate::kinds::cron::schedule::Schedule;

/// Sets what a crontab gives to its commands. systemd sets HOME, USER and LOGNAME for a unit with a user, but not HOME
/// if it is the root directory. A missing home is no reason to leave out the run.
const SHELL_PREAMBLE: &str = "export HOME=\"${HOME:-/}\"; cd \"$HOME\" 2>/dev/null || cd /\n";

/// What runs, and when.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CronJob {
    pub(crate) schedule: Schedule,
    /// The schedule as the author wrote it.
    pub(crate) schedule_text: String,
    pub(crate) command: CronCommand,
    pub(crate) user: Option<String>,
    pub(crate) persistent: bool,
    pub(crate) accuracy: Duration,
    pub(crate) delay: Duration,
}

/// The name of the units of a resource, without suffix.
pub(super) fn unit_stem(name: &str) -> Result<String, String> {
    const NAME_BYTES_MAX: usize = 200;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':');
    if name.is_empty() || !name.chars().all(is_allowed) || name.len() > NAME_BYTES_MAX {
        return Err(format!("'{name}' cannot be the name of a unit: use letters, digits, '-', '_', '.' and ':'"));
    }
    Ok(format!("mgmt-{name}"))
}

/// The text of the service unit. Like cron, it reads /etc/environment, and leaves background processes running.
/// With `script_file`, the shell reads its script from that file, because all users can read the settings of a unit.
pub(super) fn service_text(name: &str, job: &CronJob, script_file: Option<&Path>) -> String {
    let mut text = header_text(name);
    if job.schedule == Schedule::Boot {
        // As cron itself: home directories and users of the network are there.
        text.push_str("After=remote-fs.target nss-user-lookup.target\n");
    }
    text.push_str("\n[Service]\nType=oneshot\n");
    push_setting(&mut text, "User", job.user.as_deref().unwrap_or("root"));
    text.push_str("Environment=SHELL=/bin/sh\n");
    let script = match script_file {
        Some(file) => {
            // systemd opens the file before it changes to the job's user.
            push_setting(&mut text, "StandardInput", &format!("file:{}", file.display()));
            r#"script=$(cat) && exec </dev/null && eval "$script""#.to_owned()
        }
        None => script_text(job),
    };
    push_setting(&mut text, "ExecStart", &format!("/bin/sh -c {}", quote_argument(&script)));
    text.push_str("EnvironmentFile=-/etc/environment\nKillMode=process\n");
    text
}

/// What the shell runs.
pub(super) fn script_text(job: &CronJob) -> String {
    let CronCommand { shell_text, input } = &job.command;
    let input = input.as_ref().map_or_else(String::new, |input| {
        let line_end = if input.is_empty() || input.ends_with('\n') { "" } else { "\n" };
        format!("exec <<'{INPUT_END}'\n{input}{line_end}{INPUT_END}\n")
    });
    format!("{SHELL_PREAMBLE}{input}{shell_text}")
}

/// The text of the timer unit.
pub(super) fn timer_text(name: &str, job: &CronJob) -> String {
    let mut text = header_text(name);
    text.push_str("\n[Timer]\n");
    match &job.schedule {
        Schedule::Boot => text.push_str("OnBootSec=0\n"),
        Schedule::Calendar(events) => events.iter().for_each(|event| push_setting(&mut text, "OnCalendar", event)),
    }
    push_setting(&mut text, "AccuracySec", &format!("{}us", job.accuracy.as_micros()));
    if !job.delay.is_zero() {
        push_setting(&mut text, "RandomizedDelaySec", &format!("{}us", job.delay.as_micros()));
    }
    if job.persistent {
        text.push_str("Persistent=yes\n");
    }
    text.push_str("\n[Install]\nWantedBy=timers.target\n");
    text
}

fn header_text(name: &str) -> String {
    format!("# Made by mgmt for cron[{name}]: changes are undone.\n[Unit]\nDescription=cron[{name}]\n")
}

fn push_setting(text: &mut String, key: &str, value: &str) {
    // Writing to a string cannot fail.
    writeln!(text, "{key}={value}").ok();
}

/// Quotes a text as one word of a command line, so that systemd passes it on unchanged.
fn quote_argument(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            // systemd expands specifiers (%) and variables ($), unless they are doubled.
            '%' | '$' => out.extend([c, c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            // Writing to a string cannot fail.
            c if c.is_ascii_control() => _ = write!(out, "\\x{:02x}", u32::from(c)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn job(shell_text: &str) -> CronJob {
        CronJob {
            schedule: Schedule::Calendar(vec!["*-*-* 03:00:00".into(), "Mon *-*-* 04:00:00".into()]),
            schedule_text: String::new(),
            command: CronCommand { shell_text: shell_text.into(), input: None },
            user: Some("backup".into()),
            persistent: true,
            accuracy: Duration::from_secs(1),
            delay: Duration::from_millis(1500),
        }
    }

    #[test]
    fn the_units_of_a_job() {
        let job = job("echo \"$HOME\" 100% \\ ; date\ntrue\u{1}");
        let preamble = r#"export HOME=\"$${HOME:-/}\"; cd \"$$HOME\" 2>/dev/null || cd /\n"#;
        assert_eq!(
            service_text("x", &job, None),
            format!(
                "# Made by mgmt for cron[x]: changes are undone.\n[Unit]\nDescription=cron[x]\n\n[Service]\n\
                 Type=oneshot\nUser=backup\nEnvironment=SHELL=/bin/sh\nExecStart=/bin/sh -c \"{preamble}echo \
                 \\\"$$HOME\\\" 100%% \\\\ ; date\\ntrue\\x01\"\n\
                 EnvironmentFile=-/etc/environment\nKillMode=process\n"
            )
        );
        assert_eq!(
            timer_text("x", &job),
            "# Made by mgmt for cron[x]: changes are undone.\n[Unit]\nDescription=cron[x]\n\n[Timer]\n\
             OnCalendar=*-*-* 03:00:00\nOnCalendar=Mon *-*-* 04:00:00\nAccuracySec=1000000us\n\
             RandomizedDelaySec=1500000us\nPersistent=yes\n\n[Install]\nWantedBy=timers.target\n",
        );
    }

    #[test]
    fn a_job_at_boot_and_its_input() {
        let command = CronCommand { shell_text: "cat".into(), input: Some("a\nb".into()) };
        let job = CronJob { schedule: Schedule::Boot, command, user: None, ..job("") };
        let service = service_text("x", &job, None);
        assert!(service.contains("\nAfter=remote-fs.target") && service.contains("\nUser=root\n"), "{service}");
        let input = r"exec <<'END_OF_MGMT_INPUT'\na\nb\nEND_OF_MGMT_INPUT\ncat";
        assert!(service.contains(&format!("{input}\"\n")), "{service}");
        assert!(timer_text("x", &job).contains("[Timer]\nOnBootSec=0\n"));
    }

    #[test]
    fn invalid_unit_names_are_refused() {
        assert_eq!(unit_stem("backup-1.x").as_deref(), Ok("mgmt-backup-1.x"));
        for wrong in ["", "a b", "a/b", "a@b", "%i", "ü", &"x".repeat(201)] {
            assert!(unit_stem(wrong).is_err(), "{wrong}");
        }
    }
}
