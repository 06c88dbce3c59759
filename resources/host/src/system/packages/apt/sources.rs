//! Tells whether the package lists of apt are from before a change of its sources. apt would use them without a word.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mgmt_engine::Clock;

pub(in crate::system::packages) const LISTS_DIR: &str = "/var/lib/apt/lists";
use crate::system::files::paths_in;

/// The package sources, and then their keys.
pub(in crate::system::packages) const SOURCE_PATHS: [&str; 5] = [
    "/etc/apt/sources.list",
    "/etc/apt/sources.list.d",
    "/etc/apt/keyrings",
    "/etc/apt/trusted.gpg.d",
    "/usr/share/keyrings",
];
/// An older source without lists is one that the host has lived with. It must not keep packages from being installed.
const NEW_SOURCE_AGE_MAX: Duration = Duration::from_secs(86_400);

fn changed_at(path: &Path) -> Option<SystemTime> {
    let file = path.metadata().ok()?;
    Some(
        UNIX_EPOCH
            + Duration::from_secs(file.ctime().unsigned_abs())
            + Duration::from_nanos(file.ctime_nsec().unsigned_abs()),
    )
}

/// These paths and their members.
pub(super) fn with_members(paths: &[&str]) -> impl Iterator<Item = PathBuf> {
    paths.iter().flat_map(|path| paths_in(Path::new(path)).unwrap_or_default().into_iter().chain([PathBuf::from(path)]))
}

/// Whether a source or key has changed since the last `apt-get update` began.
pub(in crate::system::packages) fn are_newer_than_lists() -> bool {
    // Each update sets the owner of `partial`, also one that finds nothing new.
    let refreshed_at = changed_at(&Path::new(LISTS_DIR).join("partial")).max(changed_at(Path::new(LISTS_DIR)));
    with_members(&SOURCE_PATHS).any(|path| changed_at(&path) > refreshed_at)
}

/// The address of a new source that no update could read.
pub(in crate::system::packages) fn new_source_without_lists() -> Option<String> {
    let lists = paths_in(Path::new(LISTS_DIR)).ok()?;
    let lists: Vec<_> = lists.iter().filter_map(|list| Some(letters_of(list.file_name()?.to_str()?))).collect();
    let is_read = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "list" || ending == "sources");
    let is_new = |path: &PathBuf| changed_at(path).is_some_and(|time| time + NEW_SOURCE_AGE_MAX > Clock::wall());
    let texts = with_members(&SOURCE_PATHS[..2])
        .filter(is_read)
        .filter(is_new)
        .filter_map(|path| std::fs::read_to_string(path).ok());
    texts
        .flat_map(|text| addresses(&text))
        .find(|address| !lists.iter().any(|list| list.starts_with(&letters_of(address))))
}

/// The addresses in a file of either format, without scheme and password: that is how apt names their lists.
fn addresses(text: &str) -> Vec<String> {
    let is_off = |line: &str| line.split_whitespace().collect::<String>().eq_ignore_ascii_case("enabled:no");
    let is_source = |line: &&str| {
        ["deb ", "deb\t", "uris:"].iter().any(|start| line.trim_start().to_lowercase().starts_with(start))
    };
    let text = text.replace('\r', "");
    let lines = text.split("\n\n").filter(|stanza| !stanza.lines().any(is_off)).flat_map(str::lines).filter(is_source);
    let words = lines.flat_map(|line| line.split_whitespace().take_while(|word| !word.starts_with('#')));
    let places =
        words.filter(|word| !word.contains(['=', '$'])).filter_map(|word| word.split_once(":/").map(|(_, rest)| rest));
    places.map(|place| place.rsplit('@').next().unwrap_or(place).trim_start_matches('/').to_owned()).collect()
}

/// The letters and digits of an address or of the name of a list, where apt writes other characters as `_` or `%XX`.
fn letters_of(text: &str) -> String {
    let mut parts = text.split('%');
    let first = parts.next().into_iter();
    first
        .chain(parts.filter_map(|part| part.get(2..)))
        .flat_map(str::chars)
        .filter(char::is_ascii_alphanumeric)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_both_formats_name_their_lists() {
        let text = "# deb http://old/ x\ndeb [signed-by=/k] https://u:secret@a.example/my_apt x main # http://b/\r\n\r\n\
                    Types: deb\nURIs: file:/srv/c http://d:81\n\nURIs: http://off\nEnabled: no\n";
        assert_eq!(addresses(text), ["a.example/my_apt", "srv/c", "d:81"]);
        assert!(letters_of("a.example_my%5fapt_dists_x_InRelease").starts_with(&letters_of("a.example/my_apt")));
    }
}
