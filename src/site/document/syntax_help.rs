//! Explains errors of the YAML parser in terms of what people type: its own messages name the rule, not the mistake, and
//! often the line after it.

use mgmt_base::diagnostic::{GraphProblem, SourceLocation};

/// Characters that look like a space, or like nothing, but are not spaces in YAML.
const ODD_SPACES: [char; 8] =
    ['\u{a0}', '\u{2007}', '\u{2009}', '\u{202f}', '\u{3000}', '\u{200b}', '\u{2060}', '\u{feff}'];

/// Parts of the parser's messages, what they mean, and the remedy.
const EXPLANATIONS: &[(&str, &str, &str)] = &[
    (
        "unknown anchor",
        "a string that begins with * needs quotes",
        "such as '*/5 * * * *'; without quotes, YAML reads it as an alias of an undefined anchor",
    ),
    ("anchor or alias", "a string that begins with * or & needs quotes", "such as '*/5 * * * *'"),
    ("unexpected character", "a string that begins with @, ` or % needs quotes", "such as '@daily'"),
    (
        "mapping values are not allowed",
        "a second colon, or incorrect indentation",
        "a string that contains a colon and a space needs quotes",
    ),
    (
        "flow sequence",
        "the list in [ ] is not closed, or a string in it needs quotes",
        "inside [ ], a string with brackets or commas needs quotes: [\"file[motd]\"]",
    ),
    (
        "flow mapping",
        "the map in { } is not closed, or a string in it needs quotes",
        "inside { }, a string with brackets, braces or commas needs quotes: {after: \"file[motd]\"}",
    ),
    ("flow construct", "the [ ] or { } above is not closed, or is continued without indentation", ""),
    (
        "unknown escape",
        "an unknown escape after a backslash",
        "in single quotes, a backslash is an ordinary character: 'C:\\dir'",
    ),
    (
        "trailing content after",
        "there is more text after the closing quote",
        "put the whole string in quotes, and write ' inside '…' twice: 'it''s'",
    ),
    (
        "quoted scalar",
        "a quoted string does not end where it should",
        "close it, and write ' inside '…' twice: 'it''s'",
    ),
    ("block scalar", "the block after | or > is indented incorrectly", "indent all its lines alike, with spaces"),
    ("expected '-' indicator", "incorrect indentation", "all items of a list must start in the same column"),
    ("expected key", "incorrect indentation", "all keys of a map must start in the same column"),
    ("invalid indentation", "incorrect indentation", "all keys of a map must start in the same column"),
    (
        "sequence entries are not allowed",
        "a list starts on the same line as its key",
        "start the list on the next line",
    ),
];

/// The problem to report for an error of the parser.
pub(super) fn explain(text: &str, info: &str, location: SourceLocation) -> GraphProblem {
    // The parser reports a tab at the end of the line before it.
    let last_line = location.line + u32::from(info.contains("found a tab"));
    let lines = NearbyLines::new(text, last_line);
    if let Some((place, is_tab)) = lines.odd_space() {
        let (message, hint) = if is_tab {
            ("not YAML: a tab in the indentation", "indent with spaces")
        } else {
            ("not YAML: a no-break space instead of a space", "type it again: it only looks like a space")
        };
        return GraphProblem::error(place, "", message).hint(hint.to_owned());
    }
    if text.lines().nth(location.line as usize - 1).is_some_and(|line| line.trim_start().starts_with("```")) {
        return GraphProblem::error(location, "", "not YAML: this line is a Markdown code fence")
            .hint("delete the lines that begin with ```".to_owned());
    }
    if let Some(place) = lines.bare_expression().filter(|place| place.line == location.line) {
        return unquoted_expression(place);
    }
    if info.contains("simple key") {
        let place = lines.without_colon().unwrap_or(location);
        return GraphProblem::error(place, "", "not YAML: this line has no key with a colon and a space after it")
            .hint("write `key: value`; a multi-line string follows `key: |` and is indented".to_owned());
    }
    match EXPLANATIONS.iter().find(|(part, ..)| info.contains(part)) {
        Some((_, message, hint)) => GraphProblem::error(location, "", format!("not YAML: {message}"))
            .hint(Some(hint.to_string()).filter(|hint| !hint.is_empty())),
        None => GraphProblem::error(location, "", format!("not YAML: {info}")),
    }
}

