//! The `sysctl` kind: a parameter of the running kernel, and the file that sets it at boot.
//!
//! Must not know what any parameter does.

mod boot_files;
mod key;

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use tokio::time::{MissedTickBehavior, interval};

use mgmt_engine::resource::{
    self, Applied, ApplyContext, CheckContext, CheckResult, ContentChange, Fault, PlannedEffect, RepairTarget,
    ReportedOnly, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::safety::change::EarlierState;
use mgmt_host::system::blocking::run_blocking;

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, field,
};
use crate::kinds::file::edited::{EditedVersion, FileEdit, PartDrift, PartlyManagedFile};
use crate::objects::{Evidence, ManagedObject, Remedy};
use crate::traits::{Identity, KindTraits};

use boot_files::BootConflict;
use key::{SysctlKey, same_words};

/// How often the parameter is checked: the kernel reports no event when it changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The directory with the parameters of the running kernel.
const PROC_SYS: &str = "/proc/sys";
/// The directory with files that set parameters at boot.
const SYSCTL_DIR: &str = "/etc/sysctl.d";
const CONFLICT_REMEDY: &str = "Remove that line, or set `persist: false`";

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "sysctl",
    traits: KindTraits { identity: Identity::Parameter("key"), ..KindTraits::RESTORED },
    summary: "sets a kernel parameter, now and at boot",
    notes: "\
Sets a kernel parameter through /proc/sys. With `persist`, mgmt also writes /etc/sysctl.d/60-mgmt-KEY.conf to set it
at boot. `persist: false` does not remove a file that mgmt wrote earlier.

Write `key` with dots, as in `net.ipv4.ip_forward`. Use slashes if a component contains a dot, as in
`net/ipv4/conf/eth0.5/forwarding`.

In a value with several fields, differences in whitespace are ignored. If the kernel stores a different value than mgmt
wrote, the resource fails and shows the stored value. The resource also fails if the parameter does not exist (for
example, its kernel module is not loaded), or if /proc/sys is read-only, as in most containers.

With `persist`, mgmt checks whether /etc/sysctl.conf or a later sysctl.d file would override the value at boot. If a
file would override it, the resource sets the value, then fails and reports the conflicting file and line. The conflict
does not block dependent resources.",
    watches: "\
Kernel parameters cannot be watched, so mgmt polls them every 30 seconds. `meta.poll` changes the interval. mgmt
also rechecks them at the end of an apply that ran a command or changed a package or service. The file in /etc/sysctl.d
is watched. Ignores notifications.",
    undo: "\
A rollback restores the kernel's value and the file in /etc/sysctl.d. `mgmt undo PATH` restores an earlier version of
the file.",
    example: "\
resources:
  sysctl:
  - name: forward
    key: net.ipv4.ip_forward
    value: 1
  - name: swap-late
    key: vm.swappiness
    value: 10
    persist: false
",
    task_examples: "",
    fields: &[
        field(
            "key",
            ParamType::Text,
            "the name of the resource",
            "The name of the parameter, such as net.ipv4.ip_forward.",
        ),
        field("value", ParamType::Text, "", "Required. The value, on one line."),
        field("persist", ParamType::Bool, "true", "Set the parameter at boot too."),
        field("runtime", ParamType::Bool, "true", "Set the parameter in the running kernel."),
    ],
    rare_fields: &["runtime"],
    build,
};

#[derive(Debug, PartialEq)]
struct Sysctl {
    key: SysctlKey,
    value: String,
    /// The file under `/proc/sys`.
    proc_path: PathBuf,
    /// Whether the running kernel is changed too.
    runtime: bool,
    boot_file: Option<PartlyManagedFile<SysctlFile>>,
    host: HostRef,
}

/// The contents of a file that sets one parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SysctlFile {
    text: String,
}

