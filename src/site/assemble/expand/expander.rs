//! The state of one expansion: its files, its problems and its limits.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::diagnostic::{
    GraphProblem, GraphProblems, Printable, ProblemSource, Severity, SourceLocation, suggest_word,
};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_host::system::files::privacy::SiteAccess;
use mgmt_host::system::paths::normalize_path;

use super::output::{
    ExpandedItem, Expansion, ExpansionMemory, HostInputs, ListStep, ModuleCaller, ModuleEdge, children,
};
use super::trail::TrailWalk;
use crate::assemble::kinds::KindTable;
use crate::assemble::options::AssembleOptions;
use crate::assemble::top_level::declares_name;
use crate::document::{Document, NODES_MAX, YamlNode, YamlPair, YamlValue};
use crate::jinja::{Datum, EXPANSION_TIME_MAX, ExpressionCache, Marks, TemplateSet, Unavailable, is_out_of_cpu_time};
use crate::known_exports::KnownExports;
use crate::mesh_values::MeshValues;
use crate::secrets::{OpenedSecrets, is_secret_file};
use crate::site_files::{SiteFile, SiteFiles};

/// Most nodes of all values and items together.
const EXPANDED_NODES_MAX: usize = 2 * NODES_MAX;
/// Most bytes of text in them.
const EXPANDED_BYTES_MAX: usize = 128 << 20;

/// How a file came into the graph, and where.
pub(super) type FileOrigin = Option<(&'static str, SourceLocation)>;

/// What an expansion depends on.
#[derive(Clone, Copy)]
pub(super) struct ExpansionInput<'a> {
    pub(super) options: &'a AssembleOptions,
    pub(super) kinds: KindTable<'a>,
    pub(super) known_exports: &'a KnownExports,
    pub(super) files: &'a SiteFiles,
    pub(super) templates: &'a TemplateSet,
    pub(super) host: &'a HostInputs,
    pub(super) memory: &'a ExpansionMemory,
    pub(super) secrets: &'a OpenedSecrets,
    pub(super) access: &'a SiteAccess,
}

/// What happens to the errors of an evaluation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ErrorHandling {
    #[default]
    Report,
    /// A value that was not given is no error yet: this value may never be used.
    InValues,
    /// The item is not for this host.
    Ignore,
}

/// The state of one pass over all files.
#[derive(Default)]
pub(super) struct ExpansionPass {
    /// Whether sample values stand for everything that may not be there yet. Only the author's mistakes count then.
    pub(super) is_dry_run: bool,
    pub(super) items: Vec<Arc<ExpandedItem>>,
    pub(super) result: Expansion,
    /// The prefixes of all used modules, with the positions of their `use`.
    pub(super) used_modules: HashMap<String, SourceLocation>,
    /// The `after` and `notify` of these uses.
    pub(super) module_edges: Vec<ModuleEdge>,
    /// The `after` of the uses that this host skips.
    pub(super) skipped_edges: Vec<ModuleEdge>,
    /// The modules of ordered lists, in the order in which their expansion ended.
    pub(super) list_steps: Vec<ListStep>,
    /// The modules that are being expanded, outermost first.
    pub(super) open_modules: Vec<PathBuf>,
    /// The `use` of each of them.
    pub(super) callers: Vec<ModuleCaller>,
    /// The names that the files of the site itself declare.
    pub(super) site_values: BTreeSet<String>,
    /// How often each memory key has occurred.
    pub(super) declarations: HashMap<String, usize>,
    /// Whether anything was read that may not be there yet.
    pub(super) needs_dry_run: bool,
    pub(super) nodes: usize,
    pub(super) bytes: usize,
}

