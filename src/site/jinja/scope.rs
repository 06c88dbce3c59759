//! The names that an expression can use: the values of its graph file, loop variables, `host`, `facts`, `file` and
//! `exists`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use mgmt_base::diagnostic::SourceLocation;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_host::system::paths::normalize_path;
use minijinja::value::{Enumerator, Object};
use minijinja::{Error, ErrorKind, Value};
use parking_lot::{Mutex, MutexGuard};

use super::data::{DataEntry, Datum};
use super::mutable::changeable_copy;
use super::rewrite::HOST_FUNCTION_PREFIX;
use super::trace::{FailedLookup, Marks, TemplateInput, Unavailable, add_marks, with_trace};
use crate::host_files::HostFiles;

/// What a name stands for.
pub(crate) type Binding = Result<Datum, Unavailable>;

/// Names in the order in which they were first read.
pub(crate) type ReadNames = indexmap::IndexSet<Box<str>, foldhash::fast::RandomState>;

/// The facts of a host. They are collected when the first one is used.
pub(crate) struct LazyFacts {
    facts: LazyLock<Datum, Box<dyn FnOnce() -> Datum + Send>>,
    used: Mutex<BTreeSet<String>>,
}

impl LazyFacts {
    pub(crate) fn new(collect: impl FnOnce() -> serde_json::Value + Send + 'static) -> Arc<Self> {
        let collect = Box::new(move || {
            let (facts, place) = (collect(), SourceLocation::START);
            let mut entries = Datum::from_json(&facts, Marks::NONE, place).entries().unwrap_or_default().to_vec();
            // A label has no quotes, so `canary=no` is a word.
            for labels in entries.iter_mut().filter(|entry| entry.name() == "labels") {
                let word = |label: &DataEntry| DataEntry { key: label.key.clone(), datum: label.datum.as_word() };
                labels.datum = Datum::map(labels.datum.entries().unwrap_or_default().iter().map(word).collect(), place);
            }
            Datum::map(entries, place)
        });
        Arc::new(Self { facts: LazyLock::new(collect), used: Mutex::default() })
    }

    /// The names of the facts that were used.
    pub(crate) fn used(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.used.lock()
    }

    /// Whether a fact that was used has another value in `now`.
    pub(crate) fn differ_from(&self, now: &Self) -> bool {
        let of = |facts: &Self, name| facts.facts.get(name).map(Datum::fingerprint);
        self.used().iter().any(|name| of(self, name) != of(now, name))
    }

    pub(super) fn get(&self, name: &str) -> Option<&Datum> {
        let mut used = self.used();
        if !used.contains(name) {
            used.insert(name.to_owned());
        }
        self.facts.get(name)
    }
}

impl fmt::Debug for LazyFacts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("facts")
    }
}

impl Object for LazyFacts {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        with_trace(|trace| trace.add_input(TemplateInput::Fact(key.clone())));
        if self.get(name).is_some_and(Datum::is_nothing) && name == "address" {
            set_unavailable(Unavailable::Waiting(Deferral::new(Reason::Value, "an address of this host")));
        }
        self.facts.value.get_attr(name).ok().filter(|fact| !fact.is_undefined())
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.facts.entries().unwrap_or_default().iter().map(|entry| entry.key.read()).collect())
    }
}

fn set_unavailable(reason: Unavailable) {
    with_trace(|trace| _ = trace.unavailable.get_or_insert(reason));
}

/// The names of one graph file.
#[derive(Debug)]
struct FileNames {
    values: Mutex<BTreeMap<Box<str>, Binding>>,
    /// While they are recorded.
    read: Mutex<Option<ReadNames>>,
    /// The names that were asked for while they had no binding.
    missed: Mutex<BTreeSet<Box<str>>>,
    facts: Arc<LazyFacts>,
    file_function: Value,
    exists_function: Value,
}

/// The names at one place of a graph file.
#[derive(Debug)]
pub(crate) struct ValueScope {
    file: Arc<FileNames>,
    variables: Vec<(Arc<str>, Datum)>,
    /// The marks that every evaluation starts with.
    pub(crate) marks: Marks,
}

impl ValueScope {
    /// The scope of a graph file in `directory`, without values. Without `files`, every file of the host is empty.
    pub(crate) fn new(
        host: &str,
        facts: Arc<LazyFacts>,
        files: Option<Arc<HostFiles>>,
        directory: PathBuf,
        marks: Marks,
    ) -> Arc<Self> {
        let function = |read: fn(Option<&HostFiles>, &Path, Marks) -> Value| {
            let (files, directory) = (files.clone(), directory.clone());
            Value::from_function(move |earlier: u8, path: &str| {
                let path_marks = end_path(Marks(earlier))?;
                Ok::<_, Error>(read(files.as_deref(), &normalize_path(&directory.join(path)), path_marks))
            })
        };
        let (file_function, exists_function) = (function(read_file), function(path_exists));
        let values = Mutex::new(BTreeMap::from([("host".into(), Ok(Datum::new(host, SourceLocation::START)))]));
        let (read, missed) = Default::default();
        let file = Arc::new(FileNames { values, read, missed, facts, file_function, exists_function });
        Arc::new(Self { file, variables: Vec::new(), marks })
    }

    /// The scope inside a `for` or `when`, whose expression had these marks.
    pub(crate) fn inner(&self, mut variables: Vec<(Arc<str>, Datum)>, marks: Marks) -> Arc<Self> {
        variables.extend_from_slice(&self.variables);
        Arc::new(Self { file: Arc::clone(&self.file), variables, marks: self.marks | marks.only(Marks::OUTSIDE) })
    }

    /// Sets a value for the whole graph file.
    pub(crate) fn bind(&self, name: &str, binding: Binding) {
        self.file.values.lock().insert(name.into(), binding);
    }

