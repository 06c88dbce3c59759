//! One marked entry of a crontab: builds it from parameters, and edits the text of the crontab. Pure. Must not know
//! what a schedule or a command means.

use std::ops::Range;

use mgmt_engine::resource::Cause;
use mgmt_host::system::lines::change::TextChange;

use crate::kind::{ParamProblem, Params};
use crate::kinds::file::edited::sleep::PartScope;

/// A crontab of this size or more is refused, because only the end of it has been read.
pub(super) const CRONTAB_BYTES_MAX: usize = 4 << 20;
/// The default marker, before the name of the resource.
pub(super) const OWN_MARKER: &str = "# mgmt ";
/// Ansible's marker, before the name of the job. Ansible overwrites the line below it, so nothing may come in between.
pub(super) const ANSIBLE_MARKER: &str = "#Ansible: ";

/// The wanted entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CrontabEntry {
    /// The comment that starts the entry, without blanks around it.
    pub(super) marker: String,
    /// Ansible's marker for a job with the name of the resource. Directly above the job, it is a part of the entry.
    pub(super) ansible_marker: String,
    /// The variables and then the job. `None`: there should be no entry.
    pub(super) lines: Option<Vec<String>>,
}

/// A new text of a crontab, with the difference and the change as fragments for messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EditedCrontab {
    pub(super) after: String,
    pub(super) difference: &'static str,
    pub(super) change: &'static str,
    /// The beginnings of the removed jobs with another command. One of them may belong to somebody else.
    pub(super) lost_jobs: Vec<String>,
}

impl CrontabEntry {
    /// Takes the parameters of the entry. The result is valid only if no problem has been added.
    pub(super) fn parse(params: &mut Params, cmd: &str, name: &str, problems: &mut Vec<ParamProblem>) -> Self {
        let mut require = |holds: bool, field, message: &str| {
            problems.extend((!holds).then(|| ParamProblem::new(field, message)));
        };
        let marker = params.text("marker").unwrap_or_else(|| format!("{OWN_MARKER}{name}")).trim_ascii().to_owned();
        let ansible_marker = format!("{ANSIBLE_MARKER}{name}");
        require(is_comment(&marker) && is_one_line(&marker), "marker", "has to be one line that starts with #");
        if params.text("state").as_deref() == Some("absent") {
            return Self { marker, ansible_marker, lines: None };
        }
        let mut lines = params.texts("crontab_env");
        let are_variables = lines.iter().all(|line| is_variable(line) && is_one_line(line));
        require(are_variables, "crontab_env", "has to be a list of lines of the form NAME=value");
        let schedule = params.text("schedule").unwrap_or_default();
        let message = "has to be five fields or a word such as @daily, because it is written into a crontab";
        // A YAML block text ends with a line end.
        let cmd = cmd.strip_suffix('\n').unwrap_or(cmd);
        let job = format!("{} {cmd}", schedule.trim_ascii());
        // If the job looked like a variable, the next job in the crontab would count as a part of this entry.
        require(is_schedule(schedule.trim_ascii()) && !is_variable(&job), "schedule", message);
        require(!cmd.trim_ascii().is_empty(), "cmd", "is required");
        require(is_one_line(cmd), "cmd", "has to be one line, because it is written into a crontab");
        lines.push(job);
        Self { marker, ansible_marker, lines: Some(lines) }
    }

    /// The crontab with this entry, or `None` if it is right. Further entries with the same marker are removed.
    pub(super) fn edit(&self, before: &str, cause: Cause) -> Option<EditedCrontab> {
        let present: Vec<&str> = before.split_terminator('\n').collect();
        let entries = self.marked_entries(&present, cause);
        let jobs: Vec<_> = entries.iter().filter_map(|entry| JobLine::parse(present[entry.end - 1])).collect();
        let equal = self.unmarked_job(&present).filter(|_| jobs.is_empty());
        // A second job would run twice, and a marker of mgmt would make Ansible add one.
        let is_ansibles = equal.as_ref().is_some_and(|job| job.len() > 1 && !self.is_shared(present[job.start]));
        let adopted = equal.filter(|_| !is_ansibles);
        let replaced: Vec<_> = entries.iter().chain(&adopted).cloned().flatten().collect();
        let is_shared = replaced.iter().any(|number| self.is_shared(present[*number]));
        let mut wanted = self.wanted_lines(is_shared).filter(|_| !is_ansibles);
        // In the place of the adopted line, variables would reach the later jobs of others.
        let has_variables = self.lines.as_ref().is_some_and(|lines| lines.len() > 1);
        let place = entries.first().or(adopted.as_ref().filter(|_| !has_variables)).map(|entry| entry.start);
        let mut after = Vec::new();
        for (number, line) in present.iter().enumerate() {
            if place == Some(number) {
                after.extend(wanted.take().into_iter().flatten());
            } else if !replaced.contains(&number) {
                after.push(*line);
            }
        }
        after.extend(wanted.into_iter().flatten());
        let (difference, change) = match &self.lines {
            _ if after == present => return None,
            None => ("in the crontab, wanted absent", "removed from the crontab"),
            _ if is_ansibles => ("Ansible has taken over the job under another name", "marker removed"),
            _ if adopted.is_some() => ("in the crontab without its marker", "adopted in the crontab"),
            _ if entries.is_empty() => ("not in the crontab", "added to the crontab"),
            _ => ("its entry in the crontab differs", "set in the crontab"),
        };
        let lost = jobs.iter().filter(|job| self.job().is_none_or(|own| own.command != job.command));
        // cron needs a line end after the last line, too.
        let after = after.into_iter().flat_map(|line| [line, "\n"]).collect();
        Some(EditedCrontab { after, difference, change, lost_jobs: lost.map(JobLine::beginning).collect() })
    }

