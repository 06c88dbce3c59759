//! The fields of one item: its name, its template, and where secrets and the values of other hosts may stand.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use mgmt_base::diagnostic::{Printable, closest_word};
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::ParamType;
use mgmt_resources::privacy::WrittenSecrets;
use mgmt_resources::traits::{Identity, Subject};

use super::evaluate::{all_of, has_expressions};
use super::expander::{ErrorHandling, Expander};
use super::output::used_values::ValueSources;
use super::output::{ExpandedItem, ItemSection};
use crate::assemble::convert;
use crate::document::{YamlNode, YamlPair};
use crate::jinja::{Binding, DataEntry, DataType, Datum, Marks, RenderedTemplate, Unavailable, ValueScope};
use crate::site_files::list_directory;

/// What a declaration has made last, by name.
pub(super) type EarlierItems<'m> = HashMap<Cow<'m, str>, &'m ExpandedItem>;

/// Keys whose values are shown even for a sensitive resource.
pub(super) const SHOWN_KEYS: [&str; 10] =
    ["name", "names", "path", "dirname", "basename", "key", "after", "order_after", "notify", "meta"];

/// The keys that say what to write, as a `template` for this field does.
fn content_keys(template_field: &str) -> [&'static str; 3] {
    if template_field == "block" { ["block", "line", "replace"] } else { ["content", "source", "fragments"] }
}

