//! The types that manage a part of a file: `File_line`, `Ini_setting`, `Host` and `Sshkey`.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt as _;

use mgmt_host::system::lines::pattern::LinePattern;

use crate::puppet::catalog::item::CatalogItem;
use crate::puppet::catalog::parameters::{ParameterReader, Unsupported};
use crate::puppet::equivalence::{Difference, Refusals, demand, prefer, read_text};

/// The text of a file that both tools edit alike. Puppet writes into the file, and our kinds replace it.
fn plain_text(path: &str) -> Result<String, Difference> {
    let Ok(file) = std::fs::symlink_metadata(path) else { return Ok(String::new()) };
    prefer(file.is_file() && file.nlink() == 1, "its file is a symbolic link, or has hard links")?;
    let text = read_text(path).unwrap_or_default();
    prefer(!text.contains(['\r', '\0', '\u{feff}', '\u{fffd}']), "its file is not plain UTF-8 with LF").map(|()| text)
}

/// A regular expression of Ruby in our syntax, if it has only what means the same in both.
fn expression(name: &str, ruby: &str) -> Result<String, Unsupported> {
    let differs = || format!("`{name}` uses Ruby syntax that may behave differently in mgmt");
    let (mut ours, mut rest, mut is_in_class) = (String::new(), ruby.chars(), false);
    while let Some(c) = rest.next() {
        let next = rest.as_str();
        let is_same = match c {
            '\\' => {
                let escaped = rest.next().filter(|c| c.is_ascii_punctuation() || " sSdDwWbt".contains(*c));
                let escaped = escaped.ok_or_else(differs)?;
                // We would read `\<` as the start of a word.
                ours.extend((!"<>".contains(escaped)).then_some('\\').into_iter().chain([escaped]));
                continue;
            }
            '[' => !std::mem::replace(&mut is_in_class, true),
            ']' => std::mem::replace(&mut is_in_class, false),
            '&' | '-' | '~' if is_in_class => !next.starts_with(c),
            '(' if !is_in_class => !next.starts_with('?') || next.starts_with("?:"),
            '*' | '+' | '?' | '}' if !is_in_class => !next.starts_with('+'),
            '{' if !is_in_class => next.starts_with(|c: char| c.is_ascii_digit()),
            other => other.is_ascii(),
        };
        is_same.then(|| ours.push(c)).ok_or_else(differs)?;
    }
    Ok(ours)
}

/// How many lines an expression matches. Ruby matches it against each line with its line end, and we do without.
fn count_matches(text: &str, expression: &str) -> Result<usize, Difference> {
    // Our kind refuses an invalid one.
    let Ok(pattern) = LinePattern::expression(&format!("(?m){expression}")) else { return Ok(0) };
    let matches = |line: &str| pattern.matches(line.as_bytes());
    let is_same = text.split_inclusive('\n').all(|line| matches(line) == matches(line.trim_end_matches('\n')));
    demand(is_same, "its pattern matches the end of a line").map(|()| text.lines().filter(|line| matches(line)).count())
}