/// Expands graph files.
pub(super) struct Expander<'a> {
    pub(super) input: ExpansionInput<'a>,
    pub(super) problems: &'a mut GraphProblems,
    pub(super) pass: ExpansionPass,
    pub(super) walk: TrailWalk,
    pub(super) expressions: ExpressionCache,
    /// The current item, for messages: a section or kind, and a name.
    pub(super) subject: (&'static str, Option<Datum>),
    pub(super) error_handling: ErrorHandling,
    /// The templates that were searched for unknown names, by the position of their `template`.
    pub(super) searched_templates: HashSet<SourceLocation>,
    /// The kinds that were looked for, each with the directory at which the search began.
    pub(super) searched_kinds: HashSet<(PathBuf, String)>,
    mesh: OnceCell<Arc<MeshValues>>,
    sources: HashMap<(PathBuf, FileOrigin), u32>,
    secret_sources: BTreeSet<u32>,
    /// The positions in those files whose values a layer lists as `public`.
    public_places: HashSet<SourceLocation>,
    /// An item in a loop has the same problem in each round, and each use of a module may have it.
    reported: HashSet<(Option<String>, String)>,
    /// Failures with values from outside. They are warnings, unless the dry run shows a mistake at their position.
    outside_failures: BTreeMap<Option<SourceLocation>, GraphProblem>,
    /// Whether a limit was reached, or an update has given up.
    pub(super) is_stopped: bool,
}

impl<'a> Expander<'a> {
    pub(super) fn new(input: ExpansionInput<'a>, problems: &'a mut GraphProblems) -> Self {
        Self {
            input,
            problems,
            pass: ExpansionPass::default(),
            walk: TrailWalk::default(),
            expressions: ExpressionCache::default(),
            subject: ("", None),
            error_handling: ErrorHandling::Report,
            searched_templates: HashSet::new(),
            searched_kinds: HashSet::new(),
            mesh: OnceCell::new(),
            sources: HashMap::new(),
            secret_sources: BTreeSet::new(),
            public_places: HashSet::new(),
            reported: HashSet::new(),
            outside_failures: BTreeMap::new(),
            is_stopped: false,
        }
    }

    pub(super) fn mesh(&self) -> Arc<MeshValues> {
        Arc::clone(self.mesh.get_or_init(|| match &self.input.options.site.other_host {
            Some(host) => Arc::clone(&host.mesh),
            None => Arc::new(MeshValues::of(self.input.known_exports)),
        }))
    }

    /// A path as messages show it: relative if the graph was named by a relative path.
    pub(super) fn shown_path(&self, path: &Path) -> String {
        match path.strip_prefix(normalize_path(&self.input.options.directory)) {
            Ok(relative) if self.input.options.is_directory => {
                Path::new(&self.input.options.file).join(relative).display().to_string()
            }
            Ok(relative) => Path::new(&self.input.options.file).with_file_name(relative).display().to_string(),
            Err(_) => path.display().to_string(),
        }
    }

    /// The number of a file in positions.
    pub(super) fn source(&mut self, path: &Path, file: Option<&SiteFile>, via: FileOrigin) -> u32 {
        let key = (path.to_owned(), via);
        if let Some(source) = self.sources.get(&key) {
            return *source;
        }
        let text = file.filter(|_| !is_secret_file(path)).and_then(|file| file.text().ok());
        let source = self.problems.add_source(ProblemSource {
            file: self.shown_path(path),
            text,
            hidden_lines: Vec::new(),
            via,
            origin: None,
        });
        self.secret_sources.extend(is_secret_file(path).then_some(source));
        self.sources.insert(key, source);
        source
    }

    /// The marks of a value that is written at this position.
    pub(super) fn marks_at(&self, place: SourceLocation) -> Marks {
        let is_secret = self.secret_sources.contains(&place.source) && !self.public_places.contains(&place);
        if is_secret { Marks::SECRET } else { Marks::NONE }
    }

    /// Treats a value in a secret file, with all its members, like one in a plain file.
    pub(super) fn make_public(&mut self, node: YamlNode<'_>) {
        self.public_places.insert(node.place());
        children(node).into_iter().for_each(|child| self.make_public(child));
    }

