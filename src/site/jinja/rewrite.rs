//! Rewrites Jinja source where the library has no hook: comparisons become calls that check the types, and `file(…)`
//! learns which variables its path is made of. Positions in the result can be mapped back.

use std::ops::Range;
use std::sync::LazyLock;

use minijinja::machinery::{self, Token};
use minijinja::syntax::SyntaxConfig;
use minijinja::{Error, ErrorKind};

/// `a < b` becomes `__compare(a, "<", b)`.
pub(super) const COMPARE_FUNCTION: &str = "__compare";
/// `file(a ~ b)` becomes `__file(__path("a", "b"), a ~ b)`.
pub(super) const FILE_FUNCTION: &str = "__file";
pub(super) const PATH_FUNCTION: &str = "__path";

/// Most operators in one expression. The compiler of the library recurses once for each.
const OPERATORS_MAX: usize = 300;

pub(super) static SYNTAX: LazyLock<SyntaxConfig> = LazyLock::new(|| {
    SyntaxConfig::builder()
        .trim_blocks(true)
        .lstrip_blocks(true)
        .keep_trailing_newline(true)
        .build()
        .expect("the delimiters are the usual ones")
});

type PlacedToken<'s> = (Token<'s>, Range<usize>);

/// The replacements for one source, in order.
#[derive(Debug, Default)]
pub(super) struct SourceEdits(Vec<(Range<usize>, String)>);

/// The operands and comparison operators since the last token of lower precedence.
#[derive(Default)]
struct ComparisonChain {
    start: Option<usize>,
    operators: Vec<Range<usize>>,
}