/// The pairs of an item that stay in the plain graph.
fn plain_pairs(node: YamlNode<'_>, section: ItemSection) -> impl Iterator<Item = YamlPair<'_>> {
    convert::pairs(node).filter(move |pair| match pair.key {
        "when" => false,
        "for" | "hosts" => matches!(section, ItemSection::Collect),
        "template" => section.traits().template_field.is_none(),
        _ => true,
    })
}

impl Expander<'_> {
    /// Fills in a resource for this host.
    ///
    /// # Errors
    /// Not even its name is known. Otherwise its note says what it lacks.
    pub(super) fn fill_resource(
        &mut self,
        item: &mut ExpandedItem,
        node: YamlNode<'_>,
        scope: &Arc<ValueScope>,
        earlier: &EarlierItems<'_>,
    ) -> Result<(), Unavailable> {
        let named = self.fill_name(item, node, scope);
        if named.is_ok()
            && item.get("names").or(item.get("name")).is_some_and(|names| names.as_list().is_empty())
            && has_expressions(node)
        {
            // A computed list of names may be empty.
            item.fields.clear();
            self.fill_elsewhere(item, node, scope);
            return Ok(());
        }
        self.subject.1 = item.get("name").cloned();
        let last = item.get("name").and_then(|name| earlier.get(&*name.text()?).copied());
        let filled = self.fill_fields(item, node, scope);
        let result = filled.and(self.fill_template(item, node, scope, last)).and(self.mark_sensitive(item, scope));
        named?;
        if result.is_ok() && item.get("sensitive").is_some() {
            let sources = self.value_sources(item, node, scope);
            item.note.secrets = self.written_secrets(item, &sources);
            item.sources = item.note.has_only_known_secrets.then(|| Arc::new(sources));
        }
        match result {
            Ok(()) => {}
            Err(reason @ Unavailable::Waiting(_)) if item.is_export() => return Err(reason),
            Err(Unavailable::Waiting(reason)) => {
                if node.get("path").is_some() && item.get("path").is_none() {
                    self.defer_purges(item.section, node, &item.module, scope);
                }
                self.pass.needs_dry_run = true;
                keep_last_version(item, last);
                item.note.waits_for = Some(reason);
            }
            Err(_) => (item.note.is_elsewhere, item.note.is_incomplete) = (true, true),
        }
        Ok(())
    }

    fn value_sources(&mut self, item: &ExpandedItem, node: YamlNode<'_>, scope: &ValueScope) -> ValueSources {
        let mut sources = ValueSources::default();
        sources.add_written(node);
        let mut names = BTreeSet::from_iter(self.names_in(node));
        if let Some(rendered) = &item.rendered {
            names.extend(rendered.names().map(str::to_owned));
            if self.private_template(rendered).is_none() {
                sources.written += &self.input.templates.text_of(rendered);
            }
        }
        for name in names {
            let datum = scope.variable(&name).or_else(|| scope.peek(&name)?.ok());
            sources.values.extend(datum.map(|datum| (format!("{}{name}", item.module.prefix), datum)));
        }
        sources
    }

    /// The secrets that an item writes into its file.
    fn written_secrets(&self, item: &ExpandedItem, sources: &ValueSources) -> Option<WrittenSecrets> {
        let fields = item.section.traits().content_fields.iter().filter_map(|key| item.get(key));
        let fields: Vec<_> = fields.filter(|datum| datum.totals().marks.has(Marks::HIDDEN)).collect();
        if fields.is_empty() || item.get("state").and_then(Datum::text).is_some_and(|state| state == "absent") {
            return None;
        }
        let contents: Vec<_> = fields.into_iter().flat_map(Datum::as_list).filter_map(Datum::text).collect();
        let values = sources.flatten().values.into_iter().filter(|value| value.is_secret).map(|value| value.text);
        let files = self.input.host.files.private_texts();
        let texts = values.chain(files.iter().map(|text| text.to_string()));
        let is_written = |text: &String| !text.is_empty() && contents.iter().any(|content| content.contains(text));
        Some(WrittenSecrets::new(texts.filter(is_written).collect::<BTreeSet<_>>()))
    }

    /// The first file of a template that is more private than the graph.
    fn private_template(&self, rendered: &RenderedTemplate) -> Option<PathBuf> {
        rendered.templates().map(|version| PathBuf::from(&*version.0)).find(|path| self.input.access.is_private(path))
    }

    /// Fills in a resource that is not made on this host, as far as needed to check it and to drop edges to it.
    pub(super) fn fill_elsewhere(&mut self, item: &mut ExpandedItem, node: YamlNode<'_>, scope: &Arc<ValueScope>) {
        item.note.is_elsewhere = true;
        item.note.is_incomplete = has_expressions(node) || node.get("template").is_some();
        self.with_errors(ErrorHandling::Ignore, |this| {
            // Values may be missing on this host.
            drop(this.fill_name(item, node, scope));
            for pair in plain_pairs(node, item.section).filter(|pair| !matches!(pair.key, "name" | "names")) {
                if !has_expressions(pair.value) || matches!(pair.key, "path" | "after" | "order_after" | "notify") {
                    drop(this.fill_field(item, pair, node, scope));
                } else {
                    item.set(pair.key, Datum::new((), pair.location));
                }
            }
        });
        if item.note.is_incomplete {
            item.fields.retain(|field| !matches!(field.name(), "name" | "names") || !field.datum.as_list().is_empty());
            if item.get("name").or(item.get("names")).is_none() {
                let written = node.get("name").or(node.get("path")).and_then(YamlNode::as_text).unwrap_or("…");
                item.set("name", Datum::new(Printable(written).to_string(), node.place()));
            }
        }
    }

    /// Sets the name that the resource has in the whole graph.
    fn fill_name(
        &mut self,
        item: &mut ExpandedItem,
        node: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<(), Unavailable> {
        let identity = item.section.traits().identity;
        let object = match identity {
            Identity::Parameter(key) => key,
            Identity::Path => "path",
            Identity::Name | Identity::Label | Identity::Keys(_) => "",
        };
        let keys = if let Identity::Keys(keys) = identity { keys } else { &[object] };
        let has_name = node.get("name").or(node.get("names")).is_some();
        for pair in plain_pairs(node, item.section)
            .filter(|pair| matches!(pair.key, "name" | "names") || (!has_name && keys.contains(&pair.key)))
        {
            self.fill_field(item, pair, node, scope)?;
        }
        if let Some(name) = item.get(object).cloned() {
            item.set("name", name);
        } else if let (Identity::Keys(keys), false) = (identity, has_name) {
            item.set("name", name_from_keys(item, keys));
        } else if !item.module.prefix.is_empty() {
            let is_own = matches!(identity, Identity::Label | Identity::Keys(_))
                || node.get(object).or(node.get("dirname")).is_some();
            let is_group = item.get("names").is_some();
            let prefixed = |name: &Datum| match name.text().filter(|name| !name.is_empty() && !name.starts_with("@@")) {
                Some(text) => name.with_text(&format!("{}{text}", item.module.prefix)),
                None => name.clone(),
            };
            for field in item.fields.iter_mut().filter(|field| is_own || (is_group && field.name() == "name")) {
                field.datum = field.datum.map_items(prefixed);
            }
        }
        Ok(())
    }

    /// Fills in all fields that the item lacks.
    pub(super) fn fill_fields(
        &mut self,
        item: &mut ExpandedItem,
        node: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<(), Unavailable> {
        all_of(plain_pairs(node, item.section).map(|pair| self.fill_field(item, pair, node, scope))).map(drop)
    }

    /// A field without a result stays as an empty one, so that its key is still checked.
    fn fill_field(
        &mut self,
        item: &mut ExpandedItem,
        pair: YamlPair<'_>,
        node: YamlNode<'_>,
        scope: &Arc<ValueScope>,
    ) -> Result<(), Unavailable> {
        // The keys of a map differ, so only those that were filled in for the name can be there already.
        if item.fields.iter().take(3 + keys_of(item).len()).any(|field| field.name() == pair.key) {
            return Ok(());
        }
        if item.section.traits().secret_fields.contains(&pair.key) {
            self.pass.result.secret_places.insert(pair.value.place());
        }
        let binding = self
            .convert(pair.value, (!node.is_literal()).then_some(scope))
            .and_then(|datum| self.admit(item, pair.key, datum, node));
        let datum = binding.as_ref().map_or_else(|_| Datum::new((), pair.value.place()), Clone::clone);
        item.fields.push(DataEntry { key: Datum::new(pair.key, pair.location), datum });
        binding.map(drop)
    }

    /// Checks that a value is allowed in a field, and gives it the form that the field takes.
    fn admit(&mut self, item: &ExpandedItem, key: &str, datum: Datum, node: YamlNode<'_>) -> Binding {
        let may_be_foreign = item.section.traits().foreign_fields.contains(&key);
        let is_json = item.section.is_about(Subject::MeshKey) && key == "value";
        if let Some(variables) = datum.entries().filter(|_| may_be_foreign && !is_json) {
            variables.iter().try_for_each(|variable| {
                self.check_not_foreign(
                    &Datum::new((), datum.place).marked(variable.key.marks),
                    "the name of a variable",
                )
            })?;
        } else if !may_be_foreign {
            self.check_not_foreign(&datum, key)?;
        }
        let is_path = match item.section {
            ItemSection::Resources(info) => {
                let is_link_target = key == "source"
                    && node.get("symlink").is_some_and(|flag| !matches!(convert::boolean(flag), Ok(false)));
                !is_link_target
                    && info.fields.iter().any(|field| {
                        matches!(field.param_type, ParamType::Path | ParamType::Paths) && field.name == key
                    })
            }
            _ => key == "pattern",
        };
        let is_shown = SHOWN_KEYS.contains(&key) && !item.section.traits().secret_fields.contains(&key);
        if is_shown || keys_of(item).contains(&key) || !matches!(item.section, ItemSection::Resources(_)) {
            self.check_not_secret(&datum, key)?;
        }
        if is_json && matches!(datum.data_type(), DataType::List | DataType::Map) {
            return Ok(
                datum.with_text(&serde_json::to_string(&datum).expect("texts, numbers, lists and maps are JSON"))
            );
        }
        if let ItemSection::Resources(info) = item.section
            && info.fields.iter().any(|field| field.param_type == ParamType::Nested && field.name == key)
        {
            return Ok(datum.with_quoted_texts());
        }
        if !is_path || item.module.directory.as_os_str() == self.input.options.directory.as_os_str() {
            return Ok(datum);
        }
        let absolute = |path: &Datum| {
            Some(path.with_text(&convert::absolute(&path.text()?, path.place, &item.module.directory).ok()?))
        };
        Ok(datum.map_items(|path| absolute(path).unwrap_or_else(|| path.clone())))
    }

    pub(super) fn check_not_foreign(&mut self, datum: &Datum, what: &str) -> Result<(), Unavailable> {
        if !datum.totals().marks.has(Marks::FOREIGN) {
            return Ok(());
        }
        let hint = "such values are allowed in file contents, in `env` and in the `value` of a kv; `host` and \
                    `address` are allowed anywhere";
        Err(self.fail(
            self.problem(datum.place, format!("{what}: a value from another host cannot be used here"), hint),
            Marks::OUTSIDE,
            true,
        ))
    }

    pub(super) fn check_not_secret(&mut self, datum: &Datum, what: &str) -> Result<(), Unavailable> {
        if !datum.totals().marks.has(Marks::HIDDEN) {
            return Ok(());
        }
        let hint = "keep names and paths out of secret files and private files; the keys of a map may be used";
        Err(self.refuse(datum, format!("{what}: this is derived from a secret, and would be shown in logs"), hint))
    }

    fn fill_template(
        &mut self,
        item: &mut ExpandedItem,
        node: YamlNode<'_>,
        scope: &Arc<ValueScope>,
        last: Option<&ExpandedItem>,
    ) -> Result<(), Unavailable> {
        let Some(field) = item.section.traits().template_field else { return Ok(()) };
        let Some((name, named)) = self.text_setting(node, "template", scope)? else { return Ok(()) };
        if let Some(other) = content_keys(field).into_iter().find(|key| item.get(key).is_some()) {
            return Err(self.mistake(
                named.place,
                format!("`template` cannot be combined with `{other}`"),
                "remove one of them",
            ));
        }
        let file = normalize_path(&item.module.directory.join(&name));
        let (path, templates): (Arc<str>, _) = (file.to_string_lossy().into(), self.input.templates);
        if !templates.exists(&path) {
            let present = list_directory(file.parent().unwrap_or(&file)).unwrap_or_default();
            let closest = closest_word(
                name.rsplit('/').next().unwrap_or_default(),
                present.iter().filter_map(|path| path.file_name()?.to_str()),
            );
            let hint = closest
                .map_or("its path is relative to this graph file".to_owned(), |name| format!("did you mean '{name}'?"));
            let problem = self.problem(named.place, format!("there is no template {}", self.shown_path(&file)), hint);
            return Err(self.fail(problem, named.marks, !named.marks.has(Marks::OUTSIDE)));
        }
        let rendered = match last
            .and_then(|last| last.rendered.as_ref())
            .filter(|rendered| templates.is_current(rendered, &path, scope))
        {
            Some(rendered) => Arc::clone(rendered),
            None => Arc::new(self.render(&path, named.place, scope)?),
        };
        self.warn_of_template(named.place, &rendered);
        let mut content = rendered.text.clone();
        (content.place, content.is_quoted) = (named.place, true);
        if let Some(private) = self.private_template(&rendered) {
            if item.is_export() {
                let message =
                    format!("{} is private, and every host of the mesh could read it", self.shown_path(&private));
                return Err(self.mistake(named.place, message, "make the template as readable as the graph file"));
            }
            content = content.marked(Marks::PRIVATE);
        }
        item.set(field, content);
        item.rendered = Some(rendered);
        Ok(())
    }

    /// Makes a resource sensitive that is made from a secret, and keeps the secret on this host.
    fn mark_sensitive(&mut self, item: &mut ExpandedItem, scope: &ValueScope) -> Result<(), Unavailable> {
        let marks = item.fields.iter().fold(scope.marks, |marks, field| marks | field.datum.totals().marks);
        item.note.is_from_outside = marks.has(Marks::OUTSIDE);
        if !marks.has(Marks::SENSITIVE) {
            return Ok(());
        }
        item.note.has_only_known_secrets = !item.has_flag("sensitive");
        item.set("sensitive", Datum::new(true, item.place));
        let secret = item.fields.iter().find(|field| field.datum.totals().marks.has(Marks::SECRET | Marks::SECRET_KEY));
        if let Some(field) = secret.filter(|_| item.section.is_about(Subject::MeshKey) || item.is_export()) {
            let message = format!(
                "{}: a secret cannot be exported or announced, because every host of the mesh could read it",
                field.name()
            );
            let problem = self.problem(field.datum.place, message, "list the hosts that need the secret in its layer");
            return Err(self.fail(problem, marks, true));
        }
        Ok(())
    }
}

fn keys_of(item: &ExpandedItem) -> &'static [&'static str] {
    if let Identity::Keys(keys) = item.section.traits().identity { keys } else { &[] }
}

/// The value of the first key, and the others with their names: `22 from=10.0.0.0/8`. Without any, the kind.
fn name_from_keys(item: &ExpandedItem, keys: &[&str]) -> Datum {
    let part = |key: &&str| {
        let value = item.get(key)?.text().filter(|value| !value.is_empty())?;
        Some(if *key == keys[0] { value.into_owned() } else { format!("{key}={value}") })
    };
    let parts: Vec<_> = keys.iter().filter_map(part).collect();
    Datum::new(if parts.is_empty() { item.section.name().to_owned() } else { parts.join(" ") }, item.place)
}

/// Gives a waiting resource the parameters of its last version, if there is one. Its edges are the present ones.
fn keep_last_version(item: &mut ExpandedItem, last: Option<&ExpandedItem>) {
    let Some(last) = last.filter(|last| !last.note.is_incomplete) else {
        item.note.is_incomplete = true;
        return;
    };
    let is_edge = |field: &DataEntry| matches!(field.name(), "after" | "order_after" | "notify");
    item.fields.retain(is_edge);
    item.fields.extend(last.fields.iter().filter(|field| !is_edge(field)).cloned());
    item.rendered.clone_from(&last.rendered);
    item.note.secrets.clone_from(&last.note.secrets);
    item.is_kept = true;
}
