//! `File`.

use std::fs::FileType;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mgmt_host::shell::quoted_if_needed;

use crate::puppet::catalog::index::clean_path;
use crate::puppet::catalog::item::CatalogItem;
use crate::puppet::catalog::parameters::{ParameterReader, Unsupported};
use crate::puppet::catalog::sources::ModuleFiles;
use crate::puppet::equivalence::{Equivalence, demand, entry_type, prefer};
use crate::puppet::values::encode_contents;

const SELINUX: [&str; 4] = ["seluser", "selrole", "seltype", "selrange"];

pub(super) fn translate(reader: &mut ParameterReader<'_>, modules: &ModuleFiles) -> Result<CatalogItem, Unsupported> {
    let path = absolute_path(reader)?;
    let (mut ensure, mut target) =
        (reader.text("ensure")?, reader.text("target")?.filter(|target| target != "notlink"));
    if ensure.as_deref().is_some_and(|word| word.contains('/')) {
        target = ensure.replace("link".to_owned());
    }
    skip_bucket(reader)?;
    let mut equivalence = Equivalence::default();
    let source = modules.resolve(&reader.texts("source")?, &mut equivalence);
    if matches!(ensure.as_deref(), Some("absent" | "false")) {
        let (force, purges) = (reader.is_set("force")?, reader.is_set("purge")?);
        reader.only("links", &["manage"])?;
        reader.only("replace", &["true", "yes"])?;
        reader.skip_all();
        let mut item = absent(&path, force);
        let has_source = move || source.as_ref().is_ok_and(|it| it.as_ref().is_none_or(|it| entry_type(it).is_some()));
        item.equivalence.for_repair(move |_| prefer(has_source(), "its source is not on this host"));
        if purges && !force {
            item.equivalence
                .always(move |_| prefer(!is(&path, FileType::is_dir), "it purges a directory that is not removed"));
        }
        return Ok(item);
    }
    require_defaults(reader)?;
    let (content, source) = (reader.bytes("content")?, source?);
    let recurses = reader.choice("recurse", &[("true", true), ("remote", true), ("false", false)])? == Some(true);
    // The type of a source counts more than `ensure`.
    let is_tree = match &source {
        Some(source) => entry_type(source).map_or(recurses || ensure.as_deref() == Some("directory"), |it| it.is_dir()),
        None => ensure.as_deref() == Some("directory") || (ensure.is_none() && recurses && content.is_none()),
    };
    if let Some(source) = source.clone() {
        let fits = move |found: FileType| if is_tree { found.is_dir() } else { found.is_file() };
        equivalence.always(move |_| prefer(entry_type(&source).is_none_or(fits), "its source is of another type"));
    }
    let mut item = match (ensure.as_deref(), target) {
        (None | Some("link"), Some(_)) if recurses => return Err("`recurse` makes a tree of links".to_owned()),
        (None | Some("link"), Some(target)) if content.is_none() && source.is_none() => link(reader, &path, target)?,
        (None | Some("present" | "file" | "directory"), None) if is_tree && content.is_none() => {
            directory(reader, &path, source, &mut equivalence)?
        }
        (None | Some("present" | "file" | "directory"), None) if !is_tree => {
            reader.skip(&["purge", "recurselimit", "ignore"]);
            let (path, ensure) = (path.clone(), ensure.as_deref().map(|word| word.replace("directory", "file")));
            let item = regular(reader, &path, ensure.as_deref(), content, source)?;
            let keeps_type = ["content", "source", "any_type"].iter().any(|name| item.get(name).is_some());
            equivalence.always(move |_| match entry_type(&path) {
                Some(found) if found.is_dir() => prefer(!recurses, "the path is a directory, and `recurse` is set"),
                Some(found) => prefer(keeps_type || found.is_file(), "the path is not a regular file"),
                None => Ok(()),
            });
            item
        }
        _ => return Err("no mgmt kind supports this combination of `ensure`, `target` and contents".to_owned()),
    };
    let is_usual = |found: FileType| found.is_file() || found.is_dir() || found.is_symlink();
    equivalence.for_repair(move |_| prefer(entry_type(&path).is_none_or(is_usual), "the path is a special file"));
    item.equivalence = equivalence;
    set_common(reader, &mut item)?;
    Ok(item)
}

