//! Finds undeclared jobs that run the same command as the same user. They are reported, and never changed.
//!
//! Jobs with mgmt's own markers and unit names are skipped: they are declared, or reported as remnants.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{Fault, Signal};
use mgmt_host::gates::rights;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::{paths_in, read_regular};
use mgmt_host::system::systemd::UNIT_DIRECTORY;
use mgmt_host::system::watches::FileWatchGuard;
use mgmt_host::{HostRef, Machine};
use parking_lot::Mutex;

use crate::kinds::common::unit_settings::values_of;
use crate::kinds::cron::crontab_entry::{ANSIBLE_MARKER, CRONTAB_BYTES_MAX, JobLine, OWN_MARKER, is_variable};

/// The directories with the crontabs of users: on Debian, on Red Hat, and on SUSE.
pub(super) const SPOOL_DIRS: [&str; 3] = ["/var/spool/cron/crontabs", "/var/spool/cron", "/var/spool/cron/tabs"];
const SYSTEM_CRONTAB: &str = "/etc/crontab";
const SYSTEM_CRONTABS: &str = "/etc/cron.d";
const SCRIPT_DIRS: [&str; 4] = ["/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly"];
const UNIT_DIRS: [&str; 3] = [UNIT_DIRECTORY, "/usr/lib/systemd/system", "/lib/systemd/system"];
/// Redirections that do not change what a command does.
const DISCARDED_OUTPUT: [&str; 6] = ["2>&1", "&>/dev/null", "1>/dev/null", "2>/dev/null", ">>/dev/null", ">/dev/null"];
/// Not all places are watched, so a reported job is looked for again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The markers of the crontab entries that this process has loaded. A resource cannot see its graph, and has to tell
/// the entries of other resources from undeclared ones.
static DECLARED: Mutex<Vec<Weak<(String, String)>>> = Mutex::new(Vec::new());

/// Makes a marker in a user's crontab count as declared while this value exists.
#[derive(Debug, PartialEq)]
pub(super) struct DeclaredMarker(Arc<(String, String)>);

impl DeclaredMarker {
    pub(super) fn new(user: &str, marker: &str) -> Self {
        let entry = Arc::new((user.to_owned(), marker.to_owned()));
        if !marker.starts_with(OWN_MARKER) {
            let mut declared = DECLARED.lock();
            declared.retain(|entry| entry.strong_count() > 0);
            declared.push(Arc::downgrade(&entry));
        }
        Self(entry)
    }
}

/// The command without spacing, crontab escapes and discarded output.
pub(super) fn normalized(command: &str) -> String {
    let mut text = command.split_whitespace().collect::<Vec<_>>().join(" ").replace("\\%", "%").replace("> /", ">/");
    while let Some(rest) = DISCARDED_OUTPUT.iter().find_map(|ending| text.strip_suffix(ending)) {
        text.truncate(rest.trim_end().len());
    }
    text
}

/// The search for the duplicates of one job.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct DuplicateSearch {
    user: String,
    /// See [`normalized`].
    command: String,
    host: HostRef,
}

impl DuplicateSearch {
    pub(super) fn new(user: &str, command: &str, host: &HostRef) -> Self {
        Self { user: user.to_owned(), command: normalized(command), host: host.clone() }
    }

    /// Watches the system's crontabs and, with `own_crontab`, that of the user.
    pub(super) fn watch(&self, own_crontab: bool, signal: &Signal) -> Result<Vec<FileWatchGuard>, Fault> {
        let (machine, watches) = (&self.host.machine, &self.host.watches);
        // Other users may not read these directories.
        if !rights::is_root() {
            return Ok(Vec::new());
        }
        let files = self.spool_files(machine).filter(|_| own_crontab).chain([machine.path(SYSTEM_CRONTAB)]);
        let files = files.map(|path| watches.watch_path(&path, signal));
        files.chain([watches.watch_tree(&machine.path(SYSTEM_CRONTABS), signal)]).collect()
    }

    /// The warning about duplicates, if there are any. `crontab` stands in for the user's present crontab.
    pub(super) async fn report(&self, crontab: Option<String>) -> Result<Option<Deferral>, Fault> {
        let search = self.clone();
        let places = run_blocking(move || search.find(&search.host.machine, crontab)).await?;
        Ok((!places.is_empty()).then(|| {
            let text = format!(
                "the same command also runs from {}. Remove that job, or take over a crontab entry with `crontab: true` \
                 and its comment as `marker`",
                places.join(" and ")
            );
            Deferral { ask_again: Some(RECHECK_INTERVAL), ..Deferral::new(Reason::ReportedOnlyWarning, text) }
        }))
    }

