//! Writes the text and the tags of a template.

use std::collections::HashMap;

use minijinja::machinery::ast::{self, Expr, Stmt};

use super::expressions::ExpressionWriter;
use crate::jinja::syntax::SourceBody;

/// A variable that takes a value for a moment. Its underscore keeps it out of imports.
const TEMPORARY: &str = "__mgmt_value";

pub(super) struct StatementWriter<'w, 's> {
    out: &'w mut ExpressionWriter<'s>,
    source: &'w SourceBody<'s>,
    /// Where an indentation that is left out ends, and where it starts.
    indentations: HashMap<usize, usize>,
}

/// Writes the names that get a value. An attribute gets a temporary name, and is added to `attributes`.
fn write_target<'t, 'a>(
    out: &mut ExpressionWriter<'_>,
    target: &'t Expr<'a>,
    attributes: &mut Vec<&'t ast::GetAttr<'a>>,
) {
    match target {
        Expr::Var(variable) => out.push(variable.id),
        Expr::GetAttr(attribute) => {
            out.push(&format!("{TEMPORARY}{}", attributes.len()));
            attributes.push(attribute);
        }
        Expr::List(list) => {
            out.push("(");
            for item in &list.items {
                write_target(out, item, attributes);
                out.push(",");
            }
            out.push(")");
        }
        other => out.write(other),
    }
}

fn write_names(out: &mut ExpressionWriter<'_>, target: &Expr<'_>) {
    write_target(out, target, &mut Vec::new());
}

fn write_parameters(out: &mut ExpressionWriter<'_>, declaration: &ast::Macro<'_>) {
    let required = declaration.args.len() - declaration.defaults.len();
    out.push("(");
    for (number, name) in declaration.args.iter().enumerate() {
        write_names(out, name);
        if let Some(default) = number.checked_sub(required).map(|number| &declaration.defaults[number]) {
            out.push("=");
            out.write(default);
        }
        out.push(", ");
    }
    out.push(")");
}

impl<'w, 's> StatementWriter<'w, 's> {
    pub(super) fn new(
        out: &'w mut ExpressionWriter<'s>,
        source: &'w SourceBody<'s>,
        indentations: HashMap<usize, usize>,
    ) -> Self {
        Self { out, source, indentations }
    }

    /// Writes a template that changes lists or maps, or does not. Returns whether it prints its last newline.
    pub(super) fn write_template(&mut self, template: &Stmt<'_>, changes_values: bool) -> bool {
        if changes_values {
            self.tag(&format!("set {TEMPORARY} = 0|__allow_changes"), |_| {});
        }
        self.write(template);
        let Stmt::Template(template) = template else { return false };
        let has_parent = template.children.iter().any(|statement| matches!(statement, Stmt::Extends(_)));
        !has_parent
            && matches!(template.children.last(), Some(Stmt::EmitRaw(text))
                if text.raw.ends_with('\n') && self.offset_of(text.raw) + text.raw.len() == self.source.text.len())
    }

    fn offset_of(&self, part: &str) -> usize {
        part.as_ptr().addr() - self.source.text.as_ptr().addr()
    }

