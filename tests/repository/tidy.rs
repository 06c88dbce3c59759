//! Rules of the repository that a program can check.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

/// Allowed entries of the top folder, besides names that start with a dot.
const TOP_ENTRIES: [&str; 11] = [
    "Cargo.toml",
    "Cargo.lock",
    "README.md",
    "benches",
    "consensus",
    "docs",
    "engine",
    "examples",
    "resources",
    "src",
    "store",
];
const OPTIONAL_TOP_ENTRIES: [&str; 2] = ["tests", "target"];

/// The most lines of a file, without its unit tests.
const FILE_LINES_MAX: usize = 900;
/// The most lines of a function.
const FUNCTION_LINES_MAX: usize = 100;

/// Exceptions, as `FILE` or `FILE FUNCTION` with the number of lines. They may not grow.
const LENGTH_EXCEPTIONS: [(&str, usize); 0] = [];
/// An exception must be lowered when it has shrunk by this many lines.
const LOWER_AFTER_LINES: usize = 30;

/// Files that may sleep, and why they have no condition to wait for.
const SLEEP_EXCEPTIONS: [(&str, &str); 11] = [
    ("src/fleet/deploy/asking.rs", "a command without a runtime waits between two rounds of questions"),
    ("src/base/attempts.rs", "the same, while it waits for another process or host"),
    ("src/fleet/deploy/logins/tester.rs", "the same, between two signals to a host"),
    ("src/fleet/login/check.rs", "the same, until a firewall has forgotten its connections"),
    ("src/cli/mesh/lock.rs", "the same, while a waiter has no agent or no majority"),
    ("resources/host/src/system/watches/reader.rs", "a delay after an internal error"),
    ("resources/host/src/system/watches/bursts.rs", "the kernel merges the events of a burst meanwhile"),
    ("resources/host/src/system/files/writers.rs", "no event tells that the close of a file is complete"),
    ("resources/src/kinds/file/compared.rs", "a second event may follow the first, or not"),
    ("src/agent/run/records/notices.rs", "further repairs of the same edit may follow, or not"),
    ("tests/kit/wait.rs", "the polling loop, and periods in which nothing may happen"),
];

fn repository_root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// All files of the repository, relative to its root, without build output and fuzz corpora.
fn files() -> Vec<PathBuf> {
    let (mut found, mut left) = (Vec::new(), vec![repository_root()]);
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            if path.is_dir() && !path.is_symlink() {
                if !matches!(name.as_str(), ".git" | "target" | "corpus") {
                    left.push(path);
                }
            } else if name != ".git" {
                found.push(path.strip_prefix(repository_root()).unwrap().to_owned());
            }
        }
    }
    found.sort();
    found
}

/// Rust files with their text.
pub(crate) fn rust_sources() -> Vec<(String, String)> {
    let rust = files().into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    rust.map(|path| (path.to_str().unwrap().to_owned(), fs::read_to_string(repository_root().join(&path)).unwrap()))
        .collect()
}

/// Whether a file is only there for tests and benches.
pub(crate) fn is_test(path: &str) -> bool {
    let parts: Vec<_> = path.split('/').collect();
    parts.iter().any(|part| matches!(*part, "tests" | "benches" | "examples") || part.ends_with("tests.rs"))
}

/// The part of a file before its unit tests.
pub(crate) fn without_unit_tests(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap()
}

#[test]
fn the_top_folder_has_only_known_entries() {
    for entry in fs::read_dir(repository_root()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let known = TOP_ENTRIES.contains(&name.as_str())
            || OPTIONAL_TOP_ENTRIES.contains(&name.as_str())
            || name.starts_with('.');
        assert!(known, "{name} does not belong in the top folder");
    }
    for name in TOP_ENTRIES {
        assert!(repository_root().join(name).exists(), "{name} is missing");
    }
}

#[test]
fn every_example_explains_itself() {
    for entry in fs::read_dir(repository_root().join("examples")).unwrap() {
        let folder = entry.unwrap().path();
        assert!(folder.join("README.md").is_file(), "{} has no README.md", folder.display());
    }
}

#[test]
fn every_rust_file_has_a_module_comment() {
    for (path, text) in rust_sources() {
        assert!(text.starts_with("//!"), "{path} does not open with `//!`");
    }
}

#[test]
fn no_file_contains_a_machine_path() {
    let mine = ["/home/", "/root/", "/work/"];
    for path in
        files().iter().filter(|path| !path.ends_with("tests/repository/tidy.rs") && !path.ends_with("Cargo.lock"))
    {
        let Ok(text) = fs::read_to_string(repository_root().join(path)) else { continue };
        for (number, line) in text.lines().enumerate() {
            let found = mine.iter().any(|prefix| {
                line.match_indices(prefix).any(|(at, _)| {
                    !line[at..].starts_with("/home/{{")
                        && !line[..at]
                            .ends_with(|c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_' | '}' | '/'))
                })
            });
            assert!(!found, "{}:{}: a path of one machine: {line}", path.display(), number + 1);
        }
    }
}

