//! Turns errors of the library into messages with a position and a remedy. No message contains a secret.

use std::ops::Range;

use mgmt_base::diagnostic::{Printable, closest_word, suggest_word};
use minijinja::machinery::Token;
use minijinja::{Error, ErrorKind};

use super::compare::is_about_mixed_types;
use super::environment::AUTHOR_ERROR;
use super::equivalents::equivalent;
use super::filters::filter_names;
use super::limits::STEPS_MAX;
use super::rewrite::RewrittenSource;
use super::scope::ValueScope;
use super::syntax::{self, SourceBody};
use super::trace::{EvaluationTrace, FailedLookup, Marks, SourcePoint, Unavailable};

const MANUAL: &str = "see `mgmt explain templates`";

/// Why an evaluation has no result.
#[derive(Debug, Clone)]
pub(crate) enum JinjaFailure {
    /// A value that it uses waits, or has an error of its own.
    Unavailable(Unavailable),
    Error(Box<JinjaError>),
}

impl From<JinjaError> for JinjaFailure {
    fn from(error: JinjaError) -> Self {
        Self::Error(Box::new(error))
    }
}

/// An error in an expression or a template.
#[derive(Debug, Clone, Default)]
pub(crate) struct JinjaError {
    pub(crate) message: String,
    pub(crate) hint: Option<String>,
    /// The bytes of the source that it concerns.
    pub(crate) range: Range<usize>,
    /// The path of the template; `None` in an expression.
    pub(crate) template: Option<String>,
    /// What the evaluation had read.
    pub(crate) marks: Marks,
    /// Whether it is the author's mistake, whatever other hosts announce.
    pub(crate) is_certain: bool,
    /// Whether a limit of size or steps was reached.
    pub(crate) exceeds_limit: bool,
    /// The value that has to be given, if that is the error.
    pub(crate) not_given: Option<Unavailable>,
}

impl JinjaError {
    /// A mistake of the author.
    pub(super) fn mistake(range: Range<usize>, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: Some(hint.into()), range, is_certain: true, ..Self::default() }
    }

    /// The warning for a text that was used as a boolean. It does not quote the text, which may be a secret.
    pub(super) fn doubtful_condition(point: &SourcePoint, is_template: bool) -> Self {
        let message = "this is a string such as 'no', NO or '0', not a boolean: every non-empty string is true";
        let hint = "write the value as true or false, without quotes, or convert it with |bool";
        let template = is_template.then(|| point.source_name.clone());
        Self { template, ..Self::mistake(point.offset..point.offset + 1, message, hint) }
    }

    /// An error of the parser.
    pub(super) fn syntax(error: &Error, source: &str, header_length: usize) -> Self {
        let detail = error.detail().unwrap_or("it cannot be read");
        let last = source.trim_end().len().saturating_sub(1);
        let range =
            error.range().map_or(0..0, |range| (header_length + range.start).min(last)..header_length + range.end);
        let hint = match error.kind() {
            ErrorKind::OutOfFuel => "divide it into several values",
            _ if detail.contains("the first line") => {
                "the supported settings are trim_blocks, lstrip_blocks and the six delimiters"
            }
            _ if source.get(range.start..).is_some_and(|rest| rest.starts_with(['\u{a0}', '\u{202f}'])) => {
                "this is a no-break space: type a normal one"
            }
            _ if detail.contains("end of input") && source.contains("{%") => {
                "close each {% if %} with {% endif %}, and each {% for %} with {% endfor %}"
            }
            _ => {
                "correct the expression; braces that are meant as text need !text in a graph file, {% raw %} in a template"
            }
        };
        Self::mistake(range, format!("syntax error: {detail}"), hint)
    }

    pub(super) fn unknown_name(name: &str, range: Range<usize>, scope: &ValueScope) -> Self {
        let names = scope.names();
        let hint = match closest_word(name, names.iter().map(String::as_str)) {
            _ if name == "ansible_managed" => {
                "to keep the file as Ansible wrote it, declare `ansible_managed: Ansible managed` under `values`"
                    .to_owned()
            }
            Some(word) => format!("did you mean '{word}'?"),
            None if name.starts_with("inventory_hostname") => "write 'host'".to_owned(),
            None if name.starts_with("ansible_") || name == "grains" => {
                "facts are under 'facts': see `mgmt facts`".to_owned()
            }
            None if name == "item" => "name it in the loop: `for: item in LIST`".to_owned(),
            None => "declare it under `values`; a module sees only its own values".to_owned(),
        };
        Self::mistake(range, format!("'{name}' is undefined"), hint)
    }
}