    /// Whether a line is Ansible's marker for this job, in addition to the entry's own marker.
    fn is_shared(&self, line: &str) -> bool {
        line.trim_ascii() == self.ansible_marker && self.ansible_marker != self.marker
    }

    fn wanted_lines(&self, is_shared: bool) -> Option<Vec<&str>> {
        let (job, variables) = self.lines.as_ref()?.split_last()?;
        let above = std::iter::once(&self.marker).chain(variables).chain(is_shared.then_some(&self.ansible_marker));
        Some(above.chain([job]).map(String::as_str).collect())
    }

    pub(super) fn job(&self) -> Option<JobLine<'_>> {
        JobLine::parse(self.lines.as_ref()?.last()?)
    }

    /// The lines of each entry with this marker.
    fn marked_entries(&self, present: &[&str], cause: Cause) -> Vec<Range<usize>> {
        // If the entry was right before, a job with nothing in common has moved up into the place of a deleted one.
        // At other times it may be that of an earlier graph.
        let is_foreign = |line: &str| {
            let jobs = JobLine::parse(line).zip(self.job()).filter(|_| cause == Cause::Drift);
            jobs.is_some_and(|(job, own)| job.schedule != own.schedule && job.command != own.command)
        };
        let is_own = |line: &&&str| self.lines.iter().flatten().any(|own| own == **line);
        let entry = |start: usize| {
            let below = &present[start + 1..];
            match self.entry_length(below) {
                length if is_foreign(present[start + length]) => {
                    start..start + 1 + below.iter().take_while(is_own).count()
                }
                length => start..start + 1 + length,
            }
        };
        (0..present.len()).filter(|number| present[*number].trim_ascii() == self.marker).map(entry).collect()
    }

    /// How many of the lines below a marker belong to its entry: variables, and the job right after them. After an empty
    /// line or a comment other than `ansible_marker`, a job is another one.
    fn entry_length(&self, below: &[&str]) -> usize {
        let variables = below.iter().take_while(|line| is_variable(line)).count();
        let is_job = |line: &str| !is_comment(line) && !is_variable(line) && !line.trim_ascii().is_empty();
        match below[variables..] {
            [comment, job, ..] if self.is_shared(comment) && is_job(job) => variables + 2,
            [job, ..] if is_job(job) => variables + 1,
            _ => variables,
        }
    }

    /// The last line with the wanted job that is no entry of another resource, with Ansible's marker if it has one.
    fn unmarked_job(&self, present: &[&str]) -> Option<Range<usize>> {
        let own = self.job()?;
        // Markers from one source begin alike, as with `# Puppet Name:`.
        let is_marker = |line: &&str| {
            let begins_like = |marker: &str| line.split_whitespace().take(2).eq(marker.split_whitespace().take(2));
            begins_like("# mgmt") || begins_like(&self.marker)
        };
        let equal = (0..present.len()).filter(|number| JobLine::parse(present[*number]).is_some_and(|job| job == own));
        let with_comment = |number: usize| {
            let has_comment = present[..number].last().is_some_and(|line| line.starts_with(ANSIBLE_MARKER));
            number - usize::from(has_comment)..number + 1
        };
        equal.map(with_comment).rfind(|job| {
            job.len() > 1 || !present[..job.start].iter().rfind(|line| !is_variable(line)).is_some_and(is_marker)
        })
    }
}

