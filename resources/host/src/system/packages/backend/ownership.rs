//! Which package each path belongs to.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::machine::Machine;
use crate::system::files::{if_present, paths_in};
use crate::system::paths::RealPaths;

pub(crate) const DPKG_LISTS: &str = "/var/lib/dpkg/info";
/// The configuration files that Debian's packages install with ucf, such as `sshd_config`. dpkg does not list them.
const UCF_REGISTRY: &str = "/var/lib/ucf/registry";
/// One line for each file, with the same columns as ucf's registry.
const RPM_FORMAT: &str = "[%{=NAME} %{FILENAMES}\\n]";

pub(crate) fn owners_of(machine: &Machine, paths: &[&Path]) -> io::Result<BTreeMap<PathBuf, String>> {
    let names: BTreeSet<_> = paths.iter().filter_map(|path| path.file_name()?.to_str()).collect();
    let (mut real, mut owners) = (RealPaths::default(), BTreeMap::new());
    let mut add = |package: &str, file: &str| {
        if file.rsplit_once('/').is_some_and(|(_, name)| names.contains(name)) {
            // Packages still say /lib for /usr/lib.
            let path = real.of_entry(Path::new(file));
            if paths.contains(&&*path) {
                owners.entry(path).or_insert_with(|| package.to_owned());
            }
        }
    };
    let (lists, rpm) = (paths_in(&machine.path(DPKG_LISTS))?, machine.path("/usr/bin/rpm"));
    for list in lists.iter().filter(|path| path.extension().is_some_and(|ending| ending == "list")) {
        let stem = list.file_stem().unwrap_or_default().to_string_lossy();
        let package = stem.split_once(':').map_or(&*stem, |(name, _architecture)| name);
        let files = if_present(std::fs::read(list))?.unwrap_or_default();
        String::from_utf8_lossy(&files).lines().for_each(|file| add(package, file));
    }
    let table = match lists.is_empty() && rpm.exists() {
        true => rpm_files(&rpm)?,
        false => if_present(std::fs::read(machine.path(UCF_REGISTRY)))?.unwrap_or_default(),
    };
    for (package, file) in String::from_utf8_lossy(&table).lines().filter_map(|line| line.split_once([' ', '\t'])) {
        add(package, file.trim_start());
    }
    Ok(owners)
}

fn rpm_files(rpm: &Path) -> io::Result<Vec<u8>> {
    let output =
        Command::new(rpm).args(["--query", "--all", "--queryformat", RPM_FORMAT]).stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("rpm: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(output.stdout)
}