impl SourceEdits {
    /// Checks the syntax of an expression or template, and finds its replacements.
    pub(super) fn find(source: &str, is_expression: bool) -> Result<Self, Error> {
        let tokens = tokens(source, is_expression)?;
        let is_operator = |(token, _): &&PlacedToken<'_>| match token {
            Token::Ident(word) => ["and", "or", "not", "if", "is", "in"].contains(word),
            token => !matches!(token, Token::Str(_) | Token::String(_) | Token::Int(_) | Token::Comma | Token::Colon),
        };
        let mut tags =
            tokens.split(|(token, _)| matches!(token, Token::VariableEnd | Token::BlockEnd | Token::TemplateData(_)));
        if tags.any(|tag| tag.iter().filter(is_operator).count() > OPERATORS_MAX) {
            return Err(Error::new(
                ErrorKind::OutOfFuel,
                format!("an expression has more than {OPERATORS_MAX} operators and brackets"),
            ));
        }
        if is_expression {
            machinery::parse_expr(source)?;
        } else {
            machinery::parse(source, "", SYNTAX.clone())?;
        }
        let mut edits = Self::default();
        edits.find_comparisons(source, &tokens);
        edits.find_file_calls(&tokens);
        edits.0.sort_by_key(|(range, _)| (range.start, range.end));
        Ok(edits)
    }

    fn find_comparisons(&mut self, source: &str, tokens: &[PlacedToken<'_>]) {
        let (mut chain, mut outer) = (ComparisonChain::default(), Vec::new());
        let (mut end, mut is_loop_target) = (0, false);
        for (index, (token, range)) in tokens.iter().enumerate() {
            let before = |distance: usize| index.checked_sub(distance).map(|index| &tokens[index].0);
            let next = tokens.get(index + 1).map(|(token, _)| token);
            match token {
                Token::Ident(word) if matches!(before(1), Some(Token::BlockStart)) => is_loop_target = *word == "for",
                Token::Ident(_) if is_member_name(tokens, index) => {}
                Token::Ident("in") if std::mem::take(&mut is_loop_target) => self.close(source, &mut chain, end),
                Token::Ident("not") if matches!(next, Some(Token::Ident("in"))) => {
                    chain.operators.push(range.start..tokens[index + 1].1.end)
                }
                Token::Ident("in") if matches!(before(1), Some(Token::Ident("not"))) => {}
                Token::Ident("in") | Token::Eq | Token::Ne | Token::Lt | Token::Lte | Token::Gt | Token::Gte => {
                    chain.operators.push(range.clone())
                }
                Token::Ident("recursive")
                    if matches!(next, Some(Token::BlockEnd))
                        && chain.operators.last().is_some_and(|last| last.end < end) =>
                {
                    self.close(source, &mut chain, end)
                }
                Token::Ident("and" | "or" | "not" | "if" | "else")
                | Token::Comma
                | Token::Colon
                | Token::Assign
                | Token::TemplateData(_)
                | Token::VariableStart
                | Token::VariableEnd
                | Token::BlockStart
                | Token::BlockEnd => self.close(source, &mut chain, end),
                Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                    chain.start.get_or_insert(range.start);
                    outer.push(std::mem::take(&mut chain));
                }
                Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                    self.close(source, &mut chain, end);
                    chain = outer.pop().unwrap_or_default();
                }
                _ => _ = chain.start.get_or_insert(range.start),
            }
            end = range.end;
        }
        self.close(source, &mut chain, end);
    }

    fn close(&mut self, source: &str, chain: &mut ComparisonChain, end: usize) {
        let ComparisonChain { start, operators } = std::mem::take(chain);
        let Some(start) = start.filter(|_| !operators.is_empty()) else { return };
        self.0.push((start..start, format!(" {COMPARE_FUNCTION}(")));
        self.0.extend(operators.into_iter().map(|range| (range.clone(), format!(",'{}',", &source[range]))));
        self.0.push((end..end, ")".to_owned()));
    }

    fn find_file_calls(&mut self, tokens: &[PlacedToken<'_>]) {
        for (index, pair) in tokens.windows(2).enumerate() {
            let [(Token::Ident("file"), name), (Token::ParenOpen, parenthesis)] = pair else { continue };
            if is_member_name(tokens, index) {
                continue;
            }
            let (mut depth, mut variables) = (1, String::new());
            for (index, (token, _)) in tokens.iter().enumerate().skip(index + 2) {
                match token {
                    Token::ParenOpen => depth += 1,
                    Token::ParenClose if depth == 1 => break,
                    Token::ParenClose => depth -= 1,
                    Token::Ident(name) if !is_member_name(tokens, index) => variables += &format!("'{name}',"),
                    _ => {}
                }
            }
            self.0.push((name.start..parenthesis.end, format!("{FILE_FUNCTION}({PATH_FUNCTION}({variables}),")));
        }
    }

    pub(super) fn apply(&self, source: &str) -> String {
        let (mut result, mut copied) = (String::with_capacity(source.len()), 0);
        for (range, text) in &self.0 {
            result.extend([&source[copied..range.start], text]);
            copied = range.end;
        }
        result + &source[copied..]
    }

    /// The offset in the source for one in the result.
    pub(super) fn original_offset(&self, mut offset: usize) -> usize {
        for (range, text) in &self.0 {
            if offset < range.start + text.len() {
                return offset.min(range.start);
            }
            offset = offset + range.len() - text.len();
        }
        offset
    }
}

pub(super) fn tokens(source: &str, is_expression: bool) -> Result<Vec<PlacedToken<'_>>, Error> {
    let mut tokens = Vec::new();
    for token in machinery::tokenize(source, is_expression, SYNTAX.clone()) {
        let (token, span) = token?;
        if is_expression && matches!(token, Token::VariableEnd) {
            return Err(Error::new(ErrorKind::SyntaxError, "unexpected }}"));
        }
        tokens.push((token, span.start_offset as usize..span.end_offset as usize));
    }
    Ok(tokens)
}

/// Whether the word at `index` names an attribute, a filter or a test.
pub(super) fn is_member_name(tokens: &[PlacedToken<'_>], index: usize) -> bool {
    matches!(
        &tokens[..index],
        [.., (Token::Dot | Token::Pipe | Token::Ident("is"), _)]
            | [.., (Token::Ident("is"), _), (Token::Ident("not"), _)]
    )
}
