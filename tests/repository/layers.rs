//! The rules for dependencies that Cargo cannot check: which files of a crate may use an external dependency, and which
//! modules of a crate may import which.

mod allowed_imports;
mod modules;
mod rule_tests;
mod rules;
mod source;
mod tokens;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;

use allowed_imports::TABLE;
use modules::{Crate, Files, Import};
use source::Source;

/// The source folders of the program's crates. The first contains the next six.
const CRATES: [&str; 12] = [
    "src",
    "src/agent",
    "src/base",
    "src/etcd",
    "src/fleet",
    "src/mesh",
    "src/site",
    "consensus/src",
    "engine/src",
    "resources/host/src",
    "resources/src",
    "store/src",
];

/// External dependencies, as code names them, and the files (or folders beside them) that may use them.
const DOORS: &[(&str, &[&str])] = &[
    ("minijinja", &["src/site/jinja"]),
    ("age", &["src/site/secrets"]),
    ("notify", &["src/agent/run/site_watch"]),
    ("petgraph", &["engine/src/graph"]),
    ("inotify", &["resources/host/src/system/watches"]),
    (
        "shlex",
        &["resources/src/kinds/common/check_command", "resources/src/kinds/exec", "src/fleet/ssh/hosts/ansible_login"],
    ),
    ("libc", &["resources/host/src/system/process", "resources/src/kinds/exec"]),
    (
        "zbus",
        &[
            "resources/src/kinds/hostname",
            "resources/host/src/system/bus",
            "resources/host/src/system/packages/packagekit",
            "resources/host/src/system/systemd",
        ],
    ),
    ("saphyr_parser", &["src/site/document"]),
    ("strsim", &["src/base/diagnostic"]),
    ("similar", &["src/base/diff"]),
    ("hyper", &["src/agent/service/http", "src/etcd/server"]),
    ("prost", &["src/etcd/codec", "src/etcd/messages"]),
    (
        "nix",
        &[
            "resources/host/src/system/files/writers",
            "resources/host/src/system/watches/origins/fanotify",
            "src/agent/service/program",
        ],
    ),
    ("prometheus_client", &["src/agent/service/metrics"]),
    (
        "base64",
        &[
            "resources/src/kinds/pkg/source/openpgp",
            "resources/src/kinds/user/authorized_keys",
            "src/site/secrets",
            "resources/src/kinds/file/desired/encoding",
            "resources/src/kinds/user/public_key",
            "src/cli/host/page",
            "src/agent/deploy/files/blobs",
            "src/site/puppet/values",
            "src/site/jinja/filters",
            "src/agent/exchange/cache_file",
            "src/site/export_record",
            "src/etcd/json",
        ],
    ),
    ("tar", &["resources/src/kinds/archive/format/tarball", "resources/src/kinds/archive/tests"]),
    ("zip", &["resources/src/kinds/archive/format/zipped", "resources/src/kinds/archive/tests"]),
    ("flate2", &["resources/src/kinds/archive"]),
    ("lzma_rust2", &["resources/src/kinds/archive/format"]),
    ("ruzstd", &["resources/src/kinds/archive/format"]),
    (
        "regex",
        &[
            "src/site/jinja/filters",
            "resources/host/src/system/lines/pattern",
            "resources/host/src/system/selinux/file_contexts",
        ],
    ),
    ("regex_syntax", &["resources/host/src/system/lines/pattern/syntax"]),
    ("ureq", &["resources/src/kinds/download"]),
    (
        "sha2",
        &[
            "src/site/secrets",
            "resources/host/src/system/checksum",
            "src/cli/host/page",
            "src/base/diff",
            "src/agent/content_hash",
            "src/agent/service/history/entry",
            "src/agent/exchange/cache_file",
            "src/site/jinja/filters",
            "src/agent/kinds/once",
            "src/mesh/admin/backup",
            "src/mesh/bootstrap",
        ],
    ),
    ("ssh_key", &["src/agent/deploy/signed/text"]),
    ("indicatif", &["src/agent/progress"]),
    ("jiff", &["src/base/time", "resources/host/src/safety/data_records"]),
    ("tracing_subscriber", &["src/cli/logging"]),
    ("bincode", &["consensus/src/wire", "store/src/command"]),
    ("data_encoding", &["consensus/src/pki/token"]),
    ("slab", &["resources/host/src/system/watches/trie"]),
    ("sled", &["consensus/src/log_store/index"]),
    ("rcgen", &["consensus/src/pki", "resources/src/kinds/download/tests"]),
    ("x509_parser", &["consensus/src/pki"]),
    ("pem", &["consensus/src/pki"]),
    (
        "ring",
        &[
            "resources/src/kinds/pkg/source/openpgp",
            "resources/src/kinds/user/authorized_keys",
            "consensus/src/pki",
            "consensus/src/quic",
            "src/site/jinja/filters/encodings",
        ],
    ),
    ("quinn", &["consensus/src/quic"]),
    ("rustls", &["consensus/src/pki/tests", "consensus/src/quic", "resources/src/kinds/download"]),
];

