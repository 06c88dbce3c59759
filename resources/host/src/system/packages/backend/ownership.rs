//! Which paths belong to any package.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::machine::Machine;
use crate::system::files::{if_present, paths_in};
use crate::system::paths::RealPaths;

pub(crate) const DPKG_LISTS: &str = "/var/lib/dpkg/info";

pub(crate) fn shipped_among(machine: &Machine, paths: &[&Path]) -> io::Result<Vec<PathBuf>> {
    let names: BTreeSet<_> = paths.iter().filter_map(|path| path.file_name()?.to_str()).collect();
    let (mut real, mut shipped) = (RealPaths::default(), Vec::new());
    let mut search = |list: &[u8]| {
        let list = String::from_utf8_lossy(list);
        let candidates =
            list.lines().filter(|line| line.rsplit_once('/').is_some_and(|(_, name)| names.contains(name)));
        // Packages still say /lib for /usr/lib.
        shipped.extend(candidates.map(|line| real.of_entry(Path::new(line))).filter(|path| paths.contains(&&**path)));
    };
    let (lists, rpm) = (paths_in(&machine.path(DPKG_LISTS))?, machine.path("/usr/bin/rpm"));
    for list in lists.iter().filter(|path| path.extension().is_some_and(|ending| ending == "list")) {
        if_present(std::fs::read(list))?.iter().for_each(|list| search(list));
    }
    if lists.is_empty() && rpm.exists() {
        let output = Command::new(rpm).args(["--query", "--all", "--list"]).stdin(Stdio::null()).output()?;
        if !output.status.success() {
            return Err(io::Error::other(format!("rpm: {}", String::from_utf8_lossy(&output.stderr).trim())));
        }
        search(&output.stdout);
    }
    Ok(shipped)
}
