//! A job in the crontab of a user, read and written with the program `crontab`.
//!
//! A crontab is never written unless it has been read completely, and this process edits only one at a time.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::Mutex;

use mgmt_engine::reason::Deferral;
use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, ContentChange, Drift, Fault, PlannedEffect, Purpose,
    RepairTarget, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::safety::change::{Keep, PathChange};
use mgmt_host::system::accounts::editing;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::tools::{Tool, format_status};

use crate::kind::BuildContext;
use crate::kinds::cron::crontab_entry::{CRONTAB_BYTES_MAX, CrontabEntry, EditedCrontab};
use crate::kinds::cron::duplicates::{DeclaredMarker, DuplicateSearch, SPOOL_DIRS};
use crate::kinds::file::edited::part_watch::PartWatch;

/// Held from reading a crontab to writing it. Edits are rare and short, so all users share it.
static EDIT_LOCK: Mutex<()> = Mutex::const_new(());

/// An entry in the crontab of a user.
#[derive(Debug, PartialEq)]
pub(super) struct Crontab {
    user: String,
    entry: CrontabEntry,
    marker: DeclaredMarker,
    /// `None` if there should be no job.
    duplicates: Option<DuplicateSearch>,
    /// One for each of its possible files.
    watches: [PartWatch; 3],
    /// `crontab`, except in tests.
    program: String,
    sensitive: bool,
    host: HostRef,
}

/// The difference between the present entry and the wanted one.
#[derive(Debug)]
pub(super) struct CrontabDrift {
    difference: String,
    spool_files: [PathBuf; 3],
    /// Only in a plan.
    change: Option<ContentChange>,
}

impl fmt::Display for CrontabDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.difference)
    }
}

impl Drift for CrontabDrift {
    fn target(&self) -> RepairTarget {
        RepairTarget::Fixed
    }

    fn content_change(&self) -> Option<ContentChange> {
        self.change.clone()
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.spool_files.iter().map(|path| (path.clone(), PlannedEffect::File)).collect()
    }
}

