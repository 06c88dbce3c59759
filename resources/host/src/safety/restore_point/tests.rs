//! Tests of restore points on a real file system.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use mgmt_testkit::random::first_seed;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// Every path below a directory, with its mode and its content or target.
fn listing(directory: &Path) -> Vec<(PathBuf, u32, Vec<u8>)> {
    let describe = |path: PathBuf| {
        let metadata = path.symlink_metadata().unwrap();
        let content = path.read_link().map(|target| target.into_os_string().into_encoded_bytes());
        let members = if metadata.is_dir() { listing(&path) } else { Vec::new() };
        let content = content.or_else(|_| fs::read(&path)).unwrap_or_default();
        [(path, metadata.mode(), content)].into_iter().chain(members)
    };
    paths_in(directory).unwrap().into_iter().flat_map(describe).collect()
}

#[tokio::test]
async fn each_kind_of_change_is_undone_also_after_a_crash() {
    let scratch = tempfile::tempdir().unwrap();
    let (root, kept) = (scratch.path().join("root"), scratch.path().join("kept"));
    let path = |name: &str| root.join(name);
    fs::create_dir_all(path("tree/below")).unwrap();
    fs::create_dir(path("unpacked")).unwrap();
    for name in ["edited", "mode", "tree/below/file", "unpacked/old", "line\nbreak"] {
        fs::write(path(name), name).unwrap();
    }
    symlink("edited", path("link")).unwrap();
    let (before, point) = (listing(&root), RestorePoint::default());
    let keep = |name: &str, change| point.keep_paths([(path(name), change)]).unwrap();
    point.open(&kept).unwrap();
    for name in ["edited", "new", "new/file", "tree", "link", "line\nbreak"] {
        keep(name, PathChange::Entry);
    }
    keep("mode", PathChange::Attributes);
    keep("unpacked", PathChange::Tree);
    fs::write(path("edited"), "second").unwrap();
    fs::create_dir(path("new")).unwrap();
    ["tree", "unpacked"].into_iter().for_each(|name| fs::remove_dir_all(path(name)).unwrap());
    ["link", "line\nbreak"].into_iter().for_each(|name| fs::remove_file(path(name)).unwrap());
    fs::create_dir_all(path("unpacked/other")).unwrap();
    ["new/file", "tree", "unpacked/other/file"].into_iter().for_each(|name| fs::write(path(name), "new").unwrap());
    fs::set_permissions(path("mode"), fs::Permissions::from_mode(0o400)).unwrap();

    OpenOptions::new().append(true).open(kept.join(LIST_FILE)).unwrap().write_all(b"absent 2f").unwrap();
    point.open(&kept).unwrap();
    keep("edited", PathChange::Entry);
    keep("later", PathChange::Entry);
    ["edited", "later"].into_iter().for_each(|name| fs::write(path(name), "third").unwrap());
    point.close();
    for _ in 0..2 {
        assert_eq!(restore(&kept, &[]).await.problems, []);
        assert_eq!(listing(&root), before);
    }
}

#[tokio::test]
async fn what_a_second_repair_replaces_is_kept_and_the_version_is_not() {
    let scratch = tempfile::tempdir().unwrap();
    let [directory, state, spool] = ["point", "state", "spool"].map(|name| scratch.path().join(name));
    let point = RestorePoint::default();
    fs::create_dir(&spool).unwrap();
    fs::write(&state, "before").unwrap();
    point.open(&directory).unwrap();
    for written in ["first", "second one"] {
        let untouched = point.keep_paths([&state, &spool].map(|path| (path.clone(), PathChange::Entry))).unwrap();
        fs::remove_dir_all(&spool).and(fs::remove_file(&state)).and(fs::write(&state, "version")).unwrap();
        point.note_left(untouched, None);
        fs::create_dir(&spool).and(fs::write(spool.join("job"), written)).and(fs::write(&state, written)).unwrap();
    }
    let untouched = point.keep_paths([&state, &spool].map(|path| (path.clone(), PathChange::Entry))).unwrap();
    fs::remove_dir_all(&spool).and(fs::remove_file(&state)).and(fs::write(&state, "version")).unwrap();
    point.note_left(untouched, None);
    point.close();
    assert_eq!(restore(&directory, &[]).await.problems, []);
    assert_eq!([&state, &spool.join("job")].map(|path| fs::read_to_string(path).unwrap()), ["before", "first"]);
    let kept = RestoreLeftovers(scratch.path().to_owned()).displaced().unwrap();
    let mut kept: Vec<_> = kept.iter().map(|it| (it.path.clone(), fs::read_to_string(&it.stored).unwrap())).collect();
    kept.sort();
    let expected = [(spool.join("job"), "second one"), (state.clone(), "first"), (state, "second one")];
    assert_eq!(kept, expected.map(|(path, text)| (path, text.to_owned())));
}

