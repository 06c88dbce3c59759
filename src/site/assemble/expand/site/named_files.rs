//! All files that a site names, whatever the host. Nothing is evaluated: an expression in a name stands for any text.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation};
use mgmt_host::system::paths::{glob, normalize_path};

use crate::assemble::convert;
use crate::assemble::kinds::KindTable;
use crate::document::{YamlNode, YamlValue};
use crate::jinja::{TemplateSet, run_bounded};
use crate::secrets::is_secret_file;
use crate::site_files::{
    KIND_MANIFEST, KINDS_FOLDER, ModuleSearch, SiteFiles, is_graph_directory, is_graph_member, list_directory,
};

/// The files that some graphs name, directly or through their modules.
#[derive(Default)]
pub struct NamedFiles {
    files: Arc<SiteFiles>,
    /// The graph files, modules included.
    pub graphs: BTreeSet<PathBuf>,
    value_files: BTreeSet<PathBuf>,
    templates: BTreeSet<PathBuf>,
    /// Sources, secrets and the like, which are not parsed.
    opaque: BTreeSet<PathBuf>,
    /// The folders of custom kinds.
    kinds: BTreeSet<PathBuf>,
    /// The names that lead to nothing, each with the file that has it.
    missing: Vec<(PathBuf, GraphProblem)>,
    /// Whether a graph file cannot be parsed, and so may name more.
    pub(crate) is_incomplete: bool,
}

impl NamedFiles {
    /// Follows the names from these graph files or `.d` directories, which are absolute.
    pub fn of(roots: impl IntoIterator<Item = PathBuf>) -> Self {
        let (mut named, mut pending) = (Self::default(), Vec::from_iter(roots));
        while let Some(path) = pending.pop() {
            let path = normalize_path(&path);
            if is_graph_directory(&path) {
                pending.extend(list_directory(&path).into_iter().flatten().filter(|path| is_graph_member(path)));
            } else if named.graphs.insert(path.clone()) {
                let file = named.files.get(&path);
                match file.document() {
                    Ok(document) => {
                        named.add_layers(&path, document.root());
                        named.add_resources(&path, document.root());
                        let modules = items(document.root().get("use")).filter_map(|item| item.get("module"));
                        pending.extend(modules.flat_map(|name| named.find_modules(&path, name)));
                    }
                    Err(_) => named.is_incomplete |= !file.is_blank(),
                }
            }
        }
        named
    }

