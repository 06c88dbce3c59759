//! Tests of the undo store on a real file system.

use std::fs;
use std::fs::File;

use mgmt_engine::Clock;

use rustix::fs::CWD;

use super::change::UndoChange;
use super::*;

fn write_and_remove(store: &UndoStore, path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    let change = UndoChange::begin(Some(store));
    change.replacing((CWD, path), path, |cause| Err(cause.kind().into()), || fs::remove_file(path)).unwrap();
    change.finish();
}

fn texts(store: &UndoStore) -> Vec<String> {
    store.versions().unwrap().iter().map(|version| fs::read_to_string(&version.stored).unwrap()).collect()
}

#[test]
fn each_limit_removes_the_oldest() {
    let folder = tempfile::tempdir().unwrap();
    let store = UndoStore::in_directory(folder.path());
    store.set_limits(UndoLimits { versions: 2, file_size: 4, ..UndoLimits::default() });
    for text in ["b1", "b2", "a1", "a-too-large", "a2"] {
        write_and_remove(&store, &folder.path().join(&text[..1]), text);
    }
    store.prune(Clock::wall()).unwrap();
    assert_eq!(texts(&store), ["b1", "b2", "a-too-large", "a2"]);
    store.set_limits(UndoLimits { size: 1, ..store.limits() });
    store.prune(Clock::wall()).unwrap();
    assert_eq!(texts(&store), ["b2", "a-too-large", "a2"], "each may be the only copy of someone's data");
    store.prune(Clock::wall() + Duration::from_secs(7 * 86_400)).unwrap();
    assert!(paths_in(&store.directory).unwrap().is_empty());
}

#[test]
fn pruning_without_time_leaves_the_rest_to_the_next_call() {
    let folder = tempfile::tempdir().unwrap();
    let store = UndoStore::in_directory(folder.path());
    store.set_limits(UndoLimits { versions: 1, ..UndoLimits::default() });
    (0..30).for_each(|number| write_and_remove(&store, &folder.path().join("a"), &number.to_string()));
    let steps = std::cell::Cell::new(0);
    store.prune_while(Clock::wall(), &|| steps.replace(steps.get() + 1) < 10).unwrap();
    assert!((20..30).contains(&texts(&store).len()), "{:?}", texts(&store));
    store.prune(Clock::wall()).unwrap();
    assert_eq!(texts(&store), ["29"]);
}

#[test]
fn any_name_comes_back() {
    let folder = tempfile::tempdir().unwrap();
    let store = UndoStore::in_directory(folder.path());
    for name in [&b"path"[..], b"a~1", b"~", b"line\nbreak", b"\xff", &[b'x'; 255]] {
        let path = folder.path().join(OsStr::from_bytes(name));
        write_and_remove(&store, &path, "old");
        store.versions().unwrap().pop().unwrap().restore(&UndoChange::begin(None)).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
    }
}

#[test]
fn no_version_follows_later_edits() {
    let folder = tempfile::tempdir().unwrap();
    let (store, path, other) =
        (UndoStore::in_directory(folder.path()), folder.path().join("a"), folder.path().join("b"));
    fs::write(&path, "stays").unwrap();
    UndoChange::begin(Some(&store)).replacing((CWD, &path), &path, |_| Ok(()), || Err("refused")).unwrap_err();
    fs::hard_link(&path, &other).unwrap();
    write_and_remove(&store, &path, "old");
    fs::write(other, "later").unwrap();
    assert_eq!(texts(&store), ["old"]);
}

#[test]
fn a_version_is_independent_of_the_replaced_file() {
    let folder = tempfile::tempdir().unwrap();
    let (store, path) = (UndoStore::in_directory(folder.path()), folder.path().join("a"));
    let mut writer = File::create(&path).unwrap();
    write_and_remove(&store, &path, "old");
    io::Write::write_all(&mut writer, b"later").unwrap();
    assert_eq!(texts(&store), ["old"]);
    assert_eq!(std::os::unix::fs::MetadataExt::nlink(&writer.metadata().unwrap()), 0, "watchers learn of its end");
}

#[test]
fn no_version_is_given_up_for_a_repair_that_cannot_fit() {
    let folder = tempfile::tempdir().unwrap();
    let store = UndoStore::in_directory(folder.path());
    write_and_remove(&store, &folder.path().join("a"), "old");
    assert!(!store.make_room(folder.path(), u64::MAX).unwrap());
    assert_eq!(texts(&store), ["old"]);
}

#[test]
fn the_files_that_format_6_took_out_of_archives_join_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("upload");
    write_and_remove(&UndoStore::at(folder.path().join("displaced")), &path, "photo");
    let store = UndoStore::in_directory(folder.path());
    store.prune(Clock::wall()).unwrap();
    assert!(!folder.path().join("displaced").exists());
    store.versions().unwrap()[0].restore(&UndoChange::begin(None)).unwrap();
    assert_eq!(fs::read_to_string(path).unwrap(), "photo");
}
