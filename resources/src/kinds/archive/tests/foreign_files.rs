//! Files that did not come from the archive: which are found, and what protects them at each step of a repair.

use std::fs::{File, FileTimes};
use std::time::{Duration, UNIX_EPOCH};

use mgmt_engine::resource::{Applied, ApplyContext, Cause};
use mgmt_host::safety::Safeguards;
use mgmt_host::safety::undo::UndoLimits;

use super::*;
use crate::bed::TestCheckResult;

fn release(number: &str) -> Vec<u8> {
    tar_of(&[TestMember("version", number, plain), TestMember("lib/app.py", "code", plain)])
}

/// Release 1 is unpacked and release 2 is due. The limit on removals is 2.
async fn rig_before_upgrade() -> ArchiveRig {
    let mut rig = ArchiveRig::of(&release("1"));
    let state = rig.0.path("state");
    let host = Arc::get_mut(&mut rig.0.host).unwrap();
    host.safety = Safeguards::in_directory(&host.machine, &state);
    host.safety.removals.as_ref().unwrap().set_limit(2);
    // The old members get no copies then, so all backups are of foreign files.
    host.safety.undo.as_ref().unwrap().set_limits(UndoLimits { file_size: 0, ..UndoLimits::default() });
    rig.converge(&[]).await.unwrap();
    rig.write(&release("2"));
    rig
}

impl ArchiveRig {
    /// Writes a file with the modification time of the archive's members.
    fn add(&self, name: &str, contents: &str) {
        let path = self.0.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, contents).unwrap();
        let times = FileTimes::new().set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000));
        File::open(path).unwrap().set_times(times).unwrap();
    }

    /// The kept files, each with its contents.
    fn backups(&self) -> Vec<String> {
        let versions = self.0.host.safety.undo.as_ref().unwrap().versions().unwrap();
        let files = versions.iter().filter(|version| version.stored.is_file());
        files
            .map(|file| {
                format!("{}={}", self.0.without_dir(file.path.display()), fs::read_to_string(&file.stored).unwrap())
            })
            .collect()
    }

    fn disable_undo(&self) {
        self.0.host.safety.undo.as_ref().unwrap().set_limits(UndoLimits { versions: 0, ..UndoLimits::default() });
    }

    /// Runs `meanwhile` between the check and the repair.
    pub(super) async fn converge_around(&self, meanwhile: impl FnOnce()) -> String {
        let checked = bed::check_resource(&self.built(&[]).unwrap(), Cause::First).await.unwrap();
        let TestCheckResult::Drifted(repair) = checked else { panic!("there is nothing to repair") };
        meanwhile();
        self.0.without_dir(match repair.apply(ApplyContext::for_cause(Cause::First)).await {
            Ok(Applied::Changed { summary, .. } | Applied::Noted(summary)) => summary.into_owned(),
            Ok(Applied::Deferred { deferral, .. }) => format!("held: {deferral}"),
            Ok(Applied::Unchanged) => "unchanged".to_owned(),
            Err(fault) => format!("fails: {fault}"),
        })
    }
}

#[tokio::test]
async fn contents_decide_what_is_foreign_and_times_do_not() {
    let rig = rig_before_upgrade().await;
    rig.add("to/lib/app.py", "edit");
    rig.add("elsewhere/a.jpg", "photo");
    fs::rename(rig.0.path("elsewhere"), rig.0.path("to/uploads")).unwrap();
    fs::write(rig.0.path("to/version"), "1").unwrap();
    assert_eq!(
        rig.converge(&[]).await.unwrap(),
        "unpacked, 2 members; removed the added or changed lib/app.py, uploads/a.jpg. The backup is kept for 7 days. \
         Restore each file by its path, as in: mgmt undo "
            .to_owned()
            + rig.0.path("to/lib").to_str().unwrap()
    );
    assert_eq!(rig.backups(), ["to/lib/app.py=edit", "to/uploads/a.jpg=photo"]);
    assert!(!rig.staging_path().exists());
}

#[tokio::test]
async fn files_that_arrive_after_the_check_are_counted_and_kept() {
    let rig = rig_before_upgrade().await;
    let result = rig.converge_around(|| ["to/a", "to/b", "to/c"].iter().for_each(|name| rig.add(name, "x"))).await;
    assert!(result.starts_with("held: would remove 3 files: the limit of `removals` is 2"), "{result}");
    assert_eq!((rig.0.read("to/version").as_deref(), rig.staging_path().exists()), (Some("1"), false));
    let result = rig.converge_around(|| fs::remove_file(rig.0.path("to/c")).unwrap()).await;
    assert!(result.starts_with("unpacked"), "{result}");
    assert_eq!(rig.backups(), ["to/a=x", "to/b=x"]);
}

