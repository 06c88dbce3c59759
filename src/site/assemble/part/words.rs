//! What the words of `--only` and `--except` name: modules, graph files, resources, or paths of the host.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, Printable, SourceLocation, closest_word};
use mgmt_base::plural::some_of;
use mgmt_engine::{Graph, Id};
use mgmt_host::system::paths::{glob, normalize_path};

use crate::assemble::expand::Expansion;
use crate::assemble::kinds::KindTable;
use crate::assemble::model::VertexTable;
use crate::assemble::options::AssembleOptions;

/// What the words say about a vertex.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Choice {
    Excepted,
    Unnamed,
    Chosen,
}

/// One of the places that declare a vertex.
struct Declaration<'a> {
    vertex: usize,
    /// The prefix of its module, such as `app/`.
    module: &'a str,
    source: u32,
}

pub(super) struct WordMatcher<'a> {
    graph: &'a Graph,
    vertices: &'a VertexTable,
    options: &'a AssembleOptions,
    declarations: Vec<Declaration<'a>>,
    /// The names of all modules, also of those for other hosts.
    modules: BTreeSet<&'a str>,
    /// For each source: its file, and those that use it.
    files: HashMap<u32, Vec<PathBuf>>,
}

fn absolute(path: &str) -> Option<PathBuf> {
    std::path::absolute(path).ok().map(|path| normalize_path(&path))
}

fn vertex_number(graph: &Graph, vertices: &VertexTable, id: &Id) -> Option<usize> {
    graph.number(id).or_else(|| vertices.other_names.get(id).copied())
}

/// Whether a word is this text, or a pattern for it. Only a pattern ignores case.
fn fits(word: &str, text: &str) -> bool {
    word == text || (word.contains(['*', '?']) && glob::matches(word, text))
}

impl<'a> WordMatcher<'a> {
    pub(super) fn new(
        graph: &'a Graph,
        vertices: &'a VertexTable,
        expansion: &'a Expansion,
        options: &'a AssembleOptions,
        problems: &GraphProblems,
    ) -> Self {
        let (mut declarations, mut files, mut module_at) = (Vec::new(), HashMap::new(), HashMap::new());
        let mut declare = |vertex, module, place: SourceLocation| {
            let sources = std::iter::successors(problems.source(place), |source| problems.source(source.via?.1));
            files.entry(place.source).or_insert_with(|| sources.filter_map(|source| absolute(&source.file)).collect());
            declarations.push(Declaration { vertex, module, source: place.source });
        };
        let mut undeclared: BTreeSet<_> = (0..vertices.locations.len()).collect();
        for origin in &expansion.origins {
            module_at.insert(origin.place, origin.module.as_str());
            for vertex in origin.resources.iter().filter_map(|id| vertex_number(graph, vertices, id)) {
                undeclared.remove(&vertex);
                declare(vertex, origin.module.as_str(), origin.place);
            }
        }
        // These are collected, or from files with `graph:`.
        for vertex in undeclared {
            let place = vertices.locations[vertex];
            declare(vertex, module_at.get(&place).copied().unwrap_or_default(), place);
        }
        let prefixes = expansion.origins.iter().map(|origin| &origin.module).chain(&expansion.gaps.unused_modules);
        let modules = prefixes.flat_map(|prefix| module_names(prefix)).collect();
        Self { graph, vertices, options, declarations, modules, files }
    }

    /// By vertex number. A vertex that several modules declare is excepted only with all of them.
    pub(super) fn choices(&self, problems: &mut GraphProblems) -> Vec<Choice> {
        let words = &self.options.site.front_end;
        let default = if words.only.is_empty() { Choice::Chosen } else { Choice::Unnamed };
        let mut of_declarations = vec![default; self.declarations.len()];
        for (option, words, choice) in
            [("--only", &words.only, Choice::Chosen), ("--except", &words.except, Choice::Excepted)]
        {
            for word in words {
                match self.find(word) {
                    Some(found) => found.into_iter().for_each(|number| of_declarations[number] = choice),
                    None => {
                        let message =
                            format!("'{}' is not a module, graph file or resource of this host", Printable(word));
                        problems.push(GraphProblem::error(None, option, message).hint(self.hint(word)));
                    }
                }
            }
        }
        let mut choices = vec![Choice::Excepted; self.graph.vertices().len()];
        for (Declaration { vertex, .. }, choice) in self.declarations.iter().zip(of_declarations) {
            choices[*vertex] = choices[*vertex].max(choice);
        }
        choices
    }