/// Checks the syntax of an expression or template, and rewrites it for the library.
pub(super) fn prepare(source: &str, is_expression: bool) -> Result<RewrittenSource, Box<JinjaError>> {
    let body = SourceBody::new(source, is_expression).map_err(|error| JinjaError::syntax(&error, source, 0))?;
    RewrittenSource::new(&body).map_err(|error| JinjaError::syntax(&error, source, body.header_length).into())
}

/// An evaluation that has failed.
pub(super) struct FailedEvaluation<'a> {
    pub(super) error: &'a Error,
    pub(super) source: &'a str,
    pub(super) is_expression: bool,
    pub(super) rewritten: &'a RewrittenSource,
    pub(super) trace: &'a EvaluationTrace,
    pub(super) scope: &'a ValueScope,
}

impl FailedEvaluation<'_> {
    pub(super) fn explain(&self) -> JinjaError {
        let (range, marks) = (self.range(), self.trace.marks | self.trace.set_aside);
        let kind = self.error.kind();
        let detail = self.error.detail().map_or_else(|| kind.to_string(), str::to_owned);
        let uncertain = |message: String, hint: &str| JinjaError {
            is_certain: false,
            ..JinjaError::mistake(range.clone(), message, hint)
        };
        let error = match kind {
            _ if self.trace.has_foreign_path => JinjaError::mistake(
                range,
                "a value from another host cannot be part of a path",
                "use its `host` or `address`",
            ),
            ErrorKind::OutOfFuel => {
                let message = self.error.detail().map_or_else(
                    || format!("rendering takes more than {STEPS_MAX} steps, or produces too much text"),
                    str::to_owned,
                );
                JinjaError {
                    exceeds_limit: true,
                    ..uncertain(message, "check its loops; large contents belong in a `source`")
                }
            }
            _ if is_about_mixed_types(&detail) => {
                let hint = "convert one side with |int or |string; for versions: `is version('1.10', '>=')`";
                JinjaError { is_certain: !marks.has(Marks::FOREIGN), ..uncertain(detail, hint) }
            }
            ErrorKind::UndefinedError | ErrorKind::InvalidOperation | ErrorKind::UnknownMethod
                if detail.contains("undefined") =>
            {
                self.undefined(range, marks)
            }
            ErrorKind::UnknownFilter if !marks.has(Marks::HIDDEN) || self.source.contains(second_word(&detail)) => {
                let name = second_word(&detail);
                let hint = equivalent(name).unwrap_or_else(|| suggest_word(name, filter_names()));
                JinjaError::mistake(range, &detail, hint)
            }
            ErrorKind::UnknownFunction => JinjaError::mistake(
                range,
                format!("the function {detail}"),
                equivalent(detail.split(' ').next().unwrap_or_default())
                    .unwrap_or_else(|| "available functions: file, exists, error, range, dict, namespace".to_owned()),
            ),
            _ if marks.has(Marks::HIDDEN) && !self.source.contains(&detail) => uncertain(
                "evaluation failed; the reason is hidden because it may contain a secret".to_owned(),
                "try it with a harmless value: --set NAME=VALUE",
            ),
            AUTHOR_ERROR => JinjaError { hint: None, ..uncertain(detail, "") },
            ErrorKind::UnknownTest | ErrorKind::TooManyArguments | ErrorKind::MissingArgument => {
                JinjaError::mistake(range, detail, MANUAL)
            }
            ErrorKind::UnknownMethod => {
                let hint = detail.rsplit(' ').next().and_then(equivalent);
                uncertain(detail, hint.as_deref().unwrap_or(MANUAL))
            }
            ErrorKind::TemplateNotFound => {
                uncertain(detail, "the name is relative to the template that includes it, or to `templates`")
            }
            _ => uncertain(detail, "`mgmt values FILE` shows each value; |int and |string convert one"),
        };
        JinjaError { marks, ..error }
    }

    fn range(&self) -> Range<usize> {
        self.rewritten.original_range(self.error).unwrap_or(0..self.source.len())
    }

    fn undefined(&self, range: Range<usize>, marks: Marks) -> JinjaError {
        let message = |range: &Range<usize>| format!("'{}' is undefined", Printable(self.source[range.clone()].trim()));
        let general = JinjaError {
            is_certain: false,
            ..JinjaError::mistake(range.clone(), message(&range), "test it with `is defined`, or add |default(…)")
        };
        let Some(FailedLookup { name, map, is_certain, not_given }) = &self.trace.failed_lookup else { return general };
        let name = name.as_str().unwrap_or_default();
        let keys: Vec<_> = map.iter().flat_map(|map| map.try_iter()).flatten().collect();
        let suggestion = (!keys.is_empty()).then(|| suggest_word(name, keys.iter().filter_map(|key| key.as_str())));
        match (self.find_name(name, &range), not_given) {
            (Some(range), Some(missing)) => JinjaError {
                not_given: Some(Unavailable::NotGiven(missing.clone())),
                ..JinjaError::mistake(
                    range,
                    format!("'{}' must be given", missing.name),
                    "set it in a layer, in `with`, or with --set",
                )
            },
            (Some(range), None) if map.is_none() => JinjaError::unknown_name(name, range, self.scope),
            (Some(range), None) => JinjaError {
                message: message(&range),
                range,
                hint: suggestion.or(general.hint.clone()),
                is_certain: *is_certain,
                ..general
            },
            (None, _) if map.is_none() || self.is_optional(name) || marks.has(Marks::HIDDEN) => general,
            (None, _) => {
                let message = format!("there is no key '{}'", Printable(name));
                JinjaError { message, hint: suggestion.or(general.hint.clone()), ..general }
            }
        }
    }

    /// Whether the source allows a name to be undefined somewhere.
    fn is_optional(&self, name: &str) -> bool {
        let tokens = syntax::tokens(self.source, self.is_expression);
        tokens.iter().enumerate().any(|(index, (token, _))| {
            matches!(token, Token::Ident(word) if *word == name) && is_guarded(&tokens[index + 1..])
        })
    }

    /// The last use of a name up to the end of `near`, with what it is an attribute of: `site.name`.
    fn find_name(&self, name: &str, near: &Range<usize>) -> Option<Range<usize>> {
        let tokens = syntax::tokens(self.source, self.is_expression);
        let line_end = near.end + self.source[near.end..].lines().next().map_or(0, str::len);
        let last_until = |end: usize| {
            (0..tokens.len()).rfind(|index| {
                matches!(&tokens[*index], (Token::Ident(word), range) if *word == name && range.end <= end)
                    && !is_guarded(&tokens[index + 1..])
            })
        };
        let last = last_until(near.end).or_else(|| last_until(line_end))?;
        // An earlier line may have asked for it, and done without it.
        if self.is_optional(name) && tokens[last].1.end < near.start {
            return None;
        }
        let mut first = last;
        while let [.., (Token::Ident(_), _), (Token::Dot, _)] = tokens[..first] {
            first -= 2;
        }
        Some(tokens[first].1.start..tokens[last].1.end)
    }
}

/// Whether these tokens, which follow a name, allow it to be undefined.
pub(super) fn is_guarded(mut after: &[(Token<'_>, Range<usize>)]) -> bool {
    while let [(Token::Dot, _), (Token::Ident(_), _), rest @ ..]
    | [(Token::BracketOpen, _), _, (Token::BracketClose, _), rest @ ..] = after
    {
        after = rest;
    }
    matches!(
        after,
        [(Token::Ident("is"), _), (Token::Ident("defined" | "undefined" | "not"), _), ..]
            | [(Token::Pipe, _), (Token::Ident("default" | "d"), _), ..]
    )
}

fn second_word(text: &str) -> &str {
    text.split(' ').nth(1).unwrap_or_default()
}
