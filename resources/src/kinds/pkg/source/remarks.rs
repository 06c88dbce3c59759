//! The comments in other files that record what a source has done there. They are the only record, so their words never
//! change. Pure.

use crate::kinds::pkg::source::definition::SourceDefinition;

pub(super) const DISABLED: &str = "# Disabled by mgmt, ";

/// Stands above an entry that comes back when the source goes.
pub(super) fn taken_over(name: &str) -> String {
    format!("{DISABLED}which manages this source as pkg_source[{name}]:\n")
}

/// Keeps an absent source from disabling the entries that it has given back.
pub(super) fn given_back(name: &str) -> String {
    format!("# Given back by mgmt: the absent pkg_source[{name}] leaves this file alone.\n")
}

/// The lines as comments below a remark.
pub(super) fn commented(lines: &str, source: &SourceDefinition) -> String {
    let name = &source.name;
    let remark =
        if source.is_absent { format!("{DISABLED}because pkg_source[{name}] is absent:\n") } else { taken_over(name) };
    lines.lines().fold(remark, |text, line| text + format!("# {line}").trim_ascii_end() + "\n")
}

/// The original lines at the start of a text that follows a remark, and the text after them. `belongs` tells them from
/// comments that a person has added.
pub(super) fn uncommented(mut text: &str, mut belongs: impl FnMut(&str) -> bool) -> (Vec<&str>, &str) {
    let mut lines = Vec::new();
    while let Some(line) = text.split_inclusive('\n').next().filter(|line| !line.starts_with(DISABLED))
        && let Some(original) = line.strip_prefix("# ").or((line == "#\n").then_some("\n"))
        && belongs(original)
    {
        lines.push(original);
        text = &text[line.len()..];
    }
    (lines, text)
}

/// The text before and after the last remark of one of these sources.
pub(super) fn split_at_last<'t>(text: &'t str, names: &[&str]) -> Option<(&'t str, &'t str)> {
    let find = |name: &&str| {
        let remark = taken_over(name);
        let (start, _) =
            text.rmatch_indices(&remark).find(|(start, _)| *start == 0 || text[..*start].ends_with('\n'))?;
        Some((start, start + remark.len()))
    };
    names.iter().filter_map(find).max().map(|(start, end)| (&text[..start], &text[end..]))
}
