//! Refuses a state directory in which a newer program has written.

use std::path::Path;

use mgmt_host::safety::data_records::DataRecords;
use mgmt_host::safety::failed_jobs::FailedJobs;
use mgmt_host::safety::removals::RemovalGuard;
use mgmt_host::system::files::state::StateError;

use crate::handover::installed_site::InstalledSite;
use crate::handover::store::ApplyStore;
use crate::prune::LedgerFile;
use crate::restored_access::RestoredAccess;
use crate::service::index::HostIndex;
use crate::service::limits::RetentionLimits;
use crate::service::pauses::PauseFile;
use crate::service::pending_refreshes::PendingRefreshFile;
use crate::service::record::ServiceRecord;
use crate::service::unfinished::UnfinishedFile;

/// Looks at the files whose readers continue after an error, before a command changes anything.
///
/// # Errors
/// One of them is too new.
pub fn refuse_newer(directory: &Path) -> Result<(), StateError> {
    RetentionLimits::file(directory).refuse_newer()?;
    ServiceRecord::file(directory).refuse_newer()?;
    HostIndex::file(directory).refuse_newer()?;
    HostIndex::file(&directory.join("apply")).refuse_newer()?;
    PendingRefreshFile::in_directory(directory).file().refuse_newer()?;
    PauseFile::in_directory(directory).file().refuse_newer()?;
    UnfinishedFile::in_directory(directory).file().refuse_newer()?;
    LedgerFile::in_directory(directory).file().refuse_newer()?;
    InstalledSite::file(directory).refuse_newer()?;
    ApplyStore::new(directory).file().refuse_newer()?;
    ApplyStore::for_ssh(directory).file().refuse_newer()?;
    RestoredAccess::in_directory(directory).file().refuse_newer()?;
    DataRecords::in_directory(directory).refuse_newer()?;
    FailedJobs::in_directory(directory).refuse_newer()?;
    RemovalGuard::in_directory(directory).refuse_newer()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use mgmt_base::failure::{Exit, Failure};
    use mgmt_host::safety::data_records::DataRecord;
    use mgmt_host::safety::held_change::HeldChange;
    use mgmt_host::system::files::state::StateFile;
    use mgmt_host::system::saved_state::SavedState;

    use super::*;
    use crate::deploy::host::directory::DeployDirectory;

    /// Whether there is a value.
    type Loaded = Result<bool, Exit>;
    const REFUSED: Loaded = Err(Exit::Disk);
    const ABSENT: Loaded = Ok(false);
    const TOO_NEW: &str = "{\"format_version\": 2, \"value\": 7}\nand more";

    fn check<T>(top: &Path, file: &StateFile<T>, empty: Loaded, damaged: Loaded) {
        let (path, load) = (file.path(), || file.load().map(|it| it.is_some()).map_err(|it| Failure::from(it).exit));
        assert_eq!(load(), ABSENT, "{path:?}");
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        for (bytes, expected) in [(&b""[..], empty), (b"{\"\xff", damaged), (TOO_NEW.as_bytes(), Err(Exit::Outdated))] {
            fs::write(path, bytes).unwrap();
            assert_eq!(load(), expected, "{path:?} with {}", bytes.escape_ascii());
        }
        let fails_its_reader = ["deploy", "memory"].iter().any(|folder| path.starts_with(top.join(folder)));
        assert!(file.remove().is_err() && (fails_its_reader || refuse_newer(top).is_err()), "{path:?}");
        assert_eq!(fs::read_to_string(path).unwrap(), TOO_NEW);
        // Not even root can read a link to itself.
        for (target, expected) in [(path, REFUSED), (top, damaged), (&top.join("nothing"), damaged)] {
            fs::remove_file(path).unwrap();
            std::os::unix::fs::symlink(target, path).unwrap();
            assert_eq!(load(), expected, "{path:?} to {target:?}");
        }
        refuse_newer(top).unwrap();
    }

    #[test]
    fn each_file_follows_its_rule_when_it_is_missing_empty_damaged_too_new_or_unreadable() {
        let directory = tempfile::tempdir().unwrap();
        let (top, deploy) = (directory.path(), DeployDirectory::new(directory.path()));
        check(top, &ServiceRecord::file(top), REFUSED, REFUSED);
        check(top, &PauseFile::in_directory(top).file(), REFUSED, REFUSED);
        check(top, &HeldChange::file(top.join("held/a.held")), REFUSED, REFUSED);
        check(top, &UnfinishedFile::in_directory(top).file(), REFUSED, REFUSED);
        check(top, &DataRecord::file(top.join("data/a.json")), REFUSED, REFUSED);
        check(top, &deploy.obey_file(), REFUSED, REFUSED);
        check(top, &deploy.state_file(), REFUSED, REFUSED);
        check(top, &deploy.labels_file(), REFUSED, REFUSED);
        check(top, &LedgerFile::in_directory(top).file(), ABSENT, ABSENT);
        check(top, &InstalledSite::file(top), ABSENT, ABSENT);
        check(top, &FailedJobs::in_directory(top).file("a.service"), ABSENT, ABSENT);
        check(top, &RetentionLimits::file(top), ABSENT, ABSENT);
        check(top, &HostIndex::file(top), ABSENT, ABSENT);
        check(top, &HostIndex::file(&top.join("apply")), ABSENT, ABSENT);
        check(top, &SavedState::new(top.join("memory")).file("kind", "name"), ABSENT, ABSENT);
        check(top, &PendingRefreshFile::in_directory(top).file(), Ok(true), ABSENT);
    }

    #[test]
    fn saving_replaces_a_damaged_file_and_no_newer_one() {
        let directory = tempfile::tempdir().unwrap();
        let file = DeployDirectory::new(directory.path()).obey_file();
        file.save(&None).unwrap();
        for (before, after) in [("{", "{\"format_version\":1,\"value\":null}\n"), (TOO_NEW, TOO_NEW)] {
            fs::write(file.path(), before).unwrap();
            assert_eq!(file.save(&None).is_ok(), before != after);
            assert_eq!(fs::read_to_string(file.path()).unwrap(), after);
        }
    }
}
