//! Expands one declaration into its items, and keeps what it made last while a value is not there yet.

use std::borrow::Cow;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use mgmt_base::diagnostic::Printable;
use mgmt_engine::reason::Deferral;
use mgmt_resources::traits::{CreatedPaths, Subject};

use super::evaluate::has_expressions;
use super::expander::{ErrorHandling, Expander};
use super::fields::EarlierItems;
use super::output::{ExpandedItem, ItemSection, ModuleUse};
use super::rounds::ItemRound;
use crate::assemble::foreign_words::means_sensitive;
use crate::assemble::kinds::JUNCTION;
use crate::document::{YamlNode, YamlValue};
use crate::jinja::{Datum, TextPiece, Unavailable, ValueScope};

/// The keys by which a declaration is recognised after its file was edited.
const IDENTITY_KEYS: [&str; 5] = ["name", "path", "module", "for", "when"];

/// Also holds if the key is misspelled or stands in `meta`: the message about that mistake would show the secret.
fn is_meant_sensitive(node: YamlNode<'_>) -> bool {
    let YamlValue::Map(mut pairs) = node.value() else { return false };
    pairs.any(|pair| match pair.key {
        "meta" => is_meant_sensitive(pair.value),
        key => means_sensitive(key),
    })
}

impl Expander<'_> {
    pub(super) fn expand_declaration(
        &mut self,
        section: ItemSection,
        node: YamlNode<'_>,
        module: &Arc<ModuleUse>,
        file: &ItemRound,
    ) {
        self.subject = (section.name(), None);
        let mut secrets = section.traits().secret_fields.iter().chain(&["password"]).filter_map(|key| node.get(key));
        if is_meant_sensitive(node) || secrets.any(|secret| !has_expressions(secret)) {
            self.problems.hide_lines(node.place(), node.last_line());
        }
        if section.is_about(Subject::File) {
            self.check_written_content(node);
        }
        let is_computed =
            has_expressions(node) || ["for", "when", "template"].iter().any(|key| node.get(key).is_some());
        let key = is_computed.then(|| self.memory_key(section, node, module));
        let last = key.as_ref().and_then(|key| self.input.memory.get(key)).map_or(&[][..], Vec::as_slice);
        let is_use = matches!(section, ItemSection::Use);
        let earlier: HashMap<Cow<'_, str>, _> = last
            .iter()
            .take_while(|_| !is_use)
            .filter(|item| !item.note.is_elsewhere)
            .filter_map(|item| Some((item.get("name")?.text()?, &**item)))
            .collect();
        let start = self.pass.items.len();
        let steps = self.pass.list_steps.len();
        let errors = self.problems.errors();
        let result = self.expand_rounds(section, node, module, file, &earlier);
        self.walk.note((&key, result.is_ok()));
        // The trail does not know the items of a module that waits.
        self.require(result.is_ok() || !is_use);
        if let Err(Unavailable::Waiting(_)) = result {
            self.pass.items.truncate(start);
            self.pass.list_steps.truncate(steps);
            self.pass.items.extend(
                last.iter()
                    .map(|item| Arc::new(ExpandedItem { is_kept: true, place: node.place(), ..(**item).clone() })),
            );
        }
        if let Some(key) = key {
            let items = self.items_to_remember(section, start, last);
            self.pass.result.memory.insert(key, items);
        }
        match result {
            Ok(()) => {}
            Err(Unavailable::Waiting(reason)) => {
                self.add_placeholder(section, node, module, &file.scope, reason);
                if is_use {
                    let prefix = format!("{}at {}/", module.prefix, self.problems.place(node.place()));
                    self.add_list_step(module, prefix, start);
                }
            }
            Err(_) => {
                self.pass.result.gaps.has_errors = true;
                self.pass.result.may_lack_secrets |= is_use && self.problems.errors() > errors;
            }
        }
    }

    fn memory_key(&mut self, section: ItemSection, node: YamlNode<'_>, module: &ModuleUse) -> String {
        let texts = IDENTITY_KEYS.map(|key| node.get(key).and_then(YamlNode::as_text).unwrap_or_default());
        let key = format!("{}\n{}\n{}", module.identity, section.name(), texts.join("\n"));
        if !self.walk.kind.is_update() {
            let occurrences = self.pass.declarations.entry(key.clone()).or_default();
            *occurrences += 1;
            self.walk.step.occurrence = *occurrences;
        }
        format!("{key}\n{}", self.walk.step.occurrence)
    }

    fn expand_rounds(
        &mut self,
        section: ItemSection,
        node: YamlNode<'_>,
        module: &Arc<ModuleUse>,
        file: &ItemRound,
        earlier: &EarlierItems<'_>,
    ) -> Result<(), Unavailable> {
        let once = |applies| vec![ItemRound { scope: Arc::clone(&file.scope), applies }];
        let rounds = match section {
            _ if !file.applies => once(false),
            // Here `hosts` names other hosts.
            ItemSection::Collect => once(
                self.round(node, &file.scope, false)?.applies
                    && self.host_names(node, &file.scope)?.is_none_or(|hosts| hosts.patterns().next().is_some()),
            ),
            _ => self.rounds(node, &file.scope).inspect_err(|_| self.check_syntax(node))?,
        };
        // On another host, the loop may have other rounds.
        self.pass.result.gaps.has_unnamed_modules |= matches!(section, ItemSection::Use) && node.get("for").is_some();
        self.walk.note(node.get("for").is_some());
        if rounds.iter().all(|round| !round.applies) {
            self.check_syntax(node);
        }
        for round in rounds {
            self.subject = (section.name(), None);
            let mut item = ExpandedItem::new(section, module, node.place());
            match section {
                ItemSection::Use => {
                    self.use_module(node, module, &round)?;
                    continue;
                }
                ItemSection::Resources(_) if round.applies => {
                    self.fill_resource(&mut item, node, &round.scope, earlier)?;
                    item.inherit_meta();
                }
                ItemSection::Resources(_) => self.fill_elsewhere(&mut item, node, &round.scope),
                _ if round.applies => self.fill_fields(&mut item, node, &round.scope)?,
                _ => {
                    self.pass.result.gaps.collects_elsewhere |= matches!(section, ItemSection::Collect);
                    continue;
                }
            }
            let totals = item.fields.iter().map(|field| field.datum.totals());
            let (nodes, bytes) =
                totals.fold((1, 0), |(nodes, bytes), field| (nodes + 1 + field.nodes, bytes + field.bytes));
            self.count(nodes, bytes, node.place())?;
            self.pass.items.push(Arc::new(item));
        }
        Ok(())
    }

    /// Adds a resource that only waits. It represents the unknown items of a declaration.
    fn add_placeholder(
        &mut self,
        section: ItemSection,
        node: YamlNode<'_>,
        module: &Arc<ModuleUse>,
        scope: &Arc<ValueScope>,
        reason: Deferral,
    ) {
        let written = ["name", "path", "module"].iter().find_map(|key| node.get(key)?.as_text()).unwrap_or_default();
        let is_resource = matches!(section, ItemSection::Resources(_));
        self.pass.needs_dry_run = true;
        self.pass.result.gaps.has_unnamed_modules |= matches!(section, ItemSection::Use);
        self.pass.result.gaps.may_share_more |=
            written.starts_with("@@") || matches!(section, ItemSection::Use) || section.is_about(Subject::MeshKey);
        self.defer_purges(section, node, module, scope);
        let stand_in = if is_resource { section } else { ItemSection::Resources(JUNCTION) };
        let mut item = ExpandedItem::new(stand_in, module, node.place());
        if is_resource && node.get("for").or(node.get("when")).is_none() {
            self.fill_elsewhere(&mut item, node, scope);
            item.fields.retain(|field| matches!(field.name(), "after" | "order_after" | "notify"));
        }
        let label = if is_resource {
            written.trim_start_matches('@').to_owned()
        } else {
            format!("{} {written}", section.name())
        };
        let name = format!("{} at {}", Printable(label.trim()), self.problems.file_and_line(node.place()));
        item.set("name", Datum::new(name, node.place()));
        item.note = crate::assemble::model::ResourceNote {
            waits_for: Some(reason),
            is_incomplete: true,
            is_placeholder: true,
            ..Default::default()
        };
        self.pass.items.push(Arc::new(item));
    }

    /// Makes the purges wait that could remove what a declaration has made, while its path is unknown.
    pub(super) fn defer_purges(
        &mut self,
        section: ItemSection,
        node: YamlNode<'_>,
        module: &ModuleUse,
        scope: &Arc<ValueScope>,
    ) {
        let keys = match section.traits().paths {
            _ if matches!(section, ItemSection::Edges) => return,
            CreatedPaths::Nowhere => return,
            CreatedPaths::At(keys) => keys,
            CreatedPaths::Anywhere => &[],
        };
        let path = keys.iter().find_map(|key| node.get(key)?.as_text()).unwrap_or_default();
        let mut known = String::new();
        for piece in self.expressions.split(path) {
            let part = match piece {
                TextPiece::Literal(range) => Some(path[range].to_owned()),
                TextPiece::Expression(expression, _) => {
                    let text = format!("{{{{ {} }}}}", expression.source);
                    let datum =
                        self.with_errors(ErrorHandling::Ignore, |this| this.fill_in(&text, node.place(), scope));
                    datum.ok().and_then(|datum| datum.text().map(Cow::into_owned))
                }
            };
            let Some(part) = part else { break };
            known += &part;
        }
        let directory =
            known.rfind('/').map_or(Path::new("/").to_owned(), |slash| module.directory.join(&known[..=slash]));
        self.walk.note(&directory);
        self.pass.result.gaps.unknown_directories.push(mgmt_host::system::paths::normalize_path(&directory));
    }
}