impl Resource for Crontab {
    type Drift = CrontabDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { uses_shipped_objects: true, ..ResourceTraits::PROVABLE }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let watches = &self.host.watches;
        let files = self.watches.iter().zip(self.spool_files()).map(|(watch, path)| {
            let subscribe = |relay: &Signal| Ok(ResourceWatch::Guard(Box::new(watches.watch_path(&path, relay)?)));
            watch.arm(Arc::new(self.entry.clone()), signal, subscribe)
        });
        let files = files.collect::<Result<Vec<_>, Fault>>()?;
        let others = self.duplicates.as_ref().map(|search| search.watch(false, signal)).transpose()?;
        Ok(ResourceWatch::Guard(Box::new((files, others, self.host.accounts.watch(watches, signal)?))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<CrontabDrift>, Fault> {
        self.watches.iter().for_each(|watch| watch.keep_awake(context));
        let (host, user) = (self.host.clone(), self.user.clone());
        match run_blocking(move || host.accounts.uid(&user)).await? {
            Ok(_) => {}
            Err(fault) if fault.is_missing() && self.entry.lines.is_none() => return Ok(CheckResult::Converged),
            Err(fault) => return editing::fail_or_unknown(context, fault),
        }
        Ok(match self.new_version(context.cause).await? {
            None if let Some(report) = self.report_duplicates(None).await? => CheckResult::Deferred(report),
            None => {
                let is_right = |text: &[u8]| self.entry.edit(&String::from_utf8_lossy(text), Cause::Drift).is_none();
                self.watches.iter().for_each(|watch| watch.sleep_if(context, is_right));
                CheckResult::Converged
            }
            Some(EditedCrontab { difference, lost_jobs, after, .. }) => {
                let mut difference = self.with_lost_jobs(difference, &lost_jobs);
                let mut change = None;
                if context.purpose != Purpose::Converge {
                    // Only its user may read a crontab.
                    let before = Some(self.read().await?.into_bytes());
                    change = Some(ContentChange { before, after: Some(after.clone().into_bytes()), hidden: true });
                    difference.extend(self.report_duplicates(Some(after)).await?.map(|report| format!("; {report}")));
                }
                CheckResult::Drifted(CrontabDrift { difference, spool_files: self.spool_files(), change })
            }
        })
    }

    async fn apply(&self, drift: CrontabDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let _lock = EDIT_LOCK.lock().await;
        let Some(version) = self.new_version(context.cause).await.map_err(Fault::untouched)? else {
            return Ok(Applied::Unchanged);
        };
        let is_directory = |path: &Path| path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
        let files = drift.spool_files.iter().filter(|path| path.parent().is_some_and(is_directory));
        let files: Vec<_> =
            files.filter(|path| !is_directory(path)).map(|path| (path.clone(), PathChange::ByProgram)).collect();
        let held_as = self.entry.lines.as_ref().and(context.id.as_ref());
        let keep = Keep { held_as, ..Keep::by_sensitivity(self.sensitive) };
        let mut change = self.host.safety.change(&files, context.cause, keep).map_err(Fault::untouched)?;
        change.sync(&self.host.fsync).await;
        let output = self.tool("-").input(version.after).run().await?;
        let result = match self.sensitive && !output.status.success() {
            true => Err(Fault::new(format!("crontab failed with {}", format_status(output.status)))),
            false => output.require_success("crontab").map(drop),
        };
        // The program may fail after it has installed the table.
        let is_untouched = result.is_err() && matches!(self.new_version(context.cause).await, Ok(Some(_)));
        if !is_untouched {
            change.done(None);
        }
        result.map_err(|fault| fault.untouched_if(is_untouched))?;
        let done = self.with_lost_jobs(version.change, &version.lost_jobs);
        Ok(match self.report_duplicates(None).await? {
            None => Applied::changed(done),
            Some(deferral) => Applied::Deferred { deferral, done: Some(done) },
        })
    }
}

impl Crontab {
    pub(super) fn new(user: String, entry: CrontabEntry, context: &BuildContext<'_>) -> Self {
        let host = HostRef(context.host.clone());
        let watches = SPOOL_DIRS.map(|directory| PartWatch::new(&Path::new(directory).join(&user)));
        let marker = DeclaredMarker::new(&user, &entry.marker);
        let duplicates = entry.job().map(|job| DuplicateSearch::new(&user, job.command, &host));
        let (program, sensitive) = ("crontab".to_owned(), context.sensitive);
        Self { user, entry, marker, duplicates, watches, program, sensitive, host }
    }

    async fn report_duplicates(&self, crontab: Option<String>) -> Result<Option<Deferral>, Fault> {
        match &self.duplicates {
            Some(search) => search.report(crontab).await,
            None => Ok(None),
        }
    }

    /// The possible files of the crontab.
    pub(super) fn spool_files(&self) -> [PathBuf; 3] {
        SPOOL_DIRS.map(|directory| Path::new(directory).join(&self.user))
    }

    fn with_lost_jobs(&self, text: &str, jobs: &[String]) -> String {
        match jobs.is_empty() || self.sensitive {
            true => text.to_owned(),
            false => format!("{text}; this removes the job {}", jobs.join(" and ")),
        }
    }

    fn tool(&self, action: &str) -> Tool {
        Tool::new(self.program.clone()).args(["-u", &self.user, action])
    }

    /// Reads the crontab and edits it in memory. `None` if the entry is right.
    async fn new_version(&self, cause: Cause) -> Result<Option<EditedCrontab>, Fault> {
        let before = self.read().await?;
        let refusal = |why: &str| Err(Fault::new(format!("cannot edit the crontab of {}: {why}", self.user)));
        if before.len() >= CRONTAB_BYTES_MAX {
            return refusal(&format!("it is {} MiB or larger", CRONTAB_BYTES_MAX >> 20));
        }
        match self.entry.edit(&before, cause) {
            // The output of a program has this character in place of invalid bytes, which would be lost.
            Some(version) if version.after.contains(char::REPLACEMENT_CHARACTER) => {
                refusal("it is not valid UTF-8. Convert it, for example with iconv")
            }
            version => Ok(version),
        }
    }

    /// The text of the crontab; empty if the user has none.
    async fn read(&self) -> Result<String, Fault> {
        let output = self.tool("-l").output_bytes_max(CRONTAB_BYTES_MAX).run().await?;
        // The second message is that of busybox.
        let messages = ["no crontab for".to_owned(), format!("can't open '{}': No such file", self.user)];
        if !output.status.success() && messages.iter().any(|message| output.stderr.contains(message)) {
            return Ok(String::new());
        }
        Ok(output.require_success("crontab")?.stdout)
    }
}

#[cfg(test)]
mod tests {
    use mgmt_engine::dyn_resource::AnyResource;

    use super::*;
    use crate::bed::{self, TestBed};

    /// Stands in for `crontab`, with the table in a file next to it.
    const SCRIPT: &str = r#"#!/bin/sh
cd "${0%/*}"
if [ -e broken ]; then echo "permission denied" >&2; exit 1; fi
case "$*" in
"-u root -l") [ -e table ] || { echo "no crontab for root" >&2; exit 1; }; cat table ;;
"-u root -") cat >new && mv new table ;;
*) exit 2 ;;
esac
"#;

    /// Another process writes the script. A file that this one had open for writing might be busy when it is started.
    async fn bed_with_program() -> TestBed {
        let bed = TestBed::new();
        let install = Tool::new("sh").args(["-c", r#"cat >"$0" && chmod +x "$0""#]).arg(bed.path("crontab"));
        install.input(SCRIPT).run_successfully().await.unwrap();
        bed
    }

    fn job(bed: &TestBed, user: &str, name: &str, exists: bool) -> AnyResource {
        let lines = exists.then(|| vec![format!("@daily {name}")]);
        let entry = CrontabEntry { marker: format!("# {name}"), ansible_marker: format!("#Ansible: {name}"), lines };
        let crontab = Crontab::new(user.to_owned(), entry, &BuildContext::new(&bed.host, name));
        Arc::new(Crontab { program: bed.path("crontab").to_str().unwrap().to_owned(), ..crontab })
    }

    #[tokio::test]
    async fn jobs_of_one_crontab_do_not_lose_each_other() {
        let bed = bed_with_program().await;
        let jobs = ["a", "b", "c", "d"].map(|name| job(&bed, "root", name, true));
        for result in futures_util::future::join_all(jobs.iter().map(bed::converge)).await {
            assert_eq!(result.unwrap(), "added to the crontab");
        }
        for job in &jobs {
            assert_eq!(bed::check_text(job).await.unwrap(), "right");
        }
        for name in ["a", "b", "c", "d"] {
            assert_eq!(
                bed::converge(&job(&bed, "root", name, false)).await.unwrap(),
                format!("removed from the crontab; this removes the job `@daily {name}`")
            );
        }
        assert_eq!(bed.read("table").unwrap(), "");
    }

    #[tokio::test]
    async fn a_crontab_that_cannot_be_read_is_not_written() {
        let bed = bed_with_program().await;
        let job = job(&bed, "root", "a", true);
        std::fs::write(bed.path("table"), b"# gr\xf6\xdfe\n").unwrap();
        assert!(bed::converge(&job).await.unwrap_err().contains("not valid UTF-8"));
        std::fs::write(bed.path("broken"), "").unwrap();
        assert_eq!(bed::check_text(&job).await.unwrap_err(), "crontab failed with exit status 1: permission denied");
        assert_eq!(std::fs::read(bed.path("table")).unwrap(), b"# gr\xf6\xdfe\n");
    }

    #[tokio::test]
    async fn a_missing_program_or_user_is_reported() {
        let bed = TestBed::new();
        let context = CheckContext::for_cause(mgmt_engine::resource::Cause::First);
        assert!(job(&bed, "root", "a", true).check(context).await.is_err_and(|fault| fault.is_missing()));
        let without_user = async |exists| bed::check_text(&job(&bed, "no-such-user", "a", exists)).await;
        assert_eq!(without_user(true).await.unwrap_err(), "user no-such-user does not exist");
        assert_eq!(without_user(false).await.unwrap(), "right");
    }
}
