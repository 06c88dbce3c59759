//! Tells which values change in a file with secrets, by comparing its lines with the values of the new version. Pure.
//!
//! Nothing about the old values is stored. A new line is split at the values in it, and the rest of the line is looked
//! for among the removed lines. What stands between those parts there is the old value, which is compared and dropped.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use mgmt_engine::redaction::{BLANK, blank_secrets};
use mgmt_site::assemble::{UsedValue, UsedValues};

/// With more changed lines, no values are listed: the search takes the product of both numbers.
const LINES_MAX: usize = 1000;
const OTHER_TEXT: &str = "other text";
const HIDDEN: &str = "(hidden)";

/// One line of a value, where it stands in a line of the file.
struct Occurrence<'v> {
    range: Range<usize>,
    /// All values with this text.
    values: Vec<&'v UsedValue>,
}

impl Occurrence<'_> {
    /// Among values with equal text, a line usually mentions its own.
    fn name(&self, line: &str) -> String {
        let letters = |text: &str| text.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
        let line = letters(line);
        let all: BTreeSet<_> = self.values.iter().map(|value| value.name.as_str()).collect();
        let is_mentioned =
            |name: &&str| name.rsplit(['/', '.']).next().is_some_and(|last| line.contains(&letters(last)));
        let mentioned: Vec<_> = all.iter().copied().filter(is_mentioned).collect();
        if mentioned.is_empty() { Vec::from_iter(all).join(" or ") } else { mentioned.join(" or ") }
    }
}

/// The lines of the values that the new version contains, the longest first.
struct ValueLines<'v>(Vec<(&'v str, &'v UsedValue)>);

impl<'v> ValueLines<'v> {
    fn new(used: &'v UsedValues, added: &[&str]) -> Self {
        let text = added.join("\n");
        let lines = used.values.iter().flat_map(|value| value.text.lines().map(move |line| (line.trim(), value)));
        let mut lines: Vec<_> = lines.filter(|(line, _)| !line.is_empty() && text.contains(line)).collect();
        lines.sort_by_key(|(line, _)| Reverse(line.len()));
        Self(lines)
    }

    /// In the order of the line. A part of a word or of a longer value does not count.
    fn find(&self, line: &str) -> Vec<Occurrence<'v>> {
        let is_inside_word = |at: usize| {
            line[..at].chars().next_back().is_some_and(char::is_alphanumeric)
                && line[at..].starts_with(char::is_alphanumeric)
        };
        let mut found: Vec<Occurrence<'v>> = Vec::new();
        for (text, value) in &self.0 {
            for range in line.match_indices(text).map(|(start, _)| start..start + text.len()) {
                match found.iter_mut().find(|it| it.range.start < range.end && range.start < it.range.end) {
                    Some(same) if same.range == range => same.values.push(value),
                    None if !is_inside_word(range.start) && !is_inside_word(range.end) => {
                        found.push(Occurrence { range, values: vec![value] });
                    }
                    _ => {}
                }
            }
        }
        found.sort_by_key(|it| it.range.start);
        found
    }
}