/// Accepts the parameters without a counterpart in mgmt, if their values change nothing.
fn require_defaults(reader: &mut ParameterReader<'_>) -> Result<(), Unsupported> {
    reader.skip(&["selinux_ignore_defaults"]);
    reader.only("checksum", &["sha256", "md5", "sha1", "sha224", "sha384", "sha512"])?;
    reader.only("max_files", &["0", "-1"])?;
    if !Path::new("/sys/fs/selinux/enforce").exists() {
        reader.skip(&SELINUX);
    }
    reader.only("links", &["manage"])?;
    reader.only("source_permissions", &["ignore"])?;
    reader.only("sourceselect", &["first"])?;
    reader.only("provider", &["posix"])?;
    Ok(())
}

/// `mgmt undo` stands in for a bucket, but not for a copy beside the file.
pub(super) fn skip_bucket(reader: &mut ParameterReader<'_>) -> Result<(), Unsupported> {
    match reader.text("backup")?.filter(|word| word == "true" || word.starts_with('.')) {
        Some(_) => Err("`backup` puts a copy beside the file".to_owned()),
        None => Ok(()),
    }
}

/// Whether something of a type is at a path.
fn is(path: impl AsRef<Path>, test: fn(&FileType) -> bool) -> bool {
    entry_type(path).as_ref().is_some_and(test)
}

pub(super) fn absolute_path(reader: &mut ParameterReader<'_>) -> Result<String, Unsupported> {
    Some(clean_path(&reader.name("path")?))
        .filter(|path| path.starts_with('/'))
        .ok_or_else(|| "its path is not absolute".to_owned())
}

fn named(path: &str) -> CatalogItem {
    let mut item = CatalogItem::new("file", path);
    item.set_unless_named("path", path);
    item
}

pub(super) fn absent(path: &str, force: bool) -> CatalogItem {
    let mut item = named(path);
    item.set("state", "absent");
    item.flag("recurse", force);
    item.flag("force", force);
    item.flag("keep_directories", !force);
    item
}

fn link(reader: &mut ParameterReader<'_>, path: &str, target: String) -> Result<CatalogItem, Unsupported> {
    reader.skip(&["mode", "purge", "recurselimit", "ignore"]);
    reader.only("replace", &["true", "yes"])?;
    let mut item = named(path);
    item.flag("symlink", true);
    item.set("source", target);
    item.flag("force", reader.is_set("force")?);
    Ok(item)
}

pub(super) fn regular(
    reader: &mut ParameterReader<'_>,
    path: &str,
    ensure: Option<&str>,
    content: Option<Vec<u8>>,
    source: Option<PathBuf>,
) -> Result<CatalogItem, Unsupported> {
    let (mut item, mode) = (named(path), mode(reader)?);
    let has_contents = content.is_some() || source.is_some();
    let is_checksum = |bytes: &[u8]| [&b"{md5}"[..], b"{sha256}"].iter().any(|start| bytes.starts_with(start));
    if content.as_deref().is_some_and(is_checksum) {
        return Err("`content` refers to a file in a bucket".to_owned());
    }
    if let Some((text, encoding)) = content.map(encode_contents) {
        item.set("content", text);
        item.set("encoding", encoding);
    }
    item.set("source", source.as_deref().map(Path::to_string_lossy));
    item.set("source_modes", (source.is_some() && mode.is_none()).then_some(false));
    item.set("state", (ensure.is_some() && !has_contents).then_some("exists"));
    let any_type = ensure == Some("present") || (ensure.is_none() && !has_contents);
    item.flag("any_type", any_type);
    item.flag("force", reader.is_set("force")? && !any_type && reader.boolean("replace")? != Some(false));
    if let Some(command) = reader.text("validate_cmd")?.filter(|_| has_contents) {
        let token = reader.text("validate_replacement")?.unwrap_or_else(|| "%".to_owned());
        item.set("check", check_command(&command, &token)?);
    }
    // A directory that is found there has to stay searchable.
    let may_keep_directory = any_type || reader.boolean("replace")? == Some(false);
    let for_directory = mode.as_deref().map(directory_mode).filter(|other| Some(other) != mode.as_ref());
    item.set("mode", mode);
    item.set("directory_mode", for_directory.filter(|_| may_keep_directory));
    Ok(item)
}

