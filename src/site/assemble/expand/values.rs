//! The values (variables) of one graph file: their declarations, their assignments and their results.
//!
//! Each value is computed once, when it is first needed. Normally that is after all layers were read. A value that
//! selects a layer is computed earlier, and later layers must not change it.

use std::collections::HashMap;
use std::sync::Arc;

use mgmt_base::diagnostic::{Printable, SourceLocation, suggest_word};

use super::evaluate::has_expressions;
use super::expander::{ErrorHandling, Expander};
use super::output::ResolvedValue;
use super::rounds::{NAME_RULE, is_value_name};
use super::shapes::{self, AssignedValue, Assignment, Operation, ShapeError, WantedType};
use crate::document::{NESTING_MAX, YamlNode, YamlValue};
use crate::jinja::{Binding, DataType, Datum, Marks, MissingValue, TextPiece, Unavailable, ValueScope};

/// A value that `values` or `collect` declares.
pub(super) struct DeclaredValue<'d> {
    pub(super) name: String,
    place: SourceLocation,
    /// The default, or the item of `collect`.
    node: YamlNode<'d>,
    pub(super) is_collected: bool,
    /// The value's description under `entries`.
    shape: Option<YamlNode<'d>>,
    layers: Vec<Assignment>,
    /// The assignments of `with` and `--set`. They apply after those of all layers.
    given: Vec<Assignment>,
    /// The layer whose condition needed this value, if any.
    pub(super) selected_layer: Option<SourceLocation>,
}

/// Where an assignment comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AssignmentSource {
    Layer,
    /// From outside the file: `with` or `--set`. These override all layers.
    Given,
}

impl<'d> DeclaredValue<'d> {
    fn new(name: &str, place: SourceLocation, node: YamlNode<'d>) -> Self {
        Self {
            name: name.to_owned(),
            place,
            node,
            is_collected: false,
            shape: None,
            layers: Vec::new(),
            given: Vec::new(),
            selected_layer: None,
        }
    }

    /// The last assignment that replaces the value, and all later ones. Without one, all apply to the default.
    pub(super) fn effective_assignments(&self) -> Vec<Assignment> {
        let mut all = [&self.layers[..], &self.given].concat();
        let start = all.iter().rposition(Assignment::replaces).unwrap_or(0);
        all.split_off(start)
    }
}

/// The values of one use of a graph file.
pub(super) struct ValueTable<'d> {
    /// The file, as messages show it.
    file: String,
    pub(super) scope: Arc<ValueScope>,
    pub(super) declared: Vec<DeclaredValue<'d>>,
    /// Each name's index in `declared`.
    numbers: HashMap<String, usize>,
    /// The values that are being computed, outermost first.
    in_progress: Vec<usize>,
    /// The layer whose condition is being evaluated.
    pub(super) selecting_layer: Option<SourceLocation>,
    /// The layers' assignments to the values of modules, such as `app/port`.
    module_layers: Vec<Assignment>,
    /// The same, from outside the file.
    module_given: Vec<Assignment>,
    /// Whether a layer or a name has an error. That layer may have been meant to set a value, so missing values are
    /// then not reported.
    pub(super) has_errors: bool,
}

impl ValueTable<'_> {
    pub(super) fn declares(&self, name: &str) -> bool {
        self.numbers.get(name).is_some_and(|number| !self.declared[*number].is_collected)
    }
}

