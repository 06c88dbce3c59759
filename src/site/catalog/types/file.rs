//! `File`.

use std::path::{Path, PathBuf};

use crate::catalog::index::clean_path;
use crate::catalog::item::CatalogItem;
use crate::catalog::parameters::{ParameterReader, Unsupported, quote};
use crate::catalog::sources::ModuleFiles;
use crate::puppet::values::encode_contents;

const SELINUX: [&str; 4] = ["seluser", "selrole", "seltype", "selrange"];

pub(super) fn translate(reader: &mut ParameterReader<'_>, modules: &ModuleFiles) -> Result<CatalogItem, Unsupported> {
    let path = absolute_path(reader)?;
    let (mut ensure, mut target) =
        (reader.text("ensure")?, reader.text("target")?.filter(|target| target != "notlink"));
    if ensure.as_deref().is_some_and(|word| word.contains('/')) {
        target = ensure.replace("link".to_owned());
    }
    if matches!(ensure.as_deref(), Some("absent" | "false")) {
        let force = reader.is_set("force")?;
        reader.skip_all();
        return Ok(absent(&path, force));
    }
    reader.skip(&["backup", "checksum", "max_files", "selinux_ignore_defaults"]);
    if !Path::new("/sys/fs/selinux/enforce").exists() {
        reader.skip(&SELINUX);
    }
    reader.only("links", &["manage"])?;
    reader.only("source_permissions", &["ignore"])?;
    reader.only("sourceselect", &["first"])?;
    reader.only("provider", &["posix"])?;
    let (content, source) = (reader.bytes("content")?, modules.resolve(&reader.texts("source")?)?);
    let recurses = reader.choice("recurse", &[("true", true), ("inf", true), ("remote", true), ("false", false)])?;
    let is_tree =
        source.as_deref().map_or(ensure.is_none() && recurses == Some(true) && content.is_none(), Path::is_dir);
    let mut item = match ensure.as_deref() {
        Some("link") => link(reader, &path, target)?,
        None if target.is_some() => link(reader, &path, target)?,
        Some("directory") => directory(reader, &path, source)?,
        None | Some("present") if is_tree => directory(reader, &path, source)?,
        None | Some("present" | "file") => {
            reader.skip(&["purge", "recurselimit", "ignore"]);
            regular(reader, &path, ensure.as_deref(), content, source)?
        }
        Some(_) => return Err("`ensure` is no known word and no absolute path".to_owned()),
    };
    set_common(reader, &mut item)?;
    Ok(item)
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

fn link(reader: &mut ParameterReader<'_>, path: &str, target: Option<String>) -> Result<CatalogItem, Unsupported> {
    reader.skip(&["mode", "purge", "recurselimit", "ignore"]);
    let mut item = named(path);
    item.flag("symlink", true);
    item.set("source", target.ok_or("a link needs `target`")?);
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
        return Err("`content` names a file in a bucket".to_owned());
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
) -> Result<CatalogItem, Unsupported> {
    let mut item = named(&format!("{}/", path.trim_end_matches('/')));
    let (mode, force, purge) = (mode(reader)?, reader.is_set("force")?, reader.is_set("purge")?);
    let (depth, ignored) = (reader.number("recurselimit")?, reader.texts("ignore")?);
    let recurse = reader.text("recurse")?.filter(|word| word != "false" && (word != "remote" || source.is_some()));
    let has_attributes = mode.is_some() || reader.value("owner").or(reader.value("group")).is_some();
    let is_remote = recurse.as_deref() == Some("remote");
    if is_remote && has_attributes {
        return Err("no kind of mgmt sets an owner or mode only on what `recurse => remote` copies".to_owned());
    }
    // Without `ensure` and `source`, Puppet creates nothing.
    match reader.value("ensure").is_some() || source.is_some() {
        true => item.set("state", "exists"),
        false => item.set("create", false),
    }
    item.flag("force", force);
    if recurse.is_none() {
        item.set("mode", mode.as_deref().map(directory_mode));
        return Ok(item);
    }
    item.flag("recurse", true);
    item.set("source", source.as_deref().map(Path::to_string_lossy));
    item.set("source_modes", (source.is_some() && mode.is_none()).then_some(false));
    item.flag("purge", purge && !is_remote);
    item.flag("keep_directories", purge && !is_remote && !force);
    item.set("depth", depth);
    item.set("ignore", Some(ignored).filter(|ignored| !ignored.is_empty()));
    item.set("mode", mode.clone());
    item.set("directory_mode", mode.filter(|mode| is_octal(mode)).as_deref().map(directory_mode));
    Ok(item)
}

/// The parameters that all types of files have.
pub(super) fn set_common(reader: &mut ParameterReader<'_>, item: &mut CatalogItem) -> Result<(), Unsupported> {
    item.set("owner", reader.text("owner")?);
    item.set("group", reader.text("group")?);
    let has_contents = item.get("content").or(item.get("source")).is_some();
    item.set("replace", reader.boolean("replace")?.filter(|replace| !replace && has_contents));
    item.is_sensitive |= reader.boolean("show_diff")? == Some(false);
    Ok(())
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
        return Err("`validate_cmd` has a percent sign that `check` would read in another way".to_owned());
    }
    let command = parts.join("%");
    let is_plain =
        command.starts_with('/') && command.chars().all(|c| c.is_ascii_alphanumeric() || " /._-+:,=%".contains(c));
    Ok(match (parts.len() > 1, is_plain) {
        (true, true) => command,
        (true, false) => format!("/bin/sh -c {}", quote(&command)),
        (false, _) => format!("/bin/sh -c {} %", quote(&command)),
    })
}