pub(super) fn file_line(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("line", &reader.resource.title);
    reader.skip(&["name"]);
    reader.only("encoding", &["UTF-8"])?;
    reader.only("replace_all_matches_not_matching_line", &["false"])?;
    let path = reader.text("path")?.filter(|path| path.starts_with('/')).ok_or("its path is not absolute")?;
    item.set("path", path.clone());
    let mut read = |name| reader.text(name)?.map(|ruby| expression(name, &ruby)).transpose();
    let (mut pattern, mut below) = (read("match")?, read("after")?);
    let (line, is_multiple) = (reader.text("line")?, reader.is_set("multiple")?);
    let (by_pattern, appends) = (reader.is_set("match_for_absence")?, reader.boolean("append_on_no_match")?);
    if reader.is_absent()? {
        reader.skip(&["replace"]);
        item.set("state", "absent");
        (pattern, below) = (pattern.filter(|_| by_pattern), None);
        item.set("line", line.filter(|_| pattern.is_none()));
    } else {
        reader.only("replace", &["true"])?;
        item.set("line", line);
        item.set("below_match", below.clone());
        item.set("append", appends.filter(|appends| !appends && pattern.is_some()));
    }
    pattern.iter().for_each(|pattern| set_pattern(&mut item, pattern.clone()));
    item.equivalence.refusals = Refusals::Ask;
    item.equivalence.always(move |state| {
        prefer(std::path::Path::new(&path).exists(), "its file does not exist")?;
        let text = plain_text(&path)?;
        let count = |pattern: &Option<String>| pattern.as_ref().map_or(Ok(0), |pattern| count_matches(&text, pattern));
        let (matches, places) = (count(&pattern)?, count(&below)?);
        if !state.needs_repair {
            return Ok(());
        }
        demand(matches < 2 || is_multiple, "several lines match, and `multiple` is not given")?;
        prefer(
            places < 2 && matches.min(places) == 0,
            "`after` matches several lines, or both `after` and `match` match a line",
        )?;
        prefer(text.is_empty() || text.ends_with('\n'), "its file does not end with a newline")
    });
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
    let path = reader.text("path")?.filter(|path| path.starts_with('/')).ok_or("its path is not absolute")?;
    item.set("path", path.clone());
    item.set("section", reader.text("section")?.filter(|section| !section.is_empty()));
    item.set("key", reader.text("setting")?.map(|key| key.trim().to_owned()));
    item.set("separator", Some(reader.text("key_val_separator")?.unwrap_or_else(|| " = ".to_owned())));
    let value = reader.text("value")?;
    if reader.is_absent()? {
        item.set("state", "absent");
    } else {
        item.set("value", value.ok_or("it has no `value`")?.trim());
        item.flag("create", true);
    }
    item.is_sensitive = reader.text("show_diff")?.is_some_and(|word| word != "true");
    let text = |name| item.get(name).and_then(|value| value.as_str()).unwrap_or_default().to_owned();
    let setting = IniSetting {
        section: text("section"),
        key: text("key"),
        has_equals_sign: text("separator").trim() == "=",
        is_absent: item.get("state").is_some(),
    };
    item.equivalence.refusals = Refusals::Ask;
    item.equivalence.always(move |state| setting.compare(&plain_text(&path)?, state.needs_repair));
    Ok(item)
}

/// The place of an `Ini_setting`.
struct IniSetting {
    section: String,
    key: String,
    has_equals_sign: bool,
    is_absent: bool,
}

