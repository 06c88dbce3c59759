//! Expands one graph file, and the modules that it uses.

mod passed_values;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation, closest_word, suggest_word};
use mgmt_host::system::paths::normalize_path;

use super::expander::{ErrorHandling, Expander};
use super::output::{ItemSection, ListStep, ModuleCaller, ModuleEdge, ModuleUse};
use super::rounds::ItemRound;
use super::shapes::{AssignedValue, Assignment};
use super::trail::PassKind;
use super::values::AssignmentSource;
use crate::assemble::collect::makes_value;
use crate::assemble::model::PruneSwitch;
use crate::assemble::top_level::{TopLevelKeys, declares_name};
use crate::assemble::unknown_keys::META_KEYS_SUPPORTED;
use crate::assemble::{convert, resources};
use crate::document::{Document, YamlNode};
use crate::jinja::DataEntry;
use crate::jinja::{Datum, Marks, Unavailable, ValueScope};
use crate::site_files::{ModuleSearch, USUAL_GRAPH_FILE, is_planted, list_directory};

/// The keys of an item of `use`.
pub const USE_KEYS: [&str; 9] = ["module", "name", "with", "pass", "after", "notify", "hosts", "for", "when"];
/// Deepest nesting of modules.
const MODULE_DEPTH_MAX: usize = 16;
/// What one use of a module counts against the limit of nodes.
const USE_NODES: usize = 50;

