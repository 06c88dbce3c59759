//! Takes a source out of another file of dnf. Pure.

use crate::kinds::pkg::source::definition::{SourceDefinition, commented, place_of};

/// The text in which the sections with the name of the source, and the enabled ones with its address, are comments.
pub(super) fn without(source: &SourceDefinition, text: &str, remark: &str) -> String {
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    let sections = lines.chunk_by(|_, next| !next.starts_with('[')).map(<[&str]>::concat);
    sections.map(|section| if is_same(source, &section) { commented(&section, remark) } else { section }).collect()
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