#[tokio::test]
async fn paused_paths_and_the_data_of_other_programs_stay() {
    let scratch = tempfile::tempdir().unwrap();
    let [kept, paused, directory] = ["kept", "paused", "directory"].map(|name| scratch.path().join(name));
    let point = RestorePoint::default();
    point.open(&kept).unwrap();
    point.keep_paths([&paused, &directory].map(|path| (path.clone(), PathChange::Entry))).unwrap();
    fs::create_dir(&directory).unwrap();
    [&paused, &directory.join("upload")].into_iter().for_each(|path| fs::write(path, "data").unwrap());
    let outcome = restore(&kept, std::slice::from_ref(&paused)).await;
    assert_eq!((outcome.problems.len(), outcome.occupied), (1, [directory.clone()].into()));
    assert!(paused.exists() && directory.join("upload").exists());
}

#[tokio::test]
async fn hard_links_and_holes_come_back() {
    let scratch = tempfile::tempdir().unwrap();
    let [kept, file, link, sparse] = ["before", "file", "link", "sparse"].map(|name| scratch.path().join(name));
    fs::write(&file, "one").unwrap();
    fs::hard_link(&file, &link).unwrap();
    fs::File::create(&sparse).unwrap().set_len(64 << 20).unwrap();
    let point = RestorePoint::default();
    point.open(&kept).unwrap();
    point.keep_paths([&file, &sparse].map(|path| (path.clone(), PathChange::Entry))).unwrap();
    [&file, &sparse].into_iter().for_each(|path| fs::remove_file(path).unwrap());
    assert_eq!(restore(&kept, &[]).await.problems, []);
    let [file, link, sparse] = [file, link, sparse].map(|path| path.metadata().unwrap());
    assert_eq!((file.ino(), sparse.len(), sparse.blocks() < 1000), (link.ino(), 64 << 20, true));
}

#[tokio::test]
async fn a_removed_socket_leads_to_its_program_again() {
    let scratch = tempfile::tempdir().unwrap();
    let [kept, socket] = ["before", "socket"].map(|name| scratch.path().join(name));
    let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let point = RestorePoint::default();
    point.open(&kept).unwrap();
    point.keep_paths([(socket.clone(), PathChange::Entry)]).unwrap();
    fs::remove_file(&socket).unwrap();
    assert_eq!(restore(&kept, &[]).await.problems, []);
    std::os::unix::net::UnixStream::connect(&socket).unwrap();
}

#[tokio::test]
async fn a_copy_that_was_not_put_back_is_tried_again_until_another_program_writes() {
    let scratch = tempfile::tempdir().unwrap();
    let [kept, files] = ["before", "files"].map(|name| scratch.path().join(name));
    let [left, edited] = ["left", "edited"].map(|name| files.join(name));
    fs::create_dir(&files).unwrap();
    let write_both = |text| [&left, &edited].into_iter().for_each(|path| fs::write(path, text).unwrap());
    write_both("old");
    let point = RestorePoint::default();
    point.open(&kept).unwrap();
    point.keep_paths([&left, &edited].map(|path| (path.clone(), PathChange::Entry))).unwrap();
    [&left, &edited].into_iter().for_each(|path| fs::remove_file(path).unwrap());
    write_both("new");
    restore(&kept, std::slice::from_ref(&files)).await.keep_unrestored(&kept).unwrap();
    let leftovers = RestoreLeftovers(scratch.path().to_owned());
    assert_eq!(leftovers.unrestored().unwrap().len(), 2);
    // The times of files are coarse.
    tokio::time::sleep(std::time::Duration::from_millis(30)).await;
    fs::write(&edited, "by hand").unwrap();
    assert_eq!(leftovers.retry(&|_| false).unwrap(), std::slice::from_ref(&left));
    assert_eq!([&left, &edited].map(|path| fs::read_to_string(path).unwrap()), ["old", "by hand"]);
    let copy = leftovers.versions().unwrap().into_iter().find(|version| version.path == edited).unwrap();
    assert_eq!(fs::read_to_string(copy.stored).unwrap(), "old");
}

