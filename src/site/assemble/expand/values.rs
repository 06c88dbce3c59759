//! The values of one graph file: their declarations, what is assigned to them, and their results.
//!
//! A value is worked out once, when it is first needed. That is after all layers, unless it chooses a layer.

use std::collections::HashMap;
use std::sync::Arc;

use mgmt_base::diagnostic::{Printable, SourceLocation, suggest_word};

use super::evaluate::has_expressions;
use super::expander::{ErrorHandling, Expander};
use super::output::ResolvedValue;
use super::rounds::{NAME_RULE, is_value_name};
use super::shapes::{self, AssignedValue, Assignment, Operation, ShapeError, WantedType};
use crate::document::{NESTING_MAX, YamlNode, YamlValue};
use crate::jinja::{Binding, DataType, Datum, MissingValue, TextPiece, Unavailable, ValueScope};

/// A name of `values` or `collect`.
pub(super) struct DeclaredValue<'d> {
    pub(super) name: String,
    place: SourceLocation,
    /// The default, or the item of `collect`.
    node: YamlNode<'d>,
    pub(super) is_collected: bool,
    shape: Option<YamlNode<'d>>,
    layers: Vec<Assignment>,
    /// What `with` or `--set` assigns. It comes after all layers.
    given: Vec<Assignment>,
    /// The layer for which it was worked out.
    pub(super) has_chosen: Option<SourceLocation>,
}

impl DeclaredValue<'_> {
    /// The assignments that count, and whether the default does.
    pub(super) fn in_force(&self) -> (Vec<Assignment>, bool) {
        let mut all = [&self.layers[..], &self.given].concat();
        match all.iter().rposition(Assignment::replaces) {
            Some(start) => (all.split_off(start), false),
            None => (all, true),
        }
    }
}

/// The values of one use of a graph file.
pub(super) struct ValueTable<'d> {
    /// The file, as messages show it.
    file: String,
    pub(super) scope: Arc<ValueScope>,
    pub(super) declared: Vec<DeclaredValue<'d>>,
    numbers: HashMap<String, usize>,
    /// The values that are being worked out, outermost first.
    in_progress: Vec<usize>,
    /// The layer that is being chosen.
    pub(super) choosing: Option<SourceLocation>,
    /// What layers assign to modules, as in `app/port`, and what is given from outside the file.
    for_modules: [Vec<Assignment>; 2],
    /// Whether a layer or a name has an error. It may have been meant to give a value.
    pub(super) has_errors: bool,
}

impl ValueTable<'_> {
    pub(super) fn declares(&self, name: &str) -> bool {
        self.numbers.get(name).is_some_and(|number| !self.declared[*number].is_collected)
    }
}