impl Expander<'_> {
    /// Expands a graph file without `graph:`. Its own names get the `prefix`, and it has these `marks` from its `use`.
    pub(super) fn expand_file(
        &mut self,
        path: &Path,
        document: &Arc<Document>,
        prefix: String,
        given: Vec<Assignment>,
        marks: Marks,
        inherited_meta: &[DataEntry],
    ) {
        let module = ModuleUse {
            identity: format!("{prefix} {}", path.display()),
            prefix,
            directory: path.parent().unwrap_or(path).to_owned(),
            ..ModuleUse::default()
        };
        self.visit_file(module, |this, module| this.expand_use(path, document, module, given, marks, inherited_meta));
    }

    fn expand_use(
        &mut self,
        path: &Path,
        document: &Arc<Document>,
        mut module: ModuleUse,
        given: Vec<Assignment>,
        marks: Marks,
        inherited_meta: &[DataEntry],
    ) {
        let (input, root) = (self.input, document.root());
        self.checked(|problems| TopLevelKeys::read(document, input.kinds, input.options, problems));
        let (facts, files) =
            (Arc::clone(&input.host.facts), (!self.pass.is_dry_run).then(|| Arc::clone(&input.host.files)));
        let scope = ValueScope::new(&input.options.hostname, facts, files, module.directory.clone(), marks);

        let (value_items, export_items): (Vec<_>, _) = self
            .maps(root.get("collect"), "collect", "{map: backends, hosts: ['web*']}")
            .into_iter()
            .partition(|item| makes_value(*item));
        let collected = value_items.into_iter().filter_map(|item| Some((self.collected_name(item)?, item))).collect();
        let mut table = self.declare_values(root, collected, self.shown_path(path), Arc::clone(&scope));
        if module.prefix.is_empty() {
            self.pass
                .site_values
                .extend(table.declared.iter().filter(|value| !value.is_collected).map(|value| value.name.clone()));
        }
        for assignment in given {
            // A value of `--set` may belong to another file of the directory.
            if !module.prefix.is_empty() || table.declares(assignment.name()) || assignment.name().contains('/') {
                self.assign(&mut table, assignment, AssignmentSource::Given);
            }
        }
        table.selecting_layer = root.get("hosts").inspect(|hosts| self.check_syntax(*hosts)).map(YamlNode::place);
        root.get("hosts").into_iter().for_each(|hosts| self.resolve_names_in(&mut table, hosts));
        let file = ItemRound { applies: self.file_applies(root, path, &scope), scope };
        if file.applies {
            self.apply_layers(&mut table, document, &module.directory);
            self.resolve_all(&mut table, &module.prefix);
            module.for_modules = self.module_assignments(&mut table);
            module.meta = self.file_meta(root, &file.scope, inherited_meta);
        }
        self.read_prune_switch(root, &module.prefix);
        module.ordered_at = self.read_ordered(root);
        self.finish_head(&table, &module, &file);
        let module = Arc::new(module);

        if self.walk.kind == PassKind::Mesh {
            return self.visit_readers(document, &module, &file);
        }
        self.expand_sections(root, export_items, &module, &file);
        if file.applies {
            self.note_unpassed_values(&table);
        }
        // A value of `--set` may belong to another file of the directory.
        let is_own = |assignment: &&Assignment| !module.prefix.is_empty() || !self.is_argument(assignment);
        for assignment in module.for_modules.iter().filter(is_own).collect::<Vec<_>>() {
            self.check_module_is_named(&module.prefix, assignment);
        }
    }

    /// The position of `ordered`, if it is true.
    fn read_ordered(&mut self, root: YamlNode<'_>) -> Option<SourceLocation> {
        let node = root.get("ordered")?;
        self.walk.note((node.as_text(), node.place().line, node.place().column));
        let problem = match convert::boolean(node) {
            Ok(false) => return None,
            Ok(true) if root.get("use").is_some() => return Some(node.place()),
            Ok(true) => {
                GraphProblem::warning(node.place(), "", "`ordered` has no effect, because this file has no `use`")
                    .hint("it orders modules; to order resources, write `after`".to_owned())
            }
            Err(error) => error.into_problem("", "ordered"),
        };
        self.report(problem);
        None
    }

    /// Adds the items from number `start` on to the file's list of modules, if that is ordered.
    pub(super) fn add_list_step(&mut self, user: &Arc<ModuleUse>, prefix: String, start: usize) {
        if user.ordered_at.is_some() {
            let items = start..self.pass.items.len();
            self.pass.list_steps.push(ListStep { user: Arc::clone(user), prefix, items });
        }
    }

    fn read_prune_switch(&mut self, root: YamlNode<'_>, prefix: &str) {
        // An empty one must not pass for a missing one.
        let Some(node) = convert::pairs(root).find(|pair| pair.key == "prune").map(|pair| pair.value) else { return };
        self.walk.note(node.as_text());
        let is_flag =
            |text: &str| ["true", "false", "yes", "no", "on", "off", "y", "n"].contains(&&*text.to_lowercase());
        let is_name = |text: &&str| {
            (1..=100).contains(&text.len())
                && !is_flag(text)
                && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
        };
        let result = &mut self.pass.result;
        let (message, hint) = match (node.as_text().filter(|text| !node.is_null() && is_name(text)), &result.prune) {
            _ if !prefix.is_empty() => ("a module cannot have `prune`", "move `prune` to the site's main graph file"),
            (None, _) => (
                "prune: has to be a name of letters, digits and -_.",
                "choose a name that no other site on these hosts uses, such as `prune: shop-7f3a`; to disable \
                 pruning, omit the key",
            ),
            (Some(name), Some(first)) if first.name != name => {
                ("prune: another file sets a different name", "set `prune` in only one file")
            }
            (Some(name), _) => {
                let is_noop = result.gaps.noop_sources.contains(&root.place().source);
                result.prune = Some(PruneSwitch { name: name.to_owned(), is_noop });
                return;
            }
        };
        self.report(GraphProblem::error(node.place(), "", message).hint(hint.to_owned()));
    }

    fn expand_sections<'d>(
        &mut self,
        root: YamlNode<'d>,
        export_items: Vec<YamlNode<'d>>,
        module: &Arc<ModuleUse>,
        file: &ItemRound,
    ) {
        let kinds = self.input.kinds;
        let mut sections = vec![(ItemSection::Use, self.maps(root.get("use"), "use", "module: NAME"))];
        let mut maps = Vec::from_iter(root.get("resources"));
        for section in self.maps(root.get("sections"), "sections", "name: …") {
            self.pass.result.gaps.has_errors |= self.check_keys(section, &["name", "resources"]).is_err();
            maps.extend(section.get("resources"));
        }
        maps.iter().for_each(|map| self.find_kinds(*map, &module.directory));
        let lists = self.checked(|problems| {
            maps.into_iter().flat_map(|map| resources::kind_lists(map, kinds, problems)).collect::<Vec<_>>()
        });
        for (_, info, list) in lists {
            self.pass.result.gaps.has_errors |= info.is_none();
            sections
                .extend(info.map(|info| (ItemSection::Resources(info), self.maps(Some(list), info.name, "name: …"))));
        }
        sections.push((ItemSection::Edges, self.maps(root.get("edges"), "edges", "{from: …, to: …}")));
        sections.push((ItemSection::Collect, export_items));
        let all = sections.into_iter().flat_map(|(section, items)| items.into_iter().map(move |item| (section, item)));
        self.visit_declarations(all.collect(), module, file);
    }

    /// Reports an assignment such as `app/port` if the file with this prefix has no `use` of that name.
    pub(super) fn check_module_is_named(&mut self, prefix: &str, assignment: &Assignment) {
        let (gaps, name) = (&self.pass.result.gaps, format!("{prefix}{}", assignment.name()));
        let modules = self.pass.used_modules.keys().chain(&gaps.unused_modules);
        let modules: std::collections::BTreeSet<_> =
            modules.filter(|module| module.starts_with(prefix) && module.len() > prefix.len()).collect();
        if !gaps.has_errors && !gaps.has_unnamed_modules && !modules.iter().any(|module| name.starts_with(*module)) {
            let module = assignment.name().split('/').next().unwrap_or_default();
            let hint = suggest_word(module, modules.iter().map(|module| module[prefix.len()..].trim_end_matches('/')));
            self.subject = ("", None);
            self.mistake(assignment.place, format!("no module is used as '{}'", Printable(module)), hint);
        }
    }

    /// The assignments of `with`, which is a map, or an expression that gives one.
    fn with_values(&mut self, item: YamlNode<'_>, scope: &Arc<ValueScope>) -> Result<Vec<Assignment>, Unavailable> {
        let assign = |key: &str, place, binding| Assignment {
            key: key.to_owned(),
            place,
            value: AssignedValue::Evaluated(binding),
        };
        if let Some(node) = item.get("with").filter(|node| node.as_text().is_some_and(|text| text.contains("{{"))) {
            let map = self.evaluate(node, scope)?;
            let Some(entries) = map.entries().or(map.is_nothing().then_some(&[])) else {
                return Err(self.refuse(
                    &map,
                    format!("with must be a map, but this is {}", map.data_type()),
                    "write NAME: VALUE",
                ));
            };
            entries.iter().try_for_each(|entry| self.check_not_foreign(&entry.key, "with"))?;
            let entries = entries.iter().filter(|entry| !entry.datum.is_nothing() || entry.name().ends_with('-'));
            return Ok(entries
                .map(|entry| assign(entry.name(), entry.key.place, Ok(entry.datum.clone().marked(map.marks))))
                .collect());
        }
        let pairs = self.pairs(item.get("with"), "with").into_iter();
        let given = pairs.map(|pair| (pair, self.evaluate(pair.value, scope)));
        // An `if` without `else` leaves the default in force.
        let given =
            given.filter(|(pair, binding)| pair.value.is_null() || !binding.as_ref().is_ok_and(Datum::is_nothing));
        Ok(given.map(|(pair, binding)| assign(pair.key, pair.location, binding)).collect())
    }

    /// The edges in the `after` or `notify` of the use with this prefix.
    fn module_edges(
        &mut self,
        item: YamlNode<'_>,
        key: &'static str,
        prefix: &str,
        user: &Arc<ModuleUse>,
        scope: &Arc<ValueScope>,
    ) -> Result<Vec<ModuleEdge>, Unavailable> {
        let mut edges = Vec::new();
        for reference in self.setting(item, key, scope)?.iter().flat_map(Datum::as_list) {
            self.walk.note((key, reference.fingerprint(), reference.place.line, reference.place.column));
            edges.push(ModuleEdge {
                prefix: prefix.to_owned(),
                user: Arc::clone(user),
                reference: reference.clone(),
                notifies: key == "notify",
            });
        }
        Ok(edges)
    }

    /// Notes a use that is not for this host. Its values may be missing here, so nothing in it is an error.
    fn skip_module(&mut self, item: YamlNode<'_>, user: &Arc<ModuleUse>, scope: &Arc<ValueScope>) {
        let names = self.with_errors(ErrorHandling::Ignore, |this| this.module_names(item, scope));
        self.walk.note(names.as_ref().ok().map(|(_, _, name)| name));
        let Ok((_, _, name)) = names else {
            self.pass.result.gaps.has_unnamed_modules = true;
            return;
        };
        let prefix = format!("{}{name}/", user.prefix);
        let edges =
            self.with_errors(ErrorHandling::Ignore, |this| this.module_edges(item, "after", &prefix, user, scope));
        self.pass.skipped_edges.extend(edges.into_iter().flatten());
        self.pass.result.gaps.unused_modules.push(prefix);
    }

    /// The top-level `meta` of a file, followed by the inherited one.
    fn file_meta(&mut self, root: YamlNode<'_>, scope: &Arc<ValueScope>, inherited: &[DataEntry]) -> Vec<DataEntry> {
        self.subject = ("meta", None);
        let mut entries = Vec::new();
        let node = root.get("meta").filter(|node| self.check_keys(*node, &META_KEYS_SUPPORTED).is_ok());
        for pair in self.pairs(node, "meta") {
            match self.evaluate(pair.value, scope) {
                Ok(datum) if datum.is_nothing() => {}
                Ok(datum) if !datum.totals().marks.has(Marks::OUTSIDE) => {
                    if self.check_not_secret(&datum, "meta").is_ok() {
                        entries.push(DataEntry::new(pair.key, datum));
                    }
                }
                Err(Unavailable::Reported) => {}
                _ => {
                    _ = self.mistake(
                        pair.location,
                        "`meta` of a whole file cannot depend on other hosts or on files",
                        "use values and facts",
                    )
                }
            }
        }
        entries.extend_from_slice(inherited);
        let noop = entries.iter().find(|entry| entry.name() == "noop").and_then(|entry| entry.datum.text());
        if noop.is_some_and(|text| !["false", "no", "n", "off"].contains(&&*text.to_lowercase())) {
            self.pass.result.gaps.noop_sources.push(root.place().source);
        }
        entries
    }

    fn file_applies(&mut self, root: YamlNode<'_>, path: &Path, scope: &Arc<ValueScope>) -> bool {
        let (hosts, options) = (root.get("hosts").unwrap_or(root), self.input.options);
        self.subject = ("", None);
        if options.site.is_for_no_host {
            ["values", "layers"].into_iter().filter_map(|key| root.get(key)).for_each(|node| self.check_syntax(node));
            return false;
        }
        let result = self.is_for_this_host(root, scope);
        match result {
            Ok(false) if !options.strict && self.shown_path(path) == options.file => {
                let message = format!("nothing is applied: this file is not for this host, {}", options.hostname);
                self.report(GraphProblem::warning(hosts.place(), "", message));
            }
            Err(Unavailable::Waiting(_)) => {
                _ = self.mistake(
                    hosts.place(),
                    "`hosts` of a whole file cannot wait for a value",
                    "set `hosts` on a `use` item or a resource instead",
                )
            }
            _ => {}
        }
        result.unwrap_or(false)
    }

    /// One round of an item of `use`.
    pub(super) fn use_module(
        &mut self,
        item: YamlNode<'_>,
        user: &Arc<ModuleUse>,
        round: &ItemRound,
    ) -> Result<(), Unavailable> {
        self.check_keys(item, &USE_KEYS)?;
        if !round.applies {
            self.skip_module(item, user, &round.scope);
            return Ok(());
        }
        self.count(USE_NODES, 0, item.place())?;
        let (module, named, name) = self.module_names(item, &round.scope)?;
        let mut given = self.with_values(item, &round.scope)?;
        let for_this = |assignment: &Assignment| {
            let key = assignment.key.strip_prefix(&name)?.strip_prefix('/')?.to_owned();
            Some(Assignment { key, ..assignment.clone() })
        };
        given.extend(user.for_modules.iter().filter_map(for_this));
        let path = self.find_module(&module, &named, &user.directory)?;
        if self.pass.open_modules.contains(&path) {
            let cycle = self.pass.open_modules.iter().skip_while(|open| **open != path).chain([&path]);
            let cycle: Vec<_> = cycle.map(|path| self.shown_path(path)).collect();
            return Err(self.refuse(
                &named,
                format!("these modules form a cycle: {}", cycle.join(" -> ")),
                "move what they share into another module",
            ));
        } else if self.pass.open_modules.len() > MODULE_DEPTH_MAX {
            return Err(self.refuse(
                &named,
                format!("modules are nested deeper than {MODULE_DEPTH_MAX}"),
                "include them from one file instead of nesting them",
            ));
        }
        let prefix = format!("{}{name}/", user.prefix);
        if let Some(first) = self.pass.used_modules.insert(prefix.clone(), item.place()) {
            let hint = format!("give each use its own `name`; the first is at {}", self.problems.file_and_line(first));
            return Err(self.refuse(
                &named.marked(round.scope.marks),
                format!("the module name '{name}' is used twice"),
                hint,
            ));
        }
        let document = self.open(&path, &self.input.files.get(&path), Some(("used by", item.place())))?;
        if declares_name(&document) {
            return Err(self.refuse(
                &named,
                format!("{} has `graph:`, and cannot be a module", self.shown_path(&path)),
                "convert it with `mgmt import`",
            ));
        }
        for key in ["after", "notify"] {
            let edges = self.module_edges(item, key, &prefix, user, &round.scope)?;
            self.pass.module_edges.extend(edges);
        }
        let given = [self.passed_values(item, &round.scope, &document)?, given].concat();
        self.pass.open_modules.push(path.clone());
        self.pass.callers.push(ModuleCaller::new(item, &name, &round.scope, &given));
        let start = self.pass.items.len();
        self.expand_file(&path, &document, prefix.clone(), given, round.scope.marks, &user.meta);
        self.add_list_step(user, prefix, start);
        self.pass.callers.pop();
        self.pass.open_modules.pop();
        Ok(())
    }

    /// The module as written, with its position, and the name of this use.
    fn module_names(
        &mut self,
        item: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<(String, Datum, String), Unavailable> {
        let module = self.text_setting(item, "module", scope)?;
        let (module, named) =
            module.ok_or_else(|| self.mistake(item.place(), "the key 'module' is missing", "write `module: NAME`"))?;
        let stem =
            module.trim_end_matches(&format!("/{USUAL_GRAPH_FILE}")).trim_end_matches('/').trim_end_matches(".yaml");
        let default = stem.rsplit('/').next().unwrap_or(stem).to_owned();
        Ok((module, named, self.text_setting(item, "name", scope)?.map_or(default, |(name, _)| name)))
    }

    fn find_module(&mut self, module: &str, named: &Datum, directory: &Path) -> Result<PathBuf, Unavailable> {
        let ModuleSearch { is_path, folders, file } = ModuleSearch::new(module, directory);
        let found = folders
            .iter()
            .map(|folder| (folder, normalize_path(&folder.join(&file))))
            .find(|(_, path)| !self.input.files.get(path).is_missing);
        if let Some((folder, path)) = found {
            if !is_path && is_planted(folder, directory) {
                let message =
                    format!("{} belongs to another user, in a directory that all users may write", folder.display());
                return Err(self.refuse(named, message, "if you trust the module, refer to it by its path"));
            }
            return Ok(path);
        }
        let present: Vec<_> = folders.iter().flat_map(|folder| list_directory(folder)).flatten().collect();
        let closest = closest_word(module, present.iter().filter_map(|path| path.file_name()?.to_str()))
            .filter(|name| *name != module);
        let message = match is_path {
            true => format!("there is no {}", self.shown_path(&normalize_path(&directory.join(file)))),
            false => format!("there is no modules/{} beside this file or above it", file.display()),
        };
        Err(self.refuse(
            named,
            message,
            closest.map_or("create it, or write its path".to_owned(), |name| format!("did you mean '{name}'?")),
        ))
    }
}
