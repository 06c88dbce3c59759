//! A graph file or directory, with all files that it has used and what it has made last.

pub(super) mod changes;
mod exposure;
pub(super) mod named_files;
pub(super) mod sensitive_lines;
pub(super) mod unread_files;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::is_world_readable;
use mgmt_host::system::files::privacy::SiteAccess;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::{HostServices, Machine};

use super::expander::{Expander, ExpansionInput, ExpansionPass};
use super::merge::{complete_duplicates, name_shared_trees};
use super::module_order::{item_origin, order_modules};
use super::output::{Expansion, ExpansionMemory, HostInputs};
use super::trail::{ExpansionTrail, NodeText, PassKind, TrailWalk};
use super::typos::find_typos;
use super::write::write_document;
use crate::assemble::collect_exports::kept::KeptExports;
use crate::assemble::kinds::KindTable;
use crate::assemble::options::AssembleOptions;
use crate::assemble::top_level::declares_name;
use crate::document::{self, Document};
use crate::front_end::{ForeignFile, FrontEndOptions, TranslationInput};
use crate::jinja::{Marks, TemplateSet, run_bounded};
use crate::known_exports::KnownExports;
use crate::secrets::OpenedSecrets;
use crate::site_files::{
    SiteFile, SiteFiles, graph_path, is_graph_directory, is_graph_member, is_misnamed_member, list_directory,
};
use exposure::exposed_secrets;

/// Where a graph starts.
#[derive(Clone)]
enum SiteRoot {
    File(PathBuf),
    /// A directory whose name ends in `.d`, with what it contains.
    Directory(PathBuf, Result<Vec<PathBuf>, GraphProblem>),
    Text(Arc<SiteFile>),
}

/// The files of a graph at one moment. It can be expanded many times, for other hosts, facts and announcements.
pub struct GraphSite {
    root: SiteRoot,
    files: Arc<SiteFiles>,
    templates: TemplateSet,
    /// Whether the next assemblies keep what later ones and updates can use. Their options have to stay the same then.
    pub keeps_results: bool,
    /// That of the last expansion, until the assembly takes it.
    pub(in crate::assemble) trail: Option<ExpansionTrail>,
    pub(in crate::assemble) kept_exports: KeptExports,
    secrets: Arc<OpenedSecrets>,
    memory: Arc<ExpansionMemory>,
    host_inputs: Option<HostInputs>,
    access: OnceLock<Arc<SiteAccess>>,
    /// Set by the first expansion of a file in another language.
    foreign: Option<ForeignFile>,
}

/// What a [`GraphSite`] has read.
pub struct SiteProbe {
    root: SiteRoot,
    files: Arc<SiteFiles>,
}

impl SiteProbe {
    /// Whether any of these files has changed since it was read.
    pub fn is_outdated(&self) -> bool {
        self.files.are_outdated() || matches!(&self.root, SiteRoot::Directory(path, known) if members(path) != *known)
    }
}

/// The items of all files.
struct ExpandedFiles {
    pass: ExpansionPass,
    walk: TrailWalk,
    has_second_format: bool,
    /// Whether a limit was reached, or an update has given up.
    is_stopped: bool,
}

fn members(directory: &Path) -> Result<Vec<PathBuf>, GraphProblem> {
    let paths =
        list_directory(directory).map_err(|error| GraphProblem::error(None, "", format!("cannot be read: {error}")))?;
    Ok(paths.into_iter().filter(|path| is_graph_member(path) || is_misnamed_member(path)).collect())
}

/// Adds a remedy to the problem of a directory that has other YAML files, as a renamed copy of `graph.d` does.
fn explain_missing(path: &Path, file: Arc<SiteFile>) -> Arc<SiteFile> {
    let has_others = |directory| graph_path(directory) == path && members(directory).is_ok_and(|it| !it.is_empty());
    match &file.bytes {
        Err(problem) if file.is_missing && path.parent().is_some_and(has_others) => {
            let hint = "create this file and list the other files under `use`, or rename the directory to end in .d";
            Arc::new(SiteFile::new(Err(problem.clone().hint(hint.to_owned()))))
        }
        _ => file,
    }
}

impl GraphSite {
    fn new(root: SiteRoot) -> Self {
        let files = Arc::<SiteFiles>::default();
        Self {
            root,
            templates: TemplateSet::new(Arc::clone(&files)),
            keeps_results: false,
            trail: None,
            kept_exports: KeptExports::default(),
            secrets: Arc::default(),
            files,
            memory: Arc::default(),
            host_inputs: None,
            access: OnceLock::new(),
            foreign: None,
        }
    }

