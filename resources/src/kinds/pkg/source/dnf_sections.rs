//! Takes a source out of another file of dnf, and puts it back. Pure.

use crate::kinds::pkg::source::definition::{SourceDefinition, place_of};
use crate::kinds::pkg::source::remarks::{DISABLED, commented, split_at_last, uncommented};

/// The text in which the sections with the name of the source, and the enabled ones with its address, are comments.
pub(super) fn without(source: &SourceDefinition, text: &str) -> String {
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    let sections =
        lines.chunk_by(|_, next| !next.starts_with('[') && !next.starts_with(DISABLED)).map(<[&str]>::concat);
    sections.map(|section| if is_same(source, &section) { commented(&section, source) } else { section }).collect()
}

/// The text with the sections that a source has taken over.
pub(super) fn restored(name: &str, text: &str) -> String {
    let mut text = text.to_owned();
    while let Some((before, after)) = split_at_last(&text, &[name]) {
        let (lines, after) =
            uncommented(after, |line| line.starts_with(['[', '#', ';', ' ', '\t', '\n']) || line.contains('='));
        text = [before, &lines.concat(), after].concat();
    }
    text
}

fn is_same(source: &SourceDefinition, section: &str) -> bool {
    // An indented line continues a value.
    let section = section.replace("\n ", " ").replace("\n\t", " ");
    let value = |key: &str| {
        let mut settings = section.lines().filter_map(|line| line.split_once('='));
        settings.rfind(|(name, _)| name.trim() == key).map_or("", |(_, value)| value.trim())
    };
    let is_enabled = !["0", "no", "false", "off"].contains(&&*value("enabled").to_ascii_lowercase());
    let place = |url: &str| place_of(&url.replace(['{', '}'], ""));
    let has_address = value("baseurl").split([' ', ',']).any(|url| !url.is_empty() && place(url) == place(&source.url));
    section.starts_with(&format!("[{}]", source.name)) || (is_enabled && has_address)
}
