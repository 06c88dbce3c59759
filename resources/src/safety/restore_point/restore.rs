//! Brings back what a restore point has recorded. It can be repeated after a crash, and needs no running agent.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use mgmt_engine::resource::Fault;
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;

use crate::safety::restore_point::LIST_FILE;
use crate::safety::restore_point::entry::{EarlierState, EarlierUnit, read_list};
use crate::safety::undo::change::UndoChange;
use crate::safety::undo::{KeptVersion, open_parent};
use crate::system::blocking::run_blocking;
use crate::system::files::ignore_missing;
use crate::system::tools::Tool;

/// Longer than systemd waits for a unit to stop and to start.
const TOOL_TIMEOUT: Duration = Duration::from_secs(200);

/// Restores everything but the paths at or below `paused`. Returns what could not be restored.
///
/// New units stop while their files are there. Old ones are refreshed when their files are back.
pub async fn restore(directory: &Path, paused: &[PathBuf]) -> Vec<Fault> {
    let entries = match read_list(&directory.join(LIST_FILE)) {
        Ok((entries, _)) => entries,
        Err(error) => return vec![Fault::path("read", directory, error)],
    };
    let units =
        || entries.iter().filter_map(|entry| if let EarlierState::Unit(unit) = entry { Some(unit) } else { None });
    let mut results = Vec::new();
    for unit in units().rev() {
        results.push(withdraw_unit(unit).await);
    }
    for entry in entries.iter().rev() {
        let path = entry.subject().1;
        results.push(match paused.iter().any(|top| path.starts_with(top)) {
            true => Err(Fault::path("restore", &path, "it is paused")),
            false => restore_entry(entry, directory).await,
        });
    }
    for session in [false, true] {
        if let Some(unit) = units().find(|unit| unit.session == session) {
            results.push(systemctl(unit).arg("daemon-reload").run_successfully().await.map(drop));
        }
    }
    for unit in units() {
        results.push(revive_unit(unit, entries.contains(&EarlierState::Restarted(unit.name.clone()))).await);
    }
    results.into_iter().filter_map(Result::err).collect()
}

fn systemctl(unit: &EarlierUnit) -> Tool {
    Tool::new("systemctl").args(unit.session.then_some("--user")).within(TOOL_TIMEOUT)
}

async fn command_unit(unit: &EarlierUnit, verb: &str) -> Result<(), Fault> {
    systemctl(unit).args([verb, "--", &unit.name]).run_successfully().await.map(drop)
}

async fn unit_property(unit: &EarlierUnit, name: &str) -> Result<String, Fault> {
    let output =
        systemctl(unit).args(["show", "--value", "--property", name, "--", &unit.name]).run_successfully().await?;
    Ok(output.stdout.trim().to_owned())
}

async fn withdraw_unit(unit: &EarlierUnit) -> Result<(), Fault> {
    if !unit.was_running && !["inactive", "failed"].contains(&&*unit_property(unit, "ActiveState").await?) {
        command_unit(unit, "stop").await?;
    }
    if unit.file_state != "enabled" && unit_property(unit, "UnitFileState").await? == "enabled" {
        command_unit(unit, "disable").await?;
    }
    Ok(())
}

async fn revive_unit(unit: &EarlierUnit, was_restarted: bool) -> Result<(), Fault> {
    if unit.file_state == "enabled" && unit_property(unit, "UnitFileState").await? != "enabled" {
        command_unit(unit, "enable").await?;
    }
    // A unit that has failed too often refuses to start.
    if unit_property(unit, "ActiveState").await? == "failed" {
        command_unit(unit, "reset-failed").await?;
    }
    if unit.was_running {
        command_unit(unit, if was_restarted { "restart" } else { "reload-or-restart" }).await?;
    }
    Ok(())
}

async fn restore_entry(entry: &EarlierState, directory: &Path) -> Result<(), Fault> {
    let is_mounted =
        async |path| Ok::<_, Fault>(Tool::new("mountpoint").arg("--").arg(path).run().await?.status.success());
    match entry {
        EarlierState::Unmounted(path) if is_mounted(path).await? => {
            Tool::new("umount").arg("--").arg(path).within(TOOL_TIMEOUT).run_successfully().await.map(drop)
        }
        EarlierState::Mounted(path, arguments) => {
            let remount = is_mounted(path).await?.then_some(["-o", "remount"]).into_iter().flatten();
            Tool::new("mount")
                .args(remount)
                .args(arguments)
                .arg(path)
                .within(TOOL_TIMEOUT)
                .run_successfully()
                .await
                .map(drop)
        }
        _ => {
            let (entry, directory) = (entry.clone(), directory.to_owned());
            run_blocking(move || {
                restore_path(&entry, &directory).map_err(|error| Fault::path("restore", &entry.subject().1, error))
            })
            .await?
        }
    }
}

fn restore_path(entry: &EarlierState, directory: &Path) -> io::Result<()> {
    match entry {
        EarlierState::Absent(path) => ignore_missing(remove_entry(path)),
        EarlierState::WithoutTree(path) => ignore_missing(
            open_parent(path).and_then(|(parent, name)| std::fs::remove_dir_all(descriptor_path(&parent).join(name))),
        ),
        EarlierState::Copy(path, number) => {
            let version = KeptVersion {
                replaced_at: UNIX_EPOCH,
                path: path.clone(),
                stored: directory.join(number.to_string()),
                strayed_at: None,
            };
            version.restore(&UndoChange::begin(None))
        }
        EarlierState::Attributes(path, attributes) => ignore_missing(set_attributes(path, *attributes)),
        EarlierState::Sysctl(path, value) => std::fs::write(path, format!("{value}\n")),
        EarlierState::Unmounted(_) | EarlierState::Mounted(..) | EarlierState::Unit(_) | EarlierState::Restarted(_) => {
            Ok(())
        }
    }
}

fn descriptor_path(descriptor: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", descriptor.as_raw_fd()).into()
}

/// Removes a file, or an empty directory. Members that other programs have put into a new directory are their data.
fn remove_entry(path: &Path) -> io::Result<()> {
    let (parent, name) = match open_parent(path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(()),
        result => result?,
    };
    match fs::unlinkat(&parent, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => fs::unlinkat(&parent, name, AtFlags::REMOVEDIR)?,
        Err(Errno::NOTDIR) => return Ok(()),
        result => result?,
    }
    Ok(fs::fsync(fs::openat(&parent, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)?)
}

fn set_attributes(path: &Path, [user, group, mode]: [u32; 3]) -> io::Result<()> {
    let (parent, name) = open_parent(path)?;
    let entry = fs::openat(&parent, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    fs::chownat(&entry, "", Some(Uid::from_raw(user)), Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?;
    if FileType::from_raw_mode(fs::fstat(&entry)?.st_mode) == FileType::Symlink {
        return Ok(());
    }
    std::fs::set_permissions(descriptor_path(&entry), std::fs::Permissions::from_mode(mode))
}