    /// The graph in a file or directory (`-`: standard input). Problems are reported when it is assembled.
    pub fn open(path: &Path) -> Self {
        if path.as_os_str() == "-" {
            return Self::new(SiteRoot::Text(Arc::new(SiteFile::new(document::read(path)))));
        }
        let path = graph_path(&std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
        Self::new(if is_graph_directory(&path) {
            SiteRoot::Directory(path.clone(), members(&path))
        } else {
            SiteRoot::File(path)
        })
    }

    /// The graph in a text.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self::new(SiteRoot::Text(Arc::new(SiteFile::new(Ok(bytes.to_vec())))))
    }

    /// The same graph as it is on disk now. It remembers what this one has made last.
    #[must_use]
    pub fn reopen(&self) -> Self {
        let site = match &self.root {
            SiteRoot::File(path) | SiteRoot::Directory(path, _) => Self::open(path),
            SiteRoot::Text(text) => Self::new(SiteRoot::Text(Arc::clone(text))),
        };
        Self { memory: Arc::clone(&self.memory), secrets: Arc::clone(&self.secrets), ..site }
    }

    /// The absolute path at which it starts; `None` for a text.
    pub fn path(&self) -> Option<&Path> {
        if let SiteRoot::File(path) | SiteRoot::Directory(path, _) = &self.root { Some(path) } else { None }
    }

    /// Tells which of its sources are private.
    pub(in crate::assemble) fn access(&self, options: &AssembleOptions) -> &Arc<SiteAccess> {
        let read = || self.path().map_or_else(|| SiteAccess::public(&options.directory), SiteAccess::of_graph);
        self.access.get_or_init(|| Arc::new(read()))
    }

    /// Whether it starts at this absolute path.
    pub fn is_at(&self, path: Option<&Path>) -> bool {
        path.is_some() && self.path() == path
    }

    /// Remembers an expansion as the one in force.
    pub fn remember(&mut self, expansion: Expansion) {
        self.memory = Arc::new(expansion.memory);
    }

    /// Frees memory that only another expansion would use.
    pub fn free_documents(&self) {
        self.files.free_documents();
    }

    /// The files that were read, and those that were looked for.
    pub fn paths(&self) -> BTreeSet<PathBuf> {
        self.files.paths()
    }

    /// A hash of each file that was read.
    pub fn digests(&self) -> BTreeMap<PathBuf, String> {
        let digest = |path: PathBuf| Some((path.clone(), short_digest(self.files.get(&path).bytes.as_deref().ok()?)));
        self.paths().into_iter().filter_map(digest).collect()
    }

    /// The hash of a graph that is no file.
    pub fn text_digest(&self) -> Option<String> {
        if let SiteRoot::Text(text) = &self.root { text.bytes.as_deref().ok().map(short_digest) } else { None }
    }

    /// Whether it is in another language.
    pub const fn is_translated(&self) -> bool {
        self.foreign.is_some()
    }

    /// The directory whose files are the graph.
    pub fn directory(&self) -> Option<&Path> {
        if let SiteRoot::Directory(path, _) = &self.root { Some(path) } else { None }
    }

    /// The files in that directory that look like graph files, and that nothing has read.
    pub fn ignored_files(&self) -> Vec<&Path> {
        let (SiteRoot::Directory(_, Ok(members)), read) = (&self.root, self.paths()) else { return Vec::new() };
        members.iter().filter(|path| !read.contains(*path)).map(PathBuf::as_path).collect()
    }

    /// Whether any of its files has changed since it was read.
    pub fn is_outdated(&self) -> bool {
        self.probe().is_outdated()
    }

    /// Lets another thread ask that.
    pub fn probe(&self) -> SiteProbe {
        SiteProbe { root: self.root.clone(), files: Arc::clone(&self.files) }
    }

    /// What the last expansion has read of the host; `None` if there was nothing to expand.
    pub fn host_inputs(&self) -> Option<&HostInputs> {
        self.host_inputs.as_ref()
    }

    /// Tells the front end which of its resources have errors. Returns whether the next expansion differs because of that.
    pub(in crate::assemble) fn report_refused(&mut self, expansion: &Expansion, problems: &GraphProblems) -> bool {
        let both = self.foreign.as_mut().zip(expansion.translation.as_ref());
        both.is_some_and(|(file, translation)| file.note_refused(translation, problems))
    }