impl IniSetting {
    /// Both tools read a section alike if it has only comments and lines of the form `key = value`, each key once.
    fn compare(&self, text: &str, needs_repair: bool) -> Result<(), Difference> {
        prefer(self.has_equals_sign, "its separator is not `=`")?;
        let (mut section, mut sections, mut own) = ("", HashSet::new(), Vec::new());
        for line in text.lines() {
            match line.trim().strip_prefix('[') {
                Some(header) => {
                    section = header.strip_suffix(']').unwrap_or_default();
                    let is_plain = !section.is_empty() && section.trim() == section && sections.insert(section);
                    prefer(is_plain, "its file has a section twice, or an unusual header")?;
                }
                None if section == self.section && !line.trim().is_empty() => own.push(line),
                None => {}
            }
        }
        let settings: Vec<_> = own.iter().filter(|line| !line.trim_start().starts_with(['#', ';'])).collect();
        let is_plain =
            |line: &&&str| line.contains('=') && !line.starts_with([' ', '\t']) && !line.ends_with([' ', '\t']);
        prefer(settings.iter().all(is_plain), "its section has a line that is not of the form `key = value`")?;
        let key_of = |line: &&&str| line.split('=').next().unwrap_or_default().trim().to_owned();
        let keys: Vec<_> =
            settings.iter().map(key_of).filter(|key| key.to_lowercase().contains(&self.key.to_lowercase())).collect();
        let is_other_spelling =
            |key: &&String| **key != self.key && (key.contains([' ', ':']) || key.eq_ignore_ascii_case(&self.key));
        let count = keys.iter().filter(|key| **key == self.key).count();
        prefer(
            count < 2 && !keys.iter().any(|key| is_other_spelling(&key)),
            "its key appears twice, or with a different spelling",
        )?;
        if !needs_repair {
            return Ok(());
        }
        prefer(!self.is_absent || own.len() > 1, "Puppet removes a section with its last line")?;
        prefer(text.is_empty() || text.ends_with('\n'), "its file does not end with a newline")
    }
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

/// The optional parts of an entry, each with whether it is given and a test of whether a line has it.
type OptionalParts = Vec<(bool, fn(&str) -> bool)>;

/// A line that is found by a pattern. Without `line`, it is removed.
fn entry(
    reader: &mut ParameterReader<'_>,
    (default_path, pattern): (&'static str, String),
    line: Option<String>,
    optional: OptionalParts,
) -> Result<CatalogItem, Unsupported> {
    let mut item =
        CatalogItem::new("line", &format!("{} {}", reader.resource.type_name.to_lowercase(), reader.resource.title));
    reader.only("provider", &["parsed"])?;
    let path = reader.text("target")?.unwrap_or_else(|| default_path.to_owned());
    item.set("path", path.clone());
    set_pattern(&mut item, pattern.clone());
    item.set("line", line.clone());
    item.flag("create", line.is_some());
    if line.is_none() {
        item.set("state", "absent");
        reader.skip_all();
    }
    item.equivalence.refusals = Refusals::Ask;
    item.equivalence.for_repair(move |_| {
        let Some(text) = read_text(&path) else { return prefer(false, "its file does not exist") };
        let pattern = LinePattern::expression(&pattern).ok();
        let is_own = |line: &&str| pattern.as_ref().is_some_and(|it| it.matches(line.as_bytes()));
        let other = read_text(default_path).filter(|_| path != default_path).unwrap_or_default();
        prefer(!other.lines().any(|line| is_own(&line)), "Puppet moves its line from the default file")?;
        let mut found = text.lines().filter(is_own);
        let Some(present) = found.next() else { return Ok(()) };
        demand(found.next().is_none(), "several lines have its name")?;
        let keeps_all = optional.iter().all(|(is_given, is_in)| *is_given || !is_in(present));
        demand(keeps_all, "its line has aliases or a comment that are not given")?;
        let is_equal = line.as_ref().is_some_and(|line| line.split_whitespace().eq(present.split_whitespace()));
        prefer(!is_equal, "its line differs only in spacing")
    });
    Ok(item)
}

pub(super) fn host(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let name = word("name", Some(reader.name("name")?))?;
    let pattern = format!(r"^\s*[^#\s]+\s+{}(\s|#|$)", literal(&name));
    if reader.is_absent()? {
        return entry(reader, ("/etc/hosts", pattern), None, Vec::new());
    }
    let mut fields = vec![word("ip", reader.text("ip")?)?, name];
    fields.extend(Some(aliases(reader)?.join(" ")).filter(|aliases| !aliases.is_empty()));
    fields.extend(reader.text("comment")?.filter(|comment| !comment.is_empty()).map(|comment| format!("# {comment}")));
    let optional: OptionalParts = vec![
        (reader.value("host_aliases").is_some(), |line| {
            line.split('#').next().is_some_and(|it| it.split_whitespace().count() > 2)
        }),
        (reader.value("comment").is_some(), |line| line.contains('#')),
    ];
    entry(reader, ("/etc/hosts", pattern), Some(fields.join("\t")), optional)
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
    if !["ssh-", "ecdsa-sha2-", "sk-"].iter().any(|start| key_type.starts_with(start)) {
        return Err("its `type` is an abbreviation".to_owned());
    }
    let pattern = format!(r"^{}(,\S*)?\s+{}\s", literal(&name), literal(&key_type));
    if reader.is_absent()? {
        return entry(reader, (PATH, pattern), None, Vec::new());
    }
    let names = [vec![name], aliases(reader)?].concat().join(",");
    let line = format!("{names} {key_type} {}", word("key", reader.text("key")?)?);
    let optional: OptionalParts = vec![
        (reader.value("host_aliases").is_some(), |line| {
            line.split_whitespace().next().is_some_and(|it| it.contains(','))
        }),
        (false, |line| line.split_whitespace().count() > 3),
    ];
    entry(reader, (PATH, pattern), Some(line), optional)
}