impl FileEdit for SysctlFile {
    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        let after = self.text.as_bytes();
        let present = String::from_utf8_lossy(before.unwrap_or_default());
        let is_same = present.lines().count() == self.text.lines().count()
            && present.lines().zip(self.text.lines()).all(|(one, other)| same_words(one, other));
        Ok((!is_same).then(|| EditedVersion {
            after: after.to_vec(),
            difference: "not persisted",
            change: "persisted",
        }))
    }
}

/// What is wrong with the running kernel, with the file, or both.
#[derive(Debug)]
struct Drift {
    running: Option<String>,
    wanted: String,
    file: Option<PartDrift>,
    /// A file that will undo the repair at boot.
    conflict: Option<BootConflict>,
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(actual) = &self.running {
            write!(f, "value is {actual}, wanted {}", self.wanted)?;
        }
        match (&self.file, &self.running) {
            (Some(file), Some(_)) => write!(f, ", {file}")?,
            (Some(file), None) => write!(f, "{file}")?,
            (None, _) => {}
        }
        self.conflict.as_ref().map_or(Ok(()), |conflict| write!(f, "; {conflict}"))
    }
}

impl resource::Drift for Drift {
    fn target(&self) -> RepairTarget {
        RepairTarget::Fixed
    }

    fn edited_file(&self) -> Option<&Path> {
        self.file.as_ref()?.edited_file()
    }

    fn content_change(&self) -> Option<ContentChange> {
        self.file.as_ref().and_then(PartDrift::content_change)
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.file.as_ref().map(PartDrift::planned_effects).unwrap_or_default()
    }
}

impl Resource for Sysctl {
    type Drift = Drift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { notices_drift_late: self.runtime, ..ResourceTraits::PROVABLE }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let task = raise_periodically(signal.clone());
        Ok(match &self.boot_file {
            None => ResourceWatch::Task(Box::pin(task)),
            Some(file) => ResourceWatch::Both(Box::new(file.watch_whole(signal)?), Box::pin(task)),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        let running = match self.runtime {
            true => Some(self.read()?).filter(|actual| !same_words(actual, &self.value)),
            false => None,
        };
        if running.is_some() {
            self.check_writable()?;
        }
        let file = match &self.boot_file {
            None => None,
            Some(file) => match file.check(context).await? {
                CheckResult::Converged => None,
                CheckResult::Drifted(drift) => Some(drift),
                CheckResult::Unknown(why) => return Ok(CheckResult::Unknown(why)),
                CheckResult::Deferred(why) => return Ok(CheckResult::Deferred(why)),
            },
        };
        let conflict = self.find_boot_conflict().await?;
        if running.is_some() || file.is_some() {
            return Ok(CheckResult::Drifted(Drift { running, wanted: self.value.clone(), file, conflict }));
        }
        let Some(conflict) = conflict else { return Ok(CheckResult::Converged) };
        match context.planned_effects.effect_on(&conflict.file) {
            Some((_, _, resource)) => Ok(CheckResult::Unknown(format!("{resource} would change first"))),
            None => Ok(CheckResult::reported_only(ReportedOnly::Error, format!("{conflict}. {CONFLICT_REMEDY}"))),
        }
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let mut summaries = Vec::new();
        if let Some(running) = drift.running {
            self.host.safety.change_state(earlier_state(&self.proc_path, running.clone())).map_err(Fault::untouched)?;
            self.write().map_err(|fault| fault.untouched_if(self.read() == Ok(running)))?;
            summaries.push(format!("set to {}", self.value));
        }
        if let (Some(file), Some(file_drift)) = (&self.boot_file, drift.file)
            && let Applied::Changed { summary, .. } =
                file.apply(file_drift, context).await.map_err(|fault| fault.after_change(!summaries.is_empty()))?
        {
            summaries.push(summary.into_owned());
        }
        if let Some(conflict) = self.find_boot_conflict().await? {
            let done = (!summaries.is_empty()).then(|| summaries.join(", "));
            return Ok(Applied::reported_only(ReportedOnly::Error, format!("{conflict}. {CONFLICT_REMEDY}"), done));
        }
        Ok(if summaries.is_empty() { Applied::Unchanged } else { Applied::changed(summaries.join(", ")) })
    }
}

impl Sysctl {
    /// Finds a file that sets another value after the managed file, if there is one.
    async fn find_boot_conflict(&self) -> Result<Option<BootConflict>, Fault> {
        if self.boot_file.is_none() {
            return Ok(None);
        }
        let (key, value, has_systemd) = (self.key.clone(), self.value.clone(), self.host.system_info.has_systemd());
        run_blocking(move || boot_files::find_conflict(Path::new("/"), &key, &value, has_systemd)).await?
    }

