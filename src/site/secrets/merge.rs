//! Merges two versions of a value file, key by key. Two people who add a value at the end have no conflict.

use indexmap::IndexMap;

use crate::document::{self, YamlValue};

/// The text of each key of a map, with the comments above it. The first has what comes before the map.
type Entries<'t> = IndexMap<Option<String>, &'t str>;

/// Divides the lines of a map at its keys. `None` if it is no map with a line for each key.
fn entries(text: &str) -> Option<Entries<'_>> {
    if document::is_blank(text) {
        return Some(Entries::from([(None, text)]));
    }
    let (document, lines): (_, Vec<_>) = (document::parse(text.as_bytes()).ok()?, text.split_inclusive('\n').collect());
    let YamlValue::Map(pairs) = document.root().value() else { return None };
    let offsets: Vec<_> =
        lines.iter().scan(0, |offset, line| Some(std::mem::replace(offset, *offset + line.len()))).collect();
    let mut starts = vec![(None, 0)];
    for pair in pairs {
        let (line, column) = (pair.location.line as usize - 1, pair.location.column as usize - 1);
        let indentation = lines.get(line)?.get(..column).filter(|before| before.trim().is_empty())?;
        let is_own_comment = |text: &&&str| text.strip_prefix(indentation).is_some_and(|rest| rest.starts_with('#'));
        let comments = if starts.len() > 1 { lines[..line].iter().rev().take_while(is_own_comment).count() } else { 0 };
        starts.push((Some(pair.key.to_owned()), offsets[line - comments]));
    }
    let ends: Vec<_> = starts.iter().skip(1).map(|(_, start)| *start).chain([text.len()]).collect();
    starts.into_iter().zip(ends).map(|((key, start), end)| Some((key, text.get(start..end)?))).collect()
}

/// The version that has changed, unless both have in different ways.
fn choose<T: PartialEq>(base: T, ours: T, theirs: T) -> Option<T> {
    if ours == base { Some(theirs) } else { (theirs == base || theirs == ours).then_some(ours) }
}

/// Merges three texts that end with a newline.
///
/// # Errors
/// The names that both sides have changed. It is empty if the texts cannot be divided.
pub fn merge_values(base: &str, ours: &str, theirs: &str) -> Result<String, Vec<String>> {
    if let Some(chosen) = choose(base, ours, theirs) {
        return Ok(chosen.to_owned());
    }
    let [Some(base), Some(ours), Some(theirs)] = [base, ours, theirs].map(entries) else { return Err(Vec::new()) };
    let (mut merged, mut conflicts) = (String::new(), Vec::new());
    for key in ours.keys().chain(theirs.keys().filter(|key| !ours.contains_key(*key))) {
        let [base, ours, theirs] = [&base, &ours, &theirs].map(|entries| entries.get(key).copied());
        match (choose(base, ours, theirs), key) {
            (Some(chosen), _) => merged.extend(chosen),
            (None, None) => merged.extend(ours),
            (None, Some(key)) => match merge_members(base, ours, theirs) {
                Some(text) => merged += &text,
                None => conflicts.push(key.clone()),
            },
        }
    }
    if conflicts.is_empty() && entries(&merged).is_some() { Ok(merged) } else { Err(conflicts) }
}

/// Merges the maps below one key.
fn merge_members(base: Option<&str>, ours: Option<&str>, theirs: Option<&str>) -> Option<String> {
    fn split(entry: &str) -> Option<(&str, &str)> {
        let comments: usize =
            entry.split_inclusive('\n').take_while(|line| line.trim_start().starts_with('#')).map(str::len).sum();
        let (head, members) = entry.split_at(comments + entry[comments..].find('\n')? + 1);
        head.trim_end().ends_with(':').then_some((head, members))
    }
    let (base, ours, theirs) = (base.map_or(Some(("", "")), split)?, split(ours?)?, split(theirs?)?);
    Some([choose(base.0, ours.0, theirs.0)?, &merge_values(base.1, ours.1, theirs.1).ok()?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_one_key_conflict() {
        let base = "# top\na: 1\nm:\n  x: 1\n";
        for (ours, theirs, wanted) in [
            (
                "# top\na: 1\nm:\n  x: 1\nb: 2\n",
                "# top\na: 1\nm:\n  x: 1\n# why\nc: 3\n",
                Ok("# top\na: 1\nm:\n  x: 1\nb: 2\n# why\nc: 3\n"),
            ),
            (
                "# top\nm:\n  x: 1\n  y: 2\n",
                "# top\na: 1\nm:\n  x: 5\n  z: 3\n",
                Ok("# top\nm:\n  x: 5\n  y: 2\n  z: 3\n"),
            ),
            ("# top\na: 2\nm:\n  x: 1\n", "# top\na: 3\nm:\n  x: 1\n", Err("a")),
            ("# top\na: 2\nm:\n  x: 1\n", "# top\nm:\n  x: 1\n", Err("a")),
            ("# top\na: 1\nm:\n  x: 2\n", "# top\na: 1\nm:\n  x: 3\n", Err("m")),
            ("{a: 1, b: 2}\n", "# top\na: 3\n", Err("")),
        ] {
            assert_eq!(
                merge_values(base, ours, theirs).map_err(|names| names.concat()),
                wanted.map(Into::into).map_err(Into::into)
            );
        }
    }
}
