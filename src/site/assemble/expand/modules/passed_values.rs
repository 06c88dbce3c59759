//! Passes values to a module by name, and notes the values that a caller has but does not pass.

use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation, suggest_word};
use mgmt_host::system::paths::glob;

use crate::assemble::convert;
use crate::assemble::expand::expander::Expander;
use crate::assemble::expand::output::ModuleCaller;
use crate::assemble::expand::shapes::{AssignedValue, Assignment, split_operation};
use crate::assemble::expand::trail::PassKind;
use crate::assemble::expand::values::ValueTable;
use crate::document::{Document, YamlNode};
use crate::jinja::{Binding, Datum, Unavailable, ValueScope};

const PASS_REMEDY: &str = "add it to `pass`, or set it in `with`";
const DECLARE_REMEDY: &str = "declare it under the module's `values`, and add it to `pass`";

fn keys_of<'d>(map: Option<YamlNode<'d>>) -> impl Iterator<Item = &'d str> {
    map.into_iter().flat_map(convert::pairs).map(|pair| pair.key)
}

/// What follows from not passing a value, with the remedy. `own` is `None` if the module does not declare the value.
fn consequence(outer: &Binding, own: Option<&Binding>) -> Option<(&'static str, &'static str)> {
    match (outer, own) {
        (Err(Unavailable::NotGiven(_) | Unavailable::Reported), _) => None,
        (_, None) => Some(("it is undefined in the module", DECLARE_REMEDY)),
        (_, Some(Err(Unavailable::NotGiven(_)))) => Some(("it is undefined in the module", PASS_REMEDY)),
        (Ok(outer), Some(Ok(own))) if outer.has_same_text(own) => None,
        (_, Some(Ok(_))) => Some(("the module uses a different default", PASS_REMEDY)),
        (_, Some(Err(_))) => None,
    }
}

impl ModuleCaller {
    pub(super) fn new(item: YamlNode<'_>, name: &str, scope: &Arc<ValueScope>, given: &[Assignment]) -> Self {
        // A key of `with` counts even if its expression leaves the default in effect.
        let written = keys_of(item.get("with")).map(|key| split_operation(key).0.to_owned());
        let passed = written.chain(given.iter().map(|assignment| assignment.name().to_owned())).collect();
        Self { name: name.to_owned(), place: item.place(), scope: Arc::clone(scope), passed }
    }
}

impl Expander<'_> {
    /// The assignments of `pass`. A value that the caller has left empty keeps the module's default.
    pub(super) fn passed_values(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
        module: &Document,
    ) -> Result<Vec<Assignment>, Unavailable> {
        let mut assignments = Vec::new();
        for entry in self.setting(item, "pass", scope)?.iter().flat_map(Datum::as_list) {
            let pattern = self.single_text(entry, "an entry of pass")?;
            for (key, binding) in self.values_matching(&pattern, entry.place, scope, module)? {
                if !matches!(binding, Err(Unavailable::NotGiven(_))) {
                    assignments.push(Assignment { key, place: entry.place, value: AssignedValue::Evaluated(binding) });
                }
            }
        }
        Ok(assignments)
    }

    fn values_matching(
        &mut self,
        pattern: &str,
        place: SourceLocation,
        scope: &ValueScope,
        module: &Document,
    ) -> Result<Vec<(String, Binding)>, Unavailable> {
        let value = |name: &str| Some((name.to_owned(), scope.get(name)?));
        if !pattern.contains(['*', '?']) {
            return value(pattern).map(|value| vec![value]).ok_or_else(|| {
                let hint = suggest_word(pattern, scope.names().iter().map(String::as_str));
                self.mistake(place, format!("pass: '{}' is not a value of this file", Printable(pattern)), hint)
            });
        }
        let declared = keys_of(module.root().get("values")).filter(|name| glob::matches(pattern, name));
        let found: Vec<_> = declared.filter_map(value).collect();
        if found.is_empty() && pattern != "*" {
            let message = format!("pass: '{}' matches no value", Printable(pattern));
            return Err(self.mistake(place, message, "a pattern passes only values that both files declare"));
        }
        Ok(found)
    }

    /// Notes each value of a caller that the module which was just expanded has tested, or has another default for.
    pub(super) fn note_unpassed_values(&mut self, table: &ValueTable<'_>) {
        // Other passes evaluate only a part of the module, or use sample values.
        let is_complete = matches!(self.walk.kind, PassKind::Plain | PassKind::Record) && !self.pass.is_dry_run;
        let Some(caller) = self.pass.callers.last().filter(|_| is_complete && self.problems.errors() == 0) else {
            return;
        };
        let declared = table.declared.iter().filter(|value| !value.is_collected).map(|value| value.name.clone());
        let mut notes = Vec::new();
        for name in declared.chain(table.scope.undefined_names()).filter(|name| !caller.passed.contains(name)) {
            let Some(outer) = self.pass.callers.iter().rev().find_map(|caller| caller.scope.peek(&name)) else {
                continue;
            };
            if let Some((consequence, remedy)) = consequence(&outer, table.scope.peek(&name).as_ref()) {
                let message =
                    format!("'{name}' is not passed to module[{}], so {consequence}", Printable(&caller.name));
                notes.push(GraphProblem::note(caller.place, "", message).hint(remedy.to_owned()));
            }
        }
        notes.into_iter().for_each(|note| self.report_once(note));
    }
}
