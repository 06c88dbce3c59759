//! Keeps each large library behind a few modules, so that an upgrade or a replacement stays local. Cargo can only
//! confine a library to a crate. Libraries that are not listed may be used anywhere.

use crate::tidy::{is_test, rust_sources, without_unit_tests};

/// Libraries, as code names them, and the beginnings of the paths that may use them.
const USERS: &[(&str, &[&str])] = &[
    ("age", &["src/site/secrets"]),
    ("bincode", &["consensus/src/wire", "store/src/command"]),
    ("hyper", &["src/agent/service/http", "src/etcd/server"]),
    ("inotify", &["resources/host/src/system/watches"]),
    ("minijinja", &["src/site/jinja"]),
    ("notify", &["src/agent/run/site_watch"]),
    ("petgraph", &["engine/src/graph"]),
    ("quinn", &["consensus/src/quic"]),
    ("saphyr_parser", &["src/site/document"]),
    ("sled", &["consensus/src/log_store/index"]),
    ("ureq", &["resources/src/kinds/download"]),
    ("zbus", &["resources/host/src/system", "resources/src/kinds/hostname"]),
];

/// Whether a path in the code starts with the name of the library.
fn uses(code: &str, library: &str) -> bool {
    let continues_path = |before: char| before.is_alphanumeric() || matches!(before, '_' | ':');
    code.match_indices(&format!("{library}::")).any(|(at, _)| !code[..at].ends_with(continues_path))
}

#[test]
fn each_large_library_is_used_only_by_its_modules() {
    let product: Vec<_> = rust_sources().into_iter().filter(|(path, _)| !is_test(path)).collect();
    for (library, allowed) in USERS {
        let users = product.iter().filter(|(_, text)| uses(without_unit_tests(text), library)).map(|(path, _)| path);
        let (inside, outside): (Vec<_>, Vec<_>) =
            users.partition(|path| allowed.iter().any(|start| path.starts_with(start)));
        assert!(outside.is_empty(), "only {allowed:?} may use {library}, but so do {outside:?}");
        assert!(!inside.is_empty(), "no file uses {library}: remove it from this list");
    }
}
