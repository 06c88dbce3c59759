//! Writes expressions. Each becomes a variable, a literal, a call or a bracket, followed by filters, so
//! that a further filter applies to all of it.

use std::collections::BTreeSet;
use std::ops::Range;

use minijinja::machinery::Span;
use minijinja::machinery::ast::{self, BinOpKind, CallArg, CompareOpKind, Expr, UnaryOpKind};

use crate::jinja::syntax::SourceBody;

/// `file(a ~ b)` becomes `__mgmt_file(__mgmt_path("a", "b"), a ~ b)`, and `exists` likewise.
pub(in crate::jinja) const HOST_FUNCTION_PREFIX: &str = "__mgmt_";
pub(in crate::jinja) const PATH_FUNCTION: &str = "__mgmt_path";

/// Filters and tests whose operand may be undefined, also in its middle: `a.b.c|default(1)`.
const GUARDS: [&str; 5] = ["default", "d", "mandatory", "defined", "undefined"];
/// Filters and tests that may ask for the truth of a text.
const ASKING_TRUTH: [&str; 11] =
    ["default", "d", "ternary", "select", "reject", "selectattr", "rejectattr", "truthy", "falsy", "any", "all"];

/// Parts of the written text, each with the part of the source that it comes from.
type Places = Vec<(Range<usize>, Range<usize>)>;

pub(super) struct ExpressionWriter<'s> {
    source: &'s str,
    header_length: usize,
    /// Whether the template has a macro of its own that is named `exists`.
    shadows_exists: bool,
    text: String,
    places: Places,
    /// The variables that were read, in order.
    names: Vec<String>,
}

fn short_name(name: &str) -> &str {
    name.strip_prefix("ansible.builtin.").unwrap_or(name)
}

/// The offset at which an expression starts. The library's spans may begin at an earlier or a later token.
fn start_of(expression: &Expr<'_>) -> usize {
    let first = match expression {
        Expr::Slice(slice) => &slice.expr,
        Expr::BinOp(operation) => &operation.left,
        Expr::Compare(chain) => &chain.expr,
        Expr::IfExpr(choice) => &choice.true_expr,
        Expr::Filter(filter) => match &filter.expr {
            Some(input) => input,
            None => return filter.span().start_offset as usize,
        },
        Expr::Test(test) => &test.expr,
        Expr::UnaryOp(operation) if matches!(operation.op, UnaryOpKind::Not) => &operation.expr,
        Expr::GetAttr(access) => &access.expr,
        Expr::GetItem(access) => &access.expr,
        Expr::Call(call) => &call.expr,
        _ => return expression.span().start_offset as usize,
    };
    start_of(first)
}

fn comparison(operator: BinOpKind) -> Option<&'static str> {
    Some(match operator {
        BinOpKind::Eq => "==",
        BinOpKind::Ne => "!=",
        BinOpKind::Lt => "<",
        BinOpKind::Lte => "<=",
        BinOpKind::Gt => ">",
        BinOpKind::Gte => ">=",
        BinOpKind::In => "in",
        _ => return None,
    })
}

fn chained_comparison(operator: CompareOpKind) -> &'static str {
    match operator {
        CompareOpKind::Eq => "==",
        CompareOpKind::Ne => "!=",
        CompareOpKind::Lt => "<",
        CompareOpKind::Lte => "<=",
        CompareOpKind::Gt => ">",
        CompareOpKind::Gte => ">=",
        CompareOpKind::In => "in",
        CompareOpKind::NotIn => "not in",
    }
}

/// The operators that the library still evaluates, with their precedence.
fn native_operator(operator: BinOpKind) -> Option<(&'static str, u8)> {
    Some(match operator {
        BinOpKind::ScOr => (" or ", 0),
        BinOpKind::ScAnd => (" and ", 1),
        BinOpKind::Sub => (" - ", 2),
        BinOpKind::Concat => (" ~ ", 3),
        BinOpKind::Mul => (" * ", 4),
        BinOpKind::Div => (" / ", 4),
        BinOpKind::FloorDiv => (" // ", 4),
        BinOpKind::Pow => (" ** ", 5),
        _ => return None,
    })
}