    /// The file, if it is in another language.
    fn open_foreign(&mut self, options: &FrontEndOptions) -> Result<Option<&ForeignFile>, GraphProblem> {
        if self.foreign.is_none() {
            let file = match &self.root {
                SiteRoot::File(path) => Some(self.files.get(path)),
                SiteRoot::Text(text) => Some(Arc::clone(text)),
                SiteRoot::Directory(..) => None,
            };
            self.foreign = ForeignFile::open(file.as_ref().and_then(|file| file.bytes.as_deref().ok()), options)?;
        }
        Ok(self.foreign.as_ref())
    }

    pub(in crate::assemble) fn expand(
        &mut self,
        (options, host): (&AssembleOptions, &HostServices),
        known_exports: &KnownExports,
        kinds: KindTable<'_>,
        problems: &mut GraphProblems,
    ) -> Expansion {
        let mut expansion = Expansion::default();
        let file = match self.open_foreign(&options.site.front_end) {
            Ok(Some(file)) => file,
            Ok(None) => return self.expand_files((options, &host.machine), known_exports, kinds, problems),
            Err(problem) => {
                problems.push(problem);
                return expansion;
            }
        };
        let input = TranslationInput {
            options: &options.site.front_end,
            directory: &options.directory,
            hostname: &options.hostname,
            is_review: options.site.is_review,
            known: known_exports,
            kinds: kinds.built_in,
            host,
        };
        let mut translation = file.translate(&input, problems);
        expansion.documents.push(Arc::clone(&translation.document));
        expansion.secret_places = std::mem::take(&mut translation.secret_places);
        expansion.key_prefixes.extend(translation.collected_kind.map(str::to_owned));
        expansion.gaps.unknown_directories = std::mem::take(&mut translation.unknown_directories);
        expansion.translation = Some(translation);
        problems.extend(self.exposed_secrets(&expansion));
        expansion
    }

    /// The warning for such a file with secrets that all users can read. mgmt changes no file of its user.
    fn exposed_secrets(&self, expansion: &Expansion) -> Option<GraphProblem> {
        let SiteRoot::File(path) = &self.root else { return None };
        let warning =
            || GraphProblem::warning(None, "", "has sensitive values in clear text, and all users can read it");
        (!expansion.secret_places.is_empty() && is_world_readable(path))
            .then(|| warning().hint("chmod 600 it".to_owned()))
    }

    /// Only the first expansion of these files has a dry run. This makes the next one find the same mistakes.
    pub(in crate::assemble) fn repeat_dry_run(&mut self) {
        self.host_inputs = None;
    }

