//! The modules of a crate, and what they import from each other.
//!
//! A module is named by its file without `.rs`, such as `src/mesh/join`. The top module has the name of the crate's
//! folder, such as `src`.

use std::collections::{BTreeMap, BTreeSet};

use crate::layers::source::{Path, Source, Use};

/// A chain of `use` with more steps is a circle.
const STEPS_MAX: usize = 20;

/// The Rust files below the repository, by their path.
pub(crate) type Files = BTreeMap<String, Source>;

/// All modules of a crate.
pub(crate) struct Crate<'a> {
    top: &'a str,
    modules: BTreeMap<String, Module<'a>>,
}

struct Module<'a> {
    /// The module that has the file in which this one stands.
    in_file: String,
    source: &'a Source,
}

/// A module uses an item that another file defines.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Import {
    /// The module that imports.
    pub(crate) from: String,
    /// The module whose file defines the item.
    pub(crate) to: String,
    /// The item, or `*` for all items of a module.
    pub(crate) item: String,
    /// The first line that names it.
    pub(crate) line: usize,
    /// The module only passes the item on by `pub use`.
    pub(crate) is_passed_on: bool,
}

enum Target {
    Module(String),
    Item { module: String, name: String },
}

impl<'a> Crate<'a> {
    pub(crate) fn new(files: &'a Files, top: &'a str) -> Self {
        let mut this = Self { top, modules: BTreeMap::new() };
        this.add_file(files, top);
        this
    }

    /// The file of a module.
    pub(crate) fn file(&self, module: &str) -> String {
        if module == self.top { format!("{module}/lib.rs") } else { format!("{module}.rs") }
    }

    fn add_file(&mut self, files: &'a Files, module: &str) {
        let file = self.file(module);
        let source = files.get(&file).unwrap_or_else(|| panic!("the module {module} has no file {file}"));
        self.add(files, module, module, source);
    }

    fn add(&mut self, files: &'a Files, module: &str, in_file: &str, source: &'a Source) {
        for part in &source.files {
            self.add_file(files, &format!("{module}/{part}"));
        }
        for (name, content) in &source.nested {
            self.add(files, &format!("{module}/{name}"), in_file, content);
        }
        self.modules.insert(module.to_owned(), Module { in_file: in_file.to_owned(), source });
    }

    /// All imports between files of the crate, each with its first line.
    pub(crate) fn imports(&self) -> Vec<Import> {
        let mut found = BTreeMap::new();
        for (name, module) in &self.modules {
            let is_passed_on = |used: &Use| used.is_public && !module.source.names.contains(&used.name);
            let uses = module.source.uses.iter().map(|used| (&used.path, is_passed_on(used)));
            for (path, is_passed_on) in uses.chain(module.source.paths.iter().map(|path| (path, false))) {
                let Some((to, item)) = self.definition(name, path) else { continue };
                if to != module.in_file {
                    let first = found.entry((module.in_file.clone(), to, item)).or_insert((path.line, is_passed_on));
                    *first = (first.0.min(path.line), first.1 && is_passed_on);
                }
            }
        }
        let import = |((from, to, item), (line, is_passed_on))| Import { from, to, item, line, is_passed_on };
        found.into_iter().map(import).collect()
    }

    /// The module whose file defines what a path names, and the item. The path of a module alone takes nothing from it.
    fn definition(&self, module: &str, path: &Path) -> Option<(String, String)> {
        let (module, item) = match self.follow(module, &path.segments, STEPS_MAX)? {
            Target::Item { module, name } => (module, name),
            Target::Module(module) if path.segments.last()? == "*" => (module, "*".to_owned()),
            Target::Module(_) => return None,
        };
        Some((self.modules[&module].in_file.clone(), item))
    }

    /// Follows a path that stands in a module. A path into another crate leads nowhere.
    fn follow(&self, module: &str, path: &[String], steps: usize) -> Option<Target> {
        let mut here = module.to_owned();
        for (at, segment) in path.iter().enumerate() {
            here = match segment.as_str() {
                "crate" => self.top.to_owned(),
                "super" => here.rsplit_once('/')?.0.to_owned(),
                "self" | "*" => here,
                name => match self.find(&here, name, at + 1 == path.len(), steps.checked_sub(1)?)? {
                    Target::Module(module) => module,
                    item @ Target::Item { .. } => return Some(item),
                },
            };
        }
        Some(Target::Module(here))
    }

    /// Finds a name in a module. A module and a function may share it: at the end of a path, the function counts.
    fn find(&self, module: &str, name: &str, is_last: bool, steps: usize) -> Option<Target> {
        let source = self.modules[module].source;
        let item = || {
            let defined = source.items.contains(name);
            defined.then(|| Target::Item { module: module.to_owned(), name: name.to_owned() })
        };
        let part = || {
            let part = format!("{module}/{name}");
            self.modules.contains_key(&part).then_some(Target::Module(part))
        };
        let used = || {
            let mut uses = source.uses.iter().filter(|used| used.name == name);
            uses.find_map(|used| self.follow(module, &used.path.segments, steps))
        };
        let by_glob = || {
            let mut globs = source.uses.iter().filter(|used| used.name == "*");
            globs.find_map(|glob| match self.follow(module, &glob.path.segments, steps)? {
                Target::Module(other) if other != module => self.find(&other, name, is_last, steps.checked_sub(1)?),
                _ => None,
            })
        };
        let found = if is_last { item().or_else(used).or_else(part) } else { part().or_else(item).or_else(used) };
        found.or_else(by_glob)
    }

    /// All modules with parts in files of their own, and the names of these parts.
    pub(crate) fn parents(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut parents = BTreeMap::<_, BTreeSet<_>>::new();
        for (name, _) in self.modules.iter().filter(|(name, module)| **name == module.in_file && *name != self.top) {
            if let Some((parent, part)) = name.rsplit_once('/') {
                parents.entry(parent).or_default().insert(part);
            }
        }
        parents
    }
}

/// The part of a module that another module is or stands below: `join` for `src/mesh` and `src/mesh/join/client`.
pub(crate) fn part_of<'a>(module: &str, other: &'a str) -> Option<&'a str> {
    other.strip_prefix(module)?.strip_prefix('/')?.split('/').next()
}