impl Expander<'_> {
    /// Reads `values` and `entries`. `collected` are the names that `collect` makes, with their items.
    pub(super) fn declare_values<'d>(
        &mut self,
        root: YamlNode<'d>,
        collected: Vec<(&str, YamlNode<'d>)>,
        file: String,
        scope: Arc<ValueScope>,
    ) -> ValueTable<'d> {
        let mut table = ValueTable {
            file,
            scope,
            declared: Vec::new(),
            numbers: HashMap::new(),
            in_progress: Vec::new(),
            choosing: None,
            for_modules: Default::default(),
            has_errors: false,
        };
        self.subject = ("", None);
        let defaults = self
            .pairs(root.get("values"), "values")
            .into_iter()
            .map(|pair| (pair.key, pair.location, pair.value, false));
        for (name, place, node, is_collected) in
            defaults.chain(collected.into_iter().map(|(name, item)| (name, item.place(), item, true)))
        {
            if !is_value_name(name) {
                self.mistake(place, format!("'{}' cannot be the name of a value", Printable(name)), NAME_RULE);
            } else if table.numbers.contains_key(name) {
                self.mistake(place, format!("the name '{name}' is declared twice"), "choose another one with `as`");
            } else {
                table.numbers.insert(name.to_owned(), table.declared.len());
                table.declared.push(DeclaredValue {
                    name: name.to_owned(),
                    place,
                    node,
                    is_collected,
                    shape: None,
                    layers: Vec::new(),
                    given: Vec::new(),
                    has_chosen: None,
                });
            }
        }
        for pair in self.pairs(root.get("entries"), "entries") {
            match table.numbers.get(pair.key) {
                Some(number) => table.declared[*number].shape = Some(pair.value),
                None => self.report_undeclared(&table, pair.key, pair.location),
            }
        }
        table
    }

    pub(super) fn report_undeclared(&mut self, table: &ValueTable<'_>, name: &str, place: SourceLocation) {
        self.subject = ("", None);
        let hint = match table.numbers.contains_key(name) {
            true => "it comes from `collect`, and cannot be set".to_owned(),
            false if name.contains('.') => {
                format!("for a value of a module, write {}", Printable(&name.replace('.', "/")))
            }
            false if table.declared.is_empty() => "declare it there under `values`".to_owned(),
            false => suggest_word(name, table.declared.iter().map(|value| value.name.as_str())),
        };
        self.mistake(place, format!("'{}' is not a value of {}", Printable(name), table.file), hint);
    }

    /// Adds an assignment of a layer, or one that is given from outside the file.
    pub(super) fn assign(&mut self, table: &mut ValueTable<'_>, assignment: Assignment, is_layer: bool) {
        if assignment.name().contains('/') {
            return table.for_modules[usize::from(!is_layer)].push(assignment);
        } else if !table.declares(assignment.name()) {
            return self.report_undeclared(table, assignment.name(), assignment.place);
        }
        let value = &mut table.declared[table.numbers[assignment.name()]];
        if let Some(layer) = value.has_chosen.filter(|_| !value.given.iter().any(Assignment::replaces)) {
            let message = format!(
                "'{}' was used to select the layer at {}, so it cannot change after that layer",
                value.name,
                self.problems.file_and_line(layer)
            );
            self.subject = ("layers", None);
            self.mistake(assignment.place, message, "set it in a layer before that one");
        }
        if is_layer { value.layers.push(assignment) } else { value.given.push(assignment) }
    }

    /// Works out all values, and records them with the prefix of their module.
    pub(super) fn resolve_all(&mut self, table: &mut ValueTable<'_>, prefix: &str) {
        table.choosing = None;
        for number in 0..table.declared.len() {
            let binding = self.resolve(table, number);
            let value = &table.declared[number];
            let (assignments, has_default) = value.in_force();
            let places = has_default
                .then_some(value.place)
                .into_iter()
                .chain(assignments.iter().map(|assignment| assignment.place))
                .collect();
            self.pass.result.values.push(ResolvedValue { name: format!("{prefix}{}", value.name), binding, places });
        }
    }

    /// The assignments for modules, with their expressions filled in. Later ones win.
    pub(super) fn module_assignments(&mut self, table: &mut ValueTable<'_>) -> Vec<Assignment> {
        self.subject = ("layers", None);
        let mut assignments = std::mem::take(&mut table.for_modules).concat();
        for assignment in &mut assignments {
            if let AssignedValue::Node(document, number) = &assignment.value {
                let node = document.node(*number);
                let binding = self.with_errors(ErrorHandling::InValues, |this| this.evaluate_in(table, node));
                assignment.value = AssignedValue::Evaluated(binding);
            }
        }
        assignments
    }

    /// Works out those of these names that are values.
    pub(super) fn resolve_names(&mut self, table: &mut ValueTable<'_>, names: &[String]) {
        for name in names {
            if let Some(number) = table.numbers.get(name).copied() {
                // Its user finds the result in the scope.
                drop(self.resolve(table, number));
            }
        }
    }

    pub(super) fn resolve_names_in(&mut self, table: &mut ValueTable<'_>, node: YamlNode<'_>) {
        let names = self.names_in(node);
        self.resolve_names(table, &names);
    }

    fn resolve(&mut self, table: &mut ValueTable<'_>, number: usize) -> Binding {
        let DeclaredValue { name, place, .. } = &table.declared[number];
        if let Some(binding) = table.scope.get(name) {
            return binding;
        }
        let subject = std::mem::replace(&mut self.subject, ("values", None));
        let binding = if let Some(start) = table.in_progress.iter().position(|other| *other == number) {
            let cycle: Vec<_> = table.in_progress[start..]
                .iter()
                .chain([&number])
                .map(|other| table.declared[*other].name.as_str())
                .collect();
            let hint = "a value cannot use itself; a layer adds to a list or map with NAME+";
            Err(self.mistake(*place, format!("these values form a cycle: {}", cycle.join(" -> ")), hint))
        } else if table.in_progress.len() >= NESTING_MAX {
            Err(self.mistake(
                *place,
                format!("more than {NESTING_MAX} values depend on later ones in a row"),
                "declare each value after those that it uses",
            ))
        } else {
            table.in_progress.push(number);
            let binding = self.with_errors(ErrorHandling::InValues, |this| this.visit_value(table, number));
            table.in_progress.pop();
            binding
        };
        self.subject = subject;
        self.pass.needs_dry_run |= matches!(binding, Err(Unavailable::Waiting(_)));
        table.declared[number].has_chosen = table.choosing;
        table.scope.bind(&table.declared[number].name, binding.clone());
        binding
    }

    fn evaluate_in(&mut self, table: &mut ValueTable<'_>, node: YamlNode<'_>) -> Binding {
        self.resolve_names_in(table, node);
        self.evaluate(node, &table.scope)
    }

    pub(super) fn work_out(&mut self, table: &mut ValueTable<'_>, number: usize) -> Binding {
        let DeclaredValue { place, node, is_collected, shape, .. } = table.declared[number];
        let (name, (assignments, has_default)) =
            (table.declared[number].name.clone(), table.declared[number].in_force());
        let shape = shape.map(|shape| self.evaluate_in(table, shape)).transpose()?;
        if is_collected {
            self.resolve_names_in(table, node);
            return self.collect_value(node, &name, shape.as_ref(), &table.scope);
        }
        let mut value = if has_default { self.evaluate_in(table, node)? } else { Datum::new((), place) };
        let wanted = if has_default { WantedType::of(&value) } else { self.type_of_default(node, &table.scope) };
        let is_null = !has_default || node.as_text().is_some_and(|text| node.is_null() && !text.is_empty());
        for assignment in assignments {
            let new = match &assignment.value {
                AssignedValue::Node(document, number) => self.evaluate_in(table, document.node(*number))?,
                AssignedValue::Evaluated(binding) => binding.clone()?,
                AssignedValue::Argument(text, yaml) => wanted.read_argument(text, yaml.as_ref()),
            };
            self.count(0, 0, assignment.place)?;
            let result = match assignment.operation() {
                Operation::Add => shapes::add(Some(&value), &new, &name),
                Operation::Remove => shapes::remove(&value, &new, &name),
                Operation::Replace if new.is_nothing() => Ok(new.clone()),
                Operation::Replace => shapes::fit_type(&new, wanted, || format!("'{name}'")),
            };
            value = result.map_err(|errors| self.report_misfits(errors, &new))?;
        }
        match shape {
            _ if value.is_nothing() && table.has_errors => Err(Unavailable::Reported),
            _ if value.is_nothing() => Err(Unavailable::NotGiven(MissingValue { name: name.into(), place, is_null })),
            Some(shape) => {
                shapes::fit_entries(&value, &shape, &name).map_err(|errors| self.report_misfits(errors, &value))
            }
            None => Ok(value),
        }
    }

    /// The type of a default that is replaced. One that cannot be evaluated yet demands none.
    fn type_of_default(&mut self, node: YamlNode<'_>, scope: &Arc<ValueScope>) -> WantedType {
        self.check_syntax(node);
        match node.value() {
            YamlValue::List(_) => DataType::List.into(),
            YamlValue::Map(_) => DataType::Map.into(),
            YamlValue::Scalar(scalar)
                if has_expressions(node)
                    && !matches!(self.expressions.split(scalar.text)[..], [TextPiece::Expression(..)]) =>
            {
                DataType::Text.into()
            }
            YamlValue::Scalar(_) => {
                let default = self.with_errors(ErrorHandling::Ignore, |this| this.evaluate(node, scope));
                default
                    .ok()
                    .filter(|datum| !datum.marks.has(crate::jinja::Marks::OUTSIDE))
                    .map_or(DataType::Nothing.into(), |datum| WantedType::of(&datum))
            }
        }
    }

    fn report_misfits(&mut self, errors: Vec<ShapeError>, datum: &Datum) -> Unavailable {
        errors.into_iter().fold(Unavailable::Reported, |_, ShapeError { place, message, hint }| {
            self.fail(self.problem(place, message, hint), datum.totals().marks, false)
        })
    }
}
