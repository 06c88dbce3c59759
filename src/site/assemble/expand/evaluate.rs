//! Turns YAML nodes into values, and fills in their expressions.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Severity, SourceLocation};
use mgmt_engine::redaction::add_secret;

use super::expander::{ErrorHandling, Expander};
use crate::document::{GRAPH_FILE_BYTES_MAX, YamlNode, YamlPairs, YamlValue};
use crate::jinja::{
    Binding, DataEntry, DataType, Datum, JinjaError, JinjaExpression, JinjaFailure, Marks, RenderedTemplate, TextPiece,
    Unavailable, ValueScope, text_or_word,
};

/// An expression, and the text that it is a part of.
#[derive(Clone)]
pub(super) struct PlacedExpression<'d> {
    pub(super) expression: Arc<JinjaExpression>,
    /// The position of the text.
    pub(super) place: SourceLocation,
    /// The text before the expression.
    pub(super) before: &'d str,
}

/// Calls `visit` for each text and key that has expressions.
fn visit_texts<'d>(node: YamlNode<'d>, visit: &mut impl FnMut(&'d str, SourceLocation)) {
    match node.value() {
        _ if node.is_literal() => {}
        YamlValue::Scalar(scalar) if scalar.text.contains("{{") => visit(scalar.text, node.place()),
        YamlValue::Scalar(_) => {}
        YamlValue::List(items) => items.for_each(|item| visit_texts(item, visit)),
        YamlValue::Map(pairs) => {
            for pair in pairs {
                if pair.key.contains("{{") {
                    visit(pair.key, pair.location);
                }
                visit_texts(pair.value, visit);
            }
        }
    }
}

/// Whether a text has an `{% if %}` or the like.
fn has_statements(text: &str) -> bool {
    let is_statement = |tag: &str| {
        let tag = tag.trim_start_matches(['-', '+', ' ']);
        ["if ", "for ", "set ", "raw", "include "].iter().any(|keyword| tag.starts_with(keyword))
    };
    text.split("{%").skip(1).any(is_statement) && text.contains("%}")
}

pub(super) fn has_expressions(node: YamlNode<'_>) -> bool {
    let mut found = false;
    visit_texts(node, &mut |_, _| found = true);
    found
}

/// Like `collect`, but evaluates all parts, so that all their problems are reported.
pub(super) fn all_of<T>(parts: impl Iterator<Item = Result<T, Unavailable>>) -> Result<Vec<T>, Unavailable> {
    let mut first_failure = None;
    let values = parts.filter_map(|part| part.map_err(|reason| _ = first_failure.get_or_insert(reason)).ok()).collect();
    first_failure.map_or(Ok(values), Err)
}

/// Lets a secret be blanked wherever a tool prints it. A switch in a secret file tells nothing by its text.
fn register_secret(datum: Datum) -> Datum {
    if let Some(text) = datum.text().filter(|_| datum.marks.has(Marks::HIDDEN) && datum.as_bool().is_none()) {
        add_secret(&text);
    }
    datum
}