/// `{{ name }}` without quotes is a map in a map.
pub(super) fn unquoted_expression(location: SourceLocation) -> GraphProblem {
    GraphProblem::error(location, "", "a value in {{ }} needs quotes here").hint("\"{{ ... }}\"".to_owned())
}

/// The last line to look at, and the two lines before it that are neither blank nor comments. Nearest first.
struct NearbyLines<'t>(Vec<(u32, &'t str)>);

impl<'t> NearbyLines<'t> {
    fn new(text: &'t str, last_line: u32) -> Self {
        let has_contents = |(_, line): &(u32, &str)| !line.trim().is_empty() && !line.trim_start().starts_with('#');
        let until_error: Vec<_> = (1..=last_line).zip(text.lines()).collect();
        Self(until_error.into_iter().rev().filter(has_contents).take(3).collect())
    }

    /// A tab or an odd space in the indentation, or an odd space after a colon or dash. Also whether it is a tab.
    fn odd_space(&self) -> Option<(SourceLocation, bool)> {
        self.0.iter().find_map(|(number, line)| {
            let mut previous = ' ';
            let mut in_indentation = true;
            for (column, c) in (1..).zip(line.chars()) {
                let is_odd = ODD_SPACES.contains(&c);
                let is_tab = c == '\t';
                if (in_indentation && (is_odd || is_tab)) || (is_odd && matches!(previous, ':' | '-')) {
                    return Some((SourceLocation::new(*number, column), is_tab));
                }
                in_indentation &= c == ' ';
                previous = c;
            }
            None
        })
    }

    /// The first `{{` outside of quotes in the nearest line.
    fn bare_expression(&self) -> Option<SourceLocation> {
        let (number, line) = self.0.first()?;
        let is_bare = |before: &&str| ['"', '\''].iter().all(|quote| before.matches(*quote).count().is_multiple_of(2));
        let before = line.match_indices("{{").take(100).map(|(index, _)| &line[..index]).find(is_bare)?;
        Some(SourceLocation::new(*number, 1 + before.chars().count() as u32))
    }

    /// The nearest line without a key.
    fn without_colon(&self) -> Option<SourceLocation> {
        let has_key = |line: &str| line.contains(": ") || line.trim_end().ends_with(':');
        let (number, line) = self.0.iter().find(|(_, line)| !has_key(line))?;
        let column = 1 + line.chars().take_while(|c| *c == ' ').count() as u32;
        Some(SourceLocation::new(*number, column))
    }
}

#[cfg(test)]
mod tests {
    use crate::document::parse;

    /// Checks the line of a mistake, and a part of its explanation.
    fn check(text: &str, line: u32, expected: &str) {
        let problem = parse(text.as_bytes()).expect_err(text);
        let shown = problem.line("g").to_string();
        assert!(shown.contains(expected), "{text}\n{shown}");
        assert_eq!(problem.location.map(|location| location.line), Some(line), "{text}\n{shown}");
    }

    #[test]
    fn mistakes_are_named_at_their_line() {
        check("a:\n  - name: b\n    state:\u{a0}exists\n    content: x\n", 3, "no-break space");
        check("a:\n  b: 1\n\tc: 2\n", 3, "tab");
        check("a:\n\tb: 1\n", 2, "tab");
        check("a:\n  schedule: */5 * * * *\n", 2, "needs quotes");
        check("a:\n  schedule: * * * * *\n", 2, "needs quotes");
        check("a:\n  schedule: @daily\n", 2, "needs quotes");
        check("a:\n  cmd: `date`\n", 2, "needs quotes");
        check("a:\n  cmd: echo a: b\n", 2, "needs quotes");
        check("a:\n- {name: b, after: file[c]}\n", 2, "needs quotes");
        check("a:\n- after: [file[c]]\n", 2, "needs quotes");
        check("a:\n  content: {{ port }}\n", 2, "needs quotes");
        check("a:\n  path: \"C:\\dir\"\n", 2, "single quotes");
        check("a:\n  b: 1\n  c 2\n  d: 3\n", 3, "colon and a space");
        check("a:\n  b: 1\n  c:2\n  d: 3\n", 3, "colon and a space");
        check("a:\n  b: 1\n   c: 2\n", 3, "indentation");
        check("a:\n  b: 'it's'\n", 2, "'it''s'");
        check("a:\n- b\nc\nd: 1\n", 3, "colon and a space");
        check("```yaml\na: b\n```\n", 1, "Markdown");
        check("a: b\n```\n", 2, "Markdown");
    }
}