#[tokio::test]
async fn a_directory_that_was_filled_after_the_check_is_not_replaced() {
    let rig = ArchiveRig::of(&release("1"));
    let result = rig.converge_around(|| rig.add("to/mine", "x")).await;
    assert!(result.starts_with("fails: cannot unpack to to: it contains files"), "{result}");
    assert_eq!(rig.0.read("to/mine").as_deref(), Some("x"));
}

#[tokio::test]
async fn a_file_without_a_backup_needs_confirmation_or_force() {
    let rig = rig_before_upgrade().await;
    rig.disable_undo();
    rig.add("to/lib/app.pyc", "x");
    let held = rig.converge(&[]).await.unwrap_err();
    assert!(held.starts_with("would remove 1 file: undo is disabled; 1 of the removals cannot be undone"), "{held}");
    let guard = rig.0.host.safety.removals.as_ref().unwrap();
    guard.accept(&guard.held().unwrap()[0]).unwrap();
    assert_eq!(rig.converge(&[]).await.unwrap(), "unpacked, 2 members; discarded the added or changed lib/app.pyc");
    rig.write(&release("3"));
    rig.add("to/mine", "x");
    let forced = rig.converge(&[("force", "true")]).await.unwrap();
    assert_eq!(forced, "unpacked, 2 members; discarded the added or changed mine");
}

#[tokio::test]
async fn the_old_version_of_an_interrupted_run_loses_no_file() {
    let rig = rig_before_upgrade().await;
    rig.add("to/mine", "x");
    // The state after a crash that followed the swap.
    fs::rename(rig.0.path("to"), rig.0.path("old")).unwrap();
    rig.converge(&[]).await.unwrap();
    fs::rename(rig.0.path("old"), rig.staging_path()).unwrap();
    rig.disable_undo();
    for _ in 0..2 {
        let why = rig.converge(&[]).await.unwrap_err();
        assert!(why.contains("cannot back up \"mine\": undo is disabled"), "{why}");
    }
    rig.0.host.safety.undo.as_ref().unwrap().set_limits(UndoLimits::default());
    let summary = rig.converge(&[]).await.unwrap();
    assert!(summary.starts_with("removed the files of an interrupted run; removed the added or changed mine."));
    assert_eq!((rig.backups(), rig.staging_path().exists()), (vec!["to/mine=x".to_owned()], false));
}

#[tokio::test]
async fn a_directory_without_a_manifest_stays_as_it_is_and_is_protected() {
    let rig = rig_before_upgrade().await;
    let names = || file::entry_names(File::open(rig.0.path("to")).unwrap()).unwrap();
    let manifest = names().into_iter().find(|name| manifest::is_manifest(Path::new(name))).unwrap();
    fs::remove_file(rig.0.path("to").join(manifest)).unwrap();
    rig.write(&release("1"));
    assert_eq!(rig.converge(&[]).await.unwrap(), "right");
    assert_eq!(names(), [".mgmt-archive", "lib", "version"]);
    for name in ["a", "b", "c"] {
        let path = rig.0.path("to").join(name);
        File::create(path).unwrap().set_modified(UNIX_EPOCH + Duration::new(5, 5000)).unwrap();
    }
    rig.write(&release("2"));
    assert!(rig.converge(&[]).await.unwrap_err().starts_with("would remove 3 files"));
    fs::remove_file(rig.0.path("to/c")).unwrap();
    let summary = rig.converge(&[]).await.unwrap();
    assert!(summary.contains("removed the added or changed a, b. "), "{summary}");
}

#[tokio::test]
async fn the_manifest_of_private_files_is_private() {
    for (member, mode) in [(TestMember("a", "", plain), 0o644), (TestMember("a", "", |it| it.set_mode(0o640)), 0o600)] {
        let rig = ArchiveRig::of(&tar_of(&[member]));
        rig.converge(&[]).await.unwrap();
        let names = file::entry_names(File::open(rig.0.path("to")).unwrap()).unwrap();
        let manifest = names.iter().find(|name| manifest::is_manifest(Path::new(name))).unwrap();
        assert_eq!(rig.mode(&format!("to/{}", manifest.display())), mode);
    }
}
