//! The declaration that the ledger keeps with an object, so that the object can be found and removed without its graph.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::params::{ParamValue, Params};

/// Enough of a declaration to build the resource without its graph.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Declaration {
    pub kind: String,
    pub name: String,
    /// The parameters that identify the object and say how to check it.
    pub params: BTreeMap<String, StoredValue>,
    /// The parameters that request the removal, such as `state: absent`.
    pub ending: BTreeMap<String, String>,
}

/// A [`Declaration`] that is cheap to clone and to hash. Each new graph does both for all collected lines.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Declaration")]
pub struct SharedDeclaration {
    hash: u64,
    declaration: Arc<Declaration>,
}

impl From<Declaration> for SharedDeclaration {
    fn from(declaration: Declaration) -> Self {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&declaration);
        Self { hash, declaration: Arc::new(declaration) }
    }
}

impl std::ops::Deref for SharedDeclaration {
    type Target = Declaration;

    fn deref(&self) -> &Declaration {
        &self.declaration
    }
}

impl Hash for SharedDeclaration {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl Serialize for SharedDeclaration {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Declaration::serialize(self, serializer)
    }
}

/// A parameter's value in the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum StoredValue {
    Bool(bool),
    Count(u64),
    Text(String),
    Texts(Vec<String>),
}

impl Declaration {
    /// A resource with `state: absent`. It copies those of `fields` that are set in `params`.
    pub fn absent(kind: &str, name: &str, params: &Params, fields: &[&str]) -> Self {
        let mut stored = BTreeMap::new();
        for (field, value) in params.iter() {
            if fields.contains(&field)
                && let Some(value) = StoredValue::of(value)
            {
                stored.insert(field.to_owned(), value);
            }
        }
        let ending = BTreeMap::from([("state".to_owned(), "absent".to_owned())]);
        Self { kind: kind.to_owned(), name: name.to_owned(), params: stored, ending }
    }

    #[must_use]
    pub fn with_text(mut self, field: &str, text: impl Into<String>) -> Self {
        self.params.insert(field.to_owned(), StoredValue::Text(text.into()));
        self
    }
}

impl StoredValue {
    /// `None` for the types that the ledger does not store.
    fn of(value: &ParamValue) -> Option<Self> {
        match value {
            ParamValue::Bool(flag) => Some(Self::Bool(*flag)),
            ParamValue::Count(count) => Some(Self::Count(*count)),
            ParamValue::Text(text) => Some(Self::Text(text.clone())),
            ParamValue::Texts(texts) => Some(Self::Texts(texts.clone())),
            ParamValue::Bytes(_) | ParamValue::Seconds(_) | ParamValue::Map(_) => None,
        }
    }
}

impl From<StoredValue> for ParamValue {
    fn from(value: StoredValue) -> Self {
        match value {
            StoredValue::Bool(flag) => Self::Bool(flag),
            StoredValue::Count(count) => Self::Count(count),
            StoredValue::Text(text) => Self::Text(text),
            StoredValue::Texts(texts) => Self::Texts(texts),
        }
    }
}
