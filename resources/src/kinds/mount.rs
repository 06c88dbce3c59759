//! The `mount` kind: a file system that is mounted at a path, now and at boot, or is not mounted.
//!
//! Another file system that is mounted at the path is never unmounted, and every program has a time limit. Must not
//! know what is below the path.

mod declaration;
mod fstab;
mod identity;
mod new_options;
mod options;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::resource::{
    self, Applied, ApplyContext, CheckContext, CheckResult, ContentChange, Disturbance, Fault, PlannedEffect, Purpose,
    RepairTarget, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::gates::rights;
use mgmt_host::safety::change::EarlierState;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::if_present;
use mgmt_host::system::paths::mount_table::{MOUNT_TABLE, MountTable, MountTableEntry, processes_using};
use mgmt_host::system::tools::Tool;
use mgmt_host::system::watches::procfs;
use mgmt_host::{HostRef, HostServices};

use crate::kinds::file::edited::{PartDrift, PartlyManagedFile};
use crate::kinds::mount::fstab::MountSpec;

use fstab::FstabEntry;
use options::{MountFacts, OptionDifference};

pub use declaration::INFO;

/// The time limit for mount and umount. A server that takes longer counts as dead, and the program is killed.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq)]
struct Mount {
    path: PathBuf,
    wanted: WantedMount,
    /// The entry in `/etc/fstab`, if it is managed.
    fstab_entry: Option<PartlyManagedFile<FstabEntry>>,
    /// Whether a refresh remounts the file system.
    remounts: bool,
    host: HostRef,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum WantedMount {
    Mounted(MountSpec),
    Unmounted,
    /// Mounted or not. Only a refresh needs the file system.
    Either(MountSpec),
}

/// What is wrong with the mount.
#[derive(Debug, Clone, PartialEq, Eq)]
enum MountProblem {
    Missing,
    Present,
    /// Mounted with other options. Contains the source that the kernel shows.
    OtherOptions(OptionDifference, String),
}

/// What is wrong with the mount, with the entry in `/etc/fstab`, or both.
#[derive(Debug)]
struct Drift {
    path: PathBuf,
    mount: Option<MountProblem>,
    file: Option<PartDrift>,
    loss: Option<&'static str>,
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.mount {
            None => {}
            Some(MountProblem::Missing) => f.write_str("not mounted")?,
            Some(MountProblem::Present) => f.write_str("mounted, wanted unmounted")?,
            Some(MountProblem::OtherOptions(difference, _)) => write!(f, "mounted {difference}")?,
        }
        self.loss.map_or(Ok(()), |loss| write!(f, " ({loss})"))?;
        match (&self.mount, &self.file) {
            (Some(_), Some(file)) => write!(f, ", {file}"),
            (None, Some(file)) => file.fmt(f),
            (_, None) => Ok(()),
        }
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
        let below = self.mount.iter().map(|_| (self.path.clone(), PlannedEffect::Anything));
        let file = self.file.as_ref().map(PartDrift::planned_effects).unwrap_or_default();
        below.chain(file).collect()
    }
}

impl Resource for Mount {
    type Drift = Drift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            planned_refresh: self.refreshed_spec().map(|_| "would be remounted"),
            disturbed_by: Disturbance::Shutdown,
            ..ResourceTraits::PROVABLE
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let task = procfs::watch_file(MOUNT_TABLE, signal.clone())?;
        Ok(match &self.fstab_entry {
            None => ResourceWatch::Task(task),
            Some(file) => ResourceWatch::Both(Box::new(file.watch(signal)?), task),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        let keep_awake = || self.fstab_entry.iter().for_each(|file| file.keep_awake(context));
        keep_awake();
        let mount = match self.compare().await? {
            Some(MountProblem::Missing) => match self.check_mount_point(context)? {
                Some(why) => return Ok(CheckResult::Unknown(why)),
                None => Some(MountProblem::Missing),
            },
            other => other,
        };
        if mount.is_some() {
            rights::require_root("mounting or unmounting")?;
        }
        let file = match &self.fstab_entry {
            None => None,
            Some(file) => match file.check(context).await? {
                CheckResult::Converged => None,
                CheckResult::Drifted(drift) => Some(drift),
                CheckResult::Unknown(why) => return Ok(CheckResult::Unknown(why)),
                CheckResult::Deferred(why) => return Ok(CheckResult::Deferred(why)),
            },
        };
        if mount.is_none() && file.is_none() {
            let warn = |file: &PartlyManagedFile<_>| file.warn_of_exposure(CheckResult::Converged, context);
            return self.fstab_entry.as_ref().map_or(Ok(CheckResult::Converged), warn);
        }
        keep_awake();
        // A new mount is a test in itself.
        let is_about_to_mount = mount == Some(MountProblem::Missing) && context.purpose == Purpose::Converge;
        if let Some(spec) = self.persisted_spec().filter(|_| file.is_some() && !is_about_to_mount) {
            let present_type = self.top_mount()?.map(|mounted| mounted.fstype).filter(|_| spec.fstype == "auto");
            new_options::check_syntax(spec, present_type.as_ref().unwrap_or(&spec.fstype))?;
        }
        let loss = self.loss(mount.as_ref())?;
        Ok(CheckResult::Drifted(Drift { path: self.path.clone(), mount, file, loss }))
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let mut summaries = Vec::new();
        if drift.mount.is_some() && self.host.safety.is_being_verified() {
            self.host.safety.change_state(self.present_state()?)?;
        }
        let refreshed = self.remounts && drift.mount.is_some();
        match (drift.mount, &self.wanted) {
            (Some(MountProblem::Missing), WantedMount::Mounted(spec)) => {
                let tool = Tool::new("mount").arg("-t").arg(&spec.fstype).arg("-o").arg(spec.options_text());
                self.run_mount(tool.arg("--").arg(&spec.device)).await?;
                // With `nofail` or `bg`, mount(8) exits with 0 although the device or server is missing.
                if self.top_mount()?.is_none() {
                    let remedy = "If it may be missing, use `state: in_fstab`";
                    return Err(Fault::new(format!("nothing was mounted: does {} exist? {remedy}", spec.device)));
                }
                summaries.push("mounted".to_owned());
            }
            (Some(MountProblem::OtherOptions(difference, source)), WantedMount::Mounted(spec)) => {
                self.remount(spec, &difference, &source).await?;
                summaries.push(self.remount_summary(spec)?);
            }
            (Some(MountProblem::Present), _) => {
                self.unmount().await?;
                summaries.push("unmounted".to_owned());
            }
            (None, WantedMount::Mounted(spec)) if drift.file.is_some() => {
                summaries.extend(self.try_options(spec).await?)
            }
            (None, _) | (Some(_), WantedMount::Unmounted | WantedMount::Either(_)) => {}
        }
        if let (Some(file), Some(file_drift)) = (&self.fstab_entry, drift.file)
            && let Applied::Changed { summary, .. } =
                file.apply(file_drift, context).await.map_err(|fault| fault.after_change(!summaries.is_empty()))?
        {
            summaries.push(summary.into_owned());
            self.reload_systemd().await;
        }
        Ok(if summaries.is_empty() {
            Applied::Unchanged
        } else {
            Applied::Changed { summary: summaries.join(", ").into(), refreshed }
        })
    }

    async fn refresh(&self, _: &ApplyContext) -> Result<Applied, Fault> {
        let Some(spec) = self.refreshed_spec() else { return Ok(Applied::Unchanged) };
        let table = MountTable::read()?;
        let mounted = table.mount_at(&self.resolve(&table)?).filter(|mounted| !mounted.is_automount_point());
        let Some(mounted) = mounted else { return Ok(Applied::Unchanged) };
        let difference = option_difference(spec, mounted, &table).await?;
        if self.host.safety.is_being_verified() {
            self.host.safety.change_state(self.present_state()?)?;
        }
        self.remount(spec, &difference, &mounted.source).await?;
        Ok(Applied::changed("remounted"))
    }
}

impl Mount {
    /// What the repair takes away, besides what the graph asks for.
    fn loss(&self, problem: Option<&MountProblem>) -> Result<Option<&'static str>, Fault> {
        let table = MountTable::read()?;
        let path = table.resolve(&self.path);
        let has_files = || path.read_dir().is_ok_and(|mut entries| entries.next().is_some());
        let is_in_memory = |mount: &MountTableEntry| mount.fstype == "tmpfs" && table.path_shown_by(mount).is_none();
        Ok(match problem {
            Some(MountProblem::Missing) if has_files() => Some("the mount hides existing files"),
            Some(MountProblem::Present) if table.is_stacked(&path) => {
                Some("several mounts are stacked here: a rollback restores only the top mount")
            }
            Some(MountProblem::Present) if table.mount_at(&path).is_some_and(is_in_memory) && has_files() => {
                Some("the files in this tmpfs are lost")
            }
            _ => None,
        })
    }

