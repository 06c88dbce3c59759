//! Writes a parsed source again, for all that the library has no hook for: operators become the filters of
//! `operators.rs`, and `file(…)` learns which variables its path is made of. Positions in the result can be mapped back.

mod expressions;
mod statements;

use std::collections::BTreeSet;
use std::ops::Range;

use minijinja::Error;
use minijinja::machinery::{self, Token};
use minijinja::syntax::SyntaxConfig;

use super::mutable::CHANGING_METHODS;
use super::syntax::{SourceBody, check_depth};
use expressions::ExpressionWriter;
use statements::StatementWriter;

pub(super) use expressions::{HOST_FUNCTION_PREFIX, PATH_FUNCTION};

/// The syntax of the result. Its white space is final.
pub(super) fn rewritten_syntax() -> SyntaxConfig {
    SyntaxConfig::builder().keep_trailing_newline(true).build().expect("the delimiters are the usual ones")
}

/// A source as the library gets it.
#[derive(Debug, Default)]
pub(super) struct RewrittenSource {
    pub(super) text: String,
    /// Parts of the text, each with the part of the source that it comes from.
    places: Vec<(Range<usize>, Range<usize>)>,
    /// The variables that it reads.
    pub(super) names: BTreeSet<String>,
    /// Whether the last newline of the source is printed. After a tag it is not.
    pub(super) prints_last_newline: bool,
}

impl RewrittenSource {
    /// Checks the syntax of an expression or template, and rewrites it. Positions in an error count from `body`.
    pub(super) fn new(body: &SourceBody<'_>) -> Result<Self, Error> {
        let (tokens, result) = body.tokens();
        result.and_then(|()| check_depth(&tokens))?;
        let is_own_name = |name: &str| {
            tokens.windows(2).any(|pair| match (&pair[0].0, &pair[1].0) {
                (Token::Ident("macro" | "import" | "as"), Token::Ident(word)) => *word == name,
                (Token::Comma, Token::Ident(word)) => *word == name && !body.text[pair[1].1.end..].starts_with('('),
                _ => false,
            })
        };
        let mut writer = ExpressionWriter::new(body, is_own_name("exists"));
        let mut prints_last_newline = false;
        if body.is_expression {
            writer.write(&machinery::parse_expr(body.text)?);
        } else {
            let changes = |call: &[(Token<'_>, _)]| matches!(call, [(Token::Dot, _), (Token::Ident(name), _), (Token::ParenOpen, _)] if CHANGING_METHODS.contains(name));
            let template = machinery::parse(body.text, "", body.config.clone())?;
            let mut statements = StatementWriter::new(&mut writer, body, body.tag_line_indentations(&tokens));
            prints_last_newline = statements.write_template(&template, tokens.windows(3).any(changes));
        }
        let (text, places, names) = writer.finish();
        Ok(Self { text, places, names, prints_last_newline })
    }

    /// The part of the source that an error of the library is about.
    pub(super) fn original_range(&self, error: &Error) -> Option<Range<usize>> {
        // Each tag begins a line, so an error that has only a line is about the first expression from there on.
        let line_start = || Some(self.text.split_inclusive('\n').take(error.line()? - 1).map(str::len).sum::<usize>());
        let around = |range: Range<usize>| {
            let around = self.places.iter().filter(|(part, _)| part.start <= range.start && range.end <= part.end);
            around.min_by_key(|(part, _)| part.len())
        };
        let after = |offset: usize| {
            let later = self.places.iter().filter(|(part, _)| part.end > offset);
            later.min_by_key(|(part, _)| (part.start.max(offset), std::cmp::Reverse(part.end)))
        };
        let found = match error.range() {
            Some(range) => around(range.clone())
                .or_else(|| around(range.end.saturating_sub(1)..range.end))
                .or_else(|| after(range.start)),
            None => after(line_start()?),
        };
        found.map(|(_, original)| original.clone())
    }
}