    fn matching(&self, test: impl Fn(&Declaration<'_>) -> bool) -> Vec<usize> {
        (0..self.declarations.len()).filter(|number| test(&self.declarations[*number])).collect()
    }

    /// The numbers of declarations. There are none for what only other hosts have.
    fn find(&self, word: &str) -> Option<Vec<usize>> {
        let module = word.strip_circumfix("module[", ']').unwrap_or(word);
        if self.modules.iter().any(|name| fits(module, name)) {
            return Some(self.matching(|it| module_names(it.module).any(|name| fits(module, name))));
        }
        match Id::parse(word).filter(|id| !id.kind.as_str().contains('/')) {
            Some(id) => self.find_resources(&format!("{}[{}]", KindTable::canonical(id.kind.as_str()), id.name)),
            None => self.find_paths(word),
        }
    }

    fn find_resources(&self, word: &str) -> Option<Vec<usize>> {
        let VertexTable { other_names, groups, missing, relations, .. } = self.vertices;
        let is_named = |id: &&Id| fits(word, &id.to_string());
        let members = groups.iter().filter(|(name, _)| is_named(name)).flat_map(|(_, members)| members);
        let aliases = other_names.keys().filter(is_named).chain(members);
        let aliased: BTreeSet<_> = aliases.filter_map(|id| vertex_number(self.graph, self.vertices, id)).collect();
        let found = self.matching(|it| {
            let id = &self.graph.vertices()[it.vertex].id;
            let has_path = |path: &PathBuf| fits(word, &format!("{}[{}]", id.kind, path.display()));
            is_named(&id) || aliased.contains(&it.vertex) || relations[it.vertex].owns.iter().any(has_path)
        });
        (!found.is_empty() || missing.keys().chain(groups.keys()).any(|id| is_named(&id))).then_some(found)
    }

    /// An absolute path is first one of the host, because `/srv` must not mean all of a site in `/srv/site`.
    fn find_paths(&self, word: &str) -> Option<Vec<usize>> {
        let (here, site) = (absolute(word)?, normalize_path(&self.options.directory));
        let is_within =
            |path: &Path, top: &Path| path.starts_with(top) || fits(&top.to_string_lossy(), &path.to_string_lossy());
        let writers = self.matching(|it| {
            word.starts_with('/')
                && self.vertices.relations[it.vertex].written_paths().any(|path| is_within(path, &here))
        });
        let tops = [normalize_path(&site.join(word)), here].into_iter().filter(|top| !site.starts_with(top));
        let declared =
            tops.map(|top| self.matching(|it| self.files[&it.source].iter().any(|file| is_within(file, &top))));
        std::iter::once(writers).chain(declared).find(|found| !found.is_empty())
    }

    fn hint(&self, word: &str) -> String {
        let site = normalize_path(&self.options.directory);
        let files = self.files.values().flatten().filter_map(|file| file.strip_prefix(&site).ok()?.to_str());
        let parts: Vec<_> = self.modules.iter().copied().chain(BTreeSet::from_iter(files)).collect();
        let ids: Vec<_> = self.graph.vertices().iter().map(|vertex| vertex.id.to_string()).collect();
        let known = parts.iter().copied().chain(ids.iter().map(String::as_str));
        let has_word = |name: &&str| !word.is_empty() && name.split(['[', ']', '/', '.']).any(|piece| piece == word);
        match known.clone().find(has_word).or_else(|| closest_word(word, known)) {
            Some(name) => format!("did you mean '{}'?", Printable(name)),
            None => format!(
                "write kind[name], as `mgmt expand` shows it, or one of: {}",
                some_of(parts.into_iter().map(Printable))
            ),
        }
    }
}

/// `app` and `app/db` for the prefix `app/db/`.
fn module_names(prefix: &str) -> impl Iterator<Item = &str> {
    prefix.match_indices('/').map(|(slash, _)| &prefix[..slash])
}
