//! Links, paths and test names in the documentation lead to something that exists.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Top folders. A word in a page that starts with one of them is a path of the repository.
const FOLDERS: [&str; 9] =
    ["benches/", "consensus/", "docs/", "engine/", "examples/", "resources/", "src/", "store/", "tests/"];
/// The page whose tables name the test for each promise.
const PAGE_OF_TESTS: &str = "docs/reliability.md";

/// All text files by their path in the repository. Folders that start with a dot or hold build output are left out.
fn texts() -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut found, mut left) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(folder) = left.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
            if name.starts_with('.') || name == "target" {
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

#[test]
fn every_link_has_a_target() {
    let texts = texts();
    let (mut dead, mut count) = (Vec::new(), 0);
    for (page, text) in pages(&texts) {
        let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link);
        for link in links.filter(|link| !link.contains("://")) {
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
        for path in paths(text).filter(|path| path.starts_with("docs/")) {
            if !exists(path) && !texts.keys().any(|name| name.starts_with(&format!("{path}-"))) {
                missing.push(format!("{file}: {path}"));
            }
        }
    }
    assert!(count > 100, "only {count} paths were found");
    assert!(missing.is_empty(), "paths that do not exist:\n{}", missing.join("\n"));
}

/// The folders that the map in `docs/architecture.md` must have: those directly in a crate, and those of the mesh.
fn main_folders(texts: &BTreeMap<String, String>) -> BTreeMap<&str, usize> {
    let mut folders = BTreeMap::new();
    for file in texts.keys().filter(|name| name.ends_with(".rs") && !name.contains("tests")) {
        let Some((folder, _)) = file.rsplit_once('/') else { continue };
        let Some((top, below)) = folder.split_once("src/") else { continue };
        let (is_crate, is_mesh) = (top.matches('/').count() <= 1, top.is_empty() && below.starts_with("mesh/"));
        if is_crate && below.matches('/').count() == usize::from(is_mesh) {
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
        .filter(|(folder, files)| *files > 1 && !texts["docs/architecture.md"].contains(&format!("| `{folder}` |")))
        .collect();
    assert!(missing.is_empty(), "docs/architecture.md has no row for these folders: {missing:?}");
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
fn every_test_that_a_promise_names_exists() {
    let texts = texts();
    let names = texts[PAGE_OF_TESTS].split('`').skip(1).step_by(2).filter(|code| code.contains("::"));
    let (mut missing, mut count) = (Vec::new(), 0);
    for name in names {
        count += 1;
        if !test_exists(&texts, name) {
            missing.push(name);
        }
    }
    assert!(count > 50, "only {count} tests were found");
    assert!(missing.is_empty(), "{PAGE_OF_TESTS} names tests that do not exist:\n{}", missing.join("\n"));
}
