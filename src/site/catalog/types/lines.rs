//! The types that manage a part of a file: `File_line`, `Ini_setting`, `Host` and `Sshkey`.

use crate::catalog::item::CatalogItem;
use crate::catalog::parameters::{ParameterReader, Unsupported};

pub(super) fn file_line(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("line", &reader.resource.title);
    reader.skip(&["name", "multiple"]);
    reader.only("encoding", &["UTF-8"])?;
    reader.only("replace_all_matches_not_matching_line", &["false"])?;
    item.set("path", reader.text("path")?.filter(|path| path.starts_with('/')).ok_or("its path is not absolute")?);
    let (line, pattern, below) = (reader.text("line")?, reader.text("match")?, reader.text("after")?);
    let (by_pattern, appends) = (reader.is_set("match_for_absence")?, reader.boolean("append_on_no_match")?);
    if reader.is_absent()? {
        reader.skip(&["replace"]);
        item.set("state", "absent");
        match pattern.filter(|_| by_pattern) {
            Some(pattern) => set_pattern(&mut item, pattern),
            None => item.set("line", line),
        }
        return Ok(item);
    }
    reader.only("replace", &["true"])?;
    item.set("line", line);
    item.set("below_match", below);
    if let Some(pattern) = pattern {
        set_pattern(&mut item, pattern);
        item.set("append", appends.filter(|appends| !appends));
    }
    Ok(item)
}

fn set_pattern(item: &mut CatalogItem, pattern: String) {
    item.set("match", pattern);
    item.flag("exact_match", true);
}

pub(super) fn ini_setting(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("ini", &reader.resource.title);
    reader.skip(&["name"]);
    item.set("repeated", Some("all".to_owned()));
    reader.only("provider", &["ruby"])?;
    reader.only("section_prefix", &["["])?;
    reader.only("section_suffix", &["]"])?;
    reader.only("refreshonly", &["false"])?;
    item.set("path", reader.text("path")?.filter(|path| path.starts_with('/')).ok_or("its path is not absolute")?);
    item.set("section", reader.text("section")?.filter(|section| !section.is_empty()));
    item.set("key", reader.text("setting")?.map(|key| key.trim().to_owned()));
    item.set("separator", Some(reader.text("key_val_separator")?.unwrap_or_else(|| " = ".to_owned())));
    let value = reader.text("value")?;
    if reader.is_absent()? {
        item.set("state", "absent");
    } else {
        item.set("value", value.map(|value| value.trim().to_owned()));
        item.flag("create", true);
    }
    item.is_sensitive = reader.text("show_diff")?.is_some_and(|word| word != "true");
    Ok(item)
}

/// Checks that a text is one word. Other hosts export these resources, and must not add fields to a line.
fn word(name: &str, text: Option<String>) -> Result<String, Unsupported> {
    let is_word =
        |text: &String| !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control() || c == '#');
    text.filter(is_word).ok_or_else(|| format!("`{name}` is missing or not one word"))
}

fn aliases(reader: &mut ParameterReader<'_>) -> Result<Vec<String>, Unsupported> {
    reader.texts("host_aliases")?.into_iter().map(|alias| word("host_aliases", Some(alias))).collect()
}

/// A text as a regular expression.
fn literal(text: &str) -> String {
    text.chars().flat_map(|c| r"\.+*?()|[]{}^$".contains(c).then_some('\\').into_iter().chain([c])).collect()
}

/// A line that is found by a pattern. Without `line`, it is removed.
fn entry(
    reader: &mut ParameterReader<'_>,
    default_path: &str,
    pattern: String,
    line: Option<String>,
) -> Result<CatalogItem, Unsupported> {
    let mut item =
        CatalogItem::new("line", &format!("{} {}", reader.resource.type_name.to_lowercase(), reader.resource.title));
    reader.only("provider", &["parsed"])?;
    item.set("path", reader.text("target")?.unwrap_or_else(|| default_path.to_owned()));
    set_pattern(&mut item, pattern);
    match line {
        Some(line) => {
            item.set("line", line);
            item.flag("create", true);
        }
        None => {
            item.set("state", "absent");
            reader.skip_all();
        }
    }
    Ok(item)
}

pub(super) fn host(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let name = word("name", Some(reader.name("name")?))?;
    let pattern = format!(r"^\s*[^#\s]+\s+{}(\s|#|$)", literal(&name));
    if reader.is_absent()? {
        return entry(reader, "/etc/hosts", pattern, None);
    }
    let mut fields = vec![word("ip", reader.text("ip")?)?, name];
    fields.extend(Some(aliases(reader)?.join(" ")).filter(|aliases| !aliases.is_empty()));
    fields.extend(reader.text("comment")?.filter(|comment| !comment.is_empty()).map(|comment| format!("# {comment}")));
    entry(reader, "/etc/hosts", pattern, Some(fields.join("\t")))
}

pub(super) fn ssh_key(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    const PATH: &str = "/etc/ssh/ssh_known_hosts";
    let (mut name, mut key_type) = (reader.name("name")?, reader.text("type")?);
    if let (Some((host, in_title)), None) = (reader.resource.title.split_once('@'), reader.value("name")) {
        (name, key_type) = (host.to_owned(), key_type.or_else(|| Some(in_title.to_owned())));
    }
    let short = [("dsa", "ssh-dss"), ("rsa", "ssh-rsa"), ("ed25519", "ssh-ed25519")];
    let in_full =
        |given: String| short.iter().find(|(short, _)| *short == given).map_or(given, |(_, full)| (*full).to_owned());
    let (name, key_type) = (word("name", Some(name))?, word("type", key_type.map(in_full))?);
    let pattern = format!(r"^{}(,\S*)?\s+{}\s", literal(&name), literal(&key_type));
    if reader.is_absent()? {
        return entry(reader, PATH, pattern, None);
    }
    let names = [vec![name], aliases(reader)?].concat().join(",");
    let line = format!("{names} {key_type} {}", word("key", reader.text("key")?)?);
    entry(reader, PATH, pattern, Some(line))
}
