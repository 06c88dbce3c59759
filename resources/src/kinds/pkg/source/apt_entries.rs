//! Takes a source out of another file of apt, in either format, and puts it back. Pure.
//!
//! An entry may offer more than the source: further addresses, suites, components or source packages. These stay. apt
//! refuses to work if two entries for one suite have different keys, so such a rest gets the key of the source. The
//! caller decides whether that is allowed.

use std::collections::BTreeMap;
use std::path::Path;

use mgmt_host::system::packages::model::Provider;

use crate::kinds::pkg::source::definition::{SourceDefinition, Verification, place_of};
use crate::kinds::pkg::source::remarks::{commented, split_at_last, uncommented};

/// One suite at one address.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Entry {
    entry_type: String,
    pub(super) url: String,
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

impl Format {
    fn of(path: &Path) -> Self {
        if path.extension().is_some_and(|ending| ending == "sources") { Self::Deb822 } else { Self::OneLine }
    }

    /// The lines or stanzas. Each empty line is a block of its own.
    fn blocks(self, text: &str) -> Vec<String> {
        let lines: Vec<_> = text.split_inclusive('\n').collect();
        let is_blank = |line: &str| line.trim_matches(['\r', '\n']).is_empty();
        lines
            .chunk_by(|line, next| self == Self::Deb822 && !is_blank(line) && !is_blank(next))
            .map(<[&str]>::concat)
            .collect()
    }

    fn parse(self, block: &str) -> Vec<Entry> {
        match self {
            Self::OneLine => Vec::from_iter(parse_line(block)),
            Self::Deb822 => parse_stanza(block),
        }
    }
}

/// The enabled entries of a file.
pub(super) fn entries(path: &Path, text: &str) -> Vec<Entry> {
    let format = Format::of(path);
    format.blocks(text).iter().flat_map(|block| format.parse(block)).collect()
}

/// The text of the file at `path`, in which each entry with the source is a comment, followed by its rest.
pub(super) fn without(source: &SourceDefinition, path: &Path, text: &str) -> String {
    let format = Format::of(path);
    let edit = |block: String| {
        let entries = format.parse(&block);
        let rest: Vec<_> = entries.iter().filter_map(|entry| entry.clone().rest(source)).collect();
        if rest == entries {
            return block;
        }
        rest.iter().fold(commented(&block, source), |text, entry| text + &entry.text(format))
    };
    format.blocks(text).into_iter().map(edit).collect()
}

/// Undoes [`without`] for these sources. It starts at the end, because a rest may have been taken over in turn.
pub(super) fn restored(names: &[&str], path: &Path, text: &str) -> String {
    let (format, mut text) = (Format::of(path), text.to_owned());
    while let Some((before, after)) = split_at_last(&text, names) {
        let mut is_first = true;
        let (lines, after) = uncommented(after, |line| match format {
            Format::OneLine => std::mem::take(&mut is_first) && line.trim_ascii().starts_with("deb"),
            Format::Deb822 => line.starts_with(['#', ' ', '\t', '\n']) || line.contains(':'),
        });
        // A line of spaces has lost them, and would now end the stanza.
        let original: String = lines.into_iter().filter(|line| *line != "\n").collect();
        let (mut wholes, mut kept) = (format.parse(&original), Vec::new());
        for block in format.blocks(after) {
            if let [entry] = &format.parse(&block)[..]
                && let Some(position) = wholes.iter().position(|whole| entry.is_part_of(whole))
            {
                wholes.remove(position);
                kept.pop_if(|last| format == Format::Deb822 && *last == "\n");
            } else {
                kept.push(block);
            }
        }
        text = [before, &original, &kept.concat()].concat();
    }
    text
}

fn verifies((name, _): &(String, String)) -> bool {
    ["signed-by", "trusted"].contains(&&*name.to_ascii_lowercase())
}

fn is_no(value: &str) -> bool {
    ["no", "false", "off", "0", "disable", "without"].contains(&&*value.to_ascii_lowercase())
}