impl PartScope for CrontabEntry {
    fn is_concerned_by(&self, change: &TextChange<'_>) -> bool {
        let is_marker = |line: &[u8]| line.trim_ascii() == self.marker.as_bytes();
        // A duplicate of the job has to be reported.
        let program = self.job().and_then(|job| job.command.split_whitespace().next());
        let is_similar = |line: &[u8]| program.is_some_and(|program| String::from_utf8_lossy(line).contains(program));
        change.touches_block(is_marker, self.lines.as_ref().map_or(0, |lines| lines.len() + 1))
            || change.changed_lines().iter().any(|line| is_similar(line))
            || change.texts().iter().any(|text| text.len() >= CRONTAB_BYTES_MAX)
    }
}

/// A job, without the blanks that mean nothing.
#[derive(PartialEq, Eq)]
pub(super) struct JobLine<'l> {
    pub(super) schedule: Vec<&'l str>,
    pub(super) command: &'l str,
}

impl<'l> JobLine<'l> {
    pub(super) fn parse(line: &'l str) -> Option<Self> {
        let (mut schedule, mut command) = (Vec::new(), line.trim_ascii());
        for _ in 0..if command.starts_with('@') { 1 } else { 5 } {
            let (field, rest) = command.split_once([' ', '\t'])?;
            schedule.push(field);
            command = rest.trim_ascii_start();
        }
        (!is_comment(line) && !is_variable(line)).then_some(Self { schedule, command })
    }

    /// The schedule and the program. The rest may have a password.
    fn beginning(&self) -> String {
        let program = self.command.split([' ', '\t', '=', '%']).next().unwrap_or_default();
        format!("`{} {program}{}`", self.schedule.join(" "), if program == self.command { "" } else { " …" })
    }
}

fn is_comment(line: &str) -> bool {
    line.trim_ascii_start().starts_with('#')
}

/// Whether a line is `NAME=value`. cron allows blanks around the sign, and quotes around the name.
pub(super) fn is_variable(line: &str) -> bool {
    let Some((name, _)) = line.split_once('=') else { return false };
    let name = name.trim_ascii();
    let is_word = !name.is_empty() && !name.contains([' ', '\t']) && !name.starts_with(['#', '@', '*']);
    is_word || name.starts_with(['"', '\''])
}

fn is_schedule(text: &str) -> bool {
    let count = if text.starts_with('@') { 1 } else { 5 };
    text.split_ascii_whitespace().count() == count && is_one_line(text) && !is_comment(text)
}