    /// Parses a YAML file, and reports why that fails.
    pub(super) fn open(&mut self, path: &Path, file: &SiteFile, via: FileOrigin) -> Result<Arc<Document>, Unavailable> {
        let document = file.document();
        // Messages about files with `graph:` have one line. In a broken file, any line may be of a sensitive resource.
        let forbids_excerpts =
            |line: &str| line.starts_with("graph:") || line.contains("sensitive:") || line.contains("password:");
        let has_excerpts = match &document {
            Ok(document) => !declares_name(document),
            Err(_) => file.text().is_ok_and(|text| !text.as_str().lines().any(forbids_excerpts)),
        };
        let source = self.source(path, has_excerpts.then_some(file), via);
        // A locked password hash looks like a tag.
        let tags = document.iter().flat_map(|document| document.unknown_tags());
        for (location, _) in tags.filter(|(_, tag)| tag.contains('$')) {
            self.problems.hide_lines(location.in_source(source), location.line);
        }
        match document {
            Ok(document) if source == 0 => Ok(document),
            Ok(document) => Ok(Arc::new(document.in_source(source))),
            Err(mut problem) => {
                let start = (self.shown_path(path) != self.problems.file()).then_some(SourceLocation::START);
                problem.location = problem.location.or(start).map(|location| location.in_source(source));
                self.pass.result.gaps.has_errors = true;
                self.pass.result.may_lack_secrets = true;
                self.report(problem);
                Err(Unavailable::Reported)
            }
        }
    }

    /// Reports a problem, unless it has been reported.
    pub(super) fn report(&mut self, problem: GraphProblem) {
        let place = problem.location.map(|location| self.problems.place(location));
        if self.error_handling == ErrorHandling::Ignore {
            return;
        }
        self.walk.note((&place, &problem.subject, &problem.message, &problem.hint));
        self.report_once(problem);
    }

    /// The same for a problem that an update need not find again.
    pub(super) fn report_once(&mut self, problem: GraphProblem) {
        let place = problem.location.map(|location| self.problems.place(location));
        if self.reported.insert((place, problem.message.clone())) {
            self.outside_failures.remove(&problem.location);
            self.problems.push(problem);
        }
    }

    /// Runs a check of another module, and reports its problems once.
    pub(super) fn checked<T>(&mut self, check: impl FnOnce(&mut GraphProblems) -> T) -> T {
        let mut problems = GraphProblems::default();
        let result = check(&mut problems);
        problems.iter_mut().for_each(|problem| self.report(problem.clone()));
        result
    }