    fn input<'a>(
        &'a self,
        (options, host): (&'a AssembleOptions, &'a HostInputs),
        known_exports: &'a KnownExports,
        kinds: KindTable<'a>,
    ) -> ExpansionInput<'a> {
        let Self { files, templates, memory, secrets, .. } = self;
        ExpansionInput {
            options,
            kinds,
            known_exports,
            files,
            templates,
            host,
            memory,
            secrets,
            access: self.access(options),
        }
    }

    fn expand_files(
        &mut self,
        (options, machine): (&AssembleOptions, &Machine),
        known_exports: &KnownExports,
        kinds: KindTable<'_>,
        problems: &mut GraphProblems,
    ) -> Expansion {
        let host = HostInputs::new(options);
        let input = self.input((options, &host), known_exports, kinds);
        let kind = if self.keeps_results { PassKind::Record } else { PassKind::Plain };
        let ExpandedFiles { mut pass, walk, has_second_format, is_stopped } =
            self.expand_roots(input, TrailWalk { kind, ..TrailWalk::default() }, problems);
        self.trail = (self.keeps_results && has_second_format).then_some(walk.trail);
        pass.result.gaps.unused_modules.retain(|prefix| !pass.used_modules.contains_key(prefix));
        if !is_stopped && (has_second_format || self.directory().is_some()) {
            name_shared_trees(&mut pass.items, &options.directory);
            let wrong_references = order_modules(&mut pass);
            problems.extend(wrong_references);
            if options.is_partial() {
                pass.result.origins = pass.items.iter().map(|item| item_origin(item)).collect();
            }
            complete_duplicates(&mut pass.items);
            for item in pass.items.iter().filter(|item| item.note.has_only_known_secrets) {
                let resources = item_origin(item).resources.into_iter();
                pass.result.value_sources.extend(resources.filter_map(|id| Some((id, item.sources.clone()?))));
            }
            problems.extend(exposed_secrets(&pass.items));
            problems.extend(find_typos(&pass, options, machine));
            let document = write_document(&pass.items, &mut pass.result);
            pass.result.documents.push(Arc::new(document));
            self.host_inputs = Some(host);
        }
        pass.result.note_flags(kinds);
        pass.result
    }

    fn expand_roots(&self, input: ExpansionInput<'_>, walk: TrailWalk, problems: &mut GraphProblems) -> ExpandedFiles {
        let mut expander = Expander::new(input, problems);
        let kind = walk.kind;
        (expander.pass.nodes, expander.pass.bytes, expander.walk) = (walk.trail.nodes, walk.trail.bytes, walk);
        let (first_format, second_format): (Vec<_>, Vec<_>) =
            self.open_roots(&mut expander).into_iter().partition(|(_, document)| declares_name(document));
        for (path, document) in first_format.iter().filter(|_| kind != PassKind::Mesh) {
            if !second_format.is_empty() {
                expander.walk.note((path, NodeText(document.root()), document.unknown_tags().len()));
            }
            let maps = ["resources", "types"].into_iter().filter_map(|key| document.root().get(key));
            maps.for_each(|map| expander.find_kinds(map, path.parent().unwrap_or(path)));
        }
        let expand_all = |expander: &mut Expander<'_>| {
            for (path, document) in &second_format {
                let given = expander.command_line_values();
                expander.pass.open_modules = vec![path.clone()];
                expander.expand_file(path, document, String::new(), given, Marks::NONE, &[]);
            }
        };
        let wants_dry_run = self.host_inputs.is_none() || input.options.site.is_review;
        let mut expand = || {
            expand_all(&mut expander);
            if kind != PassKind::Mesh {
                expander.check_command_line_values();
                expander.walk.trail.effects = expander.settle_effects(expander.walk.trail.effects);
            }
            let pass =
                std::mem::replace(&mut expander.pass, ExpansionPass { is_dry_run: true, ..ExpansionPass::default() });
            let trail = &mut expander.walk.trail;
            (trail.nodes, trail.bytes) = (pass.nodes, pass.bytes);
            trail.needs_dry_run |= pass.needs_dry_run;
            // The dry run finds the mistakes that would show only when other hosts have announced something.
            if trail.needs_dry_run && wants_dry_run {
                expander.dry_run(expand_all);
            }
            pass
        };
        let result = if second_format.is_empty() { Ok(expand()) } else { run_bounded(expand) };
        let mut pass = result.unwrap_or_else(|error| {
            expander.report(GraphProblem::error(None, "", format!("cannot start a thread to expand it: {error}")));
            ExpansionPass::default()
        });
        expander.report_outside_failures();
        pass.result.documents = first_format.into_iter().map(|(_, document)| document).collect();
        ExpandedFiles {
            pass,
            walk: expander.walk,
            has_second_format: !second_format.is_empty(),
            is_stopped: expander.is_stopped,
        }
    }

    fn open_roots(&self, expander: &mut Expander<'_>) -> Vec<(PathBuf, Arc<Document>)> {
        let options = expander.input.options;
        let files = match &self.root {
            SiteRoot::File(path) => vec![(path.clone(), explain_missing(path, self.files.get(path)))],
            SiteRoot::Text(text) => vec![(
                options.directory.join(Path::new(&options.file).file_name().unwrap_or_default()),
                Arc::clone(text),
            )],
            SiteRoot::Directory(_, listed) => {
                let listed = listed.clone().map_err(|problem| expander.report(problem)).unwrap_or_default();
                let (paths, misnamed): (Vec<_>, _) = listed.into_iter().partition(|path| is_graph_member(path));
                for path in misnamed {
                    let message = format!("{} is not part of the graph", expander.shown_path(&path));
                    expander.report(
                        GraphProblem::warning(None, "", message).hint("its name has to end in .yaml".to_owned()),
                    );
                }
                paths
                    .into_iter()
                    .map(|path| (path.clone(), self.files.get(&path)))
                    .filter(|(_, file)| !file.is_blank())
                    .collect()
            }
        };
        let open = |(path, file): (PathBuf, Arc<SiteFile>)| {
            let path = normalize_path(&path);
            expander.open(&path, &file, None).ok().map(|document| (path, document))
        };
        files.into_iter().filter_map(open).collect()
    }
}
