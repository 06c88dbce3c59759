//! Finds and reads the folders of script kinds: those of a site, and those of the library. It runs none of their code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, closest_word};
use mgmt_resources::KindInfo;
use mgmt_resources::kinds::script::program::{RUN_FILE, ScriptFile, ScriptFolder};
use mgmt_resources::kinds::script::{LIBRARY, LibraryKind, register};

use super::manifest::{is_plain_name, read_manifest};
use crate::document;
use crate::site_files::{KIND_MANIFEST, KINDS_FOLDER, SiteFiles, is_planted, list_directory};

/// The names that had a meaning before sites had kinds. The list never grows: for any other name, the kind of a site
/// wins, so that no release breaks a site by shipping one of the same name.
const RESERVED: &str = "noop file exec svc service pkg download archive timer cron msg user group line ini sysctl \
                        hostname mount kv use edge collect";

pub(in crate::assemble) fn is_reserved(name: &str) -> bool {
    RESERVED.split(' ').chain([crate::front_end::FOREIGN_KIND.name]).any(|reserved| reserved == name)
}

/// Checks that a site may have a kind of this name.
///
/// # Errors
/// Why it may not.
pub fn check_kind_name(name: &str) -> Result<(), &'static str> {
    match name {
        _ if is_reserved(name) => Err("this name is reserved for mgmt itself: choose another one"),
        _ if !is_plain_name(name) => {
            Err("a kind's name may contain only a to z, digits and _, and must begin with a letter")
        }
        _ => Ok(()),
    }
}

/// The nearest folder of this kind, in `kinds` of a directory or of one above it.
///
/// # Errors
/// There is one, and it cannot be used.
pub(in crate::assemble) fn find_folder(
    name: &str,
    directory: &Path,
    files: &SiteFiles,
) -> Result<Option<PathBuf>, String> {
    if name.contains(['/', '.', '\0']) || name.len() > 100 {
        return Ok(None);
    }
    for kinds in directory.ancestors().map(|above| above.join(KINDS_FOLDER)) {
        let folder = kinds.join(name);
        if is_planted(&kinds, directory) {
            // Refusing it would let any user stop each graph that uses the library.
            continue;
        }
        let manifest = files.get(&folder.join(KIND_MANIFEST));
        // A directory above the site may be closed to this user.
        if manifest.bytes.is_ok() || (!manifest.is_missing && kinds.is_dir()) {
            return check_kind_name(name).map(|()| Some(folder)).map_err(str::to_owned);
        } else if let Some(other) = misnamed_manifest(&folder) {
            return Err(format!("{} has no {KIND_MANIFEST}: rename its {other} to that", folder.display()));
        } else if folder.join(RUN_FILE).exists() {
            return Err(format!("{} has no {KIND_MANIFEST}", folder.display()));
        }
    }
    Ok(None)
}

fn member_names(folder: &Path) -> Vec<String> {
    let members = list_directory(folder).unwrap_or_default();
    members.iter().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect()
}

fn misnamed_manifest(folder: &Path) -> Option<String> {
    let names = member_names(folder);
    closest_word(KIND_MANIFEST, names.iter().map(String::as_str).filter(|name| *name != KIND_MANIFEST)).map(Into::into)
}

/// The names in `kinds` of a directory, and of those above it.
pub(super) fn folder_names(directory: &Path) -> BTreeSet<String> {
    directory.ancestors().flat_map(|above| member_names(&above.join(KINDS_FOLDER))).collect()
}

pub(in crate::assemble) fn has_folder(name: &str, directory: &Path) -> bool {
    find_folder(name, directory, &SiteFiles::default()).is_ok_and(|folder| folder.is_some())
}

pub(in crate::assemble) fn read_folder(name: &str, folder: &Path, site: &SiteFiles) -> Result<ScriptFolder, String> {
    let mut files = BTreeMap::new();
    // Asking for it makes the agent follow it, also while it is missing.
    site.get(&folder.join(RUN_FILE));
    for (path, is_executable) in site.kind_listing(folder)? {
        let bytes = site.get(&path).bytes.clone().map_err(|it| format!("{} {}", path.display(), it.message))?;
        if path == folder.join(KIND_MANIFEST) && bytes.trim_ascii().is_empty() {
            return Err(format!("{} is empty: `mgmt explain kinds` lists its keys", path.display()));
        }
        files.insert(path.strip_prefix(folder).unwrap_or(&path).to_owned(), ScriptFile { bytes, is_executable });
    }
    Ok(ScriptFolder { name: name.to_owned(), is_shipped: false, files })
}

fn load(folder: ScriptFolder, problems: &mut GraphProblems) -> Option<&'static KindInfo> {
    let bytes = folder.files.get(Path::new(KIND_MANIFEST)).map_or(&[][..], |file| &file.bytes);
    let document = document::parse(bytes).map_err(|problem| problems.push(problem)).ok()?;
    Some(register(read_manifest(&folder.name, &document, problems)?, folder))
}

pub(super) fn library_kind(LibraryKind { name, manifest, run, included }: &LibraryKind) -> &'static KindInfo {
    let files = [(KIND_MANIFEST, manifest, false), (RUN_FILE, run, true)]
        .into_iter()
        .chain(included.iter().map(|(path, text)| (*path, text, false)))
        .map(|(path, text, is_executable)| (path.into(), ScriptFile { bytes: text.as_bytes().into(), is_executable }));
    let mut problems = GraphProblems::for_file(*name);
    let info = load(ScriptFolder { name: (*name).to_owned(), is_shipped: true, files: files.collect() }, &mut problems);
    info.unwrap_or_else(|| unreachable!("a test reads each manifest of the library: {problems}"))
}

/// The built-in kinds, followed by those of the library.
pub fn shipped_kinds(built_in: &[&'static KindInfo]) -> Vec<&'static KindInfo> {
    built_in.iter().copied().chain(LIBRARY.iter().map(library_kind)).collect()
}

/// The kinds of its own that a graph file in this directory can use, and those that its modules bring. By name.
pub fn site_kinds(directory: &Path) -> BTreeMap<String, Result<&'static KindInfo, GraphProblems>> {
    let (files, mut kinds) = (SiteFiles::default(), BTreeMap::new());
    let modules = list_directory(&directory.join("modules")).unwrap_or_default();
    for start in std::iter::once(directory.to_owned()).chain(modules) {
        for name in folder_names(&start) {
            let Some(path) = find_folder(&name, &start, &files).transpose() else { continue };
            kinds.entry(name).or_insert_with_key(|name| {
                let mut problems = GraphProblems::for_file(format!("{KINDS_FOLDER}/{name}/{KIND_MANIFEST}"));
                let folder = path.and_then(|path| read_folder(name, &path, &files));
                let folder = folder.map_err(|why| problems.push(GraphProblem::error(None, "", why)));
                folder.ok().and_then(|folder| load(folder, &mut problems)).ok_or(problems)
            });
        }
    }
    kinds
}