    /// An error of what is being evaluated.
    pub(super) fn problem(
        &self,
        place: SourceLocation,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> GraphProblem {
        let subject = match self.subject.1.as_ref().and_then(Datum::text) {
            Some(name) => format!("{}[{name}]", self.subject.0),
            None => self.subject.0.to_owned(),
        };
        GraphProblem::error(place, subject, message).hint(hint.into())
    }

    /// Reports a mistake in the form of a file, which no value can cause.
    pub(super) fn mistake(
        &mut self,
        place: SourceLocation,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> Unavailable {
        self.report(self.problem(place, message, hint));
        Unavailable::Reported
    }

    /// Reports that a value cannot be used.
    pub(super) fn refuse(&mut self, datum: &Datum, message: impl Into<String>, hint: impl Into<String>) -> Unavailable {
        self.fail(self.problem(datum.place, message, hint), datum.totals().marks, false)
    }

    /// Reports a failure with values that have these marks. If they come from outside, it only makes their user wait.
    pub(super) fn fail(&mut self, problem: GraphProblem, marks: Marks, is_certain: bool) -> Unavailable {
        let may_wait = marks.has(Marks::OUTSIDE) && !self.input.options.site.is_review && !self.pass.is_dry_run;
        if may_wait && self.error_handling != ErrorHandling::Ignore {
            let reason = self.problems.headline(&GraphProblem { subject: String::new(), ..problem.clone() });
            self.pass.needs_dry_run = true;
            self.walk.note((&problem.subject, &reason));
            self.outside_failures
                .entry(problem.location)
                .or_insert(GraphProblem { severity: Severity::Warning, ..problem });
            return Unavailable::Waiting(Deferral::new(Reason::Value, format!("a valid value: {reason}")));
        }
        if is_certain || !self.pass.is_dry_run {
            self.report(problem);
        }
        Unavailable::Reported
    }

    pub(super) fn report_outside_failures(&mut self) {
        std::mem::take(&mut self.outside_failures).into_values().for_each(|problem| self.report(problem));
    }

    pub(super) fn with_errors<T>(&mut self, handling: ErrorHandling, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.error_handling, handling);
        let result = work(self);
        self.error_handling = before;
        result
    }

    /// Counts what has been made. Past a limit, the expansion stops.
    pub(super) fn count(&mut self, nodes: usize, bytes: usize, place: SourceLocation) -> Result<(), Unavailable> {
        self.pass.nodes += nodes;
        self.pass.bytes += bytes;
        let limit = match &self.pass {
            _ if self.is_stopped => return Err(Unavailable::Reported),
            pass if pass.nodes > EXPANDED_NODES_MAX => format!("has more than {EXPANDED_NODES_MAX} nodes"),
            pass if pass.bytes > EXPANDED_BYTES_MAX => {
                format!("has more than {} MiB of text", EXPANDED_BYTES_MAX >> 20)
            }
            _ if is_out_of_cpu_time() => format!("takes longer than {} s of CPU time", EXPANSION_TIME_MAX.as_secs()),
            _ => return Ok(()),
        };
        self.is_stopped = true;
        self.problems.push(self.problem(place, format!("the expansion {limit}"), "check its loops and modules"));
        Err(Unavailable::Reported)
    }

    /// The pairs of the map below a key.
    pub(super) fn pairs<'d>(&mut self, node: Option<YamlNode<'d>>, key: &str) -> Vec<YamlPair<'d>> {
        let Some(node) = node else { return Vec::new() };
        if let YamlValue::Map(pairs) = node.value() {
            return pairs.collect();
        }
        self.mistake(
            node.place(),
            format!("{key} must be a map, but this is {}", node.type_name()),
            "write NAME: VALUE, without dashes",
        );
        Vec::new()
    }

    /// The items of the list below a key. Each must be a map.
    pub(super) fn maps<'d>(
        &mut self,
        node: Option<YamlNode<'d>>,
        key: &'static str,
        example: &str,
    ) -> Vec<YamlNode<'d>> {
        self.subject = (key, None);
        let Some(node) = node else { return Vec::new() };
        let YamlValue::List(items) = node.value() else {
            self.mistake(
                node.place(),
                format!("expected a list, found {}", node.type_name()),
                format!("begin each item with a dash: `- {example}`"),
            );
            return Vec::new();
        };
        let (maps, others): (Vec<_>, _) = items.partition(|item| matches!(item.value(), YamlValue::Map(_)));
        for other in others {
            self.mistake(
                other.place(),
                format!("expected a map, found {}", other.type_name()),
                format!("write `- {example}`"),
            );
        }
        maps
    }

    /// Reports the unknown keys of an item.
    pub(super) fn check_keys(&mut self, item: YamlNode<'_>, known: &[&str]) -> Result<(), Unavailable> {
        let mut result = Ok(());
        for pair in self.pairs(Some(item), "an item").into_iter().filter(|pair| !known.contains(&pair.key)) {
            result = Err(self.mistake(
                pair.location,
                format!("unknown key '{}'", Printable(pair.key)),
                suggest_word(pair.key, known.iter().copied()),
            ));
        }
        result
    }
}