fn directory(
    reader: &mut ParameterReader<'_>,
    path: &str,
    source: Option<PathBuf>,
    equivalence: &mut Equivalence,
) -> Result<CatalogItem, Unsupported> {
    let mut item = named(&format!("{}/", path.trim_end_matches('/')));
    let (mode, force, purge) = (mode(reader)?, reader.is_set("force")?, reader.is_set("purge")?);
    let (depth, ignored) = (reader.number("recurselimit")?, reader.texts("ignore")?);
    let recurse = reader.text("recurse")?.filter(|word| word != "false" && (word != "remote" || source.is_some()));
    let has_attributes = mode.is_some() || reader.value("owner").or(reader.value("group")).is_some();
    let is_remote = recurse.as_deref() == Some("remote");
    if is_remote && has_attributes {
        return Err("`recurse => remote` also sets the owner and mode of existing directories".to_owned());
    }
    // Without `ensure` and `source`, Puppet creates nothing.
    match reader.value("ensure").is_some() || source.is_some() {
        true => item.set("state", "exists"),
        false => item.set("create", false),
    }
    item.flag("force", force);
    let (path, recurses, is_ensured) = (PathBuf::from(path), recurse.is_some(), item.get("state").is_some());
    let replaces = reader.boolean("replace")? != Some(false);
    if recurses && !replaces {
        return Err("`replace => false` keeps more of a tree than any mgmt kind".to_owned());
    }
    let has_mode = mode.is_some();
    equivalence.always(move |_| match entry_type(&path) {
        Some(found) if found.is_dir() => Ok(()),
        Some(found) if found.is_symlink() && recurses => {
            demand(false, "the path is a link, which `recurse` must not follow")
        }
        Some(found) if found.is_symlink() => {
            prefer(path.is_dir(), "the path is a link that does not point to a directory")
        }
        Some(_) => demand(is_ensured && replaces, "the path is not a directory, and must not be replaced"),
        None => match path.parent().map(Path::metadata) {
            Some(Ok(parent)) => {
                prefer(has_mode || parent.permissions().mode() & 0o2000 == 0, "it inherits a set-id bit")
            }
            _ => prefer(!recurses, "its parent does not exist"),
        },
    });
    if !recurses {
        item.set("mode", mode.as_deref().map(directory_mode));
        return Ok(item);
    }
    item.flag("recurse", true);
    item.flag("skip_managed", true);
    item.flag("all_entries", source.is_some() && has_attributes);
    item.set("source", source.as_deref().map(Path::to_string_lossy));
    item.set("source_modes", (source.is_some() && mode.is_none()).then_some(false));
    item.flag("purge", purge && !is_remote);
    item.flag("keep_directories", purge && !is_remote && !force);
    item.set("depth", depth);
    let ignored = ignored.iter().map(|pattern| name_patterns(pattern)).collect::<Result<Vec<_>, _>>()?.concat();
    item.set("ignore", Some(ignored).filter(|ignored| !ignored.is_empty()));
    item.set("mode", mode.clone());
    item.set("directory_mode", mode.filter(|mode| is_octal(mode)).as_deref().map(directory_mode));
    Ok(item)
}