impl<'s> ExpressionWriter<'s> {
    pub(super) fn new(body: &SourceBody<'s>, shadows_exists: bool) -> Self {
        let (text, places, names) = Default::default();
        Self { source: body.text, header_length: body.header_length, shadows_exists, text, places, names }
    }

    pub(super) fn finish(self) -> (String, Places, BTreeSet<String>) {
        (self.text, self.places, self.names.into_iter().collect())
    }

    pub(super) fn push(&mut self, text: &str) {
        self.text += text;
    }

    /// Writes something that stands for the source from `start` to the end of `span`.
    pub(super) fn placed(&mut self, start: usize, span: Span, write: impl FnOnce(&mut Self)) {
        let first = self.text.len();
        write(self);
        let original = self.header_length + start..self.header_length + span.end_offset as usize;
        self.places.push((first..self.text.len(), original));
    }

    pub(super) fn separated<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Self, &T)) {
        for (number, item) in items.iter().enumerate() {
            self.push(if number > 0 { ", " } else { "" });
            write(self, item);
        }
    }

    fn enclosed(&mut self, before: &str, expression: &Expr<'_>, after: &str) {
        self.push(before);
        self.write(expression);
        self.push(after);
    }

    fn offset_argument(&mut self, filter: &str, expression: &Expr<'_>) {
        self.push(&format!("|{filter}({})", self.header_length + start_of(expression)));
    }

    pub(super) fn write(&mut self, expression: &Expr<'_>) {
        self.placed(start_of(expression), expression.span(), |this| this.write_unplaced(expression));
    }

    fn write_unplaced(&mut self, expression: &Expr<'_>) {
        match expression {
            Expr::Var(variable) => {
                self.names.push(variable.id.to_owned());
                self.push(if variable.id == "omit" { "(omit if omit is defined)" } else { variable.id });
            }
            Expr::Const(constant) => self.push(self.source_of(constant.span())),
            Expr::Slice(slice) => {
                self.primary(&slice.expr);
                for (before, part) in [("[", &slice.start), (":", &slice.stop), (":", &slice.step)] {
                    self.push(before);
                    part.iter().for_each(|part| self.write(part));
                }
                self.push("]");
            }
            Expr::UnaryOp(operation) if matches!(operation.op, UnaryOpKind::Neg) => {
                self.enclosed("(-(", &operation.expr, "|__number))")
            }
            Expr::UnaryOp(operation) => {
                self.push("(not ");
                self.condition(&operation.expr);
                self.push(")");
            }
            Expr::BinOp(operation) => self.binary(operation, false),
            Expr::Compare(chain) => {
                let steps: Vec<_> = chain.ops.iter().map(|step| (chained_comparison(step.op), &step.expr)).collect();
                self.compare(&chain.expr, &steps);
            }
            Expr::IfExpr(choice) => self.choice(choice),
            Expr::Filter(filter) => self.filter(filter),
            Expr::Test(test) => self.test(test),
            Expr::GetAttr(access) => {
                self.primary(&access.expr);
                self.push(&format!(".{}", access.name));
            }
            Expr::GetItem(access) => {
                self.primary(&access.expr);
                self.enclosed("[", &access.subscript_expr, "]");
            }
            Expr::Call(call) => self.call(call),
            Expr::List(list) => {
                self.push("[");
                self.separated(&list.items, Self::write);
                self.push("]|__store");
            }
            Expr::Tuple(tuple) => {
                self.push("(");
                tuple.items.iter().for_each(|item| self.enclosed("", item, ", "));
                self.push(")");
            }
            Expr::Map(map) => {
                self.push("{ ");
                for (key, value) in map.keys.iter().zip(&map.values) {
                    self.enclosed("", key, ": ");
                    self.enclosed("", value, ", ");
                }
                self.push("}|__map");
            }
        }
    }

    fn source_of(&self, span: Span) -> &'s str {
        &self.source[span.start_offset as usize..span.end_offset as usize]
    }

    /// Writes an expression so that `.name`, `[…]` or `(…)` can follow.
    fn primary(&mut self, expression: &Expr<'_>) {
        match expression {
            Expr::Var(_) | Expr::GetAttr(_) | Expr::GetItem(_) => self.write(expression),
            _ => self.enclosed("(", expression, ")"),
        }
    }

    /// Writes an expression whose truth is asked.
    pub(super) fn condition(&mut self, expression: &Expr<'_>) {
        match expression {
            Expr::BinOp(operation) if matches!(operation.op, BinOpKind::ScAnd | BinOpKind::ScOr) => {
                self.placed(start_of(expression), expression.span(), |this| this.binary(operation, true))
            }
            Expr::BinOp(operation) if comparison(operation.op).is_some() => self.write(expression),
            Expr::Test(_) | Expr::Compare(_) => self.write(expression),
            _ => self.placed(start_of(expression), expression.span(), |this| {
                this.nullable(expression);
                this.offset_argument("__truth", expression);
            }),
        }
    }

    /// Writes an expression in a place where a value that was set to null needs no default.
    fn nullable(&mut self, expression: &Expr<'_>) {
        self.enclosed("", expression, if matches!(expression, Expr::Var(_)) { "|__or_null" } else { "" });
    }

    fn choice(&mut self, mut choice: &ast::IfExpr<'_>) {
        self.push("(");
        loop {
            self.enclosed("", &choice.true_expr, " if ");
            self.condition(&choice.test_expr);
            match &choice.false_expr {
                Some(Expr::IfExpr(next)) => choice = next,
                Some(last) => return self.enclosed(" else ", last, ")"),
                None => return self.push(")"),
            }
            self.push(" else ");
        }
    }

    fn binary(&mut self, operation: &ast::BinOp<'_>, is_condition: bool) {
        if let Some(operator) = comparison(operation.op) {
            return self.compare(&operation.left, &[(operator, &operation.right)]);
        } else if native_operator(operation.op).is_none() {
            self.write(&operation.left);
            let filter = if matches!(operation.op, BinOpKind::Add) { "|__add(" } else { "|__remainder(" };
            return self.enclosed(filter, &operation.right, ")");
        }
        self.push("(");
        self.native_chain(operation, is_condition);
        self.push(")");
    }

    /// A long chain such as `a or b or c` gets no brackets: the library limits their depth.
    fn native_chain(&mut self, operation: &ast::BinOp<'_>, is_condition: bool) {
        let (operator, precedence) = native_operator(operation.op).unwrap_or_default();
        let operand = |this: &mut Self, operand: &Expr<'_>, is_condition: bool| match operation.op {
            BinOpKind::ScAnd | BinOpKind::ScOr if is_condition => this.condition(operand),
            BinOpKind::ScAnd | BinOpKind::ScOr => this.write(operand),
            _ => this.placed(start_of(operand), operand.span(), |this| {
                this.enclosed(
                    "",
                    operand,
                    if matches!(operation.op, BinOpKind::Concat) { "|__text" } else { "|__number" },
                )
            }),
        };
        match &operation.left {
            Expr::BinOp(left) if native_operator(left.op).is_some_and(|(_, other)| other == precedence) => {
                self.native_chain(left, true)
            }
            left => operand(self, left, true),
        }
        self.push(operator);
        operand(self, &operation.right, is_condition);
    }

    fn compare(&mut self, first: &Expr<'_>, steps: &[(&str, &Expr<'_>)]) {
        match steps {
            [(operator @ ("==" | "!="), omit @ Expr::Var(variable))] if variable.id == "omit" => {
                self.push(if *operator == "==" { "(" } else { "(not " });
                self.maybe_undefined(first);
                return self.enclosed("|__is_omit(", omit, "))");
            }
            [("==" | "!=", _)] => self.nullable(first),
            _ => self.write(first),
        }
        self.offset_argument("__at", first);
        self.push("|__compare(");
        self.separated(steps, |this, (operator, operand)| this.enclosed(&format!("'{operator}', "), operand, ""));
        self.push(")");
    }

    /// Writes the operand of a filter or test with this name.
    fn operand(&mut self, name: &str, operand: &Expr<'_>, arguments: &[CallArg<'_>]) {
        match name {
            _ if GUARDS.contains(&name) => self.maybe_undefined(operand),
            "none" | "bool" | "ternary" | "truthy" | "falsy" => self.nullable(operand),
            _ => self.write(operand),
        }
        if ASKING_TRUTH.contains(&name) && (!GUARDS.contains(&name) || arguments.len() > 1) {
            self.offset_argument("__at", operand);
        }
    }

    /// Writes an expression that is undefined, and no error, if its beginning is undefined.
    fn maybe_undefined(&mut self, expression: &Expr<'_>) {
        self.placed(start_of(expression), expression.span(), |this| match expression {
            Expr::GetAttr(access) => {
                this.maybe_undefined(&access.expr);
                this.push(&format!("|__get_if_defined('{}')", access.name));
            }
            Expr::GetItem(access) => {
                this.maybe_undefined(&access.expr);
                this.enclosed("|__get_if_defined(", &access.subscript_expr, ")");
            }
            Expr::Filter(filter) if !ASKING_TRUTH.contains(&short_name(filter.name)) && filter.name != "mandatory" => {
                let Some(input) = &filter.expr else { return this.write(expression) };
                this.maybe_undefined(input);
                this.push(&format!("|__apply_if_defined('{}', ", short_name(filter.name)));
                this.arguments(&filter.args);
                this.push(")");
            }
            _ => this.write(expression),
        });
    }

    fn filter(&mut self, filter: &ast::Spanned<ast::Filter<'_>>) {
        let name = short_name(filter.name);
        if let Some(input) = &filter.expr {
            self.operand(name, input, &filter.args);
            self.push("|");
        }
        self.placed(filter.span().start_offset as usize, filter.span(), |this| {
            this.push(&format!("{name}("));
            this.arguments(&filter.args);
            match (name, filter.args.len()) {
                ("select" | "reject", 0) => this.push("'truthy')"),
                ("selectattr" | "rejectattr", 1) => this.push(", 'truthy')"),
                _ => this.push(")"),
            }
        });
    }

    fn test(&mut self, test: &ast::Spanned<ast::Test<'_>>) {
        let name = short_name(test.name);
        self.push("(");
        self.operand(name, &test.expr, &test.args);
        self.push(" is ");
        self.placed(test.span().start_offset as usize, test.span(), |this| {
            this.push(&format!("{name}("));
            match &test.args[..] {
                // As numbers, the versions 1.10 and 1.1 would be equal.
                [CallArg::Pos(Expr::Const(version)), rest @ ..]
                    if name.starts_with("version") && version.value.is_number() =>
                {
                    this.push(&format!("'{}', ", this.source_of(version.span())));
                    this.arguments(rest);
                }
                arguments => this.arguments(arguments),
            }
            this.push(")");
        });
        self.push(")");
    }

    pub(super) fn call(&mut self, call: &ast::Call<'_>) {
        let name = if let Expr::Var(function) = &call.expr { function.id } else { "" };
        if name == "file" || (name == "exists" && !self.shadows_exists) {
            // The variables of the path are known only once it is written, and come before it.
            let (text, places, names) = (self.text.len(), self.places.len(), self.names.len());
            self.arguments(&call.args);
            let variables: String = self.names[names..].iter().map(|name| format!("'{name}',")).collect();
            let (path, path_places) = (self.text.split_off(text), self.places.split_off(places));
            self.push(&format!("{HOST_FUNCTION_PREFIX}{name}({PATH_FUNCTION}({variables}), "));
            let shift = self.text.len() - text;
            self.places
                .extend(path_places.into_iter().map(|(part, source)| (part.start + shift..part.end + shift, source)));
            return self.push(&(path + ")"));
        }
        self.primary(&call.expr);
        self.push("(");
        self.arguments(&call.args);
        self.push(if matches!(name, "dict" | "namespace") { ")|__map" } else { ")" });
    }

    fn arguments(&mut self, arguments: &[CallArg<'_>]) {
        self.separated(arguments, |this, argument| match argument {
            CallArg::Pos(value) => this.write(value),
            CallArg::Kwarg(name, value) => this.enclosed(&format!("{name}="), value, ""),
            CallArg::PosSplat(value) => this.enclosed("*", value, ""),
            CallArg::KwargSplat(value) => this.enclosed("**", value, ""),
        });
    }
}