impl Expander<'_> {
    pub(super) fn evaluate(&mut self, node: YamlNode<'_>, scope: &Arc<ValueScope>) -> Binding {
        self.convert(node, Some(scope))
    }

    /// Without a scope, braces are plain text.
    pub(super) fn convert(&mut self, node: YamlNode<'_>, scope: Option<&Arc<ValueScope>>) -> Binding {
        let (place, scope) = (node.place(), scope.filter(|_| !node.is_literal()));
        if scope.is_some() && node.as_text().is_some_and(has_statements) && !self.marks_at(place).has(Marks::SECRET) {
            let message = "{% %} works only in template files, so it is left unchanged in this string";
            let hint = "write {{ a if x else b }}, or use `template`; if this is intended, put !text before the string";
            self.warn(
                place,
                JinjaError { message: message.to_owned(), hint: Some(hint.to_owned()), ..JinjaError::default() },
            );
        }
        let datum = match (node.value(), scope) {
            (YamlValue::Scalar(scalar), Some(scope)) if scalar.text.contains("{{") => {
                self.fill_in(scalar.text, place, scope)?
            }
            (YamlValue::Scalar(scalar), _) => {
                let is_plain = scalar.plain && !node.is_literal();
                let mut datum = match is_plain {
                    true if scalar.is_null() => Datum::new((), place),
                    true => Datum::typed(scalar.text, place),
                    false => Datum::new(scalar.text, place),
                };
                datum.is_quoted = !is_plain;
                return Ok(register_secret(datum.marked(self.marks_at(place))));
            }
            (YamlValue::List(items), _) => Datum::list(all_of(items.map(|item| self.convert(item, scope)))?, place),
            (YamlValue::Map(pairs), _) => self.convert_map(pairs, place, scope)?,
        };
        match datum.totals().exceeded_limit() {
            Some(limit) => Err(self.refuse(&datum, limit, "check the values that it uses")),
            None => Ok(datum),
        }
    }

    fn convert_map(&mut self, pairs: YamlPairs<'_>, place: SourceLocation, scope: Option<&Arc<ValueScope>>) -> Binding {
        let key_marks = if self.marks_at(place).has(Marks::SECRET) { Marks::SECRET_KEY } else { Marks::NONE };
        let mut has_made_keys = false;
        let entries = all_of(pairs.map(|pair| {
            let datum = self.convert(pair.value, scope);
            let key = match scope.filter(|_| pair.key.contains("{{")) {
                None if pair.is_plain => Datum::new(text_or_word(pair.key), pair.location).marked(key_marks),
                None => Datum::new(pair.key, pair.location).marked(key_marks),
                Some(scope) => {
                    has_made_keys = true;
                    let key = self.fill_in(pair.key, pair.location, scope)?;
                    key.with_text(&self.single_text(&key, "a key")?)
                }
            };
            Ok(DataEntry { key, datum: datum? })
        }))?;
        let mut keys = HashSet::new();
        if has_made_keys && let Some(entry) = entries.iter().find(|entry| !keys.insert(entry.name())) {
            return Err(self.refuse(&entry.key, "the map has this key twice", "remove one of them"));
        }
        Ok(Datum::map(entries, place))
    }

    /// Fills in the expressions of a text. One expression alone keeps its type.
    pub(super) fn fill_in(&mut self, text: &str, place: SourceLocation, scope: &Arc<ValueScope>) -> Binding {
        let (pieces, mut marks) = (self.expressions.split(text), self.marks_at(place));
        let placed = |expression: &Arc<JinjaExpression>, offset: usize| PlacedExpression {
            expression: Arc::clone(expression),
            place,
            before: &text[..offset],
        };
        if let [TextPiece::Expression(expression, offset)] = &pieces[..] {
            return Ok(self
                .run(&placed(expression, *offset), scope)?
                .unwrap_or_else(|| Datum::omitted(place))
                .marked(marks));
        }
        let mut result = String::with_capacity(text.len());
        all_of(pieces.iter().map(|piece| {
            match piece {
                // The caller refuses the result.
                _ if result.len() > GRAPH_FILE_BYTES_MAX => {}
                TextPiece::Literal(range) => result += &text[range.clone()],
                TextPiece::Expression(expression, offset) => {
                    let placed = placed(expression, *offset);
                    let Some(datum) = self.run(&placed, scope)? else { return Ok(()) };
                    marks = marks | datum.marks;
                    result += &datum.text().ok_or_else(|| {
                        let message = format!("cannot insert {} into a string", datum.data_type());
                        let hint = match datum.data_type() {
                            DataType::List | DataType::Map => "convert it: |join(', ') or |json",
                            _ => "give it a value: |default('…', true)",
                        };
                        self.refuse_result(&placed, &datum, message, hint)
                    })?;
                }
            }
            Ok(())
        }))?;
        self.count(0, result.len(), place)?;
        let datum = Datum::new(result, place).marked(marks);
        Ok(if self.marks_at(place).has(Marks::SECRET) { register_secret(datum) } else { datum })
    }

    pub(super) fn run(
        &mut self,
        placed: &PlacedExpression<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<Option<Datum>, Unavailable> {
        self.count(0, 0, placed.place)?;
        let mut warnings = Vec::new();
        let result = placed.expression.evaluate(scope, placed.place, &mut warnings);
        for warning in warnings {
            self.warn(self.locate(placed, warning.range.start).unwrap_or(placed.place), warning);
        }
        match result {
            Ok(datum) => {
                let datum = datum.map(register_secret);
                let made = datum.as_ref().map(Datum::unshared_totals).unwrap_or_default();
                self.count(made.nodes, made.bytes, placed.place).map(|()| datum)
            }
            Err(JinjaFailure::Unavailable(reason)) => Err(reason),
            Err(JinjaFailure::Error(error)) => Err(self.fail_expression(placed, *error)),
        }
    }

    fn warn(&mut self, place: SourceLocation, JinjaError { message, hint, .. }: JinjaError) {
        if !self.pass.is_dry_run {
            self.report(GraphProblem { severity: Severity::Warning, hint, ..self.problem(place, message, "") });
        }
    }

    /// Reports the warnings of a template that is named at `named_at`.
    pub(super) fn warn_of_template(&mut self, named_at: SourceLocation, rendered: &RenderedTemplate) {
        for warning in &rendered.warnings {
            let place = self.place_in_template(named_at, warning);
            self.warn(place, warning.clone());
        }
    }

    /// Reports that the result of an expression cannot be used.
    pub(super) fn refuse_result(
        &mut self,
        placed: &PlacedExpression<'_>,
        result: &Datum,
        message: String,
        hint: &str,
    ) -> Unavailable {
        let (range, marks) = (0..placed.expression.source.len(), result.marks);
        let is_certain = !marks.has(Marks::FOREIGN);
        self.fail_expression(
            placed,
            JinjaError { message, hint: Some(hint.to_owned()), range, marks, is_certain, ..JinjaError::default() },
        )
    }

    fn fail_expression(&mut self, placed: &PlacedExpression<'_>, mut error: JinjaError) -> Unavailable {
        if self.marks_at(placed.place).has(Marks::SECRET) && error.not_given.is_none() {
            "this secret contains {{, but is not a valid expression".clone_into(&mut error.message);
            error.hint = Some("write !text before it".to_owned());
        }
        let place = self.locate(placed, error.range.start).unwrap_or(placed.place);
        self.fail_jinja(place, error)
    }

    /// The position of an offset in an expression. YAML has removed indentation and escapes, so it is searched for.
    fn locate(&self, placed: &PlacedExpression<'_>, offset: usize) -> Option<SourceLocation> {
        let text = self.problems.source(placed.place)?.text.as_ref()?;
        let start = text.offset(placed.place);
        let (before, after) = placed.expression.source.split_at_checked(offset)?;
        let first = after.chars().next()?;
        let earlier = placed.before.matches(first).count() + before.matches(first).count();
        let rest = &text.as_str()[start..];
        let mut is_escaped = false;
        let mut occurrences = rest.char_indices().skip(usize::from(rest.starts_with(['"', '\'']))).filter(|(_, c)| {
            let was_escaped = is_escaped;
            is_escaped = rest.starts_with('"') && *c == '\\' && !was_escaped;
            *c == first && !(was_escaped && c.is_alphanumeric())
        });
        occurrences.nth(earlier).map(|(found, _)| text.location(start + found).in_source(placed.place.source))
    }

    fn fail_jinja(&mut self, place: SourceLocation, error: JinjaError) -> Unavailable {
        let JinjaError { message, mut hint, range, marks, is_certain, exceeds_limit, not_given, .. } = error;
        match (not_given, &mut hint) {
            (Some(reason), _) if self.error_handling == ErrorHandling::InValues => return reason,
            (Some(Unavailable::NotGiven(missing)), Some(hint)) => {
                *hint += &format!("; it is declared at {}", self.problems.file_and_line(missing.place))
            }
            _ => {}
        }
        let problem = GraphProblem {
            hint,
            width: u16::try_from(range.len()).unwrap_or(u16::MAX),
            ..self.problem(place, message, "")
        };
        let errors = self.problems.errors();
        let reason = self.fail(problem, marks, is_certain);
        // The next round of a loop would take as long.
        self.is_stopped |= exceeds_limit && self.problems.errors() > errors;
        reason
    }

    /// Renders a template that is named at `place`.
    pub(super) fn render(
        &mut self,
        path: &Arc<str>,
        place: SourceLocation,
        scope: &Arc<ValueScope>,
    ) -> Result<RenderedTemplate, Unavailable> {
        self.pass.result.rendered_templates += 1;
        let reason = match self.input.templates.render(path, scope) {
            Ok(rendered) => return Ok(rendered),
            Err(JinjaFailure::Unavailable(reason)) => reason,
            Err(JinjaFailure::Error(error)) => self.fail_template(place, *error),
        };
        // A failure that another host has caused must not uncover an error.
        let is_from_outside = !self.pass.is_dry_run && matches!(reason, Unavailable::Waiting(_));
        if !is_from_outside && self.searched_templates.insert(place) {
            for error in self.input.templates.unknown_names(path, scope) {
                self.fail_template(place, error);
            }
        }
        Err(reason)
    }

    fn fail_template(&mut self, named_at: SourceLocation, error: JinjaError) -> Unavailable {
        let place = self.place_in_template(named_at, &error);
        self.fail_jinja(place, error)
    }

    fn place_in_template(&mut self, named_at: SourceLocation, error: &JinjaError) -> SourceLocation {
        let path = Path::new(error.template.as_deref().unwrap_or_default());
        let file = self.input.files.get(path);
        let source = self.source(path, Some(&file), Some(("template of", named_at)));
        file.text().unwrap_or_default().location(error.range.start).in_source(source)
    }

    /// All expressions in a node.
    pub(super) fn expressions_in<'d>(&mut self, node: YamlNode<'d>) -> Vec<PlacedExpression<'d>> {
        let mut found = Vec::new();
        visit_texts(node, &mut |text, place| {
            for piece in self.expressions.split(text) {
                if let TextPiece::Expression(expression, offset) = piece {
                    found.push(PlacedExpression { expression, place, before: &text[..offset] });
                }
            }
        });
        found
    }

    /// The names that the expressions in a node may use.
    pub(super) fn names_in(&mut self, node: YamlNode<'_>) -> Vec<String> {
        self.expressions_in(node).iter().flat_map(|placed| placed.expression.names()).collect()
    }

    /// Reports the syntax errors of a node that is not evaluated on this host.
    pub(super) fn check_syntax(&mut self, node: YamlNode<'_>) {
        for placed in self.expressions_in(node) {
            if let Some(error) = placed.expression.syntax_error() {
                self.fail_expression(&placed, error.clone());
            }
        }
    }

    pub(super) fn single_text(&mut self, datum: &Datum, what: &str) -> Result<String, Unavailable> {
        let text = datum.text().map(Into::into);
        text.ok_or_else(|| {
            self.refuse(
                datum,
                format!("{what} must be a string, but is {}", datum.data_type()),
                "give it a single value",
            )
        })
    }

    /// Evaluates a key that decides what the graph is made of, such as `module` or `hosts`.
    pub(super) fn setting(
        &mut self,
        item: YamlNode<'_>,
        key: &str,
        scope: &Arc<ValueScope>,
    ) -> Result<Option<Datum>, Unavailable> {
        let Some(node) = item.get(key) else { return Ok(None) };
        let datum = self.evaluate(node, scope)?;
        self.check_not_foreign(&datum, key)?;
        self.check_not_secret(&datum, key)?;
        Ok(Some(datum))
    }

    /// The same for a key that takes a text.
    pub(super) fn text_setting(
        &mut self,
        item: YamlNode<'_>,
        key: &str,
        scope: &Arc<ValueScope>,
    ) -> Result<Option<(String, Datum)>, Unavailable> {
        let Some(datum) = self.setting(item, key, scope)? else { return Ok(None) };
        Ok(Some((self.single_text(&datum, key)?, datum)))
    }
}