    fn read(&self) -> Result<String, Fault> {
        match fs::read(&self.proc_path) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned()),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                let why = format!("this kernel has no parameter {} (is its module loaded?)", self.key);
                Err(Fault::missing(why))
            }
            Err(error) => Err(Fault::path("read", &self.proc_path, error)),
        }
    }

    fn check_writable(&self) -> Result<(), Fault> {
        accessat(CWD, &self.proc_path, Access::WRITE_OK, AtFlags::EACCESS).map_err(|error| self.write_fault(error))
    }

    fn write_fault(&self, error: Errno) -> Fault {
        match error {
            Errno::ROFS => Fault::new(format!(
                "{PROC_SYS} is read-only, as in containers: set {} on the container's host",
                self.key
            )),
            Errno::ACCESS | Errno::PERM if rustix::process::geteuid().is_root() => Fault::new(format!(
                "the kernel does not let root change {0}, because it is read-only or this is a container. In a \
                 container, set {0} on the container's host",
                self.key
            )),
            Errno::ACCESS | Errno::PERM => Fault::path("write", &self.proc_path, format!("{error} (this needs root)")),
            Errno::INVAL => Fault::new(format!("the kernel rejects the value {} for {}", self.value, self.key)),
            error => Fault::path("write", &self.proc_path, error),
        }
    }

    /// Writes the value with one write call: the kernel takes each call as a complete value.
    fn write(&self) -> Result<(), Fault> {
        let fault = |error: std::io::Error| match error.raw_os_error() {
            Some(code) => self.write_fault(Errno::from_raw_os_error(code)),
            None => Fault::path("write", &self.proc_path, error),
        };
        let mut file = fs::OpenOptions::new().write(true).open(&self.proc_path).map_err(fault)?;
        file.write_all(format!("{}\n", self.value).as_bytes()).map_err(fault)?;
        let stored = self.read()?;
        match same_words(&stored, &self.value) {
            true => Ok(()),
            false => Err(Fault::new(format!("the kernel stored {stored} instead of {}", self.value))),
        }
    }
}

