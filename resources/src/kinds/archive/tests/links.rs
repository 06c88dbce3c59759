//! Symbolic links of another user on the way to the directory or the archive.

use std::os::unix::fs::lchown;

use super::*;
use crate::kinds::archive::marker::MARKER_FILE;

const APP: u32 = 54_321;

/// `app` and `app/own` belong to [`APP`]. `secret/tool` belongs to root, and is empty.
fn rig_with_app() -> ArchiveRig {
    let rig = ArchiveRig::of(&sample_tar());
    for directory in ["app/own", "secret/tool"] {
        fs::create_dir_all(rig.0.path(directory)).unwrap();
    }
    for directory in ["app", "app/own"] {
        lchown(rig.0.path(directory), Some(APP), None).unwrap();
    }
    rig
}

fn link_as_app(rig: &ArchiveRig, name: &str, target: &str) {
    symlink(rig.0.path(target), rig.0.path(name)).unwrap();
    lchown(rig.0.path(name), Some(APP), None).unwrap();
}

#[track_caller]
fn assert_refused(rig: &ArchiveRig, why: &str, link: &str) {
    assert!(why.contains(&format!("{link} is a symbolic link owned by")), "{why}");
    assert_eq!(fs::read_dir(rig.0.path("secret")).unwrap().count(), 1);
    assert_eq!(fs::read_dir(rig.0.path("secret/tool")).unwrap().count(), 0);
}

#[tokio::test]
#[ignore = "needs root: .ci/run"]
async fn a_users_link_leads_only_to_that_users_files() {
    let rig = rig_with_app();
    for (link, target, pairs) in [
        ("app/parent", "secret", [("path", "app/parent/tool"), ("force", "true")]),
        ("app/tool", "secret/tool", [("path", "app/tool"), ("force", "true")]),
        ("app/tool.tar", "from", [("path", "app/new"), ("source", "app/tool.tar")]),
    ] {
        link_as_app(&rig, link, target);
        assert_refused(&rig, &rig.converge(&pairs).await.unwrap_err(), link);
    }
    assert!(!rig.0.path("app/new").exists());
    link_as_app(&rig, "app/current", "app/own");
    for path in ["app/current/tool", "app/current"] {
        let pairs = [("path", path), ("owner", "54321"), ("force", "true")];
        let summary = rig.converge(&pairs).await.unwrap();
        assert!(summary.starts_with("unpacked, 6 members"), "{summary}");
        assert_eq!(rig.converge(&pairs).await.unwrap(), "right");
    }
}

#[tokio::test]
#[ignore = "needs root: .ci/run"]
async fn a_link_that_appears_after_the_check_is_refused() {
    let rig = rig_with_app();
    let why = rig.converge_around(|| link_as_app(&rig, "to", "secret/tool")).await;
    assert_refused(&rig, &why, "to");
}

#[test]
fn a_link_that_replaces_the_open_parent_has_no_effect() {
    let bed = TestBed::new();
    for directory in ["parent", "secret"] {
        fs::create_dir(bed.path(directory)).unwrap();
    }
    let target = TargetDir::resolve(&bed.path("parent/tool")).unwrap().unwrap();
    fs::rename(bed.path("parent"), bed.path("moved")).unwrap();
    symlink("secret", bed.path("parent")).unwrap();
    let staging = target_dir::StagingDir::create(&target).unwrap();
    let checksum = Checksum::read(&b""[..]).unwrap();
    let marker = ArchiveMarker { checksum, stamp: String::new(), options: String::new(), name: None };
    marker.write(staging.directory()).unwrap();
    staging.swap_into_place(&TargetState::Missing).unwrap();
    assert!(bed.path("moved/tool").join(MARKER_FILE).exists());
    assert_eq!(fs::read_dir(bed.path("secret")).unwrap().count(), 0);
}

#[tokio::test]
async fn links_in_the_old_tree_and_at_the_staging_path_are_not_followed() {
    let rig = ArchiveRig::of(&sample_tar());
    fs::create_dir(rig.0.path("secret")).unwrap();
    fs::write(rig.0.path("secret/file"), "x").unwrap();
    rig.converge(&[]).await.unwrap();
    symlink("../secret", rig.0.path("to/link")).unwrap();
    let summary = rig.converge(&[("strip", "1")]).await.unwrap();
    assert!(summary.ends_with("the added or changed link"), "{summary}");
    symlink("secret", rig.staging_path()).unwrap();
    assert!(rig.converge(&[]).await.unwrap_err().starts_with("cannot open .mgmt-unpack-"));
    assert_eq!(rig.0.read("secret/file").as_deref(), Some("x"));
}