/// A pattern of `ignore` in our syntax. In Ruby, no wildcard matches a dot at the start of a name.
fn name_patterns(pattern: &str) -> Result<Vec<String>, Unsupported> {
    if pattern.is_empty() || pattern.contains(['[', '\\', '/']) {
        return Err("`ignore` has more than `*` and `?`".to_owned());
    }
    let rest = pattern.trim_start_matches('*');
    let without_stars = match rest.strip_prefix('?') {
        Some(rest) => Some(format!("[!.]{rest}")),
        None => Some(rest.to_owned()).filter(|rest| rest == pattern || !(rest.is_empty() || rest.starts_with('.'))),
    };
    Ok((rest != pattern).then(|| format!("[!.]*{rest}")).into_iter().chain(without_stars).collect())
}

/// The parameters that all types of files have.
pub(super) fn set_common(reader: &mut ParameterReader<'_>, item: &mut CatalogItem) -> Result<(), Unsupported> {
    item.set("owner", reader.text("owner")?);
    item.set("group", reader.text("group")?);
    let has_contents = item.get("content").or(item.get("source")).is_some();
    item.set("replace", reader.boolean("replace")?.filter(|replace| !replace && has_contents));
    item.is_sensitive |= reader.boolean("show_diff")? == Some(false);
    let path = item.get("path").and_then(|path| path.as_str()).unwrap_or(&item.id.name).to_owned();
    match reader.text("mode")? {
        Some(mode) if is_octal(&mode) => {}
        Some(mode) => item.equivalence.always(move |state| {
            let is_right = !state.needs_repair && is(&path, FileType::is_file) && mode.split(',').all(is_plain_clause);
            prefer(is_right, "Puppet reads a symbolic `mode` in its own way")
        }),
        None => item.equivalence.for_repair(move |_| {
            let has_set_id =
                std::fs::symlink_metadata(&path).is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o6000 != 0);
            prefer(!has_set_id, "the file has a set-id bit")
        }),
    }
    Ok(())
}

/// Whether a part of a symbolic mode is like `ug+rw` or `o-x`.
fn is_plain_clause(clause: &str) -> bool {
    let is_of = |text: &str, letters: &str| !text.is_empty() && text.chars().all(|c| letters.contains(c));
    clause.split_once(['+', '-']).is_some_and(|(who, rights)| is_of(who, "ugo") && is_of(rights, "rwx"))
}

fn is_octal(mode: &str) -> bool {
    !mode.is_empty() && mode.bytes().all(|digit| matches!(digit, b'0'..=b'7'))
}

fn mode(reader: &mut ParameterReader<'_>) -> Result<Option<String>, Unsupported> {
    Ok(reader.text("mode")?.map(|mode| if is_octal(&mode) { format!("{mode:0>4}") } else { mode }))
}

/// Puppet makes a directory searchable wherever it is readable.
fn directory_mode(mode: &str) -> String {
    match u32::from_str_radix(mode, 8) {
        Ok(bits) if is_octal(mode) => format!("{:04o}", bits | (bits & 0o444) >> 2),
        _ => mode.to_owned(),
    }
}

/// `validate_cmd` as `check`, where `%` is the new file and `%%` a percent sign.
fn check_command(command: &str, token: &str) -> Result<String, Unsupported> {
    let parts: Vec<_> = command.split(token).map(|part| part.replace('%', "%%")).collect();
    let is_ambiguous = |(number, part): (usize, &String)| {
        number > 0 && (part.starts_with(['s', '%']) || (part.is_empty() && number + 1 < parts.len()))
            || (number + 1 < parts.len() && part.ends_with('%'))
    };
    if token.is_empty() || parts.iter().enumerate().any(is_ambiguous) {
        return Err("`validate_cmd` has a percent sign that `check` would interpret differently".to_owned());
    }
    let command = parts.join("%");
    let is_plain =
        command.starts_with('/') && command.chars().all(|c| c.is_ascii_alphanumeric() || " /._-+:,=%".contains(c));
    Ok(match (parts.len() > 1, is_plain) {
        (true, true) => command,
        (true, false) => format!("/bin/sh -c {}", quoted_if_needed(&command)),
        (false, _) => format!("/bin/sh -c {} %", quoted_if_needed(&command)),
    })
}