fn is_one_line(text: &str) -> bool {
    !text.contains(['\n', '\r', '\0'])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::ParamValue;
    use crate::kinds::file::edited::sleep::tests::{
        TestPart, assert_narrow_scope_is_caught, assert_no_change_is_missed,
    };

    const ENTRY: &str = "# mgmt a b\nA=1\n0,30  2 * * mon date +%F\n";

    fn parsed(pairs: &[(&'static str, &str)], cmd: &str) -> Result<CrontabEntry, Vec<&'static str>> {
        let (mut params, mut problems) = (Params::default(), Vec::new());
        for (field, text) in [&[("schedule", "0,30  2 * * mon"), ("crontab_env", "A=1")], pairs].concat() {
            let is_list = field == "crontab_env";
            params
                .set(field, if is_list { ParamValue::Texts(vec![text.into()]) } else { ParamValue::Text(text.into()) });
        }
        let entry = CrontabEntry::parse(&mut params, cmd, "a b", &mut problems);
        if problems.is_empty() { Ok(entry) } else { Err(problems.iter().map(|problem| problem.field).collect()) }
    }

    /// The edited text, or `=` if nothing changes. Checks that a second edit changes nothing.
    fn edited(state: &str, before: &str) -> String {
        let entry = parsed(&[("state", state)], "date +%F\n").unwrap();
        let Some(edited) = entry.edit(before, Cause::First) else { return "=".to_owned() };
        assert_eq!(entry.edit(&edited.after, Cause::First), None, "a second time changes nothing");
        edited.after
    }

    #[test]
    fn only_the_marked_entry_changes() {
        let other = "# mgmt a\nB = 2\r\n\n@daily x\n";
        assert_eq!(edited("exists", ""), ENTRY);
        assert_eq!(edited("exists", other.trim_end()), format!("{other}{ENTRY}"));
        assert_eq!(edited("exists", &format!("{ENTRY}{other}")), "=");
        let old = "# mgmt a b\nB = 2\n'C D'=3\n@reboot X=1 y\n";
        assert_eq!(edited("exists", &format!("{other}{old}{other}{ENTRY}")), format!("{other}{ENTRY}{other}"));
        assert_eq!(edited("absent", &format!("{other}{old}{other}")), format!("{other}{other}"));
        assert_eq!((edited("absent", ENTRY), edited("absent", other)), (String::new(), "=".to_owned()));
    }

    #[test]
    fn an_entry_without_a_job_is_completed() {
        assert_eq!(edited("exists", "# mgmt a b\nB=2\n# end\n"), format!("{ENTRY}# end\n"));
        assert_eq!(edited("exists", "# mgmt a b\n\n@daily x\n"), format!("{ENTRY}\n@daily x\n"));
        assert_eq!(edited("exists", "# mgmt a b\n#@daily own\n@daily x\n"), format!("{ENTRY}#@daily own\n@daily x\n"));
    }

    #[test]
    fn an_equal_job_is_adopted_unless_it_has_another_marker() {
        let job = "0,30\t2 * * mon   date +%F\n";
        assert_eq!(edited("exists", &format!("{job}@daily x\n")), format!("@daily x\n{ENTRY}"));
        assert_eq!(edited("exists", &format!("# mgmt a b\n# why\n{job}")), format!("{ENTRY}# why\n"));
        assert_eq!(edited("exists", &format!("# mgmt c\nB=2\n{job}")), format!("# mgmt c\nB=2\n{job}{ENTRY}"));
        assert_eq!([edited("exists", &format!("{job}{ENTRY}")), edited("absent", job)], ["=", "="]);
    }

    #[test]
    fn ansibles_marker_stays_directly_above_the_job() {
        let job = "0,30  2 * * mon date +%F\n";
        let shared = format!("# mgmt a b\nA=1\n#Ansible: a b\n{job}");
        assert_eq!(edited("exists", &format!("#Ansible: a b\n{job}@daily x\n")), format!("@daily x\n{shared}"));
        assert_eq!(edited("exists", "# mgmt a b\n#Ansible: a b\n@daily old\n"), shared);
        assert_eq!(edited("absent", &format!("{shared}@daily x\n")), "@daily x\n");
        assert_eq!(edited("absent", &format!("#Ansible: a b\n{job}")), "=");
        let other_name = format!("#Ansible: c\n{job}");
        assert_eq!(edited("exists", &other_name), "=");
        assert_eq!(edited("exists", &format!("# mgmt a b\n{other_name}")), other_name);
        assert_eq!(edited("absent", &format!("# mgmt a b\n{other_name}")), other_name);
    }

    #[test]
    fn another_job_below_the_marker_stays_or_is_named() {
        let (entry, other) = (parsed(&[], "date +%F").unwrap(), "B=2\n@daily dump -psecret\n");
        let edit = |cause| entry.edit(&format!("# mgmt a b\nA=1\n{other}"), cause).unwrap();
        assert_eq!(edit(Cause::Drift).after, format!("{ENTRY}{other}"));
        assert_eq!(edit(Cause::First).lost_jobs, ["`@daily dump …`"]);
    }

    #[test]
    fn texts_that_would_break_the_entry_are_refused() {
        for (field, text) in [
            ("marker", "no comment"),
            ("marker", "# a\n@daily x"),
            ("schedule", "hourly"),
            ("schedule", "* * * *\n*"),
            ("schedule", "# * * * *"),
            ("schedule", "A=1 * * * *"),
            ("crontab_env", "A"),
            ("crontab_env", "@daily A=1"),
            ("crontab_env", "A=1\n@daily x"),
        ] {
            assert_eq!(parsed(&[(field, text)], "x"), Err(vec![field]), "{text}");
        }
        assert_eq!((parsed(&[], "a\nb"), parsed(&[], "")), (Err(vec!["cmd"]), Err(vec!["cmd"])));
        assert_eq!(parsed(&[("marker", "#x"), ("schedule", "@often")], "x").unwrap().marker, "#x");
    }

    #[test]
    fn a_sleeping_part_misses_no_change() {
        let lines = ["# m", " # m ", "# mgmt other", "A=1", "B=2", "@daily a", "@daily b", "* * * * * c", ""];
        let part = |wanted: Option<&str>| {
            let lines = wanted.map(|it| it.lines().map(Into::into).collect());
            let entry = CrontabEntry { marker: "# m".into(), ansible_marker: "#Ansible: m".into(), lines };
            let scope = std::sync::Arc::new(entry.clone());
            let judge = move |text: Option<&[u8]>| {
                Ok(entry
                    .edit(&String::from_utf8_lossy(text.unwrap_or_default()), Cause::Drift)
                    .map(|it| it.after.into()))
            };
            TestPart { scope, judge: Box::new(judge) }
        };
        assert_no_change_is_missed(&[None, Some("@daily a"), Some("A=1\n@daily a")].map(part), &lines);
        assert_narrow_scope_is_caught(part(Some("@daily a")), "#@", &lines);
    }
}