#[test]
fn code_has_no_unsafe_and_no_sleeps() {
    for (path, text) in rust_sources() {
        let own = path == "tests/repository/tidy.rs";
        for (number, line) in text.lines().enumerate() {
            let code = line.split("//").next().unwrap();
            let is = |word: &str| !own && code.contains(word);
            let place = format!("{path}:{}", number + 1);
            assert!(!is("unsafe {") && !is("unsafe fn") && !is("unsafe impl"), "{place}: unsafe");
            let sleeps = is("thread::sleep")
                && !path.starts_with("benches/")
                && !SLEEP_EXCEPTIONS.iter().any(|(sleeper, _)| *sleeper == path);
            assert!(!sleeps, "{place}: wait for a condition instead of sleeping");
        }
    }
}

/// `.ci/run` runs all ignored tests outside the lab. `.ci/release` finds those of the lab by the line above them.
#[test]
fn a_script_runs_each_ignored_test() {
    let release = fs::read_to_string(repository_root().join(".ci/release")).unwrap();
    for (path, text) in rust_sources() {
        let lines: Vec<_> = text.lines().collect();
        for pair in lines.windows(2).filter(|pair| pair[0].trim_start().starts_with("#[ignore")) {
            if path.starts_with("tests/lab/") {
                let part = pair[0].strip_circumfix("#[ignore = \"long: .ci/release ", "\"]");
                let is_run = part.is_some_and(|part| release.contains(&format!("run_marked_tests {part}")));
                assert!(is_run && pair[1].starts_with("fn "), "{path}: no part of .ci/release finds {pair:?}");
            } else {
                let has_reason = pair[0].contains("= \"needs ") || pair[0].contains("= \"slow: .ci/run\"");
                assert!(has_reason, "{path}: {pair:?} is not marked as slow, and does not name what it needs");
            }
        }
    }
}

#[test]
fn no_exception_is_outdated() {
    let sources = BTreeMap::from_iter(rust_sources());
    let needs = |path: &str, code: &str| sources.get(path).is_some_and(|text| text.contains(code));
    for (path, reason) in SLEEP_EXCEPTIONS {
        assert!(needs(path, "thread::sleep"), "{path} does not sleep: remove its exception ({reason})");
    }
}

#[test]
fn program_code_does_not_unwrap() {
    for (path, text) in rust_sources().into_iter().filter(|(path, _)| !is_test(path)) {
        for (number, line) in without_unit_tests(&text).lines().enumerate() {
            let code = line.split("//").next().unwrap();
            assert!(!code.contains(".unwrap()"), "{path}:{}: expect(\"why it holds\"), or handle it", number + 1);
        }
    }
}

#[test]
fn the_fleet_crate_never_prints() {
    let prints =
        |text: &str| ["stdout()", "stderr()", "print_message", ".print()"].iter().any(|call| text.contains(call));
    let printing: Vec<_> = rust_sources().into_iter().filter(|(_, text)| prints(text)).map(|(path, _)| path).collect();
    assert!(printing.contains(&"src/cli/console.rs".to_owned()));
    let in_fleet: Vec<_> = printing.iter().filter(|path| path.starts_with("src/fleet/")).collect();
    assert!(in_fleet.is_empty(), "leave the printing to the command line: {in_fleet:?}");
}

/// The functions of a file with their number of lines. The code is formatted, so a function ends at the next closing
/// brace with the indentation of its first line.
fn functions(text: &str) -> Vec<(String, usize)> {
    let lines: Vec<_> = text.lines().collect();
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let trimmed = line.trim_start();
        let head = trimmed.split("fn ").next().unwrap();
        let modifiers = head.split_whitespace().all(|w| {
            matches!(w, "pub" | "const" | "async" | "unsafe" | "extern") || w.starts_with("pub(") || w.ends_with(')')
        });
        if !modifiers || !trimmed.contains("fn ") {
            continue;
        }
        // A function of a trait may have no body. Its first line with an end is then the end of the declaration.
        let has_body =
            lines[start..].iter().find(|line| line.ends_with(['{', '}', ';'])).unwrap().ends_with(['{', '}']);
        if !has_body {
            continue;
        }
        let name = trimmed.split("fn ").nth(1).unwrap().split(['(', '<']).next().unwrap().to_owned();
        let end = format!("{}}}", &line[..line.len() - trimmed.len()]);
        let Some(length) = lines[start..].iter().position(|line| **line == end) else { continue };
        found.push((name, length + 1));
    }
    found
}

#[test]
fn files_and_functions_stay_short() {
    let mut long = BTreeMap::new();
    for (path, text) in rust_sources().into_iter().filter(|(path, _)| !is_test(path)) {
        let own = without_unit_tests(&text);
        let lines = own.lines().count();
        if lines > FILE_LINES_MAX {
            long.insert(path.clone(), lines);
        }
        for (name, lines) in functions(own).into_iter().filter(|(_, lines)| *lines > FUNCTION_LINES_MAX) {
            long.insert(format!("{path} {name}"), lines);
        }
    }
    let marks = BTreeMap::from(LENGTH_EXCEPTIONS.map(|(name, mark)| (name.to_owned(), mark)));
    let grown: Vec<_> =
        long.iter().filter(|(name, lines)| **lines > marks.get(*name).copied().unwrap_or_default()).collect();
    assert!(grown.is_empty(), "too long: find the second job and split it: {grown:#?}");
    for (name, mark) in marks {
        let lines = long.get(&name).copied().unwrap_or_default();
        assert!(lines + LOWER_AFTER_LINES > mark, "{name} has only {lines} lines now: lower or remove its exception");
    }
}
