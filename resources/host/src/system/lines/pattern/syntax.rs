//! What the syntax of a regular expression tells about all of its matches. Pure.

use std::sync::Arc;

use regex_syntax::ParserBuilder;
use regex_syntax::hir::literal::Extractor;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

/// An expression with more ways to start gets shorter starts.
const STARTS_MAX: usize = 32;

/// Reads it as the expressions of lines are read: on bytes.
fn parse(expression: &str) -> Option<Hir> {
    ParserBuilder::new().unicode(false).utf8(false).multi_line(true).build().parse(expression).ok()
}

/// What each matching line has. An empty text says nothing.
#[derive(Debug, Clone)]
pub struct RequiredText {
    contained: Box<[u8]>,
    /// It starts with one of these.
    pub(super) starts: Arc<[String]>,
}

impl RequiredText {
    pub(super) fn of(expression: &str) -> Self {
        let expression = parse(expression).unwrap_or_else(Hir::empty);
        let starts = starts_of(&expression).unwrap_or_else(|| [String::new()].into());
        Self { contained: longest_literal(&expression).into(), starts }
    }

    /// Much cheaper than a search for the expression, whose engine is built for size.
    pub(super) fn is_in(&self, line: &[u8]) -> bool {
        self.contained
            .last()
            .is_none_or(|last| memchr::memchr_iter(*last, line).any(|at| line[..=at].ends_with(&self.contained)))
    }
}

fn starts_of(expression: &Hir) -> Option<Arc<[String]>> {
    let anchors = expression.properties().look_set_prefix();
    (anchors.contains(Look::Start) || anchors.contains(Look::StartLF)).then_some(())?;
    let starts = Extractor::new().limit_total(STARTS_MAX).extract(expression);
    starts.literals()?.iter().map(|start| str::from_utf8(start.as_bytes()).ok().map(str::to_owned)).collect()
}

fn longest_literal(expression: &Hir) -> &[u8] {
    match expression.kind() {
        HirKind::Literal(literal) => &literal.0,
        HirKind::Capture(group) => longest_literal(&group.sub),
        HirKind::Concat(parts) => parts.iter().map(longest_literal).max_by_key(|text| text.len()).unwrap_or_default(),
        _ => &[],
    }
}

/// Whether each match is a piece of one line, and does not depend on where that line is.
pub(super) fn matches_within_lines(expression: &str) -> bool {
    parse(expression).is_some_and(|expression| {
        let properties = expression.properties();
        properties.minimum_len() > Some(0)
            && !properties.look_set().contains_anchor_haystack()
            && !has_line_feed(&expression)
    })
}

fn has_line_feed(expression: &Hir) -> bool {
    match expression.kind() {
        HirKind::Literal(literal) => literal.0.contains(&b'\n'),
        HirKind::Class(Class::Bytes(class)) => class.iter().any(|range| (range.start()..=range.end()).contains(&b'\n')),
        HirKind::Class(Class::Unicode(class)) => {
            class.iter().any(|range| (range.start()..=range.end()).contains(&'\n'))
        }
        other => other.subs().iter().any(has_line_feed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_holds_for_all_matches_is_derived() {
        for (expression, required, is_within_lines) in [
            ("^#?Port .*$", "Port ", true),
            (r"^\s*(key)\s*=", "key", false),
            ("(long)?x", "x", true),
            ("one|two", "", true),
            ("(?i)key=", "=", true),
            (r"a\nb", "a\nb", false),
            (r"\Aa", "a", false),
            ("^$", "", false),
        ] {
            assert_eq!(*RequiredText::of(expression).contained, *required.as_bytes(), "{expression}");
            assert_eq!(matches_within_lines(expression), is_within_lines, "{expression}");
        }
    }

    #[test]
    fn only_an_anchored_expression_tells_how_its_lines_start() {
        for (expression, starts) in
            [("^#?Port .*", "#Port |Port "), ("^a|^b", "a|b"), ("^a|b", ""), ("(^)?a", ""), ("^.a", "")]
        {
            assert_eq!(RequiredText::of(expression).starts.join("|"), starts, "{expression}");
        }
    }
}
