//! `layers` and `--set`: values for some hosts, from value files, from secret files, and from the command line.

use std::path::Path;
use std::sync::Arc;

use mgmt_base::diagnostic::{SourceLocation, suggest_word};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_host::system::paths::normalize_path;

use super::expander::{ErrorHandling, Expander};
use super::shapes::{AssignedValue, Assignment, split_operation};
use super::values::{AssignmentSource, ValueTable};
use crate::assemble::{convert, top_level};
use crate::document::{self, Document, YamlNode, YamlValue};
use crate::jinja::{Datum, Marks, Unavailable};
use crate::secrets::{SecretError, is_secret_file};
use crate::site_files::SiteFile;

pub const LAYER_KEYS: [&str; 7] = ["hosts", "when", "values", "file", "optional", "as", "public"];
/// The name of `--set` in positions.
const ARGUMENTS: &str = "--set";
/// How the values of a test come into the graph.
const TESTED: &str = "a test of";

/// The names in a secret file that cannot be opened, if they are known, and what they wait for.
type Unopened = (Option<Vec<String>>, Unavailable);

/// `is_copy`: the site is a copy for a deploy, which has only the files that git tracks.
fn missing_layer_hint(shown: &str, is_copy: bool) -> String {
    match shown.strip_suffix(".age") {
        Some(_) if is_copy => {
            format!("if it exists, `git add` it; otherwise create it with `mgmt secret edit {shown}`")
        }
        Some(plain) => format!("create it with `mgmt secret edit {shown}` or `mgmt secret encrypt {plain}`"),
        None => "create it, or write `optional: true`".to_owned(),
    }
}

