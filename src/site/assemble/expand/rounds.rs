//! `hosts`, `for` and `when`: whether an item is made on this host, and how often.

use std::sync::Arc;

use mgmt_base::diagnostic::Printable;
use mgmt_resources::system::paths::glob;

use super::evaluate::{PlacedExpression, all_of, has_expressions};
use super::expander::Expander;
use crate::assemble::convert;
use crate::document::{YamlNode, YamlValue};
use crate::jinja::{DataType, Datum, Marks, TextPiece, Unavailable, ValueScope};

/// What a round of a loop counts against the limit of nodes.
const ROUND_NODES: usize = 2;

/// One round of an item.
pub(super) struct ItemRound {
    pub(super) scope: Arc<ValueScope>,
    /// Whether `hosts` and `when` hold.
    pub(super) applies: bool,
}

/// Whether expressions can use this as the name of a value.
pub(super) fn is_value_name(name: &str) -> bool {
    const RESERVED: [&str; 12] =
        ["host", "facts", "true", "false", "none", "True", "False", "None", "not", "in", "if", "loop"];
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !name.starts_with("__")
        && !RESERVED.contains(&name)
}

/// The remedy for any other name.
pub(super) const NAME_RULE: &str = "a name has letters, digits and _, and is not `host` or `facts`";

