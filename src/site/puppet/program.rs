//! Finds the program `puppet`, and gives it the Ruby files of mgmt.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

/// Where the packages of Puppet and OpenVox have the program, if it is not in `PATH`.
const PACKAGED_PROGRAM: &str = "/opt/puppetlabs/puppet/bin/puppet";

/// The modules that are always there.
pub(super) const BASE_MODULE_PATH: [&str; 5] = [
    "/etc/puppetlabs/code/modules",
    "/etc/puppet/code/modules",
    "/opt/puppetlabs/puppet/modules",
    "/opt/puppetlabs/puppet/vendor_modules",
    "/usr/share/puppet/modules",
];

const RUBY_FILES: [(&str, &str); 7] = [
    ("application/mgmt.rb", include_str!("ruby/resident.rb")),
    ("mgmt/batch.rb", include_str!("ruby/batch.rb")),
    ("mgmt/declarations.rb", include_str!("ruby/declarations.rb")),
    ("indirector/catalog/mgmt.rb", include_str!("ruby/exports.rb")),
    ("indirector/resource/mgmt.rb", include_str!("ruby/collect.rb")),
    ("indirector/facts/mgmt.rb", include_str!("ruby/facts.rb")),
    ("indirector/node/mgmt.rb", include_str!("ruby/node.rb")),
];

/// The reason why nothing can be left to Puppet.
pub(super) const NOT_INSTALLED: &str = "Puppet is not installed: there is no `puppet` in PATH or in /opt/puppetlabs";

/// The program, if it is installed.
pub(super) fn find_puppet() -> Option<PathBuf> {
    let is_program =
        |path: &PathBuf| path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0);
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&search_path).filter(|directory| directory.is_absolute());
    let found = in_path.map(|directory| directory.join("puppet")).chain([PACKAGED_PROGRAM.into()]).find(is_program)?;
    // The wrapper of those packages removes RUBYLIB. The program is beside it.
    let wrapper = found.canonicalize().ok().filter(|real| real.ends_with("wrapper.sh"));
    Some(wrapper.map_or(found, |wrapper| wrapper.with_file_name("puppet")))
}

/// The command `puppet mgmt` in a process group of its own, and the private directory that it needs. It removes that
/// directory when it ends in order.
pub(super) fn puppet_command() -> Result<(Command, TempDir), String> {
    let program = find_puppet().ok_or(NOT_INSTALLED)?;
    let directory = write_ruby_files().map_err(|error| format!("cannot write temporary files for Puppet: {error}"))?;
    let inherited = std::env::var_os("RUBYLIB").unwrap_or_default();
    let inherited = std::env::split_paths(&inherited).filter(|path| path.is_absolute());
    let libraries = std::env::join_paths([directory.path().to_owned()].into_iter().chain(inherited));
    let mut command = Command::new(program);
    command.env("RUBYLIB", libraries.map_err(|error| format!("cannot use the temporary directory: {error}"))?);
    // Ruby reads manifests and templates in the encoding of the locale.
    command.env("LC_ALL", "C.UTF-8").env_remove("NOTIFY_SOCKET").env_remove("MGMT_TOKEN");
    command.env("MGMT_PUPPET_STORE", directory.path()).args(["mgmt", "--color=false"]);
    command.current_dir("/").process_group(0);
    Ok((command, directory))
}

fn write_ruby_files() -> io::Result<TempDir> {
    let directory = private_directory()?;
    for (name, text) in RUBY_FILES {
        let path = directory.path().join("puppet").join(name);
        std::fs::create_dir_all(path.parent().expect("each name has a directory"))?;
        std::fs::write(path, text)?;
    }
    Ok(directory)
}

/// A temporary directory that only this user can enter.
///
/// # Errors
/// It cannot be created.
pub fn private_directory() -> io::Result<TempDir> {
    tempfile::Builder::new().prefix("mgmt-puppet-").permissions(std::fs::Permissions::from_mode(0o700)).tempdir()
}

/// Directories as Puppet's `--modulepath` takes them.
pub(super) fn join_module_path(directories: &[impl AsRef<Path>]) -> String {
    directories.iter().map(|directory| directory.as_ref().to_string_lossy()).collect::<Vec<_>>().join(":")
}

/// Kills the process group of a command from [`puppet_command`].
pub(super) fn kill_group(process: u32) {
    if let Some(group) = Pid::from_raw(process.cast_signed()) {
        // The group may have ended by itself.
        kill_process_group(group, Signal::KILL).ok();
    }
}

/// Puppet's own errors in its output, or else the last line. Facter's errors do not stop Puppet.
pub(super) fn error_lines(output: &str) -> String {
    const CHARS_MAX: usize = 1500;
    let is_reason = |error: &&str| !error.starts_with("Facter") && !error.starts_with("Try 'puppet help");
    let first = output.lines().filter_map(|line| line.strip_prefix("Error: ")).find(is_reason);
    let line = first.or_else(|| output.lines().rfind(|line| !line.trim().is_empty()));
    line.unwrap_or("it printed nothing").chars().take(CHARS_MAX).collect()
}