    fn top_mount(&self) -> Result<Option<MountTableEntry>, Fault> {
        let table = MountTable::read()?;
        Ok(table.mount_at(&table.resolve(&self.path)).cloned())
    }

    /// A helper of mount(8) may fail after the mount. A mount that runs out of time may still appear.
    async fn run_mount(&self, tool: Tool) -> Result<(), Fault> {
        let before = self.top_mount()?;
        let output = tool.arg(&self.path).within(MOUNT_TIMEOUT).run().await?;
        output.require_success("mount").map(drop).map_err(|fault| fault.untouched_if(self.top_mount() == Ok(before)))
    }

    /// What a restore point needs to bring the present mount back.
    fn present_state(&self) -> Result<EarlierState, Fault> {
        let table = MountTable::read()?;
        let path = table.resolve(&self.path);
        let Some(mount) = table.mount_at(&path) else { return Ok(EarlierState::Unmounted(path)) };
        let (mut source, mut options) = match table.path_shown_by(mount) {
            Some(shown) => {
                (shown.to_string_lossy().into_owned(), [&["bind".to_owned()], &mount.mount_options[..]].concat())
            }
            None => (mount.source.clone(), [&mount.filesystem_options[..], &mount.mount_options[..]].concat()),
        };
        // A loop device that `mount` has set up ends with the mount, and its number goes to the next image.
        let setting = |name: &str| {
            let device = mount.source.strip_prefix("/dev/").filter(|device| device.starts_with("loop"))?;
            Some(std::fs::read_to_string(format!("/sys/block/{device}/loop/{name}")).ok()?.trim_end().to_owned())
        };
        if let Some(image) = setting("backing_file").filter(|_| source == mount.source)
            && setting("autoclear").as_deref() == Some("1")
        {
            let range = ["offset", "sizelimit"].map(|name| Some(format!("{name}={}", setting(name)?)));
            options.extend(range.into_iter().flatten().chain(["loop".to_owned()]));
            source = image;
        }
        // The kernel does not show the usual size, and a remount leaves the present one.
        if mount.fstype == "tmpfs" && options.iter().all(|option| option != "bind" && !option.starts_with("size=")) {
            options.push("size=50%".to_owned());
        }
        let arguments = ["-t", &mount.fstype, "-o", &options.join(","), "--", &source].map(str::to_owned);
        Ok(EarlierState::Mounted(path, arguments.into()))
    }

