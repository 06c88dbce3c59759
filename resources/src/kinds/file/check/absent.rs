//! The check of a path that must not exist.

use std::sync::atomic::Ordering;

use rustix::fs::FileType;

use mgmt_engine::resource::{CheckResult, Fault};

use crate::kinds::file::attributes::file_type;
use crate::kinds::file::drift::{FileDifference, FileRepair};
use crate::kinds::file::remove;

use super::{FileCheck, FileCheckError, FileCheckResult};

impl FileCheck<'_> {
    pub(super) fn check_absent(&self, wants_directory: bool) -> FileCheckResult {
        let Some(stat) = self.present_entry()? else { return Ok(CheckResult::Converged) };
        let path = self.path();
        let is_directory = file_type(&stat) == FileType::Directory;
        if is_directory && self.desired.options.keep_directories {
            if !self.kept_directory_logged.swap(true, Ordering::Relaxed) {
                tracing::warn!("{} is not removed: it is a directory, and keep_directories is set", path.display());
            }
            return Ok(CheckResult::Converged);
        }
        if is_directory != wants_directory && !self.desired.force {
            let why = match is_directory {
                true => "it is a directory; end path with a slash, or set force",
                false => "it is not a directory, although path ends with a slash; remove the slash, or set force",
            };
            return Err(Fault::path("remove", path, why).into());
        }
        self.check_removable()?;
        if is_directory {
            self.check_removable_directory()?;
        }
        self.check_replaceable(&stat)?;
        self.drifted(vec![FileDifference::Unwanted], FileRepair::Remove, Some(stat))
    }

    fn check_removable_directory(&self) -> Result<(), FileCheckError> {
        let path = self.path();
        let fault = |error| Fault::path("read", path, error);
        let directory = self.entry_ref()?.open_directory().map_err(fault)?;
        if remove::entry_names(&directory).map_err(fault)?.is_empty() {
            return Ok(());
        }
        if !(self.desired.recurse && self.desired.force) {
            return Err(Fault::path("remove", path, "it is not empty; set recurse and force to remove it").into());
        }
        self.check_no_mounts()
    }
}
