//! Reads the text of a template or an expression: its `#jinja2:` line, its tokens, its limits and its white space.

use std::collections::HashMap;
use std::ops::Range;

use minijinja::machinery::{self, Token};
use minijinja::syntax::SyntaxConfig;
use minijinja::{Error, ErrorKind};

/// Most operators in one expression. The library recurses once for each.
const OPERATORS_MAX: usize = 300;
/// Most `elif` of an `if` and of those around it. The library recurses once for each.
const ELIF_MAX: usize = 8000;
const HEADER: &str = "#jinja2:";

pub(super) type PlacedToken<'s> = (Token<'s>, Range<usize>);

/// A source without its header line. All offsets count from the end of that line.
pub(super) struct SourceBody<'s> {
    pub(super) text: &'s str,
    pub(super) header_length: usize,
    pub(super) is_expression: bool,
    pub(super) config: SyntaxConfig,
    /// Whether a line with nothing but tags loses its indentation. A header may choose the rules of Jinja instead.
    strips_tag_lines: bool,
}

fn syntax_error(message: String) -> Error {
    Error::new(ErrorKind::SyntaxError, message)
}

impl<'s> SourceBody<'s> {
    pub(super) fn new(source: &'s str, is_expression: bool) -> Result<Self, Error> {
        let has_header = source.starts_with(HEADER) && !is_expression;
        let header = source.split_inclusive('\n').next().filter(|_| has_header).unwrap_or_default();
        let mut delimiters = ["{%", "%}", "{{", "}}", "{#", "#}"].map(str::to_owned);
        let mut trims = true;
        let mut strips = None;
        for setting in header.trim_start_matches(HEADER).split(',').map(str::trim).filter(|text| !text.is_empty()) {
            let (name, value) = setting.split_once(':').unwrap_or((setting, ""));
            let (name, value) = (name.trim(), value.trim().trim_matches(['"', '\'']));
            let flag = || {
                let wrong = |_| syntax_error(format!("{name} in the first line takes True or False"));
                value.to_lowercase().parse::<bool>().map_err(wrong)
            };
            let delimiter =
                ["block_start", "block_end", "variable_start", "variable_end", "comment_start", "comment_end"]
                    .iter()
                    .position(|known| name.strip_suffix("_string") == Some(known));
            match (name, delimiter) {
                (_, Some(number)) => value.clone_into(&mut delimiters[number]),
                ("trim_blocks", _) => trims = flag()?,
                ("lstrip_blocks", _) => strips = Some(flag()?),
                ("keep_trailing_newline", _) => _ = flag()?,
                ("newline_sequence", _) if value == r"\n" => {}
                _ => return Err(syntax_error(format!("the first line has the unsupported setting '{name}'"))),
            }
        }
        let strips_tag_lines = strips.is_none() && trims && delimiters[0] == "{%" && delimiters[4] == "{#";
        let [block_start, block_end, variable_start, variable_end, comment_start, comment_end] = delimiters;
        let config = SyntaxConfig::builder()
            .block_delimiters(block_start, block_end)
            .variable_delimiters(variable_start, variable_end)
            .comment_delimiters(comment_start, comment_end)
            .trim_blocks(trims)
            .lstrip_blocks(strips == Some(true))
            .keep_trailing_newline(true)
            .build()
            .map_err(|_| syntax_error("the delimiters in the first line must differ, and not be empty".to_owned()))?;
        Ok(Self { text: &source[header.len()..], header_length: header.len(), is_expression, config, strips_tag_lines })
    }

    /// The tokens up to the first error.
    pub(super) fn tokens(&self) -> (Vec<PlacedToken<'s>>, Result<(), Error>) {
        let mut tokens = Vec::new();
        let result = machinery::tokenize(self.text, self.is_expression, self.config.clone()).try_for_each(|token| {
            let (token, span) = token?;
            if self.is_expression && matches!(token, Token::VariableEnd) {
                return Err(syntax_error("unexpected }}".to_owned()));
            }
            tokens.push((token, span.start_offset as usize..span.end_offset as usize));
            Ok(())
        });
        (tokens, result)
    }

    /// Where a text really starts. The library drops the newline after `{% raw %}`, which Jinja keeps.
    pub(super) fn text_start(&self, text: Range<usize>) -> usize {
        let (open, close) = self.config.block_delimiters();
        let end_of_raw_tag = || {
            let before = self.text[..text.start].strip_suffix('\n')?.trim_end_matches('\r');
            let tag = before.strip_suffix(close)?.trim_end().strip_suffix("raw")?.trim_end();
            let next_tag = self.text[text.end..].trim_start().strip_prefix(open);
            let is_stripped = text.is_empty() && next_tag.is_some_and(|tag| tag.starts_with('-'));
            (tag.trim_end_matches(['-', '+']).ends_with(open) && !is_stripped).then_some(before.len())
        };
        end_of_raw_tag().unwrap_or(text.start)
    }