impl Expander<'_> {
    /// Reads `values` and `entries`. `collected` has the names that `collect` declares, with their items.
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
            selecting_layer: None,
            module_layers: Vec::new(),
            module_given: Vec::new(),
            has_errors: false,
        };
        self.subject = ("", None);
        for pair in self.pairs(root.get("values"), "values") {
            self.declare(&mut table, DeclaredValue::new(pair.key, pair.location, pair.value));
        }
        for (name, item) in collected {
            let value = DeclaredValue { is_collected: true, ..DeclaredValue::new(name, item.place(), item) };
            self.declare(&mut table, value);
        }
        for pair in self.pairs(root.get("entries"), "entries") {
            match table.numbers.get(pair.key) {
                Some(number) => table.declared[*number].shape = Some(pair.value),
                None => self.report_undeclared(&table, pair.key, pair.location),
            }
        }
        table
    }

    fn declare<'d>(&mut self, table: &mut ValueTable<'d>, value: DeclaredValue<'d>) {
        let name = &value.name;
        if !is_value_name(name) {
            self.mistake(value.place, format!("'{}' cannot be the name of a value", Printable(name)), NAME_RULE);
        } else if table.numbers.contains_key(name) {
            self.mistake(value.place, format!("the name '{name}' is declared twice"), "choose another one with `as`");
        } else {
            table.numbers.insert(name.clone(), table.declared.len());
            table.declared.push(value);
        }
    }

    pub(super) fn report_undeclared(&mut self, table: &ValueTable<'_>, name: &str, place: SourceLocation) {
        self.subject = ("", None);
        let hint = if table.numbers.contains_key(name) {
            "it comes from `collect`, and cannot be set".to_owned()
        } else if name.contains('.') {
            format!("for a value of a module, write {}", Printable(&name.replace('.', "/")))
        } else if table.declared.is_empty() {
            "declare it there under `values`".to_owned()
        } else {
            suggest_word(name, table.declared.iter().map(|value| value.name.as_str()))
        };
        self.mistake(place, format!("'{}' is not a value of {}", Printable(name), table.file), hint);
    }

    /// Records an assignment. It is evaluated when its value is first needed.
    pub(super) fn assign(&mut self, table: &mut ValueTable<'_>, assignment: Assignment, source: AssignmentSource) {
        let is_for_module = assignment.name().contains('/');
        if is_for_module {
            match source {
                AssignmentSource::Layer => table.module_layers.push(assignment),
                AssignmentSource::Given => table.module_given.push(assignment),
            }
            return;
        }
        if !table.declares(assignment.name()) {
            self.report_undeclared(table, assignment.name(), assignment.place);
            return;
        }
        let number = table.numbers[assignment.name()];
        let value = &mut table.declared[number];
        // A layer has no effect on a value that `with` or `--set` replaces.
        let is_overridden = value.given.iter().any(Assignment::replaces);
        if !is_overridden && let Some(layer) = value.selected_layer {
            let message = format!(
                "'{}' was used to select the layer at {}, so it cannot change after that layer",
                value.name,
                self.problems.file_and_line(layer)
            );
            self.subject = ("layers", None);
            self.mistake(assignment.place, message, "set it in a layer before that one");
        }
        match source {
            AssignmentSource::Layer => value.layers.push(assignment),
            AssignmentSource::Given => value.given.push(assignment),
        }
    }

    /// Resolves all values, and records each one with its module's prefix and the places that set it.
    pub(super) fn resolve_all(&mut self, table: &mut ValueTable<'_>, prefix: &str) {
        table.selecting_layer = None;
        for number in 0..table.declared.len() {
            let binding = self.resolve(table, number);
            let value = &table.declared[number];
            let effective = value.effective_assignments();
            let mut places = Vec::new();
            if !effective.iter().any(Assignment::replaces) {
                places.push(value.place);
            }
            places.extend(effective.iter().map(|assignment| assignment.place));
            self.pass.result.values.push(ResolvedValue { name: format!("{prefix}{}", value.name), binding, places });
        }
    }

    /// Takes the assignments for modules, and evaluates them in this file's scope. Later ones override earlier ones.
    pub(super) fn module_assignments(&mut self, table: &mut ValueTable<'_>) -> Vec<Assignment> {
        self.subject = ("layers", None);
        let mut assignments = std::mem::take(&mut table.module_layers);
        assignments.append(&mut table.module_given);
        for assignment in &mut assignments {
            if let AssignedValue::Node(document, number) = &assignment.value {
                let node = document.node(*number);
                let binding = self.with_errors(ErrorHandling::InValues, |this| this.evaluate_in(table, node));
                assignment.value = AssignedValue::Evaluated(binding);
            }
        }
        assignments
    }

    /// Resolves those of these names that are values.
    pub(super) fn resolve_names(&mut self, table: &mut ValueTable<'_>, names: &[String]) {
        for name in names {
            if let Some(number) = table.numbers.get(name).copied() {
                // The result, or the error, is now in the scope.
                drop(self.resolve(table, number));
            }
        }
    }

    pub(super) fn resolve_names_in(&mut self, table: &mut ValueTable<'_>, node: YamlNode<'_>) {
        let names = self.names_in(node);
        self.resolve_names(table, &names);
    }

    /// Returns a value's result, computing it on first use.
    fn resolve(&mut self, table: &mut ValueTable<'_>, number: usize) -> Binding {
        if let Some(binding) = table.scope.get(&table.declared[number].name) {
            return binding;
        }
        let outer_subject = std::mem::replace(&mut self.subject, ("values", None));
        let binding = self.check_dependencies(table, number).and_then(|()| {
            table.in_progress.push(number);
            let binding = self.with_errors(ErrorHandling::InValues, |this| this.visit_value(table, number));
            table.in_progress.pop();
            binding
        });
        self.subject = outer_subject;
        if matches!(binding, Err(Unavailable::Waiting(_))) {
            self.pass.needs_dry_run = true;
        }
        table.declared[number].selected_layer = table.selecting_layer;
        table.scope.bind(&table.declared[number].name, binding.clone());
        binding
    }

    /// Reports a value that depends on itself, or that ends too long a chain of values.
    fn check_dependencies(&mut self, table: &ValueTable<'_>, number: usize) -> Result<(), Unavailable> {
        let place = table.declared[number].place;
        if let Some(start) = table.in_progress.iter().position(|other| *other == number) {
            let cycle = table.in_progress[start..].iter().chain([&number]);
            let names: Vec<_> = cycle.map(|other| table.declared[*other].name.as_str()).collect();
            let message = format!("these values form a cycle: {}", names.join(" -> "));
            return Err(self.mistake(
                place,
                message,
                "a value cannot use itself; a layer adds to a list or map with NAME+",
            ));
        }
        if table.in_progress.len() >= NESTING_MAX {
            let message = format!("more than {NESTING_MAX} values depend on later ones in a row");
            return Err(self.mistake(place, message, "declare each value after those that it uses"));
        }
        Ok(())
    }

    /// Evaluates a node, after resolving the values that it uses.
    fn evaluate_in(&mut self, table: &mut ValueTable<'_>, node: YamlNode<'_>) -> Binding {
        self.resolve_names_in(table, node);
        self.evaluate(node, &table.scope)
    }

    /// Computes a value from its default and its assignments, and checks the result against its `entries`.
    pub(super) fn compute_value(&mut self, table: &mut ValueTable<'_>, number: usize) -> Binding {
        let DeclaredValue { place, node, is_collected, shape, .. } = table.declared[number];
        let name = table.declared[number].name.clone();
        let assignments = table.declared[number].effective_assignments();
        let uses_default = !assignments.iter().any(Assignment::replaces);
        let shape = match shape {
            Some(shape) => Some(self.evaluate_in(table, shape)?),
            None => None,
        };
        if is_collected {
            self.resolve_names_in(table, node);
            return self.collect_value(node, &name, shape.as_ref(), &table.scope);
        }

        // The default determines the value's type, even if it is replaced.
        let mut value = if uses_default { self.evaluate_in(table, node)? } else { Datum::new((), place) };
        let wanted = if uses_default { WantedType::of(&value) } else { self.type_of_default(node, &table.scope) };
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

        if value.is_nothing() {
            if table.has_errors {
                return Err(Unavailable::Reported);
            }
            // The message differs between an explicit null and a default that was left empty.
            let has_null_default = node.is_null() && node.as_text().is_some_and(|text| !text.is_empty());
            let is_null = !uses_default || has_null_default;
            return Err(Unavailable::NotGiven(MissingValue { name: name.into(), place, is_null }));
        }
        match shape {
            Some(shape) => {
                shapes::fit_entries(&value, &shape, &name).map_err(|errors| self.report_misfits(errors, &value))
            }
            None => Ok(value),
        }
    }

    /// The type of a default that an assignment replaces. A default that cannot be evaluated yet allows any type.
    fn type_of_default(&mut self, node: YamlNode<'_>, scope: &Arc<ValueScope>) -> WantedType {
        self.check_syntax(node);
        match node.value() {
            YamlValue::List(_) => DataType::List.into(),
            YamlValue::Map(_) => DataType::Map.into(),
            YamlValue::Scalar(scalar) => {
                // Only a scalar that is exactly one expression can give another type than a string.
                if has_expressions(node)
                    && !matches!(self.expressions.split(scalar.text)[..], [TextPiece::Expression(..)])
                {
                    return DataType::Text.into();
                }
                match self.with_errors(ErrorHandling::Ignore, |this| this.evaluate(node, scope)) {
                    Ok(default) if !default.marks.has(Marks::OUTSIDE) => WantedType::of(&default),
                    _ => DataType::Nothing.into(),
                }
            }
        }
    }

    /// Reports each error, and returns the outcome of the last one.
    fn report_misfits(&mut self, errors: Vec<ShapeError>, datum: &Datum) -> Unavailable {
        let mut outcome = Unavailable::Reported;
        for ShapeError { place, message, hint } in errors {
            let problem = self.problem(place, message, hint);
            outcome = self.fail(problem, datum.totals().marks, false);
        }
        outcome
    }
}
