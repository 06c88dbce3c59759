//! Checks the text of a path that another host has chosen. Pure: the directories on the way are checked on each access.

use std::path::{Path, PathBuf};

use mgmt_host::system::paths::{is_within, normalize_path, overlap};

use crate::kinds::file::stale_temp;

/// The longest name that common file systems accept.
const NAME_BYTES_MAX: usize = 255;
/// The longest path that the kernel accepts, including the final zero byte.
const PATH_BYTES_MAX: usize = 4096;

/// Returns why `text`, a path as written, is not allowed below `confining_dir`. Ambiguous paths are refused.
pub(super) fn confined_path_problem(text: &str, confining_dir: &Path, protected: &[PathBuf]) -> Option<String> {
    if text.contains('\0') {
        // Reported by the rules for all paths.
        return None;
    }
    let path = normalize_path(Path::new(text));
    let root = confining_dir.display();
    // A slash at the end is allowed: it means a directory.
    let parts: Vec<&str> = text.strip_suffix('/').unwrap_or(text).split('/').collect();
    if parts.contains(&"..") {
        return Some(format!("{text} contains \"..\", but must stay below {root}: remove the \"..\""));
    }
    if !text.starts_with('/') || !is_within(&path, confining_dir) || is_within(confining_dir, &path) {
        return Some(format!("{text} is outside of the allowed directory {root}"));
    }
    if parts.last() == Some(&"") || parts.contains(&".") {
        return Some(format!("{text} has an empty or \".\" path component: remove that component"));
    }
    if parts.iter().any(|part| part.len() > NAME_BYTES_MAX) || text.len() >= PATH_BYTES_MAX {
        return Some(format!(
            "a file name is longer than {NAME_BYTES_MAX} bytes, or the path is {PATH_BYTES_MAX} bytes or longer"
        ));
    }
    if parts.iter().any(|part| stale_temp::is_temporary(part.as_ref())) {
        return Some(format!("{text} has a name that mgmt uses for its temporary files"));
    }
    let protected = protected.iter().find(|protected| overlap(&path, protected))?;
    Some(format!("{text} would affect {}, which mgmt needs", protected.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> bool {
        confined_path_problem(text, Path::new("/p"), &[PathBuf::from("/p/state"), PathBuf::from("/p/etc/graph.yaml")])
            .is_some()
    }

    #[test]
    fn paths_below_the_directory_are_allowed() {
        for text in ["/p/a", "/p/a/", "/p/a/b", "/p//a", "/p/..a", "/p/...", "/p/a..", "/p/.a", "/p/ä\n", "/p/stat"] {
            assert!(!refused(text), "{text}");
        }
        assert!(!refused(&format!("/p/{}", "x".repeat(255))));
        assert!(confined_path_problem("/a", Path::new("/"), &[]).is_none());
    }

    #[test]
    fn paths_that_could_lead_out_are_refused() {
        for text in ["/", "/p", "/p/", "/p//", "/q", "/pq", "/pq/a", "p/a", "a", ""] {
            assert!(refused(text), "{text}: elsewhere");
        }
        for text in ["/p/..", "/p/../", "/p/../x", "/p/a/../b", "/p/a/..", "/../p/a", "/q/../p/a"] {
            assert!(refused(text), "{text}: goes up");
        }
        for text in ["/p/.", "/p/./", "/p/a/.", "/p/./a", "/p/a//", "/p/a/b//"] {
            assert!(refused(text), "{text}: empty or dot");
        }
        assert!(refused(&format!("/p/{}", "x".repeat(256))));
        assert!(refused(&format!("/p/{}/x", "x".repeat(256))));
        assert!(refused(&format!("/p{}", "/x".repeat(2047))), "too long in all");
    }

    #[test]
    fn paths_that_mgmt_needs_are_refused() {
        for text in ["/p/state", "/p/state/", "/p/state/x", "/p/etc/graph.yaml", "/p/etc/", "/p/.mgmt~12-3"] {
            assert!(refused(text), "{text}");
        }
        assert!(confined_path_problem("/state", Path::new("/"), &[PathBuf::from("/state/a")]).is_some());
    }
}