    fn tag(&mut self, keyword: &str, rest: impl FnOnce(&mut ExpressionWriter<'s>)) {
        self.out.push(&format!("{{%\n{keyword} "));
        rest(self.out);
        self.out.push(" %}");
    }

    /// Writes statements, and the tag that follows them.
    fn body(&mut self, statements: &[Stmt<'_>], end: &str) {
        statements.iter().for_each(|statement| self.write(statement));
        self.tag(end, |_| {});
    }

    fn write(&mut self, statement: &Stmt<'_>) {
        match statement {
            Stmt::Template(template) => template.children.iter().for_each(|child| self.write(child)),
            Stmt::EmitRaw(text) => self.text(text.raw),
            Stmt::EmitExpr(emit) => {
                self.out.push("{{\n");
                self.out.write(&emit.expr);
                self.out.push(" }}");
            }
            Stmt::ForLoop(each) => self.for_loop(each),
            Stmt::IfCond(choice) => self.choice(choice),
            Stmt::WithBlock(with) => self.with(with),
            Stmt::Set(set) => self.set(&set.target, Some(&set.expr), None),
            Stmt::SetBlock(set) => self.set(&set.target, set.filter.as_ref(), Some(&set.body)),
            Stmt::AutoEscape(block) => {
                self.tag("autoescape", |out| out.write(&block.enabled));
                self.body(&block.body, "endautoescape");
            }
            Stmt::FilterBlock(block) => {
                self.tag("filter", |out| out.write(&block.filter));
                self.body(&block.body, "endfilter");
            }
            Stmt::Block(block) => {
                self.tag(&format!("block {} {}", block.name, if block.required { "required" } else { "" }), |_| {});
                self.body(&block.body, "endblock");
            }
            Stmt::Import(import) => self.tag("import", |out| {
                out.write(&import.expr);
                out.push(" as ");
                write_names(out, &import.name);
            }),
            Stmt::FromImport(import) => self.import_names(import),
            Stmt::Extends(extends) => self.tag("extends", |out| out.write(&extends.name)),
            Stmt::Include(include) => self.tag("include", |out| {
                out.write(&include.name);
                out.push(if include.ignore_missing { " ignore missing" } else { "" });
            }),
            Stmt::Macro(declaration) => {
                self.tag(&format!("macro {}", declaration.name), |out| write_parameters(out, declaration));
                self.body(&declaration.body, "endmacro");
            }
            Stmt::CallBlock(block) => {
                self.tag("call", |out| {
                    write_parameters(out, &block.macro_decl);
                    out.placed(block.call_expr_span.start_offset as usize, block.call_expr_span, |out| {
                        out.call(&block.call)
                    });
                });
                self.body(&block.macro_decl.body, "endcall");
            }
            Stmt::Continue(_) => self.tag("continue", |_| {}),
            Stmt::Break(_) => self.tag("break", |_| {}),
            Stmt::Do(action) => self.tag(&format!("set {TEMPORARY} ="), |out| {
                out.placed(action.span().start_offset as usize, action.span(), |out| out.call(&action.call))
            }),
        }
    }

    fn text(&mut self, text: &str) {
        let end = self.offset_of(text) + text.len();
        let offset = self.source.text_start(self.offset_of(text)..end);
        let text = &self.source.text[offset..*self.indentations.get(&end).unwrap_or(&end)];
        // It may come from {% raw %}, or meet another text where a comment was.
        for part in text.split_inclusive('{') {
            let next = text.as_bytes().get(self.offset_of(part) + part.len() - offset);
            match part.strip_suffix('{').filter(|_| matches!(next, None | Some(b'{' | b'%' | b'#'))) {
                Some(before) => self.out.push(&[before, "{{ '{' }}"].concat()),
                None => self.out.push(part),
            }
        }
    }

    fn with(&mut self, with: &ast::WithBlock<'_>) {
        self.tag("with", |out| {
            out.separated(&with.assignments, |out, (target, value)| {
                write_names(out, target);
                out.push(" = ");
                out.write(value);
            })
        });
        self.body(&with.body, "endwith");
    }

    fn for_loop(&mut self, each: &ast::ForLoop<'_>) {
        self.tag("for", |out| {
            write_names(out, &each.target);
            out.push(" in ");
            out.write(&each.iter);
            if let Some(condition) = &each.filter_expr {
                out.push(" if ");
                out.condition(condition);
            }
            out.push(if each.recursive { " recursive" } else { "" });
        });
        if each.else_body.is_empty() {
            return self.body(&each.body, "endfor");
        }
        self.body(&each.body, "else");
        self.body(&each.else_body, "endfor");
    }

    fn choice(&mut self, mut choice: &ast::IfCond<'_>) {
        self.tag("if", |out| out.condition(&choice.expr));
        while let [Stmt::IfCond(next)] = &choice.false_body[..] {
            choice.true_body.iter().for_each(|statement| self.write(statement));
            self.tag("elif", |out| out.condition(&next.expr));
            choice = next;
        }
        if choice.false_body.is_empty() {
            return self.body(&choice.true_body, "endif");
        }
        self.body(&choice.true_body, "else");
        self.body(&choice.false_body, "endif");
    }

    /// With a body, the expression is its filter.
    fn set(&mut self, target: &Expr<'_>, expression: Option<&Expr<'_>>, body: Option<&[Stmt<'_>]>) {
        let mut attributes = Vec::new();
        self.tag("set", |out| {
            write_target(out, target, &mut attributes);
            if let Some(expression) = expression {
                out.push(if body.is_some() { " | " } else { " = " });
                out.write(expression);
                out.push("|__store");
            }
        });
        body.into_iter().for_each(|body| self.body(body, "endset"));
        for (number, attribute) in attributes.into_iter().enumerate() {
            self.tag(&format!("set {TEMPORARY} ="), |out| {
                out.write(&attribute.expr);
                out.push(&format!("|__assign('{}', {TEMPORARY}{number})", attribute.name));
            });
        }
    }

    fn import_names(&mut self, import: &ast::FromImport<'_>) {
        self.tag("from", |out| {
            out.write(&import.expr);
            out.push(" import ");
            out.separated(&import.names, |out, (name, alias)| {
                write_names(out, name);
                if let Some(alias) = alias {
                    out.push(" as ");
                    write_names(out, alias);
                }
            });
        });
    }
}
