//! Takes a source out of another file of apt, in either format. Pure.
//!
//! An entry may offer more than the source: further addresses, suites, components or source packages. These stay. apt
//! refuses to work if two entries for one suite have different keys, so such a rest gets the key of the source.

use std::path::Path;

use crate::kinds::pkg::source::definition::{SourceDefinition, commented, place_of};

/// One suite at one address.
#[derive(Debug, Clone, PartialEq)]
struct Entry {
    entry_type: String,
    url: String,
    suite: String,
    components: Vec<String>,
    /// With the names that the format of the file has.
    options: Vec<(String, String)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Format {
    OneLine,
    Deb822,
}

/// The text of the file at `path`, in which each entry with the source is a comment, followed by its rest.
pub(super) fn without(source: &SourceDefinition, path: &Path, text: &str, remark: &str) -> String {
    let format =
        if path.extension().is_some_and(|ending| ending == "sources") { Format::Deb822 } else { Format::OneLine };
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    let is_blank = |line: &str| line.trim_matches(['\r', '\n']).is_empty();
    let blocks = lines.chunk_by(|line, next| format == Format::Deb822 && !is_blank(line) && !is_blank(next));
    let edit = |block: String| {
        let entries = match format {
            Format::OneLine => Vec::from_iter(parse_line(&block)),
            Format::Deb822 => parse_stanza(&block),
        };
        let rest: Vec<_> = entries.iter().filter_map(|entry| entry.clone().rest(source)).collect();
        if rest == entries {
            return block;
        }
        rest.iter().fold(commented(&block, remark), |text, entry| text + &entry.text(format))
    };
    blocks.map(<[&str]>::concat).map(edit).collect()
}

fn words(text: &str) -> Vec<String> {
    text.split_ascii_whitespace().map(str::to_owned).collect()
}

fn parse_line(line: &str) -> Option<Entry> {
    let (entry_type, rest) = line.split('#').next()?.trim_ascii().split_once([' ', '\t'])?;
    let (options, rest) = rest.trim_ascii().strip_prefix('[').map_or(Some(("", rest)), |rest| rest.split_once(']'))?;
    let options = options.split_ascii_whitespace().filter_map(|option| option.split_once('='));
    let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let mut rest = words(&rest.replace('"', "")).into_iter();
    Some(Entry {
        entry_type: entry_type.to_owned(),
        url: rest.next()?,
        suite: rest.next()?,
        components: rest.collect(),
        options,
    })
}

fn parse_stanza(stanza: &str) -> Vec<Entry> {
    let mut options: Vec<(String, String)> = Vec::new();
    for line in stanza.lines().filter(|line| !line.starts_with('#')) {
        match options.last_mut() {
            Some((_, value)) if line.starts_with([' ', '\t']) => value.extend(["\n", line]),
            _ => options.extend(
                line.split_once(':').map(|(name, value)| (name.trim_ascii().to_owned(), value.trim_ascii().to_owned())),
            ),
        }
    }
    let [types, urls, suites, components, enabled] =
        ["Types", "URIs", "Suites", "Components", "Enabled"].map(|field| {
            let found = options.extract_if(.., |(name, _)| name.eq_ignore_ascii_case(field)).last();
            found.map(|(_, value)| words(&value)).unwrap_or_default()
        });
    let mut entries = Vec::new();
    if ["no", "false", "off", "0", "disable", "without"].contains(&&*enabled.concat().to_ascii_lowercase()) {
        return entries;
    }
    for entry_type in &types {
        for url in &urls {
            entries.extend(suites.iter().map(|suite| Entry {
                entry_type: entry_type.clone(),
                url: url.clone(),
                suite: suite.clone(),
                components: components.clone(),
                options: options.clone(),
            }));
        }
    }
    entries
}

impl Entry {
    /// The parts that it offers beyond the source.
    fn rest(mut self, source: &SourceDefinition) -> Option<Self> {
        let place = place_of(&format!("{}/{}", self.url, self.suite));
        if source.url.is_empty()
            || !source.suites.iter().any(|suite| place_of(&format!("{}/{suite}", source.url)) == place)
        {
            return Some(self);
        }
        if source.types.contains(&self.entry_type) {
            self.components.retain(|component| !source.components.contains(component));
            if self.components.is_empty() {
                return None;
            }
        }
        let verifies = |(name, _): &(String, String)| ["signed-by", "trusted"].contains(&&*name.to_ascii_lowercase());
        let wanted = source.apt_verification(&source.key_path());
        let present = self.options.iter().filter(|option| verifies(option)).map(|(_, value)| value);
        if !source.is_absent && !present.eq(wanted.iter().map(|(_, value)| value)) {
            self.options.retain(|option| !verifies(option));
            self.options.extend(wanted.map(|(name, value)| (name.to_owned(), value)));
        }
        Some(self)
    }

    fn text(&self, format: Format) -> String {
        let (Self { entry_type, url, suite, options, .. }, components) = (self, self.components.join(" "));
        if format == Format::Deb822 {
            let mut text = format!("\nTypes: {entry_type}\nURIs: {url}\nSuites: {suite}\n");
            text.extend((!components.is_empty()).then(|| format!("Components: {components}\n")));
            text.extend(options.iter().map(|(name, value)| format!("{name}: {value}\n")));
            return text;
        }
        let options: Vec<_> =
            options.iter().map(|(name, value)| format!("{}={value}", name.to_ascii_lowercase())).collect();
        let options = if options.is_empty() { String::new() } else { format!(" [{}]", options.join(" ")) };
        format!("{entry_type}{options} {url} {suite} {components}").trim_ascii_end().to_owned() + "\n"
    }
}