    /// For each indented line with nothing but tags: where its indentation ends, and where it starts.
    pub(super) fn tag_line_indentations(&self, tokens: &[PlacedToken<'_>]) -> HashMap<usize, usize> {
        let mut indentations = HashMap::new();
        for (index, (token, range)) in tokens.iter().enumerate().filter(|_| self.strips_tag_lines) {
            let start = self.text[..range.end].trim_end_matches([' ', '\t']).len();
            if matches!(token, Token::TemplateData(_))
                && (range.start..range.end).contains(&start)
                && (start == 0 || self.text[..start].ends_with('\n'))
                && self.has_only_tags(range.end, &tokens[index + 1..])
            {
                indentations.insert(range.end, start);
            }
        }
        indentations
    }

    /// Whether there are only tags and comments from an offset to the end of the line in which the last one ends.
    fn has_only_tags(&self, offset: usize, mut later: &[PlacedToken<'_>]) -> bool {
        let mut rest = &self.text[offset..];
        if !matches!(rest.as_bytes(), [b'{', b'%' | b'#', third, ..] if *third != b'+') {
            return false;
        }
        loop {
            let offset = self.text.len() - rest.len();
            later = &later[later.iter().take_while(|(_, range)| range.start < offset).count()..];
            let length = match (later.first(), rest.get(..2)) {
                // A text inside the tag may contain `%}`.
                (Some((Token::BlockStart, range)), _) if range.start == offset => {
                    let end = later.iter().find(|(token, _)| matches!(token, Token::BlockEnd));
                    end.map(|(_, range)| range.end - offset)
                }
                (_, Some("{%")) => rest.find("%}").map(|end| end + 2),
                (_, Some("{#")) => rest.find("#}").map(|end| end + 2),
                _ => return rest.is_empty() || rest.starts_with('\n'),
            };
            let Some(length) = length else { return false };
            rest = rest[length..].trim_start_matches([' ', '\t']);
        }
    }
}

/// Refuses what would make the library recurse too deeply.
pub(super) fn check_depth(tokens: &[PlacedToken<'_>]) -> Result<(), Error> {
    let too_many = |what: String| Err(Error::new(ErrorKind::OutOfFuel, what));
    let is_operator = |(token, _): &&PlacedToken<'_>| match token {
        Token::Ident(word) => ["and", "or", "not", "if", "is", "in"].contains(word),
        token => !matches!(token, Token::Str(_) | Token::String(_) | Token::Int(_) | Token::Comma | Token::Colon),
    };
    let (mut elifs, mut outer_elifs) = (0, Vec::new());
    for tag in tokens.split(|(token, _)| matches!(token, Token::VariableEnd | Token::BlockEnd | Token::TemplateData(_)))
    {
        match tag {
            _ if tag.iter().filter(is_operator).count() > OPERATORS_MAX => {
                return too_many(format!("an expression has more than {OPERATORS_MAX} operators and brackets"));
            }
            [(Token::BlockStart, _), (Token::Ident("if"), _), ..] => outer_elifs.push(elifs),
            [(Token::BlockStart, _), (Token::Ident("endif"), _), ..] => elifs = outer_elifs.pop().unwrap_or_default(),
            [(Token::BlockStart, _), (Token::Ident("elif"), _), ..] if elifs == ELIF_MAX => {
                return too_many(format!("an `if` has more than {ELIF_MAX} `elif`"));
            }
            [(Token::BlockStart, _), (Token::Ident("elif"), _), ..] => elifs += 1,
            _ => {}
        }
    }
    Ok(())
}

/// The tokens of a source up to the first error, with offsets from its start.
pub(super) fn tokens(source: &str, is_expression: bool) -> Vec<PlacedToken<'_>> {
    let Ok(body) = SourceBody::new(source, is_expression) else { return Vec::new() };
    let shifted =
        |(token, range): (_, Range<usize>)| (token, range.start + body.header_length..range.end + body.header_length);
    body.tokens().0.into_iter().map(shifted).collect()
}

/// Whether the word at `index` names an attribute, a filter or a test.
pub(super) fn is_member_name(tokens: &[PlacedToken<'_>], index: usize) -> bool {
    matches!(
        &tokens[..index],
        [.., (Token::Dot | Token::Pipe | Token::Ident("is"), _)]
            | [.., (Token::Ident("is"), _), (Token::Ident("not"), _)]
    )
}
