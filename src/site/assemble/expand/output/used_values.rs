//! The values from which a resource with secrets is made, so that a plan can say which of them change.

use std::collections::BTreeSet;
use std::fmt;

use crate::document::{YamlNode, YamlValue};
use crate::jinja::{Datum, Marks};

/// The values that a declaration and its templates have read, and their own text.
#[derive(Debug, Default)]
pub(in crate::assemble::expand) struct ValueSources {
    pub(in crate::assemble::expand) values: Vec<(String, Datum)>,
    pub(in crate::assemble::expand) written: String,
}

/// A string, number or boolean among the values.
#[derive(Clone, PartialEq, Eq)]
pub struct UsedValue {
    /// Such as `app/database.password`.
    pub name: String,
    pub text: String,
    pub is_secret: bool,
}

impl fmt::Debug for UsedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// What one resource is made from.
#[derive(Debug, Clone, Default)]
pub struct UsedValues {
    pub values: Vec<UsedValue>,
    /// The runs of letters and digits in its declaration, its templates and its public values.
    pub public_words: BTreeSet<String>,
}

impl ValueSources {
    pub(in crate::assemble::expand) fn add_written(&mut self, node: YamlNode<'_>) {
        match node.value() {
            YamlValue::Scalar(scalar) => self.written.extend([scalar.text, "\n"]),
            YamlValue::List(items) => items.for_each(|item| self.add_written(item)),
            YamlValue::Map(pairs) => pairs.for_each(|pair| {
                self.written.extend([pair.key, "\n"]);
                self.add_written(pair.value);
            }),
        }
    }

    pub(in crate::assemble::expand) fn flatten(&self) -> UsedValues {
        let mut values = Vec::new();
        self.values.iter().for_each(|(name, datum)| add_leaves(name.clone(), datum, Marks::NONE, &mut values));
        let public = values.iter().filter(|value| !value.is_secret).map(|value| value.text.as_str());
        let words = public.chain([self.written.as_str()]).flat_map(|text| text.split(|c: char| !c.is_alphanumeric()));
        UsedValues { public_words: words.map(str::to_owned).collect(), values }
    }
}

/// The keys of a map are not named if the whole map is derived from a secret.
fn add_leaves(name: String, datum: &Datum, outer: Marks, values: &mut Vec<UsedValue>) {
    let marks = outer | datum.marks;
    if let Some(text) = datum.text() {
        values.push(UsedValue { name, text: text.into_owned(), is_secret: marks.has(Marks::HIDDEN) });
    } else if let Some(items) = datum.items() {
        items.iter().for_each(|item| add_leaves(name.clone(), item, marks, values));
    } else {
        for entry in datum.entries().unwrap_or_default() {
            let is_named = !(marks | entry.key.marks).has(Marks::HIDDEN | Marks::FOREIGN);
            let name = if is_named { format!("{name}.{}", entry.name()) } else { name.clone() };
            add_leaves(name, &entry.datum, marks, values);
        }
    }
}
