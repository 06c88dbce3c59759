//! Patterns for names, in two syntaxes with one matcher. Pure.
//!
//! In both, `*` matches any text and `?` one character. Patterns for file names also have `[..]` and `\`, and case
//! counts. Patterns for hosts, labels and resources have nothing more, and ignore case.

use std::borrow::Borrow;
use std::ops::RangeInclusive;
use std::str::Chars;

/// A pattern for one whole file name. A dot at the start of a name is an ordinary character.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameGlob(Vec<Token>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Literal(char),
    AnyCharacter,
    AnyText,
    Class { negated: bool, ranges: Vec<RangeInclusive<char>> },
}

impl NameGlob {
    /// Parses a pattern. `None` if a `[` is not closed.
    pub fn parse(text: &str) -> Option<Self> {
        let (mut rest, mut tokens) = (text.chars(), Vec::new());
        while let Some(character) = rest.next() {
            tokens.push(match character {
                '[' => parse_class(&mut rest)?,
                '\\' => Token::Literal(rest.next().unwrap_or('\\')),
                other => Token::wildcard_or_literal(other),
            });
        }
        Some(Self(tokens))
    }

    /// Whether the whole name matches.
    pub fn matches(&self, name: &str) -> bool {
        matches_tokens(self.0.iter(), name.chars())
    }
}

/// Whether the whole of `text` matches `pattern`, in which only `*` and `?` are special. Case is ignored, as in host
/// names.
#[must_use]
pub fn matches(pattern: &str, text: &str) -> bool {
    if pattern.is_ascii() && text.is_ascii() {
        let lower = |byte: u8| char::from(byte.to_ascii_lowercase());
        return matches_tokens(pattern.bytes().map(lower).map(Token::wildcard_or_literal), text.bytes().map(lower));
    }
    let tokens = pattern.chars().flat_map(char::to_lowercase).map(Token::wildcard_or_literal);
    matches_tokens(tokens, text.chars().flat_map(char::to_lowercase))
}

/// The matcher. The time is bounded by the product of both lengths.
fn matches_tokens(
    mut tokens: impl Iterator<Item: Borrow<Token>> + Clone,
    mut text: impl Iterator<Item = char> + Clone,
) -> bool {
    // After a mismatch, the last star takes one more character. Earlier stars never have to.
    let mut last_star = None;
    loop {
        let token = tokens.next();
        let token: Option<&Token> = token.as_ref().map(Borrow::borrow);
        if matches!(token, Some(Token::AnyText)) {
            last_star = Some((tokens.clone(), text.clone()));
            continue;
        }
        let Some(character) = text.next() else { return token.is_none() };
        if token.is_some_and(|token| token.accepts(character)) {
            continue;
        }
        let Some((after_star, unmatched)) = &mut last_star else { return false };
        unmatched.next();
        (tokens, text) = (after_star.clone(), unmatched.clone());
    }
}

impl Token {
    fn wildcard_or_literal(character: char) -> Self {
        match character {
            '*' => Self::AnyText,
            '?' => Self::AnyCharacter,
            other => Self::Literal(other),
        }
    }

    fn accepts(&self, character: char) -> bool {
        match self {
            Self::Literal(literal) => *literal == character,
            Self::AnyCharacter | Self::AnyText => true,
            Self::Class { negated, ranges } => ranges.iter().any(|range| range.contains(&character)) != *negated,
        }
    }
}

/// Parses the text after a `[`. As in a shell, a `]` at the start and a `-` at either end are ordinary characters.
fn parse_class(rest: &mut Chars<'_>) -> Option<Token> {
    let negated = rest.as_str().starts_with(['!', '^']);
    if negated {
        rest.next();
    }
    let mut ranges = Vec::new();
    loop {
        let first = match rest.next()? {
            ']' if !ranges.is_empty() => return Some(Token::Class { negated, ranges }),
            '\\' => rest.next()?,
            other => other,
        };
        let is_range = rest.as_str().starts_with('-') && !rest.as_str().starts_with("-]");
        ranges.push(first..=if is_range { rest.nth(1)? } else { first });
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
