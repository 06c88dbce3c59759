//! The graph of every kind on Debian 13 with SELinux enforcing. The policy's own tools judge the labels.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use mgmt_testkit::process::MGMT;

use super::{LAB_FILES, RELEASE_NEEDS, UNIT};
use crate::tools::requirements::{Requirement, print_result};
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::script;

const ROOT: &[&str] = &[
    "trixie",
    "cron",
    "openssh-server",
    "udev",
    "linux-image-cloud-amd64",
    "selinux-policy-default",
    "policycoreutils",
    "selinux-utils",
    "qemu-system-x86",
];

/// Parts of the policy's patterns, each with a text that it matches.
const EXAMPLES: [(&str, &str); 9] = [
    ("(/.*)?", "/x"),
    ("(.*/)?", "x/"),
    ("[^/]*", "x"),
    ("[^/]+", "x"),
    ("[0-9]+", "1"),
    (".*", "x"),
    (".+", "x"),
    (")?", ""),
    ("(", ""),
];

/// Packs an empty file, directory or link for each rule of the policy whose pattern is simple enough.
fn pack_paths_of_policy(root: &Path, archive: &Path) {
    let tree = tempfile::tempdir().unwrap();
    let read =
        |ending| fs::read_to_string(root.join(format!("etc/selinux/default/contexts/files/file_contexts{ending}")));
    let text = ["", ".homedirs", ".subs_dist"].map(|ending| read(ending).unwrap()).concat();
    let mut paths = BTreeMap::new();
    for row in text.lines().filter(|line| line.starts_with('/')) {
        let row: Vec<_> = row.split_whitespace().collect();
        let path = EXAMPLES.iter().fold(row[0].replace('\\', ""), |path, (part, text)| path.replace(part, text));
        if !path.contains(['|', '[', '?', '*', ')', '{']) {
            paths.insert(tree.path().join(path.trim_matches('/')), row[1]);
        }
    }
    // Longer paths come first, so that whatever has members is a directory.
    for (path, file_type) in paths.iter().rev().filter(|(path, _)| !path.exists()) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        match *file_type {
            "-d" => fs::create_dir(path).unwrap(),
            "-l" => std::os::unix::fs::symlink("target", path).unwrap(),
            _ => fs::write(path, "").unwrap(),
        }
    }
    assert!(
        Command::new("tar").arg("-cf").arg(archive).arg("-C").arg(tree.path()).arg(".").status().unwrap().success()
    );
}

#[test]
#[ignore = "long: .ci/release selinux"]
fn new_files_get_the_labels_of_the_selinux_policy() {
    needs!(HEAVY.long(), RELEASE_NEEDS, &[Requirement::Program("mke2fs", "e2fsprogs")]);
    let (root, files) = (script("make-root", ROOT), tempfile::tempdir().unwrap());
    let lab = files.path().join("srv/lab");
    let repository = lab.join("repository").display().to_string();
    script("packagekit-repo", &["new", &repository]);
    script("packagekit-repo", &["add", &repository, "labd", "1.0", "--file", UNIT]);
    for (name, text) in LAB_FILES.into_iter().chain([("test.sh", include_str!("selinux.sh"))]) {
        fs::write(lab.join(name), text).unwrap();
    }
    fs::copy(&*MGMT, lab.join("mgmt")).unwrap();
    pack_paths_of_policy(Path::new(root.trim()), &lab.join("paths.tar"));

    let output = script("selinux-host", &[root.trim(), files.path().to_str().unwrap()]);
    let parts: BTreeMap<_, _> = output.split("== ").filter_map(|part| part.split_once('\n')).collect();
    for (name, wanted) in [
        ("mode", "Enforcing\n"),
        ("login", "deploy\n"),
        ("wrong labels of new files", ""),
        ("wrong labels of repaired files", ""),
        ("types", "net_conf_t\nssh_home_t\nhttpd_sys_content_t\nbin_t\nbin_t\n"),
        ("chosen types", "var_log_t\nlib_t\nhttpd_sys_content_t\nbin_t\netc_t\n"),
        ("unknown type", "the policy does not have\n"),
        ("rescue", "started\n"),
        ("labels that differ from matchpathcon", ""),
    ] {
        assert_eq!(parts.get(name), Some(&wanted), "{name}:\n{output}");
    }
    let compared: usize = parts["compared paths"].trim().parse().unwrap();
    assert!(compared > 3000, "{output}");
    print_result(&format!("selinux: {compared} paths have the label that matchpathcon gives"));
}
