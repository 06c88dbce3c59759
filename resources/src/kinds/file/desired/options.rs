//! The parameters that few file resources have: which entries they keep, how far they reach, and further attributes. Pure.

use std::path::Path;
use std::sync::Arc;

use crate::kind::{ParamProblem, Params};
use crate::kinds::file::modes::FileMode;
use crate::kinds::file::security::SecuritySpec;
use crate::relations::ignored_members::IgnoredMembers;

/// The values of the parameters with the same names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::kinds::file) struct FileOptions {
    pub(in crate::kinds::file) replace: bool,
    pub(in crate::kinds::file) any_type: bool,
    pub(in crate::kinds::file) keep_directories: bool,
    pub(in crate::kinds::file) skip_managed: bool,
    pub(in crate::kinds::file) all_entries: bool,
    pub(in crate::kinds::file) source_modes: bool,
    pub(in crate::kinds::file) directory_mode: Option<FileMode>,
    pub(in crate::kinds::file) depth: Option<u64>,
    pub(in crate::kinds::file) ignore: IgnoredMembers,
    pub(in crate::kinds::file) parents: bool,
    /// `unsafe_writes`.
    pub(in crate::kinds::file) in_place: bool,
    /// `acl`, `default_acl`, `capabilities` and `selinux`.
    pub(in crate::kinds::file) security: Option<Arc<SecuritySpec>>,
}

impl Default for FileOptions {
    fn default() -> Self {
        Self {
            replace: true,
            any_type: false,
            keep_directories: false,
            skip_managed: false,
            all_entries: false,
            source_modes: true,
            directory_mode: None,
            depth: None,
            ignore: IgnoredMembers::default(),
            parents: false,
            in_place: false,
            security: None,
        }
    }
}

impl FileOptions {
    /// Reads the parameters of the resource at `path`, a normalised path.
    pub(super) fn parse(
        params: &mut Params,
        path: &Path,
        problems: &mut Vec<ParamProblem>,
        warnings: &mut Vec<ParamProblem>,
    ) -> Self {
        let default = Self::default();
        Self {
            replace: params.bool("replace").unwrap_or(default.replace),
            any_type: params.bool("any_type").unwrap_or(default.any_type),
            keep_directories: params.bool("keep_directories").unwrap_or(default.keep_directories),
            skip_managed: params.bool("skip_managed").unwrap_or(default.skip_managed),
            all_entries: params.bool("all_entries").unwrap_or(default.all_entries),
            source_modes: params.bool("source_modes").unwrap_or(default.source_modes),
            directory_mode: parse_mode(params, "directory_mode", problems),
            depth: params.count("depth"),
            ignore: IgnoredMembers::parse(&params.texts("ignore"), path, problems, warnings),
            parents: params.bool("parents").unwrap_or(default.parents),
            in_place: params.bool("unsafe_writes").unwrap_or(default.in_place),
            security: SecuritySpec::parse(params, problems),
        }
    }

    /// Whether a present entry stays, whatever its type.
    pub(in crate::kinds::file) const fn keeps_type(&self) -> bool {
        self.any_type || !self.replace
    }

    /// Chooses between `mode` and `directory_mode`.
    pub(in crate::kinds::file) fn mode_for<'a>(
        &'a self,
        mode: Option<&'a FileMode>,
        is_directory: bool,
    ) -> Option<&'a FileMode> {
        self.directory_mode.as_ref().filter(|_| is_directory).or(mode)
    }

    /// Whether the permissions of an existing copy depend on those of its source.
    pub(in crate::kinds::file) const fn follows_source_mode(&self) -> bool {
        self.source_modes && self.replace
    }

    /// Whether recursion covers the members of a directory at this level. The managed directory is at level 0.
    pub(in crate::kinds::file) fn enters_level(&self, level: usize) -> bool {
        self.depth.is_none_or(|depth| (level as u64) < depth)
    }
}

/// Reads a parameter that contains a mode.
pub(super) fn parse_mode(
    params: &mut Params,
    field: &'static str,
    problems: &mut Vec<ParamProblem>,
) -> Option<FileMode> {
    let mode = FileMode::parse(&params.non_empty_text(field)?);
    mode.map_err(|message| problems.push(ParamProblem::new(field, message))).ok()
}
