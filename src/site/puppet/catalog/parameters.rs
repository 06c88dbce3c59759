//! Reads the parameters of one resource, and knows which of them were not read.

use serde_json::Value;

use super::format::CatalogResource;
use super::index::flatten;
use crate::puppet::values::{VALUE_KEY, contains_type, decode_base64, rich_type};

/// The parameters that relate a resource to others.
pub(super) const RELATIONS: [&str; 4] = ["before", "notify", "require", "subscribe"];
/// The other parameters that all types have.
pub(super) const METAPARAMETERS: [&str; 7] = ["alias", "audit", "loglevel", "noop", "schedule", "stage", "tag"];

/// Why our kinds cannot express a resource. It quotes no value that may be a secret.
pub(super) type Unsupported = String;

pub(super) struct ParameterReader<'c> {
    pub(super) resource: &'c CatalogResource,
    read: Vec<&'static str>,
}

/// Whether a resource has a value that Puppet would not show.
pub(super) fn has_secret(resource: &CatalogResource) -> bool {
    let is_hidden = |value: &Value| contains_type(value, "Sensitive");
    !resource.sensitive_parameters.is_empty() || resource.parameters.values().any(is_hidden)
}

fn unwrap_secret(value: &Value) -> &Value {
    if rich_type(value) == Some("Sensitive") { &value[VALUE_KEY] } else { value }
}

fn scalar_text(name: &str, value: &Value) -> Result<String, Unsupported> {
    match unwrap_secret(value) {
        Value::String(text) => Ok(text.clone()),
        value @ (Value::Number(_) | Value::Bool(_)) => Ok(value.to_string()),
        value => Err(format!("`{name}` is of the type {}", rich_type(value).unwrap_or("Array or Hash"))),
    }
}

impl<'c> ParameterReader<'c> {
    pub(super) const fn new(resource: &'c CatalogResource) -> Self {
        Self { resource, read: Vec::new() }
    }

    pub(super) fn value(&mut self, name: &'static str) -> Option<&'c Value> {
        let value = self.resource.parameters.get(name)?;
        self.read.push(name);
        Some(unwrap_secret(value)).filter(|value| !value.is_null())
    }

    /// Marks parameters that make no difference here.
    pub(super) fn skip(&mut self, names: &[&'static str]) {
        self.read.extend(names.iter().filter(|name| self.resource.parameters.contains_key(**name)));
    }

    pub(super) fn text(&mut self, name: &'static str) -> Result<Option<String>, Unsupported> {
        self.value(name).map(|value| scalar_text(name, value)).transpose()
    }

    /// The parameter that names the thing itself.
    pub(super) fn name(&mut self, name: &'static str) -> Result<String, Unsupported> {
        Ok(self.text(name)?.unwrap_or_else(|| self.resource.title.clone()))
    }

    pub(super) fn texts(&mut self, name: &'static str) -> Result<Vec<String>, Unsupported> {
        self.value(name).map(flatten).unwrap_or_default().into_iter().map(|item| scalar_text(name, item)).collect()
    }

    pub(super) fn bytes(&mut self, name: &'static str) -> Result<Option<Vec<u8>>, Unsupported> {
        match self.value(name) {
            Some(value) if rich_type(value) == Some("Binary") => {
                let bytes = value[VALUE_KEY].as_str().and_then(decode_base64);
                bytes.map(Some).ok_or_else(|| format!("`{name}` is not valid base64"))
            }
            value => Ok(value.map(|value| scalar_text(name, value)).transpose()?.map(String::into_bytes)),
        }
    }

    pub(super) fn boolean(&mut self, name: &'static str) -> Result<Option<bool>, Unsupported> {
        self.choice(name, &[("true", true), ("yes", true), ("false", false), ("no", false)])
    }

    /// A boolean whose default is `false`.
    pub(super) fn is_set(&mut self, name: &'static str) -> Result<bool, Unsupported> {
        Ok(self.boolean(name)? == Some(true))
    }

    pub(super) fn number(&mut self, name: &'static str) -> Result<Option<u64>, Unsupported> {
        self.text(name)?.map(|text| text.parse().map_err(|_| format!("`{name}` is not a whole number"))).transpose()
    }

    /// The meaning of one of several words.
    pub(super) fn choice<T: Copy>(
        &mut self,
        name: &'static str,
        words: &[(&str, T)],
    ) -> Result<Option<T>, Unsupported> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let meaning = words.iter().find(|(word, _)| *word == text).map(|(_, meaning)| Some(*meaning));
        let shown = || if has_secret(self.resource) { "this value" } else { &text };
        meaning.ok_or_else(|| format!("no mgmt kind supports `{name} => {}`", shown()))
    }

    /// Checks that a parameter is missing or one of these words.
    pub(super) fn only(&mut self, name: &'static str, words: &[&str]) -> Result<(), Unsupported> {
        self.choice(name, &words.iter().map(|word| (*word, ())).collect::<Vec<_>>()).map(drop)
    }

    /// `ensure` as `present` or `absent`. Returns whether it is `absent`.
    pub(super) fn is_absent(&mut self) -> Result<bool, Unsupported> {
        Ok(self.choice("ensure", &[("present", false), ("absent", true)])? == Some(true))
    }

    /// Marks all parameters, for a resource that is removed.
    pub(super) fn skip_all(&mut self) {
        self.read.push("*");
    }

    /// Checks that all parameters were read.
    pub(super) fn finish(self) -> Result<(), Unsupported> {
        let is_known =
            |name: &str| [&self.read[..], &RELATIONS, &METAPARAMETERS].iter().any(|names| names.contains(&name));
        let unread = self.resource.parameters.iter().find(|(name, value)| !value.is_null() && !is_known(name));
        unread.filter(|_| !is_known("*")).map_or(Ok(()), |(name, _)| Err(format!("no mgmt kind supports `{name}`")))
    }
}
