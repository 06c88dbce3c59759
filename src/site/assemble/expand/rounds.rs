//! `hosts`, `for` and `when`: whether an item is made on this host, and how often.

use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Printable, Severity};

use super::evaluate::{PlacedExpression, all_of, has_expressions};
use super::expander::Expander;
use crate::assemble::convert;
use crate::document::{YamlNode, YamlValue};
use crate::host_choice::{HostSelector, parse_entry};
use crate::jinja::{DataEntry, DataType, Datum, Marks, TextPiece, Unavailable, ValueScope};

/// What a round of a loop counts against the limit of nodes.
const ROUND_NODES: usize = 2;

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
        && !name.starts_with("__mgmt_")
        && !RESERVED.contains(&name)
}

/// The remedy for any other name.
pub(super) const NAME_RULE: &str = "a name may contain only letters, digits and _, and cannot be `host` or `facts`";

impl Expander<'_> {
    /// The rounds of an item. There is at least one, so that an item that is never made is still checked.
    pub(super) fn rounds(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<Vec<ItemRound>, Unavailable> {
        let Some(node) = item.get("for") else { return Ok(vec![self.round(item, scope, true)?]) };
        let levels = if let YamlValue::List(levels) = node.value() { levels.collect() } else { vec![node] };
        let levels = all_of(levels.into_iter().map(|level| self.parse_for(level)))?;
        let is_variable =
            |name: &String| name == "loop" || levels.iter().flat_map(|(names, _)| names).any(|own| **own == *name);
        let hosts_vary =
            item.get("hosts").map(|hosts| self.names_in(hosts)).unwrap_or_default().iter().any(is_variable);
        let never = || Ok(vec![ItemRound { scope: Arc::clone(scope), applies: false }]);
        if !hosts_vary && !self.is_for_this_host(item, scope)? {
            return never();
        }
        // A condition that is the same in all rounds may guard the list itself.
        let in_conditions: Vec<_> =
            self.conditions(item)?.iter().flat_map(|placed| placed.expression.names()).collect();
        if !hosts_vary && !in_conditions.iter().any(is_variable) && !self.round(item, scope, false)?.applies {
            return never();
        }
        let in_lists = levels.iter().flat_map(|(_, list)| list.expression.names());
        let needs_loop = item.get("template").is_some()
            || self.names_in(item).into_iter().chain(in_conditions).chain(in_lists).any(|name| name == "loop");
        let mut scopes = vec![Arc::clone(scope)];
        for (names, list) in &levels {
            let inner = scopes.iter().map(|outer| self.loop_scopes(names, list, outer, needs_loop));
            scopes = inner.collect::<Result<Vec<_>, _>>()?.concat();
        }
        if scopes.is_empty() || levels.is_empty() {
            return never();
        }
        scopes.iter().map(|scope| self.round(item, scope, hosts_vary)).collect()
    }

    /// The scope of each round of one `NAME in LIST`.
    fn loop_scopes(
        &mut self,
        names: &[Arc<str>],
        list: &PlacedExpression<'_>,
        scope: &Arc<ValueScope>,
        needs_loop: bool,
    ) -> Result<Vec<Arc<ValueScope>>, Unavailable> {
        let used = list.expression.names();
        if let Some(name) =
            names.iter().find(|name| used.iter().any(|used| *used == ***name) && scope.get(name).is_none())
            && list.expression.source.contains(" if ")
        {
            return Err(self.mistake(
                list.place,
                format!("the list cannot use '{name}'"),
                "move the condition to `when`",
            ));
        }
        let Some(datum) = self.run(list, scope)? else { return Ok(Vec::new()) };
        let values = loop_values(&datum, names.len()).ok_or_else(|| {
            let wanted = if names.len() == 1 { "a list" } else { "a map" };
            let message = format!("'for' needs {wanted}, but this is {}", datum.data_type());
            self.refuse_result(list, &datum, message, "write `for: NAME in LIST` or `for: KEY, VALUE in MAP`")
        })?;
        let length = values.len();
        self.count(length * ROUND_NODES, 0, list.place)?;
        let scope_of = |(index, values): (usize, Vec<Datum>)| {
            let state = needs_loop.then(|| ("loop".into(), loop_state(index, length, list)));
            scope.inner(names.iter().cloned().zip(values).chain(state).collect(), datum.marks)
        };
        Ok(values.into_iter().enumerate().map(scope_of).collect())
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
                    Some(text) if result.data_type() == DataType::Text => format!("the string '{}'", Printable(&text)),
                    Some(number) => number.into_owned(),
                    None => result.data_type().to_string(),
                };
                let message = format!("'when' needs true or false, but this is {found}");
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
        let Some(when) = convert::pairs(item).find(|pair| pair.key == "when") else { return Ok(Vec::new()) };
        let nodes = if let YamlValue::List(items) = when.value.value() { items.collect() } else { vec![when.value] };
        all_of(nodes.into_iter().map(|node| match node.as_text().filter(|_| !node.is_null()) {
            Some(_) => self.bare_expression(node, 0),
            None => Err(self.mistake(
                when.location,
                format!("'when' needs a condition, but this is {}", node.type_name()),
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

    /// The entries of `hosts`; `None` if the item is for all hosts.
    fn host_choice(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<Option<HostSelector>, Unavailable> {
        let Some(pair) = convert::pairs(item).find(|pair| pair.key == "hosts") else { return Ok(None) };
        let hosts = self.setting(item, "hosts", scope)?.unwrap_or_else(|| Datum::new((), pair.location));
        if hosts.as_list().is_empty() && !has_expressions(pair.value) {
            let problem =
                self.problem(pair.location, "`hosts` is empty, so it matches no host", "for all hosts, leave it out");
            self.report(GraphProblem { severity: Severity::Warning, ..problem });
        }
        let (mut entries, mut names) = (Vec::new(), Vec::new());
        for entry in hosts.as_list() {
            let text = self.single_text(entry, "hosts")?;
            let (effect, pattern) = parse_entry(&text);
            names.extend(pattern.label.is_none().then(|| (pattern.glob.clone(), entry.place)));
            if pattern.has_several_terms() {
                let message = "hosts: this is read as a single label; commas separate terms only on the command line";
                let problem = self.problem(entry.place, message, "write a list, such as [role=web, '&env=prod']");
                self.report(GraphProblem { severity: Severity::Warning, ..problem });
            }
            if !self.pass.is_dry_run {
                self.pass.result.host_entries.entry(text).or_insert(entry.place);
            }
            entries.push((effect, pattern));
        }
        let names: Vec<_> = names.iter().map(|(name, place)| (name.as_str(), *place)).collect();
        if let Some(error) = convert::misleading_pattern(&names, &self.input.options.hostname) {
            self.report(error.into_problem(self.subject.0, "hosts"));
            return Err(Unavailable::Reported);
        }
        self.check_host_names(&names);
        Ok(Some(HostSelector::of_list(entries)))
    }

    /// The same where `hosts` gives other hosts a right. A host chooses its own labels, so they do not count.
    pub(super) fn host_names(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<Option<HostSelector>, Unavailable> {
        let choice = self.host_choice(item, scope)?;
        if choice.iter().flat_map(HostSelector::patterns).any(|pattern| pattern.label.is_some())
            && let Some(hosts) = self.setting(item, "hosts", scope)?
        {
            let label = hosts.as_list().iter().find(|entry| entry.text().is_some_and(|text| text.contains('=')));
            return Err(self.refuse(
                label.unwrap_or(&hosts),
                "hosts: a label cannot be used here, because any host can give it to itself",
                "write names, such as 'web*'",
            ));
        }
        Ok(choice)
    }

    pub(super) fn is_for_this_host(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<bool, Unavailable> {
        let options = self.input.options;
        Ok(self
            .host_choice(item, scope)?
            .is_none_or(|choice| choice.matches(&options.hostname, &options.site.facts.labels)))
    }
}

/// The variable `loop`, as in a template.
fn loop_state(index: usize, length: usize, list: &PlacedExpression<'_>) -> Datum {
    let number = |name, number: usize| DataEntry::new(name, Datum::new(number, list.place));
    let flag = |name, flag: bool| DataEntry::new(name, Datum::new(flag, list.place));
    let numbers = [number("index", index + 1), number("index0", index), number("length", length)];
    Datum::map([&numbers[..], &[flag("first", index == 0), flag("last", index + 1 == length)]].concat(), list.place)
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