/// The members of an option, which one format separates by commas and the other by spaces.
pub(super) fn members(value: &str) -> Vec<String> {
    words(&value.replace(',', " "))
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
    if is_no(&enabled.concat()) {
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
    fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().rfind(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    pub(super) fn signed_by(&self) -> Option<&str> {
        self.option("signed-by")
    }

    pub(super) fn is_trusted(&self) -> bool {
        self.option("trusted").is_some_and(|value| !is_no(value))
    }

    pub(super) fn has_binaries(&self) -> bool {
        self.entry_type == "deb"
    }

    /// Whether it has packages for this architecture of the host.
    pub(super) fn serves(&self, architecture: &String) -> bool {
        let listed = self.option("arch").or_else(|| self.option("architectures"));
        self.has_binaries() && listed.is_none_or(|listed| members(listed).contains(architecture))
    }

    /// Its suite as the source spells it, if the source has it.
    pub(super) fn suite_in<'s>(&self, source: &'s SourceDefinition) -> Option<&'s String> {
        let place = place_of(&format!("{}/{}", self.url, self.suite));
        source
            .suites
            .iter()
            .find(|suite| !source.url.is_empty() && place_of(&format!("{}/{suite}", source.url)) == place)
    }

    pub(super) fn overlaps(&self, source: &SourceDefinition) -> bool {
        self.suite_in(source).is_some()
            && source.types.contains(&self.entry_type)
            && (self.components.is_empty() || self.components.iter().any(|it| source.components.contains(it)))
    }

    pub(super) fn is_covered_by(&self, source: &SourceDefinition) -> bool {
        self.overlaps(source) && self.components.iter().all(|it| source.components.contains(it))
    }

    pub(super) fn is_part_of(&self, whole: &Self) -> bool {
        (&self.entry_type, &self.url, &self.suite) == (&whole.entry_type, &whole.url, &whole.suite)
            && self.components.iter().all(|component| whole.components.contains(component))
            && self.options.iter().filter(|it| !verifies(it)).eq(whole.options.iter().filter(|it| !verifies(it)))
    }

    /// The source of the resource that has written this entry, as far as other files are concerned.
    pub(super) fn into_source(self, name: &str) -> SourceDefinition {
        SourceDefinition {
            name: name.to_owned(),
            provider: Provider::Apt,
            is_absent: false,
            verification: if self.signed_by().is_some() { Verification::OwnKey } else { Verification::KeysOfHost },
            shared_keys: self.signed_by().map(|key| (self.suite.clone(), key.to_owned())).into_iter().collect(),
            url: self.url,
            types: vec![self.entry_type],
            suites: vec![self.suite],
            components: self.components,
            architectures: Vec::new(),
            options: BTreeMap::new(),
            pin: None,
        }
    }

    /// The parts that it offers beyond the source.
    fn rest(mut self, source: &SourceDefinition) -> Option<Self> {
        let Some(suite) = self.suite_in(source) else { return Some(self) };
        if self.is_covered_by(source) {
            return None;
        }
        if self.overlaps(source) {
            self.components.retain(|component| !source.components.contains(component));
        }
        let key = source.key_path();
        let wanted = source.apt_verification(suite, &key);
        let has_other_key = match source.verification {
            Verification::OwnKey => {
                self.is_trusted() || self.signed_by() != wanted.as_ref().map(|(_, key)| key.as_str())
            }
            // A source without a key only takes back the one that it has had.
            _ => self.signed_by() == key.to_str(),
        };
        if has_other_key && !source.is_absent {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_two_sources_have_taken_over_comes_back() {
        let source =
            |name: &str| parse_line(&format!("deb [signed-by=/k] http://h/d s {name}")).unwrap().into_source(name);
        for (path, text) in [
            ("x.list", "deb http://h/d/ s a b c # ours\n# deb http://h/d t a\ndeb-src http://h/d s a\n"),
            ("x.list", "deb [arch=i386] http://h/d s a\ndeb [arch=amd64] http://h/d s a\ndeb http://h/d s c\n"),
            ("x.sources", "# ours\nTypes: deb deb-src\nURIs: http://h/d\nSuites: s\n t\nComponents: a b\n\n# end\n"),
        ] {
            let path = Path::new(path);
            let taken = without(&source("b"), path, &without(&source("a"), path, text));
            assert_ne!(taken, text);
            assert_eq!(restored(&["a", "b"], path, &taken), text);
        }
    }
}