    fn persisted_spec(&self) -> Option<&MountSpec> {
        self.fstab_entry.as_ref()?.edit().spec.as_ref()
    }

    /// Activates the new options that the kernel does not show, which also tests them. Returns the summary.
    async fn try_options(&self, spec: &MountSpec) -> Result<Option<String>, Fault> {
        let Some(mounted) = self.top_mount()?.filter(|mounted| !mounted.is_automount_point()) else { return Ok(None) };
        let untried = self.untried_options(spec, &mounted)?;
        if untried.is_empty() {
            return Ok(None);
        }
        if new_options::has_helper(&mounted.fstype) {
            return Ok(Some(self.warn_of_pending(&untried)));
        }
        if self.host.safety.is_being_verified() {
            self.host.safety.change_state(self.present_state()?)?;
        }
        self.remount(spec, &OptionDifference::default(), &mounted.source).await?;
        self.remount_summary(spec).map(Some)
    }

    /// The options that are new to the entry, and that the kernel does not show, separated by commas.
    fn untried_options(&self, spec: &MountSpec, mounted: &MountTableEntry) -> Result<String, Fault> {
        let fstab = self.host.machine.fstab();
        let text = if_present(std::fs::read(&fstab)).map_err(|error| Fault::path("read", &fstab, error))?;
        let in_fstab = FstabEntry::present_options(&self.path, &text.unwrap_or_default())?;
        Ok(new_options::untried(spec, mounted, &in_fstab).join(","))
    }

