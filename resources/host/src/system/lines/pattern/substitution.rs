//! Replaces every match of a regular expression in a text. The replacement is written as for Python's `re.sub`.

use regex::bytes::{Regex, RegexBuilder};

use super::error_line;
use super::syntax::{RequiredText, matches_within_lines};

/// An expression and its replacement.
#[derive(Debug)]
pub struct Substitution {
    expression: Regex,
    pieces: Vec<ReplacementPiece>,
    required: RequiredText,
    is_within_lines: bool,
}

#[derive(Debug, PartialEq)]
enum ReplacementPiece {
    Text(String),
    Group(usize),
}

/// The part that is invalid, with the reason.
pub enum SubstitutionError {
    Expression(String),
    Replacement(String),
}

impl PartialEq for Substitution {
    fn eq(&self, other: &Self) -> bool {
        self.expression.as_str() == other.expression.as_str() && self.pieces == other.pieces
    }
}

impl Substitution {
    pub fn new(expression: &str, replacement: &str) -> Result<Self, SubstitutionError> {
        let expression = RegexBuilder::new(expression).unicode(false).multi_line(true).build();
        let expression = expression.map_err(|error| SubstitutionError::Expression(error_line(&error)))?;
        let (mut pieces, mut rest) = (Vec::new(), replacement);
        while let Some((text, escaped)) = rest.split_once('\\') {
            let (piece, length) = parse_escape(escaped, &expression).map_err(SubstitutionError::Replacement)?;
            pieces.extend([ReplacementPiece::Text(text.to_owned()), piece]);
            rest = &escaped[length..];
        }
        pieces.push(ReplacementPiece::Text(rest.to_owned()));
        let (required, is_within_lines) =
            (RequiredText::of(expression.as_str()), matches_within_lines(expression.as_str()));
        Ok(Self { expression, pieces, required, is_within_lines })
    }

    /// Whether the expression and its replacement are written in ASCII alone.
    pub fn is_ascii(&self) -> bool {
        let is_ascii = |piece: &ReplacementPiece| match piece {
            ReplacementPiece::Text(text) => text.is_ascii(),
            ReplacementPiece::Group(_) => true,
        };
        self.expression.as_str().is_ascii() && self.pieces.iter().all(is_ascii)
    }

    /// Whether a text may have other matches with this line than without it.
    pub fn depends_on(&self, line: &[u8]) -> bool {
        !self.is_within_lines || (self.required.is_in(line) && self.expression.is_match(line))
    }

    /// A group that the replacement names as `$1` or `${NAME}`, as other tools do, while it uses no group.
    pub fn group_after_dollar(&self) -> Option<String> {
        let mut text = String::new();
        for piece in &self.pieces {
            let ReplacementPiece::Text(part) = piece else { return None };
            text += part;
        }
        let numbers = (1..self.expression.captures_len()).map(|number| number.to_string());
        let mut groups = numbers.chain(self.expression.capture_names().flatten().map(str::to_owned));
        groups.find(|group| text.contains(&format!("${group}")) || text.contains(&format!("${{{group}}}")))
    }

    /// `None` if the result would be longer than `bytes_max`.
    pub fn apply(&self, text: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        let (mut result, mut copied) = (Vec::new(), 0);
        let mut add = |bytes: &[u8]| (result.len() + bytes.len() <= bytes_max).then(|| result.extend_from_slice(bytes));
        for groups in self.expression.captures_iter(text) {
            let found = groups.get(0).expect("group 0 is the match");
            add(&text[copied..found.start()])?;
            for piece in &self.pieces {
                add(match piece {
                    ReplacementPiece::Text(text) => text.as_bytes(),
                    ReplacementPiece::Group(number) => groups.get(*number).map_or(&[][..], |group| group.as_bytes()),
                })?;
            }
            copied = found.end();
        }
        add(&text[copied..])?;
        Some(result)
    }
}

/// Reads what follows a backslash, and returns its length too.
fn parse_escape(text: &str, expression: &Regex) -> Result<(ReplacementPiece, usize), String> {
    let literal = |text: &str, length| Ok((ReplacementPiece::Text(text.to_owned()), length));
    let (name, length) = match text.as_bytes() {
        [b'n', ..] => return literal("\n", 1),
        [b'r', ..] => return literal("\r", 1),
        [b't', ..] => return literal("\t", 1),
        [b'\\', ..] => return literal("\\", 1),
        [b'1'..=b'9', b'0'..=b'9', ..] => (&text[..2], 2),
        [b'1'..=b'9', ..] => (&text[..1], 1),
        [b'g', b'<', ..] => text.find('>').map(|end| (&text[2..end], end + 1)).ok_or(r"has a \g< without >")?,
        [other, ..] if !other.is_ascii_alphanumeric() => return literal("\\", 0),
        _ => return Err(r"has an unknown escape: write \1, \g<NAME>, \n, \r, \t, or \\ for a backslash".to_owned()),
    };
    let number = name.parse().ok().or_else(|| expression.capture_names().position(|other| other == Some(name)));
    match number.filter(|number| *number < expression.captures_len()) {
        Some(number) => Ok((ReplacementPiece::Group(number), length)),
        None => Err(format!(r"names the group {name}, which match does not have; before a digit, write \g<1>")),
    }
}
