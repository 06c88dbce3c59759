//! Keeps secrets and private sources out of files that all users can read, unless the site declares that mode.
//!
//! A repair that would add such contents fails. A file that already has them is repaired, and is a warning.

use std::path::{Path, PathBuf};

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{Applied, CheckResult, Fault};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::privacy::OTHERS_READ;
use mgmt_host::system::files::{FileStamp, is_world_readable};

use crate::kinds::file::FileResource;
use crate::kinds::file::contents::DesiredContents;
use crate::kinds::file::desired::DesiredType;
use crate::kinds::file::drift::{FileDifference, FileDrift, FileRepair};
use crate::kinds::file::edited::read::{EDITED_BYTES_MAX, read_bounded};

/// What all users could read.
#[derive(Debug, Clone, Copy)]
pub(super) enum Exposed {
    Secret,
    /// A secret in a file of which the resource manages a part.
    SecretInPart,
    PrivateSource,
}

impl Exposed {
    const fn remedy(self) -> &'static str {
        match self {
            Self::Secret => "Set `mode`, such as '0600'",
            Self::SecretInPart => "Add a `file` resource for that path with a `mode`, such as '0600'",
            Self::PrivateSource => "Set `mode`, such as '0600', or make the source as readable as the graph file",
        }
    }

    const fn contents(self) -> &'static str {
        match self {
            Self::Secret | Self::SecretInPart => "a secret",
            Self::PrivateSource => "the contents of a private source",
        }
    }

    pub(super) fn fault(self, path: &Path) -> Fault {
        let why = format!("all users can read it, and it would get {}. {}", self.contents(), self.remedy());
        Fault::path("write", path, why)
    }

    pub(super) fn warning(self, path: &Path) -> Deferral {
        let text = format!("all users can read {}, which has {}. {}", path.display(), self.contents(), self.remedy());
        Deferral::new(Reason::ReportedOnlyWarning, text)
    }
}

impl FileResource {
    /// Runs `work` on a thread that may block if a path is on a slow file system.
    async fn off_worker<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        if !self.desired.slow {
            return work(self);
        }
        let this = self.clone();
        run_blocking(move || work(&this)).await?
    }

    /// Refuses a repair that would expose something. Turns an exposed file that is as declared into a warning.
    pub(super) async fn guard_exposure(
        &self,
        result: CheckResult<FileDrift>,
        keeps_records: bool,
    ) -> Result<CheckResult<FileDrift>, Fault> {
        self.off_worker(move |this| match result {
            CheckResult::Drifted(drift) => this.prevent_exposure(drift).map(CheckResult::Drifted),
            CheckResult::Converged if !this.desired.is_edit => {
                Ok(this.exposure_warning(keeps_records)?.map_or(CheckResult::Converged, CheckResult::Deferred))
            }
            result => Ok(result),
        })
        .await
    }

    /// Adds a warning to the result of a repair, if the file or these members of its tree are exposed.
    pub(super) async fn warn_after_repair(&self, applied: Applied, members: Vec<PathBuf>) -> Result<Applied, Fault> {
        let warn = move |this: &Self| {
            for path in &members {
                this.host.safety.file_records.set_exposed(path, "", FileStamp::of(path));
            }
            Ok(members.first().map(|path| Exposed::PrivateSource.warning(path)).or(this.exposure_warning(true)?))
        };
        Ok(match (applied, self.off_worker(warn).await?) {
            (Applied::Changed { summary, .. }, Some(deferral)) => {
                Applied::Deferred { deferral, done: Some(summary.into()) }
            }
            (applied, _) => applied,
        })
    }

    /// What it writes that the site does not let all users read.
    fn private_contents(&self) -> Option<Exposed> {
        let desired = &*self.desired;
        match &desired.entry_type {
            DesiredType::File(_) if desired.has_declared_readers() => None,
            DesiredType::File(_) if desired.privacy.secrets.is_some() => {
                Some(if desired.is_edit { Exposed::SecretInPart } else { Exposed::Secret })
            }
            DesiredType::File(DesiredContents::CopyOf(_) | DesiredContents::Fragments(_))
                if desired.options.replace && desired.has_private_source() =>
            {
                Some(Exposed::PrivateSource)
            }
            _ => None,
        }
    }

    /// Whether the present file has each of the resource's secrets. Empty if they are not known.
    fn present_secrets(&self) -> Result<Vec<bool>, Fault> {
        let Some(secrets) = self.desired.privacy.secrets.as_ref().filter(|it| it.are_known()) else {
            return Ok(Vec::new());
        };
        let contents = read_bounded(&self.desired.path, EDITED_BYTES_MAX)?.flatten().unwrap_or_default();
        Ok(secrets.found_in(&contents).collect())
    }

    /// Fails if the repair would let all users read something for the first time, unless it can make a file private again.
    fn prevent_exposure(&self, drift: FileDrift) -> Result<FileDrift, Fault> {
        let path = &self.desired.path;
        let writes =
            matches!(drift.repair, FileRepair::Write { .. }) && drift.differences.contains(&FileDifference::Contents);
        let Some(present) = drift.replaced_file().filter(|file| writes && file.st_mode & OTHERS_READ != 0) else {
            return Ok(drift);
        };
        let Some(exposed) = self.private_contents() else { return Ok(drift) };
        if drift.final_bits() & OTHERS_READ == 0 || !is_world_readable(path) {
            return Ok(drift);
        }
        let secrets = self.present_secrets()?;
        let has_secrets = !secrets.is_empty() && secrets.iter().all(|is_present| *is_present);
        let records = &self.host.safety.file_records;
        if has_secrets || records.was_exposed_before(path, self.writer(), present.into()) {
            return Ok(drift);
        }
        // Somebody may have opened the present file already, so only a new one can be private.
        let replaces_file = !self.desired.is_edit && !drift.writes_in_place();
        if replaces_file && records.was_private_before(path, self.writer(), present.into()) {
            return Ok(FileDrift { closes_file: true, ..drift });
        }
        Err(exposed.fault(path))
    }

    /// The warning for a file that is as declared, if all users can read its private contents.
    pub(super) fn exposure_warning(&self, records: bool) -> Result<Option<Deferral>, Fault> {
        let desired = &*self.desired;
        let Some(exposed) = self.private_contents() else { return Ok(None) };
        let is_public = desired.path.is_file() && is_world_readable(&desired.path);
        let is_exposed = is_public && {
            let secrets = self.present_secrets()?;
            if secrets.is_empty() { !desired.options.keeps_type() } else { secrets.contains(&true) }
        };
        if records {
            let version = if is_exposed { FileStamp::of(&desired.path) } else { None };
            self.host.safety.file_records.set_exposed(&desired.path, self.writer(), version);
        }
        Ok(is_exposed.then(|| exposed.warning(&desired.path)))
    }

    /// Tells the resources that write secrets into one file apart.
    fn writer(&self) -> &str {
        self.secret_writer.as_deref().unwrap_or_default()
    }
}