    /// XFS and tmpfs, for example, ignore some options in a remount.
    fn remount_summary(&self, spec: &MountSpec) -> Result<String, Fault> {
        let pending = self.top_mount()?.map(|mounted| self.untried_options(spec, &mounted)).transpose()?;
        Ok(match pending.filter(|pending| !pending.is_empty()) {
            Some(pending) => format!("remounted, but {}", self.warn_of_pending(&pending)),
            None => "remounted with new options".to_owned(),
        })
    }

    fn warn_of_pending(&self, options: &str) -> String {
        let pending = format!("{options} may take effect only at the next mount");
        let remedy = "The kernel does not show it as active. Before the next boot, test it with umount and mount";
        tracing::warn!("mount: {}: {pending}. {remedy}", self.path.display());
        pending
    }

    /// The file system that a refresh remounts.
    fn refreshed_spec(&self) -> Option<&MountSpec> {
        match &self.wanted {
            WantedMount::Mounted(spec) | WantedMount::Either(spec) if self.remounts => Some(spec),
            _ => None,
        }
    }

    /// The mount point without symbolic links. Fails if they lead to a protected directory.
    fn resolve(&self, table: &MountTable) -> Result<PathBuf, Fault> {
        let path = table.resolve(&self.path);
        if path != self.path && is_protected(&path, &self.host) {
            let why =
                format!("resolves to {}, which is the root directory or contains mgmt's own files", path.display());
            return Err(Fault::new(why));
        }
        Ok(path)
    }

    async fn compare(&self) -> Result<Option<MountProblem>, Fault> {
        let table = MountTable::read()?;
        let path = self.resolve(&table)?;
        let (spec, mounted) = match (&self.wanted, table.mount_at(&path)) {
            (WantedMount::Unmounted, None) | (WantedMount::Either(_), _) => return Ok(None),
            (WantedMount::Unmounted, Some(_)) => return Ok(Some(MountProblem::Present)),
            (WantedMount::Mounted(_), None) => return Ok(Some(MountProblem::Missing)),
            (WantedMount::Mounted(spec), Some(mounted)) => (spec, mounted),
        };
        if mounted.is_automount_point() {
            return spec.check_automount(&path).map(|()| None);
        }
        let difference = option_difference(spec, mounted, &table).await?;
        Ok((!difference.is_empty()).then(|| MountProblem::OtherOptions(difference, mounted.source.clone())))
    }

    async fn remount(&self, spec: &MountSpec, difference: &OptionDifference, source: &str) -> Result<(), Fault> {
        let wanted = spec.options.iter().map(String::as_str);
        let options: Vec<&str> =
            ["remount"].into_iter().chain(difference.defaults.iter().copied()).chain(wanted).collect();
        // Without the source, mount(8) would add the options that are still in /etc/fstab.
        let tool = Tool::new("mount").arg("-o").arg(options.join(",")).arg("--").arg(source);
        self.run_mount(tool).await.map_err(|fault| {
            let remedy = "Check `options`. Some cannot be set in a remount: unmount the file system, and mgmt mounts it \
                again. If it is always busy, edit /etc/fstab by hand and reboot";
            Fault::new(format!("the remount failed, so /etc/fstab was not changed: {fault}. {remedy}")).with_effect(fault.effect())
        })?;
        match self.compare().await? {
            Some(MountProblem::OtherOptions(difference, _)) => {
                Err(Fault::new(format!("it was remounted, but is still mounted {difference}. Unmount it by hand")))
            }
            _ => Ok(()),
        }
    }

