//! The members of a directory that `ignore` names. Pure: paths are only compared, never opened.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use mgmt_host::system::paths::glob::NameGlob;
use mgmt_host::system::paths::normalize_path;

use crate::kind::ParamProblem;

/// Members that recursion leaves alone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct IgnoredMembers {
    globs: Vec<NameGlob>,
    /// Relative to the managed directory.
    paths: BTreeSet<PathBuf>,
}

impl IgnoredMembers {
    /// Parses the items for the managed directory `root`, a normalised path.
    pub(crate) fn parse(
        items: &[String],
        root: &Path,
        problems: &mut Vec<ParamProblem>,
        warnings: &mut Vec<ParamProblem>,
    ) -> Self {
        let (mut ignored, mut first_outside) = (Self::default(), None);
        for item in items {
            let mut refuse = |why: &str| problems.push(ParamProblem::new("ignore", format!("'{item}' {why}")));
            if item.starts_with('/') {
                let path = normalize_path(Path::new(item));
                match path.strip_prefix(root) {
                    _ if root.starts_with(&path) => {
                        refuse("covers the whole directory: list entries inside it instead")
                    }
                    Ok(member) => ignored.paths.extend([member.to_path_buf()]),
                    Err(_) => first_outside = first_outside.or(Some(item)),
                }
            } else if item.is_empty() || item.contains('/') {
                refuse("can never match: write a pattern without a slash, or an absolute path");
            } else if let Some(glob) = NameGlob::parse(item) {
                ignored.globs.push(glob);
            } else {
                refuse("has a [ without a ]: write \\[ for the character itself");
            }
        }
        if let Some(item) = first_outside {
            let message = format!("'{item}' has no effect: it does not start with {}", root.display());
            warnings.push(ParamProblem::mistake("ignore", message));
        }
        ignored
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.globs.is_empty() && self.paths.is_empty()
    }

    pub(crate) fn has_globs(&self) -> bool {
        !self.globs.is_empty()
    }

    pub(crate) fn matches_name(&self, name: &OsStr) -> bool {
        self.globs.iter().any(|glob| glob.matches(&name.to_string_lossy()))
    }

    /// Whether the member `name` of `directory` is ignored. `directory` is relative to the managed directory.
    pub(crate) fn contains(&self, directory: &Path, name: &OsStr) -> bool {
        self.matches_name(name) || (!self.paths.is_empty() && self.paths.contains(&directory.join(name)))
    }

    /// Whether an exact path leads through this member.
    pub(crate) fn has_path_below(&self, member: &Path) -> bool {
        let mut following = self.paths.range::<Path, _>((Bound::Excluded(member), Bound::Unbounded));
        following.next().is_some_and(|path| path.starts_with(member))
    }
}
