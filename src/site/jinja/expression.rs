//! Expressions in graph files: in `{{ }}` inside any text, and without braces in `for` and `when`.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use mgmt_base::diagnostic::SourceLocation;
use minijinja::{Environment, Expression, Value};

use super::data::Datum;
use super::environment::new_environment;
use super::errors::{FailedEvaluation, JinjaError, JinjaFailure, prepare};
use super::rewrite::RewrittenSource;
use super::scope::ValueScope;
use super::trace::{Marks, traced};

static ENVIRONMENT: LazyLock<Environment<'static>> = LazyLock::new(new_environment);

/// A compiled expression.
pub(crate) struct JinjaExpression {
    pub(crate) source: String,
    compiled: Result<(Expression<'static, 'static>, RewrittenSource), JinjaError>,
}

/// A part of a text.
pub(crate) enum TextPiece {
    /// These bytes of the text.
    Literal(Range<usize>),
    /// An expression, with the offset of its source in the text.
    Expression(Arc<JinjaExpression>, usize),
}

impl JinjaExpression {
    fn new(source: &str) -> Self {
        let compiled = match prepare(source, true) {
            Ok(rewritten) => match ENVIRONMENT.compile_expression_owned(rewritten.text.clone()) {
                Ok(compiled) => Ok((compiled, rewritten)),
                Err(error) => Err(JinjaError::syntax(&error, source, 0)),
            },
            Err(error) => Err(*error),
        };
        Self { source: source.to_owned(), compiled }
    }

    pub(crate) fn syntax_error(&self) -> Option<&JinjaError> {
        self.compiled.as_ref().err()
    }

    /// The names that it may use, sorted.
    pub(crate) fn names(&self) -> Vec<String> {
        self.compiled.iter().flat_map(|(_, rewritten)| rewritten.names.iter().cloned()).collect()
    }

    /// Evaluates it. An `if` without `else` may give no result.
    pub(crate) fn evaluate(
        &self,
        scope: &Arc<ValueScope>,
        place: SourceLocation,
        warnings: &mut Vec<JinjaError>,
    ) -> Result<Option<Datum>, JinjaFailure> {
        let (expression, rewritten) = self.compiled.as_ref().map_err(Clone::clone)?;
        let (result, trace) =
            traced(scope.marks, || match expression.eval(Value::from_dyn_object(Arc::clone(scope)))? {
                // Only printing tells the two kinds of undefined values apart.
                value if value.is_undefined() => ENVIRONMENT.empty_state().format(value).map(|_| None),
                value => Datum::from_result(value, place).map(Some),
            });
        if let Some(reason) = trace.unavailable {
            return Err(JinjaFailure::Unavailable(reason));
        }
        warnings.extend(trace.doubtful_conditions.iter().map(|point| JinjaError::doubtful_condition(point, false)));
        match result {
            Ok(datum) => Ok(datum.map(|datum| datum.marked(trace.marks.only(Marks::OUTSIDE)))),
            Err(error) => Err(FailedEvaluation {
                error: &error,
                source: &self.source,
                is_expression: true,
                rewritten,
                trace: &trace,
                scope,
            }
            .explain()
            .into()),
        }
    }
}

/// Compiles each expression once.
#[derive(Default)]
pub(crate) struct ExpressionCache(HashMap<Box<str>, Arc<JinjaExpression>>);

impl ExpressionCache {
    pub(crate) fn compile(&mut self, source: &str) -> Arc<JinjaExpression> {
        if let Some(expression) = self.0.get(source) {
            return Arc::clone(expression);
        }
        Arc::clone(self.0.entry(source.into()).or_insert(Arc::new(JinjaExpression::new(source))))
    }

    /// Divides a text at `{{` and `}}`.
    pub(crate) fn split(&mut self, text: &str) -> Vec<TextPiece> {
        let (mut pieces, mut done) = (Vec::new(), 0);
        while let Some(open) = text[done..].find("{{").map(|offset| done + offset) {
            pieces.extend((done < open).then_some(TextPiece::Literal(done..open)));
            let Some(length) = expression_length(&text[open + 2..]) else {
                let error = JinjaError::mistake(
                    0..2,
                    "{{ is not closed",
                    "end the expression with }}, or keep the text as it is with !text",
                );
                pieces.push(TextPiece::Expression(
                    Arc::new(JinjaExpression { source: "{{".to_owned(), compiled: Err(error) }),
                    open,
                ));
                return pieces;
            };
            let inner = &text[open + 2..open + 2 + length];
            pieces
                .push(TextPiece::Expression(self.compile(inner.trim()), open + 2 + length - inner.trim_start().len()));
            done = open + length + 4;
        }
        pieces.extend((done < text.len()).then_some(TextPiece::Literal(done..text.len())));
        pieces
    }
}

/// The offset of the `}}` that ends an expression. Those in its texts and maps do not.
fn expression_length(text: &str) -> Option<usize> {
    let (mut quote, mut depth) = (None, 0_usize);
    let mut bytes = text.bytes().enumerate();
    while let Some((offset, byte)) = bytes.next() {
        match (quote, byte) {
            (Some(_), b'\\') => _ = bytes.next(),
            (Some(open), _) if open == byte => quote = None,
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, b'{') => depth += 1,
            (None, b'}') if depth == 0 && text[offset..].starts_with("}}") => return Some(offset),
            (None, b'}') => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}