/// For each value in `line`, whether `old` has another text in its place. `None` if the rest of the line differs.
fn compare(line: &str, found: &[Occurrence<'_>], old: &str) -> Option<Vec<bool>> {
    let mut rest = old.strip_prefix(&line[..found.first()?.range.start])?;
    let mut differs = Vec::new();
    for (number, Occurrence { range, .. }) in found.iter().enumerate() {
        let value = &line[range.clone()];
        let (old_value, after) = match found.get(number + 1) {
            None => (rest.strip_suffix(&line[range.end..])?, ""),
            Some(next) => {
                let between = &line[range.end..next.range.start];
                let unchanged = rest.strip_prefix(value).and_then(|it| it.strip_prefix(between));
                unchanged.map(|after| (value, after)).or_else(|| rest.split_once(between))?
            }
        };
        differs.push(old_value != value);
        rest = after;
    }
    Some(differs)
}

/// The names of the values that change, followed by "other text" if they do not explain all of the change.
pub(super) fn changed_values(
    used: &UsedValues,
    before: &str,
    after: &str,
    removed: &[&str],
    added: &[&str],
) -> Vec<String> {
    if removed.len() > LINES_MAX || added.len() > LINES_MAX {
        return Vec::new();
    }
    let values = ValueLines::new(used, added);
    // These were encoded or hashed on their way into the file.
    let is_transformed = |it: &&UsedValue| it.is_secret && !after.contains(it.text.lines().next().unwrap_or_default());
    let transformed: BTreeSet<_> = used.values.iter().filter(is_transformed).map(|it| it.name.as_str()).collect();
    let mut unexplained: Vec<&str> = removed.to_vec();
    let mut names = BTreeSet::new();
    let mut has_other_text = false;
    for line in added {
        let found = values.find(line);
        let matches = unexplained.iter().enumerate().filter_map(|(at, old)| Some((at, compare(line, &found, old)?)));
        if let Some((at, differs)) = matches.min_by_key(|(_, differs)| differs.iter().filter(|it| **it).count()) {
            unexplained.remove(at);
            names.extend(found.iter().zip(differs).filter(|(_, differs)| *differs).map(|(it, _)| it.name(line)));
            continue;
        }
        let is_new = |it: &&Occurrence<'_>| !before.contains(&line[it.range.clone()]);
        names.extend(found.iter().filter(is_new).map(|it| it.name(line)));
        let has_secret = !transformed.is_empty() && mask(line, &found, used).contains(BLANK);
        if has_secret && !found.iter().flat_map(|it| &it.values).any(|value| value.is_secret) {
            names.insert(Vec::from_iter(transformed.iter().copied()).join(" or "));
            unexplained.pop();
        } else {
            has_other_text = true;
        }
    }
    has_other_text |= removed.len() > added.len();
    names.into_iter().chain(has_other_text.then(|| OTHER_TEXT.to_owned())).collect()
}

/// The new lines without their secrets. A word is shown only if it is known to be public.
pub(super) fn masked_lines(used: &UsedValues, added: &[&str]) -> Vec<String> {
    let added = &added[..added.len().min(LINES_MAX)];
    let values = ValueLines::new(used, added);
    added.iter().map(|line| mask(line, &values.find(line), used)).collect()
}

fn mask(line: &str, found: &[Occurrence<'_>], used: &UsedValues) -> String {
    let mut line = line.to_owned();
    for occurrence in found.iter().rev().filter(|it| it.values.iter().any(|value| value.is_secret)) {
        line.replace_range(occurrence.range.clone(), BLANK);
    }
    let mask_words = |part: &str| {
        let mut masked = String::new();
        for piece in part.split_inclusive(|c: char| !c.is_alphanumeric()) {
            let word = piece.trim_end_matches(|c: char| !c.is_alphanumeric());
            masked += if word.is_empty() || used.public_words.contains(word) { word } else { HIDDEN };
            masked += &piece[word.len()..];
        }
        masked
    };
    let parts: Vec<_> = line.split(BLANK).map(|part| blank_secrets(part).into_owned()).collect();
    parts.join(BLANK).split(BLANK).map(mask_words).collect::<Vec<_>>().join(BLANK)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used() -> UsedValues {
        let value = |(name, text, is_secret): (&str, &str, bool)| UsedValue {
            name: name.to_owned(),
            text: text.to_owned(),
            is_secret,
        };
        let values = [
            ("workers", "4", false),
            ("retries", "4", false),
            ("db.user", "shop", false),
            ("db.password", "x:y", true),
            ("key", "AAAA\nBBBB\n", true),
        ];
        let public_words = ["WORKERS", "DSN", "pg", "db", "shop", "4", "TOKEN"].map(str::to_owned).into();
        UsedValues { values: values.map(value).into(), public_words }
    }

    #[test]
    fn only_the_values_that_differ_are_named() {
        for (old, new, expected) in [
            ("WORKERS=40", "WORKERS=4", "workers"),
            ("N=40", "N=4", "retries or workers"),
            ("DSN=pg://shop:old@db", "DSN=pg://shop:x:y@db", "db.password"),
            ("DSN=pg://app:x:y@db", "DSN=pg://shop:x:y@db", "db.user"),
            ("CCCC", "BBBB", "key"),
            ("threads=4", "WORKERS=4", "other text"),
            ("ipv6", "ipv4", "other text"),
        ] {
            let after = format!("{new}\nAAAA x:y");
            assert_eq!(changed_values(&used(), old, &after, &[old], &[new]).join(", "), expected, "{old} to {new}");
        }
    }

    #[test]
    fn a_masked_line_has_only_public_words() {
        let lines = masked_lines(&used(), &["WORKERS=4", "DSN=pg://shop:x:y@db", "TOKEN=eDp5"]);
        assert_eq!(lines, ["WORKERS=4", "DSN=pg://shop:(secret)@db", "TOKEN=(hidden)"]);
    }
}