    fn spool_files(&self, machine: &Machine) -> impl Iterator<Item = PathBuf> {
        SPOOL_DIRS.map(|directory| machine.path(directory).join(&self.user)).into_iter()
    }

    /// Where the duplicates are defined, in words.
    fn find(&self, machine: &Machine, crontab: Option<String>) -> Vec<String> {
        let crontab = crontab.unwrap_or_else(|| self.spool_files(machine).map(|path| read(&path)).collect());
        let mut places = self.in_user_crontab(&crontab);
        let mut search = |paths: Vec<PathBuf>, has_job: &dyn Fn(&Path) -> bool| {
            places.extend(paths.iter().filter(|path| has_job(path)).map(|path| path.display().to_string()));
        };
        let crontabs = [vec![machine.path(SYSTEM_CRONTAB)], active_files(machine, SYSTEM_CRONTABS)].concat();
        search(crontabs, &|path| read(path).lines().any(|line| self.is_system_job(line)));
        if self.user == "root" {
            let scripts = SCRIPT_DIRS.iter().flat_map(|directory| active_files(machine, directory));
            search(scripts.collect(), &|path| self.is_run_by_script(path));
            let is_job = |line: &str| !line.starts_with('#') && self.matches(after_fields(line, 3));
            search(vec![machine.path("/etc/anacrontab")], &|path| read(path).lines().any(is_job));
        }
        let timers = list(&machine.path(UNIT_DIRECTORY).join("timers.target.wants"));
        let names = timers.iter().filter_map(|path| path.file_name()?.to_str());
        let found = names.filter(|name| !name.starts_with("mgmt-") && self.is_run_by_timer(machine, name));
        places.extend(found.map(|name| format!("the timer {name}")));
        places
    }

    fn matches(&self, command: &str) -> bool {
        !self.command.is_empty() && normalized(command) == self.command
    }

    fn in_user_crontab(&self, crontab: &str) -> Vec<String> {
        let lines: Vec<&str> = crontab.lines().map(str::trim).filter(|line| !is_variable(line)).collect();
        let mut places = Vec::new();
        for (number, line) in lines.iter().enumerate() {
            let Some(job) = JobLine::parse(line).filter(|job| self.matches(job.command)) else { continue };
            let ansible_marker = lines[..number].last().filter(|line| line.starts_with(ANSIBLE_MARKER));
            let is_declared = match (&lines[..number], ansible_marker) {
                ([.., marker], _) if self.is_declared(marker) => true,
                ([.., marker, _], Some(ansible)) => match marker.strip_prefix(OWN_MARKER) {
                    Some(name) => ansible.strip_prefix(ANSIBLE_MARKER) == Some(name),
                    None => self.is_declared(marker),
                },
                _ => false,
            };
            if !is_declared {
                let label = ansible_marker.map_or_else(|| job.schedule.join(" "), |marker| (*marker).to_owned());
                places.push(format!("the crontab of {} (`{}`)", self.user, label.escape_debug()));
            }
        }
        places
    }

    fn is_declared(&self, marker: &str) -> bool {
        marker.starts_with(OWN_MARKER)
            || DECLARED.lock().iter().filter_map(Weak::upgrade).any(|entry| entry.0 == self.user && entry.1 == marker)
    }

    /// In the system's crontabs, the user stands between the schedule and the command.
    fn is_system_job(&self, line: &str) -> bool {
        JobLine::parse(line).is_some_and(|job| {
            job.command.split_whitespace().next() == Some(self.user.as_str())
                && self.matches(after_fields(job.command, 1))
        })
    }

    /// Whether the script is the command, links to it, or runs it in a line of its own.
    fn is_run_by_script(&self, path: &Path) -> bool {
        let program = Path::new(&self.command);
        path == program
            || path.read_link().is_ok_and(|target| target == program)
            || read(path).lines().any(|line| self.matches(line.trim().trim_start_matches("exec ")))
    }

    fn is_run_by_timer(&self, machine: &Machine, timer: &str) -> bool {
        let unit = |name: &str| {
            let mut paths = UNIT_DIRS.iter().map(|directory| machine.path(directory).join(name));
            paths.find(|path| path.exists()).map(|path| read(&path)).unwrap_or_default()
        };
        let usual_name = format!("{}.service", timer.trim_end_matches(".timer"));
        let service = unit(values_of(&unit(timer), "Unit").last().unwrap_or(&usual_name));
        let is_command = |line: &str| {
            let line = line.trim_start_matches(['-', '+']).replace("%%", "%").replace("$$", "$");
            let in_shell = line.split_once("sh -c ").map(|(_, script)| script.trim_matches(['"', '\'']));
            self.matches(&line) || in_shell.is_some_and(|script| self.matches(script))
        };
        values_of(&service, "User").last().unwrap_or("root") == self.user
            && values_of(&service, "ExecStart").any(is_command)
    }
}