    /// All files, and the directories that are copied.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.graphs, &self.value_files, &self.templates, &self.opaque].into_iter().flatten()
    }

    /// All those paths, the templates that templates include, and the folders of the custom kinds that are used.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn with_includes_and_kinds(&self) -> std::io::Result<BTreeSet<PathBuf>> {
        let (templates, _) = run_bounded(|| self.follow_templates())?;
        Ok(self.paths().chain(&self.kinds).chain(&templates).map(|path| normalize_path(path)).collect())
    }

    /// The names that lead to nothing, and the syntax errors of value files and templates, each with its file.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn problems(&self) -> std::io::Result<Vec<(PathBuf, GraphProblem)>> {
        let of_values = self.value_files.iter().filter_map(|path| Some((path.clone(), self.value_file_problem(path)?)));
        let (_, of_templates) = run_bounded(|| self.follow_templates())?;
        Ok(self.missing.iter().cloned().chain(of_values).chain(of_templates).collect())
    }

    fn value_file_problem(&self, path: &Path) -> Option<GraphProblem> {
        match Some(self.files.get(path)).filter(|file| !file.is_blank())?.document() {
            Ok(document) if matches!(document.root().value(), YamlValue::Map(_)) => None,
            Ok(document) => Some(GraphProblem::error(document.root().place(), "", "a value file must be a map")),
            Err(problem) => Some(problem),
        }
    }

    /// The templates with those that they include, and their problems.
    fn follow_templates(&self) -> (BTreeSet<PathBuf>, Vec<(PathBuf, GraphProblem)>) {
        let (templates, mut problems) = (TemplateSet::new(Arc::clone(&self.files)), Vec::new());
        let (mut seen, mut pending) = (self.templates.clone(), self.templates.clone());
        while let Some(path) = pending.pop_first() {
            let (name, text) = (path.to_string_lossy(), self.files.get(&path).text().unwrap_or_default());
            if let Some(error) = templates.syntax_error(&name) {
                let problem = GraphProblem::error(text.location(error.range.start), "", error.message);
                problems.push((path.clone(), problem.hint(error.hint)));
            }
            for (offset, included) in templates.includes(&name) {
                if !templates.exists(&included) {
                    problems.push((path.clone(), missing(text.location(offset), "template", &included)));
                } else if seen.insert(PathBuf::from(&included)) {
                    pending.insert(included.into());
                }
            }
        }
        (seen, problems)
    }

    fn find_modules(&mut self, user: &Path, name: YamlNode<'_>) -> Vec<PathBuf> {
        let Some(pattern) = pattern_of(name) else { return Vec::new() };
        let search = ModuleSearch::new(&pattern, user.parent().unwrap_or(user));
        let found = search.folders.iter().flat_map(|folder| matching_paths(folder, &search.file));
        // Of the modules with one name, the nearest is used.
        let found: Vec<_> = found.take(if pattern.contains('*') { usize::MAX } else { 1 }).collect();
        self.require(user, name, "module", &found);
        found
    }

    fn add_layers(&mut self, graph: &Path, root: YamlNode<'_>) {
        for (layer, name) in items(root.get("layers")).filter_map(|layer| Some((layer, layer.get("file")?))) {
            let found = find_files(graph, name);
            if !matches!(layer.get("optional").map(convert::boolean), Some(Ok(true))) {
                self.require(graph, name, "value file", &found);
            }
            for path in found {
                let is_opaque = layer.get("as").is_some() || is_secret_file(&path) || has_open_ending(name);
                if is_opaque { &mut self.opaque } else { &mut self.value_files }.insert(path);
            }
        }
    }

    fn add_resources(&mut self, graph: &Path, root: YamlNode<'_>) {
        for map in items(root.get("sections")).chain([root]).filter_map(|section| section.get("resources")) {
            for list in convert::pairs(map) {
                let kind = mgmt_resources::KINDS.iter().find(|info| info.name == KindTable::canonical(list.key));
                let folders = graph.ancestors().skip(1).map(|above| above.join(KINDS_FOLDER).join(list.key));
                self.kinds.extend(folders.filter(|folder| folder.join(KIND_MANIFEST).is_file()).take(1));
                let has_templates = kind.is_some_and(|info| info.traits.template_field.is_some());
                for item in items(Some(list.value)) {
                    let sources = items(item.get("fragments")).chain(item.get("source"));
                    self.opaque.extend(sources.flat_map(|name| find_files(graph, name)));
                    let Some(name) = item.get("template").filter(|_| has_templates) else { continue };
                    let found = find_files(graph, name);
                    self.require(graph, name, "template", &found);
                    if has_open_ending(name) { &mut self.opaque } else { &mut self.templates }.extend(found);
                }
            }
        }
    }

    /// An absolute path may exist only on its hosts, and a computed name may be used by none.
    fn require(&mut self, graph: &Path, name: YamlNode<'_>, what: &str, found: &[PathBuf]) {
        let written = pattern_of(name).filter(|text| found.is_empty() && !text.contains('*') && !text.starts_with('/'));
        self.missing.extend(written.map(|text| (graph.to_owned(), missing(name.place(), what, &text))));
    }
}

fn missing(place: SourceLocation, what: &str, name: &str) -> GraphProblem {
    GraphProblem::error(place, "", format!("there is no {what} '{}'", Printable(name)))
        .hint("create it, or correct the name".to_owned())
}

pub(super) fn items(list: Option<YamlNode<'_>>) -> impl Iterator<Item = YamlNode<'_>> {
    let items = if let Some(YamlValue::List(items)) = list.map(YamlNode::value) { Some(items) } else { None };
    items.into_iter().flatten()
}

/// Whether a name fits files of any type, such as a README.
fn has_open_ending(name: YamlNode<'_>) -> bool {
    name.as_text().is_some_and(|text| text.ends_with("}}"))
}

/// The name with `*` for each expression.
pub(super) fn pattern_of(name: YamlNode<'_>) -> Option<String> {
    let mut parts = name.as_text()?.split("{{");
    let start = parts.next()?.to_owned();
    parts.try_fold(start, |pattern, part| Some(pattern + "*" + part.rsplit_once("}}")?.1))
}

/// The files that a name may stand for. One that begins with an expression may be anywhere, and is not followed.
fn find_files(graph: &Path, name: YamlNode<'_>) -> Vec<PathBuf> {
    let pattern = pattern_of(name).filter(|pattern| !pattern.starts_with('*'));
    pattern.map(|pattern| matching_paths(graph.parent().unwrap_or(graph), Path::new(&pattern))).unwrap_or_default()
}

fn matching_paths(directory: &Path, pattern: &Path) -> Vec<PathBuf> {
    let mut paths = vec![directory.to_owned()];
    for part in pattern.iter().map(|part| part.to_string_lossy()) {
        let fits = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            !name.starts_with('.') && glob::matches(&part, &name)
        };
        paths = match part.contains('*') {
            true => paths.iter().flat_map(|path| list_directory(path)).flatten().filter(fits).collect(),
            false => paths.iter().map(|path| normalize_path(&path.join(&*part))).collect(),
        };
    }
    paths.retain(|path| path.exists());
    paths
}