    /// Makes systemd read `/etc/fstab` again, because it has a unit for each entry.
    async fn reload_systemd(&self) {
        if !self.host.system_info.has_systemd() {
            return;
        }
        if let Err(fault) = self.host.systemd.system().reload().await {
            tracing::warn!("systemd still uses the old /etc/fstab ({fault}): run `systemctl daemon-reload`");
        }
    }

    /// Checks that there is a directory to mount on. In a plan, returns why that is unknown.
    fn check_mount_point(&self, context: &CheckContext) -> Result<Option<String>, Fault> {
        if let Some((_, effect, resource)) = context.planned_effects.effect_on(&self.path) {
            return Ok((effect != PlannedEffect::Directory).then(|| format!("{resource} would change first")));
        }
        match std::fs::metadata(&self.path) {
            Ok(_) => Ok(None),
            Err(error) => {
                let hint = "create the directory with a file resource whose path ends with a slash";
                let fault = Fault::path("mount on", &self.path, format!("{error}; {hint}"));
                // A package may bring the directory.
                Err(if error.kind() == std::io::ErrorKind::NotFound {
                    Fault::missing(fault.to_string())
                } else {
                    fault
                })
            }
        }
    }

    async fn unmount(&self) -> Result<(), Fault> {
        let before = self.top_mount()?;
        let output = Tool::new("umount").arg("--").arg(&self.path).within(MOUNT_TIMEOUT).run().await?;
        if output.status.success() {
            return Ok(());
        }
        let message = output.last_lines();
        if !message.contains("busy") {
            return output
                .require_success("umount")
                .map(drop)
                .map_err(|fault| fault.untouched_if(self.top_mount() == Ok(before)));
        }
        let path = MountTable::read()?.resolve(&self.path);
        let users = run_blocking(move || processes_using(&path)).await?;
        let users = if users.is_empty() { "is something mounted below it?".to_owned() } else { users.join(", ") };
        Err(Fault::new(format!(
            "{} is busy ({users}). Stop the processes that use it; mgmt will retry",
            self.path.display()
        ))
        .untouched())
    }
}

impl MountSpec {
    fn options_text(&self) -> String {
        if self.options.is_empty() { "defaults".to_owned() } else { self.options.join(",") }
    }

    /// Checks that an automounter of systemd mounts this file system on first use, as wanted.
    fn check_automount(&self, path: &Path) -> Result<(), Fault> {
        if self.options.iter().any(|option| option == "x-systemd.automount") {
            return Ok(());
        }
        let why = format!(
            "an automounter is active at {}. Add the option x-systemd.automount if systemd should mount it on first \
             use; otherwise stop the automounter (systemctl list-units --type=automount)",
            path.display()
        );
        Err(Fault::new(why))
    }

    fn is_bind(&self) -> bool {
        self.options.iter().any(|option| matches!(option.as_str(), "bind" | "rbind"))
    }
}

/// How the options of a mount differ from the wanted ones. Fails if it is another file system.
async fn option_difference(
    spec: &MountSpec,
    mounted: &MountTableEntry,
    table: &MountTable,
) -> Result<OptionDifference, Fault> {
    if let Some(other) = identity::describe_other(spec, mounted, table).await? {
        return Err(Fault::new(format!("{other} is mounted there already. Unmount it by hand")));
    }
    Ok(options::compare(spec, mounted, facts_about(spec, mounted, table)))
}

fn facts_about<'t>(spec: &MountSpec, mounted: &MountTableEntry, table: &'t MountTable) -> MountFacts<'t> {
    let memory = rustix::system::sysinfo();
    let (major, minor) = mounted.device;
    let source = spec.is_bind().then(|| table.containing(&table.resolve(Path::new(&spec.device)))).flatten();
    let read_only = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/ro"));
    MountFacts {
        memory_bytes: memory.totalram * u64::from(memory.mem_unit),
        read_only_device: read_only.is_ok_and(|flag| flag.trim() == "1"),
        inherited: source.map_or(&[], |source| &source.mount_options),
    }
}

/// Whether a path must not be unmounted or mounted over: the root directory, and those that contain files of mgmt.
fn is_protected(path: &Path, host: &HostServices) -> bool {
    path.parent().is_none() || host.protected_paths.iter().any(|protected| protected.starts_with(path))
}
