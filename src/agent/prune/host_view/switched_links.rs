//! Recognizes the files that stay in a previous release when an application switches `current` to the next one.

use std::path::{Path, PathBuf};

use mgmt_host::system::paths::RealPaths;

/// The symbolic links in `declared` through which it may have led to `former`, or to a directory above `former`.
///
/// The ledger has only resolved paths, so the link's previous target has to be a sibling of the present one. Any other
/// difference counts as an edit of the path.
pub(super) fn switched_links(declared: &Path, former: &Path, real: &mut RealPaths) -> Vec<PathBuf> {
    let mut links = Vec::new();
    for above in declared.ancestors() {
        let link = real.of_entry(above);
        let target = real.of_target(above);
        let rest = declared.strip_prefix(above).expect("it is an ancestor");
        if link != target && is_in_sibling(former, &target, rest) {
            links.push(link);
        }
    }
    links
}

/// Whether `path` is at or below `SIBLING/rest`, for another directory beside `directory`.
fn is_in_sibling(path: &Path, directory: &Path, rest: &Path) -> bool {
    let Some(inner) = directory.parent().and_then(|parent| path.strip_prefix(parent).ok()) else { return false };
    let mut components = inner.components();
    !path.starts_with(directory) && components.next().is_some() && components.as_path().starts_with(rest)
}