async fn raise_periodically(signal: Signal) -> Result<(), Fault> {
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.reset();
    loop {
        ticks.tick().await;
        signal.raise();
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let text = params.non_empty_text("key").unwrap_or_else(|| context.original_name.to_owned());
    let key = SysctlKey::parse(&text);
    if key.is_none() {
        problems
            .push(ParamProblem::new("key", format!("'{}' is not a valid kernel parameter name", text.escape_debug())));
    }
    let value = params.text("value").map(|value| value.trim().to_owned());
    match &value {
        None => problems.push(ParamProblem::new("value", "is required")),
        Some(value) if value.contains(['\n', '\0']) => problems.push(ParamProblem::new("value", "has to be one line")),
        Some(_) => {}
    }
    let persist = params.bool("persist").unwrap_or(true);
    let runtime = params.bool("runtime").unwrap_or(true);
    if !persist && !runtime {
        problems.push(ParamProblem::new("runtime", "the resource would do nothing, because persist is also false"));
    }
    let (Some(key), Some(value), true) = (key, value, problems.is_empty()) else { return Err(problems) };
    let proc_path = key.0.iter().fold(PathBuf::from(PROC_SYS), |path, part| path.join(part));
    let path = Path::new(SYSCTL_DIR).join(key.file_name());
    let file = SysctlFile { text: format!("# kept by mgmt\n{key} = {value}\n") };
    let host = HostRef(Arc::clone(context.host));
    let evidence =
        if context.sensitive { Evidence::CheckOnly } else { Evidence::Value(proc_path.clone(), value.clone()) };
    let running = ManagedObject::reported_only(
        format!("the running value of {key}"),
        evidence,
        Remedy::Other("reboot, or set another one with `sysctl -w`".to_owned()),
    );
    let evidence = if context.sensitive { Evidence::Stamp(None) } else { Evidence::of_contents(file.text.as_bytes()) };
    let objects =
        persist.then(|| ManagedObject::at(&path, evidence)).into_iter().chain(runtime.then_some(running)).into();
    let boot_file = persist.then(|| PartlyManagedFile::new(&path, file, context));
    let exclusive_name = Some(format!("the parameter {key}"));
    let mut relations = ResourceRelations { exclusive_name, objects, ..ResourceRelations::default() };
    if persist {
        relations.wants = vec![
            DependencyKey::NearestParent(path.clone()),
            DependencyKey::PackageOf(path.clone()),
            // Another resource may remove a line there that would undo the value at boot.
            DependencyKey::Path(boot_files::CONFIG_FILE.into()),
        ];
        relations.provides = vec![DependencyKey::Path(path.clone())];
        relations.owns = Some(path);
    }
    let resource = Sysctl { key, value, proc_path, runtime, boot_file, host };
    Ok(BuiltResource { resource: Arc::new(resource), relations, warnings: Vec::new() })
}

/// The kernel has one setting in two units. The one that is not in use reads 0, and may refuse that value.
fn earlier_state(path: &std::path::Path, running: String) -> EarlierState {
    const PAIRS: [[&str; 2]; 3] = [
        ["dirty_bytes", "dirty_ratio"],
        ["dirty_background_bytes", "dirty_background_ratio"],
        ["overcommit_kbytes", "overcommit_ratio"],
    ];
    let is_own = |name: &&str| path == std::path::Path::new("/proc/sys/vm").join(name);
    let pair = PAIRS.into_iter().find(|pair| pair.iter().any(is_own) && running == "0");
    let other = pair.and_then(|pair| pair.into_iter().find(|name| !is_own(name))).map(|name| path.with_file_name(name));
    let other = other.and_then(|path| Some((std::fs::read_to_string(&path).ok()?.trim().to_owned(), path)));
    let (value, path) = other.filter(|(value, _)| value != "0").unwrap_or_else(|| (running, path.to_owned()));
    EarlierState::Sysctl(path, value)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use mgmt_engine::resource::Cause;

    use super::*;
    use mgmt_host::HostServices;

    #[tokio::test]
    async fn a_parameter_is_read_and_set() {
        let directory = tempfile::tempdir().unwrap();
        let proc_path = directory.path().join("swappiness");
        fs::write(&proc_path, "60\n").unwrap();
        let key = SysctlKey::parse("vm.swappiness").unwrap();
        let host = HostRef(Arc::new(HostServices::for_tests()));
        let sysctl = Sysctl { key, value: "10".to_owned(), runtime: true, proc_path, boot_file: None, host };
        let context = CheckContext::for_cause(Cause::First);
        let CheckResult::Drifted(drift) = sysctl.check(&context).await.unwrap() else { panic!("it is as wanted") };
        assert_eq!(drift.to_string(), "value is 60, wanted 10");
        let applied = sysctl.apply(drift, &ApplyContext::for_cause(Cause::First)).await.unwrap();
        assert_eq!(applied, Applied::changed("set to 10"));
        assert_matches!(sysctl.check(&context).await, Ok(CheckResult::Converged));
        let missing = Sysctl { proc_path: directory.path().join("none"), ..sysctl };
        let fault = missing.check(&context).await.unwrap_err().to_string();
        assert_eq!(fault, "this kernel has no parameter vm.swappiness (is its module loaded?)");
    }
}