/// The most Rust files in a folder, without tests.
const FILES_MAX: usize = 20;

/// All Rust files of these crates.
static FILES: LazyLock<Files> = LazyLock::new(|| CRATES.into_iter().flat_map(sources).collect());

/// These crates, each with the imports between its files.
static CODE: LazyLock<[(Crate<'static>, Vec<Import>); CRATES.len()]> = LazyLock::new(|| {
    CRATES.map(|top| {
        let code = Crate::new(&FILES, top);
        let imports = code.imports();
        (code, imports)
    })
});

fn home() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// The Rust files below a folder, by their path in the repository.
fn sources(folder: &str) -> Files {
    let (mut found, mut left) = (Files::new(), vec![home().join(folder)]);
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                left.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(home()).unwrap().to_str().unwrap().to_owned();
                found.insert(name, Source::read(&fs::read_to_string(&path).unwrap()));
            }
        }
    }
    found
}

/// Fails if there are violations, and prints all of them.
fn report(violations: &[String]) {
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
}

/// Applies a rule to the imports inside each of these crates.
fn check_imports(rule: impl Fn(&Crate<'_>, &[Import]) -> Vec<String>) {
    report(&CODE.iter().flat_map(|(code, imports)| rule(code, imports)).collect::<Vec<_>>());
}

#[test]
fn each_dependency_is_used_in_its_own_files() {
    let mut wrong = Vec::new();
    for (word, doors) in DOORS.iter().copied() {
        let behind =
            |path: &str| doors.iter().any(|door| path == format!("{door}.rs") || path.starts_with(&format!("{door}/")));
        let users: Vec<_> = FILES.iter().filter(|(_, source)| source.names(word)).map(|(path, _)| path).collect();
        if users.is_empty() {
            wrong.push(format!("no file uses {word}: remove it from this table and from the manifest"));
        }
        let outside = users.iter().filter(|path| !behind(path));
        wrong.extend(outside.map(|path| format!("{path} uses {word}, which only {doors:?} may use")));
    }
    report(&wrong);
}

#[test]
fn modules_import_only_what_their_folder_allows() {
    check_imports(|code, imports| {
        let parents = code.parents();
        let tables = TABLE.iter().filter(|(folder, _)| parents.contains_key(folder));
        tables.flat_map(|(folder, table)| rules::outside_of_table(code, imports, folder, table)).collect()
    });
}

#[test]
fn no_modules_side_by_side_import_each_other() {
    check_imports(|code, imports| {
        code.parents().keys().flat_map(|parent| rules::circles(code, imports, parent)).collect()
    });
}

/// The settings and the command line have options for it. All else goes through `front_end`.
#[test]
fn only_its_front_end_knows_puppet() {
    let may_name = [
        "src/site/puppet",
        "src/site/front_end.rs",
        "src/site/lib.rs",
        "src/agent/service/settings.rs",
        "src/agent/service_view.rs",
        "src/cli/",
    ];
    let users = FILES.iter().filter(|(_, source)| source.mentions("puppet")).map(|(path, _)| path.clone());
    let (inside, outside): (Vec<_>, Vec<_>) =
        users.partition(|path| may_name.iter().any(|start| path.starts_with(start)));
    assert!(inside.contains(&"src/site/front_end.rs".to_owned()));
    report(&outside);
}

#[test]
fn the_fleet_crate_never_prints() {
    let fleet: Vec<_> = FILES.keys().filter(|path| path.starts_with("src/fleet/")).cloned().collect();
    let prints = |path: &String| {
        let text = fs::read_to_string(home().join(path)).unwrap();
        ["stdout()", "stderr()", "print_message", ".print()"].iter().any(|call| text.contains(call))
    };
    assert!(!fleet.is_empty() && prints(&"src/cli/console.rs".to_owned()));
    report(&fleet.into_iter().filter(prints).collect::<Vec<_>>());
}

#[test]
fn folders_stay_small() {
    let mut counts = BTreeMap::<_, usize>::new();
    for path in FILES.keys().filter(|path| !path.contains("/tests/") && !path.ends_with("tests.rs")) {
        *counts.entry(path.rsplit_once('/').unwrap().0).or_default() += 1;
    }
    let large: Vec<_> = counts.iter().filter(|(_, count)| **count > FILES_MAX).collect();
    assert!(large.is_empty(), "more than {FILES_MAX} files: make a folder of those that belong together: {large:?}");
}

#[test]
fn every_file_with_a_folder_says_what_the_folder_is_for() {
    let fronts = FILES.keys().filter(|path| home().join(path.trim_end_matches(".rs")).is_dir());
    for path in fronts {
        let text = fs::read_to_string(home().join(path)).unwrap();
        let opening = text.lines().map_while(|line| line.strip_prefix("//! ")).collect::<Vec<_>>().join(" ");
        assert!(opening.contains(". ") || opening.ends_with('.'), "{path} does not open with a sentence after `//!`");
    }
}