impl Expander<'_> {
    pub(super) fn apply_layers(&mut self, table: &mut ValueTable<'_>, document: &Arc<Document>, directory: &Path) {
        for layer in self.maps(document.root().get("layers"), "layers", "{hosts: [web1], values: {port: 8080}}") {
            self.subject = ("layers", None);
            table.selecting_layer = Some(layer.place());
            let written = self.assignments(document, layer.get("values"), "values");
            let result = self.check_layer(layer).and_then(|()| self.layer_applies(table, layer));
            let assignments = match result {
                Ok(true) if layer.get("file").is_some() => self.read_layer(table, layer, directory),
                Ok(true) => Ok(written),
                Ok(false) => {
                    self.check_syntax(layer);
                    for assignment in written
                        .iter()
                        .filter(|assignment| !table.declares(assignment.name()) && !assignment.name().contains('/'))
                    {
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
            assignments.into_iter().for_each(|assignment| self.assign(table, assignment, AssignmentSource::Layer));
        }
    }

    fn check_layer(&mut self, layer: YamlNode<'_>) -> Result<(), Unavailable> {
        self.check_keys(layer, &LAYER_KEYS)?;
        if let Some(name) = layer.get("as").filter(|_| layer.get("file").is_none()) {
            return Err(self.mistake(
                name.place(),
                "`as` needs a `file`",
                "`as` loads the file's contents into a value",
            ));
        }
        if let Some(names) = layer.get("public").filter(|_| layer.get("file").is_none() || layer.get("as").is_some()) {
            return Err(self.mistake(
                names.place(),
                "`public` needs a `file` with several values",
                "`public` lists the values in a secret file that are not confidential",
            ));
        }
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
        let whole = self.text_setting(layer, "as", &table.scope)?;
        self.pass.result.whole_files.extend(whole.as_ref().map(|_| path.clone()));
        if layer
            .get("file")
            .is_some_and(|name| self.names_in(name).iter().any(|name| name == "host" || name == "facts"))
        {
            self.pass.result.host_value_files.insert(path.clone());
        }
        if is_secret_file(&path) {
            self.host_names(layer, &table.scope)?;
            self.pass.result.secret_files.insert(path.clone());
            if self.input.options.site.lists_secrets {
                table.has_errors = true;
                return Ok(Vec::new());
            }
        }
        let draft = self.input.options.site.draft_secret.as_ref().filter(|draft| draft.is_for(&path));
        if let Some(draft) = draft {
            file = Arc::new(SiteFile::new(Ok(draft.plain.clone())));
        } else if file.is_missing && is_optional == Some(true) {
            return Ok(Vec::new());
        } else if file.is_missing {
            let hint = missing_layer_hint(&shown, self.input.options.site.later_move.is_some());
            return Err(self.refuse(&named, format!("there is no {shown}"), hint));
        }
        if is_secret_file(&path) && draft.is_none() && file.bytes.is_ok() {
            file = match self.open_secret(&path, &file, &named)? {
                Ok(plain) => plain,
                Err((names, reason)) => {
                    return Ok(waiting(table, whole.map(|(name, _)| vec![name]).or(names), named.place, &reason));
                }
            };
        }
        if let Some((key, name)) = whole {
            let value = AssignedValue::Evaluated(Ok(self.whole_text(&path, &file, &named)?));
            return Ok(vec![Assignment { key, place: name.place, value }]);
        }
        if file.is_blank() {
            return Ok(Vec::new());
        }
        let Ok(document) = self.open(&path, &file, self.problems.source(named.place).and_then(|source| source.via))
        else {
            // It may have set any value, so errors about the defaults would only hide this one.
            table.has_errors = true;
            return Ok(waiting(table, None, named.place, &Unavailable::Reported));
        };
        self.checked(|problems| top_level::check_tags(&document, problems));
        self.read_public_values(table, layer, &document)?;
        Ok(self.assignments(&document, Some(document.root()), "a value file"))
    }

    fn read_public_values(
        &mut self,
        table: &ValueTable<'_>,
        layer: YamlNode<'_>,
        document: &Document,
    ) -> Result<(), Unavailable> {
        for entry in self.setting(layer, "public", &table.scope)?.iter().flat_map(Datum::as_list) {
            let name = self.single_text(entry, "an entry of public")?;
            if !table.declares(&name) && !name.contains('/') {
                self.report_undeclared(table, &name, entry.place);
            } else if let YamlValue::Map(pairs) = document.root().value() {
                pairs.filter(|pair| split_operation(pair.key).0 == name).for_each(|pair| self.make_public(pair.value));
            }
        }
        Ok(())
    }

    /// The plain text of a secret file. Without a key: the names of its values if they are known, and what they wait for.
    fn open_secret(
        &mut self,
        path: &Path,
        file: &SiteFile,
        named: &Datum,
    ) -> Result<Result<Arc<SiteFile>, Unopened>, Unavailable> {
        let (site, shown) = (&self.input.options.site, self.shown_path(path));
        let (bytes, host_key) =
            (file.bytes.as_deref().unwrap_or_default(), self.input.host.files.get(&site.facts.host_key()).ok());
        match self.input.secrets.open(path, bytes, host_key.as_ref().map(|key| &*key.text), &site.identities) {
            Ok(plain) => Ok(Ok(plain)),
            Err(SecretError::NoKey { names }) => {
                let reason = match site.other_host {
                    Some(_) => format!("the secret {shown}, which is not decrypted here: add --identity KEY"),
                    None if host_key.is_none() && site.facts.has_only_other_keys() => format!(
                        "the secret {shown}, which this host cannot decrypt without an ed25519 SSH host key: run \
                         `ssh-keygen -A`, and then `mgmt secret rekey`. FIPS mode is not supported"
                    ),
                    None => format!("the secret {shown}, which this host cannot decrypt: run `mgmt secret rekey`"),
                };
                Ok(Err((names, Unavailable::Waiting(Deferral::new(Reason::Secret, reason)))))
            }
            Err(error) => Err(self.refuse(named, format!("{shown}: {error}"), error.remedy())),
        }
    }

    /// All of a file as one value, byte for byte.
    fn whole_text(&mut self, path: &Path, file: &SiteFile, named: &Datum) -> Result<Datum, Unavailable> {
        let bytes = file.bytes.as_ref().map_err(|problem| problem.message.clone());
        match bytes.and_then(|bytes| std::str::from_utf8(bytes).map_err(|_| "the file is not UTF-8 text".to_owned())) {
            Err(why) => {
                Err(self.refuse(named, format!("{}: {why}", self.shown_path(path)), "encode binary data as base64"))
            }
            Ok(text) if is_secret_file(path) => {
                mgmt_engine::redaction::add_secret(text);
                Ok(Datum::new(text, named.place).marked(Marks::SECRET))
            }
            Ok(text) => Ok(Datum::new(text, named.place)),
        }
    }

    pub(super) fn is_argument(&self, assignment: &Assignment) -> bool {
        let has_test_values = self.input.options.site.test_values.is_some();
        self.problems.source(assignment.place).is_some_and(|source| {
            source.file == ARGUMENTS || (has_test_values && source.via.is_some_and(|(how, _)| how == TESTED))
        })
    }

    /// The assignments of `--set`. They are not shown in excerpts, because they may be passwords.
    pub(super) fn command_line_values(&mut self) -> Vec<Assignment> {
        let mut assignments = Vec::new();
        if let Some(values) = &self.input.options.site.test_values {
            let source = self.source(&values.file, None, Some((TESTED, SourceLocation::START)));
            let document = Arc::new(values.document.in_source(source));
            assignments = self.assignments(&document, Some(document.node(values.node)), "values");
        }
        for (number, (key, text)) in (1..).zip(&self.input.options.site.set) {
            let place = SourceLocation::new(number, 1).in_source(self.source(Path::new(ARGUMENTS), None, None));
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
            if assignment.name().contains('/') {
                self.check_module_is_named("", &assignment);
            } else if !self.pass.site_values.contains(assignment.name()) && !self.pass.result.gaps.has_errors {
                let hint = match self.pass.site_values.is_empty() {
                    true => "declare it under `values:` first; --set only overrides declared values".to_owned(),
                    false => suggest_word(assignment.name(), self.pass.site_values.iter().map(String::as_str)),
                };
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
    let open = table.declared.iter().filter(|value| !value.is_collected && value.selected_layer.is_none());
    let keys = keys.unwrap_or_else(|| open.map(|value| value.name.clone()).collect());
    keys.iter()
        .map(|key| Assignment {
            key: split_operation(key).0.to_owned(),
            place,
            value: AssignedValue::Evaluated(Err(reason.clone())),
        })
        .collect()
}
