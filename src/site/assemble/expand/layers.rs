//! `layers` and `--set`: values for some hosts, from value files, from secret files, and from the command line.

use std::path::Path;
use std::sync::Arc;

use mgmt_base::diagnostic::{SourceLocation, suggest_word};
use mgmt_resources::system::paths::normalize_path;

use super::expander::{ErrorHandling, Expander};
use super::shapes::split_plus;
use super::values::{AssignedValue, Assignment, ValueTable};
use crate::assemble::{convert, top_level};
use crate::document::{self, Document, YamlNode};
use crate::jinja::{Datum, Unavailable};
use crate::secrets::{self, SecretError, is_secret_file};
use crate::site_files::SiteFile;

/// The keys of a layer.
pub const LAYER_KEYS: [&str; 5] = ["hosts", "when", "values", "file", "optional"];

impl Expander<'_> {
    pub(super) fn apply_layers(&mut self, table: &mut ValueTable<'_>, document: &Arc<Document>, directory: &Path) {
        for layer in self.maps(document.root().get("layers"), "layers", "{hosts: [web1], values: {port: 8080}}") {
            self.subject = ("layers", None);
            table.choosing = Some(layer.place());
            let written = self.assignments(document, layer.get("values"), "values");
            let result = self.check_layer(layer).and_then(|()| self.layer_applies(table, layer));
            let assignments = match result {
                Ok(true) if layer.get("file").is_some() => self.read_layer(table, layer, directory),
                Ok(true) => Ok(written),
                Ok(false) => {
                    self.check_syntax(layer);
                    for assignment in written.iter().filter(|assignment| !table.declares(assignment.name())) {
                        self.report_undeclared(table, assignment.name(), assignment.place);
                    }
                    continue;
                }
                Err(reason @ Unavailable::Waiting(_)) if layer.get("file").is_none() => Ok(waiting(
                    table,
                    Some(written.into_iter().map(|assignment| assignment.key).collect()),
                    layer.place(),
                    &reason,
                )),
                Err(reason) => Err(reason),
            };
            let assignments = match assignments {
                Ok(assignments) => assignments,
                Err(reason @ Unavailable::Waiting(_)) => waiting(table, None, layer.place(), &reason),
                Err(_) => {
                    table.has_errors = true;
                    self.pass.result.may_lack_secrets = true;
                    continue;
                }
            };
            assignments.into_iter().for_each(|assignment| self.assign(table, assignment, true));
        }
    }

    fn check_layer(&mut self, layer: YamlNode<'_>) -> Result<(), Unavailable> {
        self.check_keys(layer, &LAYER_KEYS)?;
        if layer.get("file").is_some() == layer.get("values").is_some() {
            return Err(self.mistake(
                layer.place(),
                "a layer needs either `values` or `file`",
                "for both, write two layers",
            ));
        }
        Ok(())
    }

    fn layer_applies(&mut self, table: &mut ValueTable<'_>, layer: YamlNode<'_>) -> Result<bool, Unavailable> {
        if let Some(hosts) = layer.get("hosts") {
            self.resolve_names_in(table, hosts);
        }
        if !self.is_for_this_host(layer, &table.scope)? {
            return Ok(false);
        }
        for condition in self.conditions(layer)? {
            self.resolve_names(table, &condition.expression.names());
        }
        Ok(self.round(layer, &table.scope, false)?.applies)
    }

    fn assignments(&mut self, document: &Arc<Document>, map: Option<YamlNode<'_>>, what: &str) -> Vec<Assignment> {
        let pairs = self.pairs(map, what).into_iter();
        pairs
            .map(|pair| Assignment {
                key: pair.key.to_owned(),
                place: pair.location,
                value: AssignedValue::Node(Arc::clone(document), pair.value.number()),
            })
            .collect()
    }

    fn read_layer(
        &mut self,
        table: &mut ValueTable<'_>,
        layer: YamlNode<'_>,
        directory: &Path,
    ) -> Result<Vec<Assignment>, Unavailable> {
        self.resolve_names_in(table, layer);
        let Some((name, named)) = self.text_setting(layer, "file", &table.scope)? else { return Ok(Vec::new()) };
        let is_optional = layer.get("optional").map(convert::boolean).transpose().map_err(|error| {
            self.report(error.into_problem("layers", "optional"));
            Unavailable::Reported
        })?;
        let path = normalize_path(&directory.join(name));
        let (mut file, shown) = (self.input.files.get(&path), self.shown_path(&path));
        if is_secret_file(&path) {
            self.host_names(layer, &table.scope)?;
            self.pass.result.secret_files.insert(path.clone());
            if self.input.options.site.lists_secrets {
                table.has_errors = true;
                return Ok(Vec::new());
            }
        }
        if file.is_missing && is_optional == Some(true) {
            return Ok(Vec::new());
        } else if file.is_missing {
            let hint = match shown.strip_suffix(".age") {
                Some(plain) => format!("create it with `mgmt secret edit {shown}` or `mgmt secret encrypt {plain}`"),
                None => "create it, or write `optional: true`".to_owned(),
            };
            return Err(self.refuse(&named, format!("there is no {shown}"), hint));
        }
        if let (true, Ok(bytes)) = (is_secret_file(&path), &file.bytes) {
            let site = &self.input.options.site;
            let host_key = self.input.host.files.get(&site.facts.host_key()).ok();
            file = match secrets::decrypt(bytes, host_key.as_ref().map(|key| &*key.text), &site.identities) {
                Ok(plain) => Arc::new(SiteFile::new(Ok(plain))),
                Err(SecretError::NoKey { names }) => {
                    let reason = format!("the secret {shown}, which this host cannot open: run `mgmt secret rekey`");
                    return Ok(waiting(table, names, named.place, &Unavailable::Waiting(reason.into())));
                }
                Err(error) => {
                    return Err(self.refuse(
                        &named,
                        format!("{shown}: {error}"),
                        "restore it, or create it with `mgmt secret encrypt`",
                    ));
                }
            };
        }
        if file.is_blank() {
            return Ok(Vec::new());
        }
        let document = self.open(&path, &file, self.problems.source(named.place).and_then(|source| source.via))?;
        self.checked(|problems| top_level::check_tags(&document, problems));
        Ok(self.assignments(&document, Some(document.root()), "a value file"))
    }

    /// The assignments of `--set`. They are not shown in excerpts, because they may be passwords.
    pub(super) fn command_line_values(&mut self) -> Vec<Assignment> {
        let mut assignments = Vec::new();
        for (number, (key, text)) in (1..).zip(&self.input.options.site.set) {
            let place = SourceLocation::new(number, 1).in_source(self.source(Path::new("--set"), None, None));
            let yaml = match text.starts_with(['[', '{']) {
                false => Some(Datum::typed(text, place)),
                true => document::parse(text.as_bytes()).ok().and_then(|document| {
                    self.with_errors(ErrorHandling::Ignore, |this| {
                        this.convert(document.in_source(place.source).root(), None).ok()
                    })
                }),
            };
            assignments.push(Assignment {
                key: key.clone(),
                place,
                value: AssignedValue::Argument(Datum::new(text.as_str(), place), yaml),
            });
        }
        assignments
    }

    /// Reports each `--set` for a value that no file of the site declares.
    pub(super) fn check_command_line_values(&mut self) {
        self.subject = ("", None);
        for assignment in self.command_line_values() {
            if !self.pass.site_values.contains(assignment.name()) && !self.pass.result.gaps.has_errors {
                let hint = suggest_word(assignment.name(), self.pass.site_values.iter().map(String::as_str));
                self.mistake(
                    assignment.place,
                    format!("'{}' is not a value of {}", assignment.name(), self.problems.file()),
                    hint,
                );
            }
        }
    }
}

/// The assignments of a layer that is not there yet. If its keys are unknown, every value waits that it could change.
fn waiting(
    table: &ValueTable<'_>,
    keys: Option<Vec<String>>,
    place: SourceLocation,
    reason: &Unavailable,
) -> Vec<Assignment> {
    let open = table.declared.iter().filter(|value| !value.is_collected && value.has_chosen.is_none());
    let keys = keys.unwrap_or_else(|| open.map(|value| value.name.clone()).collect());
    keys.iter()
        .map(|key| Assignment {
            key: split_plus(key).0.to_owned(),
            place,
            value: AssignedValue::Evaluated(Err(reason.clone())),
        })
        .collect()
}
