//! What the kernel reports about processes, sockets and changed files, and the configuration files that pruning searches.

use std::path::Path;

use mgmt_agent::prune::refers_to;
use mgmt_host::system::listeners::parse_listener;
use mgmt_host::system::watches::origins::examine::{changed_names, marked_directory, process_stat, systemd_cgroup};

/// Reads the input as each file in `/proc`, and as the name of a process, which any user can choose.
pub fn proc_files(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Some((name, _)) = process_stat(&text) {
        assert!(text.contains(&format!(" ({name}) ")));
    }
    let stat = format!("41 ({text}) S 7 41 41 34816 41 4194304 1 0 0 0 0 0 0 0 20 0 1 0 250 9 9\n");
    assert_eq!(process_stat(&stat), Some((text.to_string(), [41, 7, 34816])), "a name changes no other field");
    if let Some(cgroup) = systemd_cgroup(&text) {
        assert!(text.lines().any(|line| line.ends_with(&format!(":{cgroup}"))));
    }
    if let Some(handle) = marked_directory(&text) {
        assert_is_handle(&handle);
    }
    for line in text.lines() {
        assert!(parse_listener(line).is_none() || line.split_whitespace().nth(3) == Some("0A"), "only listeners count");
    }
}

/// The ID of a file system, a length, a type, and as many bytes as the length says.
fn assert_is_handle(handle: &[u8]) {
    let length = u32::from_ne_bytes(*handle[8..].first_chunk().expect("a handle has a length"));
    assert_eq!(handle.len(), 16 + length as usize);
}

/// Damaged events are reported as lost, and never vanish.
pub fn fanotify(bytes: &[u8]) {
    let events = changed_names(bytes);
    assert_eq!(events.is_empty(), bytes.is_empty());
    for (directory, name) in events.into_iter().flatten() {
        assert_is_handle(directory);
        assert!(!name.as_encoded_bytes().contains(&0));
    }
}

/// No text hides a reference in a later line, unless it declares another encoding.
pub fn references(bytes: &[u8]) {
    let path = Path::new("/nowhere/run");
    let is_utf16 = matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    assert!(!refers_to(bytes, path) || is_utf16 || String::from_utf8_lossy(bytes).contains("run"));
    assert!(is_utf16 || refers_to(&[bytes, b"\ninclude /nowhere/run\n"].concat(), path));
}
