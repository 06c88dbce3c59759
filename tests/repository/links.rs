//! Links, paths and test names in the documentation lead to something that exists.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Top folders. A word in a page that starts with one of them is a path of the repository.
const FOLDERS: [&str; 11] = [
    ".ci/",
    ".packaging/",
    "benches/",
    "consensus/",
    "docs/",
    "engine/",
    "examples/",
    "resources/",
    "src/",
    "store/",
    "tests/",
];
/// The pages whose tables name the test for each promise, by the beginning of their paths.
const PAGES_OF_TESTS: [&str; 2] = ["docs/internals/faults.md", "docs/internals/simulation.md"];
/// The page with a row for each main folder.
const MAP: &str = "docs/internals/architecture.md";

/// All text files by their path in the repository. Those of git and of builds are left out.
fn texts() -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut found, mut left) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(folder) = left.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
            if name == ".git" || path.ends_with("target") {
                continue;
            }
            if path.is_dir() {
                left.push(path);
            } else if let Ok(text) = fs::read_to_string(&path) {
                found.insert(name, text);
            }
        }
    }
    found
}

fn pages(texts: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    let pages = texts.iter().filter(|(name, _)| name.ends_with(".md"));
    pages.map(|(name, text)| (name.as_str(), text.as_str()))
}

/// A path relative to a page, as a path in the repository.
fn resolve(page: &str, link: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "." | "" => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn exists(path: &str) -> bool {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(path).exists()
}

/// The anchors of a page's headings, as GitHub forms them.
fn anchors(text: &str) -> Vec<String> {
    let mut in_code = false;
    let headings = text.lines().filter(|line| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code && line.starts_with('#')
    });
    let anchor = |heading: &str| {
        let kept = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    };
    headings.map(anchor).collect()
}

/// The links of a page that have no scheme.
fn local_links(text: &str) -> impl Iterator<Item = &str> {
    let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link);
    links.filter(|link| !link.contains("://"))
}

#[test]
fn the_installed_manual_links_only_to_what_is_installed() {
    let installed = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(".packaging/manual");
    assert!(std::process::Command::new(script).arg(installed.path()).status().unwrap().success());
    let texts = texts();
    let is_installed = |path: &str| installed.path().join(path).exists();
    let (mut missing, mut count) = (Vec::new(), 0);
    for (page, text) in pages(&texts).filter(|(page, _)| is_installed(page)) {
        for link in local_links(text) {
            count += 1;
            if !is_installed(&resolve(page, link.split('#').next().unwrap())) {
                missing.push(format!("{page}: {link}"));
            }
        }
    }
    // Help texts and messages name pages too.
    for (file, text) in texts.iter().filter(|(name, _)| name.starts_with("src/")) {
        let by_full_path = text.split("/usr/share/doc/mgmt/").skip(1).filter_map(|rest| rest.split([' ', '"']).next());
        let named = paths(text).filter(|path| path.starts_with("docs/") && path.ends_with(".md")).chain(by_full_path);
        let absent = named.filter(|path| !is_installed(path.trim_end_matches('.')));
        missing.extend(absent.map(|path| format!("{file}: {path}")));
    }
    assert!(count > 50, "only {count} links were found");
    assert!(missing.is_empty(), ".packaging/manual does not install the targets of:\n{}", missing.join("\n"));
}

#[test]
fn every_link_has_a_target() {
    let texts = texts();
    let (mut dead, mut count) = (Vec::new(), 0);
    for (page, text) in pages(&texts) {
        for link in local_links(text) {
            count += 1;
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.to_owned() } else { resolve(page, file) };
            let has_anchor =
                || texts.get(&target).is_some_and(|text| anchors(text).iter().any(|found| found == anchor));
            if !exists(&target) || !anchor.is_empty() && !has_anchor() {
                dead.push(format!("{page}: {link}"));
            }
        }
    }
    assert!(count > 50, "only {count} links were found");
    assert!(dead.is_empty(), "dead links:\n{}", dead.join("\n"));
}

/// The words of a text that are paths of the repository.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '.' | '/' | '-' | '*' | '$'));
    words.map(|word| word.trim_end_matches(['.', '/'])).filter(|word| FOLDERS.iter().any(|top| word.starts_with(top)))
}

