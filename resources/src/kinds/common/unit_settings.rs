//! Reads from the files of a unit which paths and accounts it uses, while a graph is built and systemd cannot be asked.
//! A setting that a later one overrides counts too, because the running process may be older than the override.

use std::path::{Path, PathBuf};

use mgmt_host::system::paths::normalize_path;

use crate::kind::DependencyKey;

/// How much of a unit file is read.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The text of a unit's files, with the specifiers replaced that follow from its name.
pub(crate) struct UnitSettings(String);

impl UnitSettings {
    pub(crate) fn read(unit: &str, files: impl IntoIterator<Item = PathBuf>) -> Self {
        let stem = unit.rsplit_once('.').map_or(unit, |(stem, _)| stem);
        let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
        let text: String = files.into_iter().map(|file| read_unit_file(&file) + "\n").collect();
        let specifiers = [("%n", unit), ("%N", stem), ("%p", prefix), ("%i", instance), ("%I", instance)];
        Self(specifiers.iter().fold(text, |text, (specifier, value)| text.replace(specifier, value)))
    }

    pub(crate) fn environment_files(&self) -> impl Iterator<Item = PathBuf> {
        values_of(&self.0, "EnvironmentFile").filter_map(absolute_path)
    }

    /// What the unit needs until it has stopped.
    pub(crate) fn in_use(&self) -> Vec<DependencyKey> {
        let commands = ["ExecStart", "ExecStop", "ExecStopPost"].into_iter().flat_map(|key| values_of(&self.0, key));
        let words = commands.flat_map(str::split_whitespace).chain(values_of(&self.0, "WorkingDirectory"));
        let paths = words.filter_map(absolute_path).chain(self.environment_files()).map(DependencyKey::Path);
        let users = values_of(&self.0, "User").map(|name| DependencyKey::User(name.to_owned()));
        paths
            .chain(users)
            .chain(values_of(&self.0, "Group").map(|name| DependencyKey::Group(name.to_owned())))
            .collect()
    }
}

/// The values of a key in the text of a unit file.
pub(crate) fn values_of<'u>(unit: &'u str, key: &'u str) -> impl Iterator<Item = &'u str> {
    let pairs = unit.lines().filter_map(|line| line.split_once('='));
    pairs.filter(move |(name, _)| name.trim() == key).map(|(_, value)| value.trim())
}

/// The environment files that the text of a unit or drop-in names.
pub fn environment_files_in(text: &[u8]) -> Vec<PathBuf> {
    UnitSettings(String::from_utf8_lossy(text).into_owned()).environment_files().collect()
}

/// The path in a value, without quotes and prefixes such as the `-` of an optional file.
fn absolute_path(value: &str) -> Option<PathBuf> {
    let path = Path::new(value.trim_matches(['"', '\'']).trim_start_matches(['-', '@', ':', '+', '!']));
    path.is_absolute().then(|| normalize_path(path))
}

/// Reads a unit file. An unreadable file counts as empty: the check learns from systemd what is wrong with it.
pub(crate) fn read_unit_file(path: &Path) -> String {
    use std::io::Read as _;
    let mut bytes = Vec::new();
    let Ok(file) = std::fs::File::open(path) else { return String::new() };
    if !file.metadata().is_ok_and(|metadata| metadata.is_file())
        || file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).is_err()
    {
        return String::new();
    }
    String::from_utf8_lossy_owned(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_names_its_paths_and_accounts() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "[Service]\n#User=old\nUser = %p-%i\nEnvironmentFile=-/etc/%N.env\nExecStop=-/opt//stop now\n";
        std::fs::write(&file, text).unwrap();
        let used = UnitSettings::read("app@a.service", [file.path().to_owned()]).in_use();
        let path = |path: &str| DependencyKey::Path(path.into());
        assert_eq!(used, [path("/opt/stop"), path("/etc/app@a.env"), DependencyKey::User("app-a".into())]);
    }
}