    pub(crate) fn get(&self, name: &str) -> Option<Binding> {
        self.variable(name).map(Ok).or_else(|| {
            if let Some(read) = self.file.read.lock().as_mut().filter(|read| !read.contains(name)) {
                read.insert(name.into());
            }
            let binding = self.peek(name);
            if binding.is_none() && !self.file.missed.lock().contains(name) {
                self.file.missed.lock().insert(name.into());
            }
            binding
        })
    }

    /// The names that expressions of this graph file have asked for, and that it does not declare.
    pub(crate) fn undefined_names(&self) -> Vec<String> {
        let missed = self.file.missed.lock();
        missed.iter().filter(|name| self.peek(name).is_none()).map(ToString::to_string).collect()
    }

    /// The variable of a loop.
    pub(crate) fn variable(&self, name: &str) -> Option<Datum> {
        self.variables.iter().find(|(variable, _)| **variable == *name).map(|(_, datum)| datum.clone())
    }

    /// A value of the graph file. This does not count as reading it.
    pub(crate) fn peek(&self, name: &str) -> Option<Binding> {
        self.file.values.lock().get(name).cloned()
    }

    /// Also returns the names of the graph file that the work has asked for, except within another recording.
    pub(crate) fn recording<T>(&self, work: impl FnOnce() -> T) -> (T, ReadNames) {
        let outer = self.file.read.lock().replace(ReadNames::default());
        (work(), std::mem::replace(&mut *self.file.read.lock(), outer).unwrap_or_default())
    }

    pub(super) fn facts(&self) -> &LazyFacts {
        &self.file.facts
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let variables = self.variables.iter().map(|(name, _)| name.to_string());
        variables.chain(self.file.values.lock().keys().map(ToString::to_string)).chain(["facts".to_owned()]).collect()
    }
}

impl Object for ValueScope {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        with_trace(|trace| {
            trace.scope_lookups += 1;
            trace.add_input(TemplateInput::Name(key.clone()));
        });
        let not_given = match self.get(name) {
            Some(Ok(datum)) => return Some(read_value(name, &datum)),
            Some(Err(Unavailable::NotGiven(missing))) => Some(missing),
            Some(Err(reason)) => {
                set_unavailable(reason);
                return None;
            }
            None if name == "facts" => return Some(Value::from_dyn_object(Arc::clone(&self.file.facts))),
            None if name.strip_prefix(HOST_FUNCTION_PREFIX) == Some("file") => {
                return Some(self.file.file_function.clone());
            }
            None if name.strip_prefix(HOST_FUNCTION_PREFIX) == Some("exists") => {
                return Some(self.file.exists_function.clone());
            }
            None if is_function(name) => return None,
            None => None,
        };
        with_trace(|trace| {
            trace.failed_lookup = Some(FailedLookup { name: key.clone(), map: None, is_certain: true, not_given })
        });
        None
    }
}

/// A value, or the template's own copy if it changes lists and maps.
fn read_value(name: &str, datum: &Datum) -> Value {
    let value = datum.read();
    match with_trace(|trace| trace.copies.as_ref().map(|copies| copies.get(name).cloned())) {
        None => value,
        Some(Some(copy)) => copy,
        Some(None) => {
            let copy = changeable_copy(&value);
            with_trace(|trace| trace.copies.get_or_insert_default().insert(name.to_owned(), copy.clone()));
            copy
        }
    }
}

/// Whether a name leads to the facts or files of the host.
pub(crate) fn is_host_name(name: &str) -> bool {
    name == "facts" || matches!(name.strip_prefix(HOST_FUNCTION_PREFIX), Some("file" | "exists"))
}

/// Whether a name belongs to the language.
pub(super) fn is_function(name: &str) -> bool {
    name.starts_with(HOST_FUNCTION_PREFIX)
        || ["range", "dict", "namespace", "error", "loop", "self", "super", "caller", "omit"].contains(&name)
}

/// Returns the marks of a path that has just been evaluated. The evaluation had the `earlier` ones before.
fn end_path(earlier: Marks) -> Result<Marks, Error> {
    let path_marks = add_marks(Marks::NONE);
    add_marks(earlier | Marks::OUTSIDE);
    with_trace(|trace| trace.add_input(TemplateInput::HostFile));
    if path_marks.has(Marks::FOREIGN) {
        with_trace(|trace| trace.has_foreign_path = true);
        return Err(ErrorKind::InvalidOperation.into());
    }
    Ok(path_marks)
}

fn wait_for_file(path: &Path, path_marks: Marks, why: &str) {
    let file = match path_marks.has(Marks::HIDDEN) {
        true => "a file with a secret name".to_owned(),
        false => format!("the file {}", path.display()),
    };
    let deferral = Deferral::new(Reason::HostFile, format!("{file}: {why}"));
    set_unavailable(Unavailable::Waiting(Deferral { missing_file: Some(path.into()), ..deferral }));
}

/// `file(PATH)`.
fn read_file(files: Option<&HostFiles>, path: &Path, path_marks: Marks) -> Value {
    match files.map(|files| files.get(path)) {
        None => {}
        Some(Ok(file)) => {
            if file.is_private {
                add_marks(Marks::PRIVATE);
                mgmt_engine::redaction::add_secret(&file.text);
            }
            return file.text.into();
        }
        Some(Err(why)) => wait_for_file(path, path_marks, &why),
    }
    "".into()
}

/// `exists(PATH)`.
fn path_exists(files: Option<&HostFiles>, path: &Path, path_marks: Marks) -> Value {
    let exists = files.map_or(Ok(true), |files| files.exists(path));
    exists.inspect_err(|why| wait_for_file(path, path_marks, why)).unwrap_or_default().into()
}