impl Expander<'_> {
    /// The rounds of an item. There is at least one, so that an item that is never made is still checked.
    pub(super) fn rounds(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<Vec<ItemRound>, Unavailable> {
        let Some(node) = item.get("for") else { return Ok(vec![self.round(item, scope, true)?]) };
        let (names, list) = self.parse_for(node)?;
        let in_hosts = item.get("hosts").map(|hosts| self.names_in(hosts)).unwrap_or_default();
        let hosts_vary = in_hosts.iter().any(|name| names.iter().any(|variable| **variable == *name));
        let never = || Ok(vec![ItemRound { scope: Arc::clone(scope), applies: false }]);
        if !hosts_vary && !self.is_for_this_host(item, scope)? {
            return never();
        }
        // A condition that is the same in all rounds may guard the list itself.
        let conditions = self.conditions(item)?;
        let varies = |placed: &PlacedExpression<'_>| {
            placed.expression.names().iter().any(|name| names.iter().any(|variable| **variable == *name))
        };
        if !hosts_vary && !conditions.iter().any(varies) && !self.round(item, scope, false)?.applies {
            return never();
        }
        let Some(datum) = self.run(&list, scope)? else { return never() };
        let values = loop_values(&datum, names.len()).ok_or_else(|| {
            let wanted = if names.len() == 1 { "a list" } else { "a map" };
            let message = format!("'for' needs {wanted}, and this is {}", datum.data_type());
            self.refuse_result(&list, &datum, message, "write `for: NAME in LIST` or `for: KEY, VALUE in MAP`")
        })?;
        self.count(values.len() * ROUND_NODES, 0, node.place())?;
        if values.is_empty() {
            return never();
        }
        let round = |values: Vec<Datum>| {
            self.round(item, &scope.inner(names.iter().cloned().zip(values).collect(), datum.marks), hosts_vary)
        };
        values.into_iter().map(round).collect()
    }

    pub(super) fn round(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
        with_hosts: bool,
    ) -> Result<ItemRound, Unavailable> {
        let mut round =
            ItemRound { scope: Arc::clone(scope), applies: !with_hosts || self.is_for_this_host(item, scope)? };
        for condition in self.conditions(item)? {
            if !round.applies {
                break;
            }
            let result = self.run(&condition, scope)?.unwrap_or_else(|| Datum::new((), condition.place));
            round.applies = result.as_bool().ok_or_else(|| {
                let found = match result.text().filter(|_| !result.marks.has(Marks::SENSITIVE)) {
                    Some(text) if result.data_type() == DataType::Text => format!("the text '{}'", Printable(&text)),
                    Some(number) => number.into_owned(),
                    None => result.data_type().to_string(),
                };
                let message = format!("'when' needs true or false, and this is {found}");
                self.refuse_result(&condition, &result, message, "compare it: > 0, == \"x\", is defined")
            })?;
            if result.marks.has(Marks::OUTSIDE) {
                round.scope = round.scope.inner(Vec::new(), result.marks);
            }
        }
        Ok(round)
    }

    /// The conditions of `when`: one, or a list of which all must hold.
    pub(super) fn conditions<'d>(&mut self, item: YamlNode<'d>) -> Result<Vec<PlacedExpression<'d>>, Unavailable> {
        let YamlValue::Map(mut pairs) = item.value() else { return Ok(Vec::new()) };
        let Some(when) = pairs.find(|pair| pair.key == "when") else { return Ok(Vec::new()) };
        let nodes = if let YamlValue::List(items) = when.value.value() { items.collect() } else { vec![when.value] };
        all_of(nodes.into_iter().map(|node| match node.as_text().filter(|_| !node.is_null()) {
            Some(_) => self.bare_expression(node, 0),
            None => Err(self.mistake(
                when.location,
                format!("'when' needs a condition, and this is {}", node.type_name()),
                "such as `when: port > 1024`",
            )),
        }))
    }

    /// The expression from `offset` to the end of a text. Braces around all of it do no harm.
    fn bare_expression<'d>(&mut self, node: YamlNode<'d>, offset: usize) -> Result<PlacedExpression<'d>, Unavailable> {
        let (text, place) = (node.as_text().unwrap_or_default().trim_end(), node.place());
        let whole = self.expressions.compile(&text[offset..]);
        if whole.syntax_error().is_none() || !text.contains("{{") {
            return Ok(PlacedExpression { expression: whole, place, before: &text[..offset] });
        }
        match &self.expressions.split(&text[offset..])[..] {
            [TextPiece::Expression(expression, start)] => {
                Ok(PlacedExpression { expression: Arc::clone(expression), place, before: &text[..offset + start] })
            }
            _ => Err(self.mistake(place, "'when' and 'for' are expressions already", "remove the {{ }}")),
        }
    }

    fn parse_for<'d>(&mut self, node: YamlNode<'d>) -> Result<(Vec<Arc<str>>, PlacedExpression<'d>), Unavailable> {
        let Some((head, _)) = node.as_text().and_then(|text| text.trim_end().split_once(" in ")) else {
            let hint = "write `for: NAME in LIST` or `for: KEY, VALUE in MAP`; inside { } a comma needs quotes";
            return Err(self.mistake(node.place(), "'for' needs a name and a list", hint));
        };
        let names: Vec<Arc<str>> = head.split(',').map(|name| name.trim().into()).collect();
        if let Some(name) = names.iter().find(|name| !is_value_name(name)) {
            return Err(self.mistake(
                node.place(),
                format!("'{}' cannot be the name of a loop variable", Printable(name)),
                NAME_RULE,
            ));
        }
        Ok((names, self.bare_expression(node, head.len() + " in ".len())?))
    }

    /// The patterns of `hosts`. An empty list is for all hosts if it is written so, and for none if it is computed.
    pub(super) fn host_patterns(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<Option<Vec<(String, Datum)>>, Unavailable> {
        let Some(hosts) = self.setting(item, "hosts", scope)? else { return Ok(None) };
        let patterns =
            all_of(hosts.as_list().iter().map(|pattern| Ok((self.single_text(pattern, "hosts")?, pattern.clone()))))?;
        let names: Vec<_> = patterns
            .iter()
            .filter(|(text, _)| !text.contains('='))
            .map(|(text, datum)| (text.as_str(), datum.place))
            .collect();
        if let Some(error) = convert::misleading_pattern(&names, &self.input.options.hostname) {
            self.report(error.into_problem(self.subject.0, "hosts"));
            return Err(Unavailable::Reported);
        }
        Ok((!patterns.is_empty() || item.get("hosts").is_some_and(has_expressions)).then_some(patterns))
    }

    /// The same where `hosts` gives other hosts a right. A host chooses its own labels, so they do not count.
    pub(super) fn host_names(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<Option<Vec<String>>, Unavailable> {
        let Some(patterns) = self.host_patterns(item, scope)? else { return Ok(None) };
        if let Some((_, label)) = patterns.iter().find(|(text, _)| text.contains('=')) {
            return Err(self.refuse(
                label,
                "hosts: a label cannot be used here, because any host can give it to itself",
                "write names, such as 'web*'",
            ));
        }
        Ok(Some(patterns.into_iter().map(|(text, _)| text).collect()))
    }

    pub(super) fn is_for_this_host(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<bool, Unavailable> {
        let options = self.input.options;
        let matches = |(pattern, _): &(String, Datum)| match pattern.split_once('=') {
            Some((label, wanted)) => {
                options.site.facts.labels.get(label.trim()).is_some_and(|value| glob::matches(wanted.trim(), value))
            }
            None => convert::glob_matches_host(pattern, &options.hostname),
        };
        Ok(self.host_patterns(item, scope)?.is_none_or(|patterns| patterns.iter().any(matches)))
    }
}

/// The values of `count` loop variables in each round.
fn loop_values(datum: &Datum, count: usize) -> Option<Vec<Vec<Datum>>> {
    match (datum.entries(), count) {
        (Some(entries), 2) => Some(entries.iter().map(|entry| vec![entry.key.clone(), entry.datum.clone()]).collect()),
        (_, 1) => Some(datum.items()?.iter().map(|item| vec![item.clone()]).collect()),
        _ => datum
            .items()?
            .iter()
            .map(|item| item.items().filter(|parts| parts.len() == count).map(<[Datum]>::to_vec))
            .collect(),
    }
}
