//! Checks names: those in comments are marked as code, and a few words of the glossary have one meaning.

use std::fs;
use std::path::{Path, PathBuf};

/// Extensions of the files that are checked.
const EXTENSIONS: [&str; 4] = ["rs", "md", "toml", "yaml"];
/// Folders and files without production code or docs.
const SKIPPED: [&str; 6] = [".git", "target", "tests", "tests.rs", "benches", "corpus"];

/// The files below a folder, in alphabetical order, without those that are skipped.
fn files(folder: &Path, skipped: &[&str]) -> Vec<PathBuf> {
    let (mut found, mut left) = (Vec::new(), vec![folder.to_owned()]);
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            match path.extension() {
                _ if skipped.iter().any(|name| path.ends_with(name)) => {}
                _ if path.is_dir() => left.push(path),
                Some(extension) if EXTENSIONS.iter().any(|checked| *checked == extension) => found.push(path),
                _ => {}
            }
        }
    }
    found.sort();
    found
}

/// The names of code such as `some_name` in comments that are not marked as code. Most are accidents of a replacement.
fn unmarked_names(code: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut is_marked = false;
    for (at, line) in code.lines().enumerate() {
        let Some(comment) = line.trim_start().strip_prefix("//") else {
            is_marked = false;
            continue;
        };
        for (part, text) in comment.split('`').enumerate() {
            is_marked ^= part > 0;
            let names = text.split_whitespace().map(|word| word.trim_matches(['.', ',', ':', ';', '(', ')']));
            let is_name =
                |word: &&str| word.contains('_') && word.bytes().all(|byte| byte == b'_' || byte.is_ascii_lowercase());
            if !is_marked {
                found.extend(names.filter(is_name).map(|name| (at + 1, name)));
            }
        }
    }
    found
}

#[test]
fn names_in_comments_are_marked_as_code() {
    assert_eq!(
        unmarked_names("// a `b_c\n// d_e` f_g, ```\n// h_i\n// ```\nlet j_k;\n/// (l_m)"),
        [(2, "f_g"), (6, "l_m")]
    );
    let home = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut found, mut read) = (Vec::new(), 0);
    for path in files(home, &[".git", "target"]).iter().filter(|path| path.extension().unwrap() == "rs") {
        let source = fs::read_to_string(path).unwrap();
        found.extend(unmarked_names(&source).iter().map(|(line, name)| format!("{}:{line}: {name}", path.display())));
        read += 1;
    }
    assert!(read > 500, "only {read} files were found");
    assert!(found.is_empty(), "write these names in backticks, or as words:\n{}", found.join("\n"));
}

/// The only constants that are about what `mgmt pause` sets.
const PAUSE_CONSTANTS: [&str; 5] =
    ["PAUSES_FORMAT", "PAUSES_MAX", "PAUSE_TIME_MAX", "REMOTE_PAUSE_MS_MAX", "UNDO_PAUSE"];

/// The names in code that use a word in a meaning that it must not have.
fn misleading_names(code: &str) -> Vec<&str> {
    let names = code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let is_other_wait = |name: &str| name.contains("PAUSE") && !PAUSE_CONSTANTS.contains(&name);
    let parts = ["Brake", "HeldBack", "JoinOrder", "OperatorOrder", "FeederOrders"];
    names.filter(|name| is_other_wait(name) || parts.iter().any(|part| name.contains(part))).collect()
}

#[test]
fn names_use_order_held_and_pause_in_one_meaning() {
    assert_eq!(misleading_names("RETRY_PAUSE, PAUSES_MAX, FeederOrders, ByteOrder"), ["RETRY_PAUSE", "FeederOrders"]);
    let mut found = Vec::new();
    for path in files(Path::new(env!("CARGO_MANIFEST_DIR")), &SKIPPED) {
        let source = fs::read_to_string(&path).unwrap();
        found.extend(misleading_names(&source).iter().map(|name| format!("{}: {name}", path.display())));
    }
    assert!(found.is_empty(), "see the glossary; a wait is a `DELAY` or an `INTERVAL`:\n{}", found.join("\n"));
}