pub(super) fn after_fields(line: &str, count: usize) -> &str {
    (0..count).fold(line, |rest, _| rest.trim_start().split_once([' ', '\t']).map_or("", |(_, rest)| rest))
}

/// The files in a directory that cron or `run-parts` does not ignore. Debian ignores every name with a dot.
fn active_files(machine: &Machine, directory: &str) -> Vec<PathBuf> {
    let is_debian = machine.path("/etc/debian_version").exists();
    let is_ignored = |name: &str| {
        name.starts_with('.') || name.ends_with('~') || name.contains(".rpm") || (is_debian && name.contains('.'))
    };
    let mut paths = list(&machine.path(directory));
    paths.retain(|path| path.file_name().is_some_and(|name| !is_ignored(&name.to_string_lossy())));
    paths
}

fn list(directory: &Path) -> Vec<PathBuf> {
    or_nothing(directory, paths_in(directory))
}

fn read(path: &Path) -> String {
    let bytes = or_nothing(path, read_regular(path, CRONTAB_BYTES_MAX as u64));
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}

/// A file that belongs to somebody else must not make this resource fail.
fn or_nothing<T: Default>(path: &Path, result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| {
        tracing::debug!("cannot search {} for duplicate jobs: {error}", path.display());
        T::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bed::TestBed;

    /// What is found for `/opt/dump -a` on a machine with these files.
    fn found(user: &str, files: &[(&str, &str)]) -> String {
        let bed = TestBed::new();
        let machine = Machine::below(bed.path("machine"));
        for (path, text) in files {
            std::fs::create_dir_all(machine.path(path).parent().unwrap()).unwrap();
            std::fs::write(machine.path(path), text).unwrap();
        }
        let search = DuplicateSearch::new(user, "/opt/dump  -a", &HostRef(Arc::clone(&bed.host)));
        search.find(&machine, None).join(", ").replace(bed.path("machine").to_str().unwrap(), "")
    }

    #[test]
    fn a_job_is_found_wherever_it_is_defined() {
        let files = [
            ("/var/spool/cron/crontabs/root", "#Ansible: dump\n0 2 * * * /opt/dump -a > /dev/null 2>&1\n@daily x\n"),
            ("/etc/crontab", "@daily root /opt/dump -a\n"),
            ("/etc/cron.d/a", "A=1\n0 2 * * *\troot\t/opt/dump -a\n"),
            ("/etc/cron.d/b", "0 2 * * * anna /opt/dump -a\n#0 2 * * * root /opt/dump -a\n@daily root /opt/dump -ab\n"),
            ("/etc/cron.d/a~", "@daily root /opt/dump -a\n"),
            ("/etc/cron.daily/c", "#!/bin/sh\nexec /opt/dump -a\n"),
            ("/etc/anacrontab", "1 5 dump /opt/dump -a\n"),
            ("/etc/systemd/system/timers.target.wants/d.timer", ""),
            ("/etc/systemd/system/d.service", "[Service]\nExecStart=/bin/sh -c '/opt/dump -a'\n"),
            ("/etc/systemd/system/disabled.service", "[Service]\nExecStart=/opt/dump -a\n"),
        ];
        assert_eq!(
            found("root", &files),
            "the crontab of root (`#Ansible: dump`), /etc/crontab, /etc/cron.d/a, /etc/cron.daily/c, /etc/anacrontab, \
             the timer d.timer"
        );
        assert_eq!(found("anna", &files), "/etc/cron.d/b");
    }

    #[test]
    fn declared_jobs_are_no_duplicates() {
        let crontab =
            |markers: &str| found("bela", &[("/var/spool/cron/bela", &format!("{markers}\n@daily /opt/dump -a\n"))]);
        assert_eq!([crontab("# mgmt a\nA=1"), crontab("# mgmt a\n#Ansible: a")], ["", ""]);
        assert_eq!(crontab("# mgmt a\n#Ansible: b"), "the crontab of bela (`#Ansible: b`)");
        let declared = DeclaredMarker::new("bela", "# nightly");
        assert_eq!(crontab("# nightly"), "");
        drop(declared);
        assert_eq!(crontab("# nightly"), "the crontab of bela (`@daily`)");
    }
}