#[test]
fn every_path_exists() {
    let texts = texts();
    let (mut missing, mut count) = (Vec::new(), 0);
    for (page, text) in pages(&texts) {
        let folder = Path::new(page).parent().unwrap().to_str().unwrap();
        for path in paths(text) {
            count += 1;
            if !exists(path) && !exists(&format!("{folder}/{path}")) {
                missing.push(format!("{page}: {path}"));
            }
        }
    }
    // The code names pages of the documentation. A decision may be cited by its number.
    for (file, text) in texts.iter().filter(|(name, _)| !name.ends_with(".md")) {
        for path in paths(text).filter(|path| path.starts_with("docs/") && !path.contains('*')) {
            if !exists(path) && !texts.keys().any(|name| name.starts_with(&format!("{path}-"))) {
                missing.push(format!("{file}: {path}"));
            }
        }
    }
    assert!(count > 100, "only {count} paths were found");
    assert!(missing.is_empty(), "paths that do not exist:\n{}", missing.join("\n"));
}

/// The folders that the map must have, with their numbers of files: those directly in a crate.
fn main_folders(texts: &BTreeMap<String, String>) -> BTreeMap<&str, usize> {
    let mut folders = BTreeMap::new();
    for file in texts.keys().filter(|name| name.ends_with(".rs") && !name.contains("tests")) {
        let Some((folder, _)) = file.rsplit_once('/') else { continue };
        let Some((parent, _)) = folder.rsplit_once('/') else { continue };
        if texts.contains_key(&format!("{parent}/lib.rs")) {
            *folders.entry(folder).or_default() += 1;
        }
    }
    folders
}

#[test]
fn every_main_folder_is_on_the_map() {
    let texts = texts();
    let folders = main_folders(&texts);
    assert!(folders.len() > 30, "only {} folders were found", folders.len());
    // A folder with a single file is explained by the file beside it.
    let missing: Vec<_> = folders
        .into_iter()
        .filter(|(folder, files)| *files > 1 && !texts[MAP].contains(&format!("| `{folder}` |")))
        .collect();
    assert!(missing.is_empty(), "{MAP} has no row for these folders: {missing:?}");
}

/// Whether a test or a module of tests has this name: `lab::disks`, or `lab::disks::a_full…` for a part of the name.
fn test_exists(texts: &BTreeMap<String, String>, name: &str) -> bool {
    let (modules, last) = name.rsplit_once("::").unwrap();
    let (modules, last) = (modules.replace('/', "::"), last.trim_end_matches('…'));
    texts.iter().filter(|(file, _)| file.ends_with(".rs")).any(|(file, text)| {
        let parts: Vec<&str> = file.split(['/', '.']).collect();
        let has = |module: &str| module == "…" || parts.contains(&module);
        modules.split("::").all(|module| has(module.trim_end_matches(".rs")))
            && (has(last) || text.contains(&format!("fn {last}")) || text.contains(&format!("mod {last}")))
    })
}

#[test]
fn every_test_that_a_page_names_exists() {
    let texts = texts();
    let (mut missing, mut count) = (Vec::new(), 0);
    for (page, text) in pages(&texts) {
        // On other pages, `a::b` is usually a name of the product.
        let names_tests = PAGES_OF_TESTS.iter().any(|start| page.starts_with(start));
        let is_test = |code: &&str| code.starts_with("lab::") || names_tests && code.contains("::");
        let outside_of_blocks = text.split("```").step_by(2);
        for name in outside_of_blocks.flat_map(|part| part.split('`').skip(1).step_by(2)).filter(is_test) {
            count += 1;
            if !test_exists(&texts, name) {
                missing.push(format!("{page}: {name}"));
            }
        }
    }
    assert!(count > 50, "only {count} tests were found");
    assert!(missing.is_empty(), "tests that do not exist:\n{}", missing.join("\n"));
}

/// Cargo succeeds if a filter selects no test, so a reader would not notice an outdated command.
#[test]
fn every_command_for_the_lab_selects_a_test() {
    let texts = texts();
    let (mut missing, mut count) = (Vec::new(), 0);
    for (page, text) in pages(&texts) {
        for rest in text.split("--test lab -- ").skip(1) {
            let arguments = rest.split(['`', '#', '\n']).next().unwrap().split_whitespace();
            for filter in arguments.filter(|word| word.starts_with(|c: char| c.is_ascii_lowercase())) {
                count += 1;
                let lab = texts.iter().filter(|(file, _)| file.starts_with("tests/lab/"));
                let mut names = lab.flat_map(|(file, code)| {
                    let module = file.trim_end_matches(".rs").replace('/', "::");
                    code.split("\nfn ")
                        .skip(1)
                        .map(move |rest| format!("{module}::{}", rest.split('(').next().unwrap()))
                });
                if !names.any(|name| name.contains(filter)) {
                    missing.push(format!("{page}: {filter}"));
                }
            }
        }
    }
    assert!(count > 10, "only {count} filters were found");
    assert!(missing.is_empty(), "filters that select nothing:\n{}", missing.join("\n"));
}