#[test]
fn only_touched_units_are_refreshed_unless_an_earlier_release_began_the_list() {
    let unit = |name: &str| {
        let (name, file_state) = (name.to_owned(), "enabled".to_owned());
        EarlierState::Unit(EarlierUnit { name, session: false, was_running: true, file_state })
    };
    for (earlier_list, of_untouched) in [(String::new(), "start"), (unit("idle").to_line(), "reload-or-restart")] {
        let (scratch, point) = (tempfile::tempdir().unwrap(), RestorePoint::default());
        let (directory, names) = (scratch.path(), ["idle", "reloaded", "restarted", "idle.socket"]);
        fs::write(directory.join(LIST_FILE), earlier_list).unwrap();
        point.open(directory).unwrap();
        names.into_iter().for_each(|name| point.keep(unit(name)).unwrap());
        point.keep_reload("reloaded").unwrap();
        point.open(directory).unwrap();
        point.keep(EarlierState::Restarted("restarted".to_owned())).unwrap();
        let (entries, _) = entry::read_list(&directory.join(LIST_FILE)).unwrap();
        let verbs = names.map(|name| restore::revival_verb(directory, &entries, name).unwrap());
        assert_eq!(verbs, [of_untouched, "reload-or-restart", "restart", "reload-or-restart"]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::default() })]

    #[test]
    fn lines_keep_any_text(name in any::<String>(), text in any::<String>(), line in "(copy|unit|mounted|attributes)( [0-9a-f]{0,4}){0,5}") {
        let unit = EarlierUnit { name: name.clone(), session: true, was_running: false, file_state: text.clone() };
        let mounted = EarlierState::Mounted(name.clone().into(), vec![text.clone(), String::new()]);
        let entries = [EarlierState::Unit(unit), EarlierState::Sysctl(name.into(), text), mounted];
        for entry in entries.into_iter().chain(EarlierState::from_line(&line)) {
            prop_assert_eq!(EarlierState::from_line(entry.to_line().trim_end_matches('\n')), Some(entry));
        }
    }
}

#[tokio::test]
#[ignore = "needs root: .ci/run"]
async fn a_users_link_is_followed_only_to_that_users_files() {
    let scratch = tempfile::tempdir().unwrap();
    let (path, point) = (|name: &str| scratch.path().join(name), RestorePoint::default());
    for directory in ["app/42", "victim"] {
        fs::create_dir_all(path(directory)).unwrap();
        ["edited", "mode"].iter().for_each(|name| fs::write(path(directory).join(name), directory).unwrap());
    }
    fs::write(path("victim/new"), "victim").unwrap();
    let link = |target: &str| {
        fs::remove_file(path("app/current")).ok();
        symlink(target, path("app/current")).unwrap();
        ["app/current", "app/42"].iter().for_each(|name| std::os::unix::fs::lchown(path(name), Some(7), None).unwrap());
    };
    let (before, victim) = (listing(&path("app/42")), listing(&path("victim")));
    let changes = [("edited", PathChange::Entry), ("new", PathChange::Entry), ("mode", PathChange::Attributes)];
    let changes = changes.map(|(name, change)| (path("app/current").join(name), change));

    link("../victim");
    point.open(&path("refused")).unwrap();
    point.keep_paths(changes.clone()).unwrap();
    assert!(listing(&path("refused")).iter().all(|(_, _, contents)| contents != b"victim"));

    link("42");
    point.open(&path("kept")).unwrap();
    point.keep_paths(changes).unwrap();
    ["edited", "new"].iter().for_each(|name| fs::write(path("app/42").join(name), "changed").unwrap());
    fs::set_permissions(path("app/42/mode"), fs::Permissions::from_mode(0o400)).unwrap();
    link("../victim");
    let problems = restore(&path("kept"), &[]).await.problems;
    assert_eq!(problems.iter().filter(|it| it.to_string().contains("is a symbolic link owned by")).count(), 3);
    assert_eq!(listing(&path("victim")), victim);

    link("42");
    assert_eq!(restore(&path("kept"), &[]).await.problems, []);
    assert_eq!(listing(&path("app/42")), before);
}
