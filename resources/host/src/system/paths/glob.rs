//! Patterns for names, in two syntaxes. Pure.
//!
//! In both, `*` matches any text and `?` one character. Patterns for file names also have `[..]` and `\`, and case
//! counts. Patterns for hosts, labels and resources have nothing more, and ignore case.

use std::str::Chars;

use glob::Pattern;
use wildmatch::WildMatch;

/// A pattern for one whole file name. A dot at the start of a name is an ordinary character.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameGlob(Pattern);

impl NameGlob {
    /// Parses a pattern. `None` if a `[` is not closed.
    ///
    /// The shell's syntax is translated, because the library has neither `\` nor `[^..]`, and gives `**` its own meaning.
    pub fn parse(text: &str) -> Option<Self> {
        let mut rest = text.chars();
        let mut pattern = String::new();
        while let Some(character) = rest.next() {
            match character {
                '*' if pattern.ends_with('*') => {}
                '[' => pattern += &translate_class(&mut rest)?,
                '\\' => pattern += &Pattern::escape(&rest.next().unwrap_or('\\').to_string()),
                other => pattern.push(other),
            }
        }
        Some(Self(Pattern::new(&pattern).expect("all classes are closed, and all stars are single")))
    }

    /// Whether the whole name matches.
    pub fn matches(&self, name: &str) -> bool {
        self.0.matches(name)
    }
}

/// Whether the whole of `text` matches `pattern`, in which only `*` and `?` are special. Case is ignored, as in host
/// names.
#[must_use]
pub fn matches(pattern: &str, text: &str) -> bool {
    WildMatch::new_case_insensitive(pattern).matches(text)
}

/// Translates the text after a `[`. As in a shell, a `]` at the start and a `-` at either end are ordinary characters.
fn translate_class(rest: &mut Chars<'_>) -> Option<String> {
    let negation = if rest.as_str().starts_with(['!', '^']) { "!" } else { "" };
    *rest = rest.as_str()[negation.len()..].chars();
    // A `]` is ordinary only at the start, and a `!` only after it. The empty range `b-a` separates the start from the rest.
    let mut class_start = "b-a";
    let mut ranges = String::new();
    loop {
        let start = match rest.next()? {
            ']' if !ranges.is_empty() => return Some(format!("[{negation}{class_start}{ranges}]")),
            '\\' => rest.next()?,
            other => other,
        };
        let is_range = rest.as_str().starts_with('-') && !rest.as_str().starts_with("-]");
        let end = if is_range { rest.nth(1)? } else { start };
        if (start..=end).contains(&']') {
            class_start = "]b-a";
        }
        // The neighbours of `]` take its place.
        ranges.extend([if start == ']' { '^' } else { start }, '-', if end == ']' { '\\' } else { end }]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, matching, others) in [
            ("a", "a", "A ab ba"),
            ("*.bak", ".bak a.bak .a.bak a.bak.bak", "a.bak1 bak"),
            ("a*b*c", "abc aXbXbXc abcc", "ab acb abcd"),
            ("?", "a ä", "ab"),
            ("[a-cx]1", "a1 b1 x1", "d1 -1 1"),
            ("[!a-c]", "d !", "a c"),
            ("[^a]", "b", "a"),
            ("[]a-]", "] a -", "b"),
            (r"\*[\]]", "*]", "a]"),
            ("{a,b}.(c|d)+$", "{a,b}.(c|d)+$", "a.c {a,b}x(c|d)+$"),
            ("[ä-ü]?", "öß ä\u{fffd}", "a1 ä"),
            ("a?**", "a\n a\n\nb", "a"),
            ("a", "a", "a\n \na"),
            ("[z-ax]", "x", "a m z"),
            (r"[\!\]-a]", "! ] ^ a", r"\ b"),
            ("[]]", "]", r"^ \ a b"),
            ("[!z-a]", "a m z", "ab"),
            ("[[:digit:]]", "d] :]", "1"),
            (r"a\", r"a\", "a"),
        ] {
            let glob = NameGlob::parse(pattern).unwrap();
            assert!(matching.split(' ').all(|name| glob.matches(name)), "{pattern}");
            assert!(!others.split(' ').any(|name| glob.matches(name)), "{pattern}");
        }
        assert!(["[", "[]", "a[b-", "[!]"].iter().all(|pattern| NameGlob::parse(pattern).is_none()));
    }

    #[test]
    fn wildcards_ignore_case_and_know_no_classes_or_escapes() {
        for (pattern, text, expected) in [
            ("web1", "web1", true),
            ("web1", "web10", false),
            ("web*", "web", true),
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("web?", "web1", true),
            ("web?", "web", false),
            ("*.example.org", "a.b.example.org", true),
            ("a*b*c", "aXbXbc", true),
            ("a*b*c", "aXbXbd", false),
            ("WEB*", "web1", true),
            ("web*", "WEB1", true),
            ("Ä?*", "äö", true),
            ("??", "ä", false),
            ("file[/etc/*]", "file[/etc/ssh/a]", true),
            ("[ab]", "a", false),
            ("[", "[", true),
            (r"\*", "*", false),
            (r"\*", r"\a", true),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} against {text}");
        }
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        assert!(!NameGlob::parse(&format!("{}b", "a*".repeat(100))).unwrap().matches(&"a".repeat(255)));
        assert!(!matches(&"*a".repeat(500), &"a".repeat(400)));
    }
}
