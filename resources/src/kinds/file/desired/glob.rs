//! Patterns for file names, with `*`, `?` and `[..]`. Pure. A dot at the start of a name is an ordinary character.

use std::ops::RangeInclusive;
use std::str::Chars;

/// A pattern for one whole name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NameGlob(Vec<Token>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Literal(char),
    AnyCharacter,
    AnyText,
    Class { negated: bool, ranges: Vec<RangeInclusive<char>> },
}

impl NameGlob {
    /// Parses a pattern. `None` if a `[` is not closed.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (mut rest, mut tokens) = (text.chars(), Vec::new());
        while let Some(character) = rest.next() {
            tokens.push(match character {
                '*' => Token::AnyText,
                '?' => Token::AnyCharacter,
                '[' => parse_class(&mut rest)?,
                '\\' => Token::Literal(rest.next().unwrap_or('\\')),
                other => Token::Literal(other),
            });
        }
        Some(Self(tokens))
    }

    /// Whether the whole name matches. The time is bounded by the product of both lengths.
    pub(super) fn matches(&self, name: &str) -> bool {
        let (mut position, mut rest) = (0, name.chars());
        // After a mismatch, the last star takes one more character. Earlier stars never have to.
        let mut last_star = None;
        loop {
            if self.0.get(position) == Some(&Token::AnyText) {
                position += 1;
                last_star = Some((position, rest.clone()));
                continue;
            }
            let Some(character) = rest.next() else { return position == self.0.len() };
            if self.0.get(position).is_some_and(|token| token.accepts(character)) {
                position += 1;
                continue;
            }
            let Some((after_star, unmatched)) = &mut last_star else { return false };
            unmatched.next();
            (position, rest) = (*after_star, unmatched.clone());
        }
    }
}

impl Token {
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
    fn many_stars_take_no_exponential_time() {
        assert!(!NameGlob::parse(&format!("{}b", "a*".repeat(100))).unwrap().matches(&"a".repeat(255)));
    }
}
