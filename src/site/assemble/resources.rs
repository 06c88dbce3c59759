//! Reads the resources of a document one by one.

use std::collections::HashMap;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_engine::id::{Id, Kind};
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{ParamInfo, ParamType};
use mgmt_resources::traits::Subject;
use mgmt_resources::vocabulary::{PACKAGE_STATES, TimeUnit};

use super::model::ResourceNote;
use super::unknown_keys::DELETE_GRAPH_LINE;
use crate::assemble::convert::ValueError;
use crate::assemble::kinds::KindTable;
use crate::assemble::model::{DeclaredResource, GraphFormat, MissingVertex, ParameterOrigin, RequestedEdge};
use crate::assemble::options::AssembleOptions;
use crate::assemble::unknown_keys::{self, KeyOwner, NOT_APPLIED};
use crate::assemble::{convert, foreign_words, meta};
use crate::document::{YamlNode, YamlPair, YamlValue};

pub(super) mod defaults;
mod names;
mod original;

use names::ResourceNames;

/// Keys that resources of all kinds have.
pub const COMMON_KEYS: [&str; 8] = ["name", "names", "meta", "hosts", "after", "order_after", "notify", "sensitive"];

/// Keys of a resource that only the second format has.
const SECOND_FORMAT_KEYS: [&str; 5] = ["for", "when", "template", "check", "once"];

/// The lists below `resources`, each with its kind. An unknown kind is reported, and has no table entry.
pub(super) fn kind_lists<'d>(
    map: YamlNode<'d>,
    kinds: KindTable<'_>,
    problems: &mut GraphProblems,
) -> Vec<(Kind, Option<&'static KindInfo>, YamlNode<'d>)> {
    let YamlValue::Map(pairs) = map.value() else {
        let message = format!("resources: expected a map of kinds, found {}", map.type_name());
        let hint = "under `resources`, write a kind such as `file:` without a dash, and under that its resources";
        problems.push(GraphProblem::error(map.place(), "", message).hint(hint.to_owned()));
        return Vec::new();
    };
    let mut lists = Vec::new();
    for YamlPair { key, location, value, .. } in pairs {
        let name = KindTable::canonical(key);
        let info = kinds.get(&name);
        if info.is_none() && !kinds.found.is_invalid(&name) {
            problems.push(kinds.unknown_kind_problem(&name, location));
        }
        if let YamlValue::List(_) = value.value() {
            lists.push((Kind::new(&name), info, value));
        } else if !value.is_null() {
            let message = format!("{name}: expected a list of resources, found {}", value.type_name());
            let hint = "begin each resource with a dash: `- name: …`";
            problems.push(GraphProblem::error(value.place(), "", message).hint(hint.to_owned()));
        }
    }
    lists
}

/// The resources read so far.
pub(super) struct ResourceReader<'a, 'd> {
    /// The options for the present document.
    pub(super) options: &'a AssembleOptions,
    /// The format of that document.
    pub(super) format: GraphFormat,
    kinds: KindTable<'a>,
    notes: &'a HashMap<u32, ResourceNote>,
    /// Resources to create, in the order of the file. Some may be for other hosts.
    pub(super) declared: Vec<DeclaredResource<'d>>,
    /// Exported resources, named without the `@@`.
    pub(super) exported: Vec<DeclaredResource<'d>>,
    /// Resources with errors.
    pub(super) invalid: Vec<(Id, MissingVertex)>,
    /// The members of each declaration with a name and `names`.
    pub(super) groups: Vec<(Id, Vec<Id>)>,
}

impl<'a, 'd> ResourceReader<'a, 'd> {
    pub(super) fn new(
        options: &'a AssembleOptions,
        kinds: KindTable<'a>,
        notes: &'a HashMap<u32, ResourceNote>,
    ) -> Self {
        let (declared, exported) = (Vec::new(), Vec::new());
        Self {
            options,
            kinds,
            notes,
            format: GraphFormat::First,
            declared,
            exported,
            invalid: Vec::new(),
            groups: Vec::new(),
        }
    }

    /// Rejects the resources that these edges concern.
    pub(super) fn reject_ends(&mut self, rejected_edges: Vec<(Id, String)>) {
        for (id, reason) in rejected_edges {
            let group = self.groups.iter().find(|(group, _)| *group == id).map(|(_, members)| members);
            let is_concerned = |other: &Id| *other == id || group.is_some_and(|members| members.contains(other));
            let concerned = self.declared.iter_mut().filter(|declared| is_concerned(&declared.id));
            concerned.for_each(|declared| declared.rejections.push(reason.clone()));
        }
    }

    /// Reads a map from kinds to lists of resources.
    pub(super) fn read_kinds(
        &mut self,
        map: YamlNode<'d>,
        first_dialect: bool,
        applies_here: bool,
        problems: &mut GraphProblems,
    ) {
        for (kind, info, list) in kind_lists(map, self.kinds, problems) {
            let YamlValue::List(items) = list.value() else { continue };
            self.declared.reserve(items.count());
            for item in items {
                match info {
                    Some(info) => self.read_resources(item, info, &kind, first_dialect, applies_here, problems),
                    None => self.register_invalid(item, &kind),
                }
            }
        }
    }

    /// Registers the name of a resource of an unknown kind, so that edges to it cause no further errors.
    fn register_invalid(&mut self, item: YamlNode<'d>, kind: &Kind) {
        if let Some(pair) = convert::pairs(item).find(|pair| pair.key == "name")
            && let Ok(name) = convert::text(pair.value)
        {
            self.invalid.push((Id { kind: kind.clone(), name: name.into() }, MissingVertex::Invalid));
        }
    }

    /// Reads one resource, or one for each of its `names`.
    fn read_resources(
        &mut self,
        item: YamlNode<'d>,
        info: &'static KindInfo,
        kind: &Kind,
        first_dialect: bool,
        applies_here: bool,
        problems: &mut GraphProblems,
    ) {
        let ResourceNames { names, group } = match names::read_names(item) {
            Ok(names) => names,
            Err(problem) => return problems.push(GraphProblem { subject: info.name.to_owned(), ..problem }),
        };
        if let Some(group) = group {
            let id = |name: &str| Id { kind: kind.clone(), name: name.into() };
            self.groups.push((id(group), names.iter().map(|name| id(name)).collect()));
        }
        for name in names {
            self.read_resource(item, name, info, kind, (first_dialect, applies_here), problems);
        }
    }

    fn read_resource(
        &mut self,
        item: YamlNode<'d>,
        name: &str,
        info: &'static KindInfo,
        kind: &Kind,
        (first_dialect, applies_here): (bool, bool),
        problems: &mut GraphProblems,
    ) {
        let YamlValue::Map(pairs) = item.value() else {
            let message = format!("expected a map, found {}", item.type_name());
            return problems.push(GraphProblem::error(item.place(), info.name, message));
        };
        let exported_name = name.strip_prefix("@@");
        let id = Id { kind: kind.clone(), name: exported_name.unwrap_or(name).into() };
        let errors_before = problems.errors();
        let origin = ParameterOrigin::File(item);
        let mut declared = DeclaredResource::new(id, info, origin, item.place(), meta::default_meta(self.options));
        declared.first_dialect = first_dialect;
        if self.format == GraphFormat::Second {
            declared.note = self.notes.get(&item.number()).cloned().unwrap_or_default();
            declared.note.is_from_outside &= !self.options.site.is_review;
            // Known before the first problem, whose message may quote a value.
            declared.meta.sensitive = item.get("sensitive").is_some();
        }
        declared.applies_here = applies_here && !declared.note.is_elsewhere;
        declared.format = self.format;
        let translated_keys = self.translate(item, &mut declared, problems);
        let mut poll = None;
        for pair in pairs.filter(|pair| !translated_keys.contains(&pair.key)) {
            if let Err(problem) = self.read_key(pair, &mut declared, &mut poll, problems) {
                problems.push(declared.excuse(problem));
            }
        }
        declared.meta.poll = declared.meta.poll.or(poll);
        // Only the output of a command can quote the contents of a file.
        let runs_nothing = info.traits.writes_contents() && !declared.params.has("check");
        declared.meta.shows_faults = declared.meta.sensitive && (declared.note.has_only_known_secrets || runs_nothing);
        problems.extend(defaults::set_defaults(&mut declared).filter(|_| !declared.note.is_incomplete));
        problems.extend(defaults::link_target_warning(&declared, &self.options.directory));
        if declared.note.is_elsewhere && declared.note.is_incomplete {
            return self.invalid.push((declared.id, MissingVertex::OtherHost));
        }
        match exported_name {
            _ if problems.errors() > errors_before + declared.unknown_keys => {
                self.invalid.push((declared.id, MissingVertex::Invalid))
            }
            Some(_) => self.exported.push(declared),
            None => {
                declared.applies_here &= !declared.hidden;
                self.declared.push(declared);
            }
        }
    }

    /// Whether a value is a list, or names a resource such as `pkg[sudo]`.
    fn names_resources(&self, value: YamlNode<'_>) -> bool {
        match value.value() {
            YamlValue::List(_) => true,
            YamlValue::Scalar(scalar) => Id::parse(scalar.text)
                .is_some_and(|id| self.kinds.get(&KindTable::canonical(id.kind.as_str())).is_some()),
            YamlValue::Map(_) => false,
        }
    }

    /// Translates a resource in the words of the original mgmt. Returns the translated keys.
    fn translate(
        &self,
        item: YamlNode<'d>,
        declared: &mut DeclaredResource<'d>,
        problems: &mut GraphProblems,
    ) -> &'static [&'static str] {
        if self.format != GraphFormat::First {
            return &[];
        }
        let (kind, name) = (declared.info.name, &*declared.id.name);
        let Some(translation) = original::translate(kind, name, item, &self.options.directory) else { return &[] };
        declared.params = translation.params;
        problems.extend(translation.problems);
        for problem in translation.unsupported {
            self.reject(problem, declared, problems);
        }
        translation.keys
    }

    /// Reports a problem because of which the resource must not be applied.
    fn reject(&self, problem: GraphProblem, declared: &mut DeclaredResource<'_>, problems: &mut GraphProblems) {
        declared.unknown_keys += usize::from(self.options.strict);
        declared.rejections.extend(unknown_keys::reject(problem, NOT_APPLIED, self.options.strict, problems));
    }

    /// Reads one key of a resource. Returns the problem that made the key unusable, and pushes all others.
    fn read_key(
        &mut self,
        pair: YamlPair<'d>,
        declared: &mut DeclaredResource<'d>,
        poll: &mut Option<std::time::Duration>,
        problems: &mut GraphProblems,
    ) -> Result<(), GraphProblem> {
        let subject = || declared.id.to_string();
        if self.format == GraphFormat::First && SECOND_FORMAT_KEYS.contains(&pair.key) {
            let problem = GraphProblem::error(pair.location, subject(), format!("unknown key '{}'", pair.key));
            self.reject(problem.hint(DELETE_GRAPH_LINE.to_owned()), declared, problems);
            return Ok(());
        }
        // In the first format, `comment` is a note on every resource, also on a user.
        let is_note = self.format == GraphFormat::First
            && (declared.info.traits.subject, pair.key) == (Subject::Account, "comment");
        let field = declared.info.fields.iter().find(|field| field.name == pair.key && !is_note && pair.key != "name");
        // Such a key of a kind is also the one of every resource: what names a resource is an edge.
        let is_edge = field.is_some() && matches!(pair.key, "after" | "before") && self.names_resources(pair.value);
        if is_edge && pair.key == "before" {
            let error = ValueError::new(pair.value.place(), "expected a line of the file, found a resource");
            let hint = format!("to order them, write after: [\"{}\"] in that resource", subject());
            return Err(error.hint(&hint).into_problem(&subject(), pair.key));
        }
        if let Some(field) = field.filter(|_| !is_edge) {
            return self.read_parameter(pair, field, declared, poll, problems);
        }
        match pair.key {
            "name" | "names" => {}
            "meta" => {
                let subject = subject();
                let keys = meta::read_meta(pair.value, &mut declared.meta, &subject, self.options, problems);
                declared.semaphores = keys.semaphores;
                declared.rejections.extend(keys.rejections);
                (declared.hidden, declared.times) = (keys.hidden, keys.times);
            }
            "hosts" if pair.value.is_null() => {}
            "hosts" => {
                if let Some(error) = convert::misleading_host(pair.value, &self.options.hostname) {
                    let problem = error.into_problem(&subject(), pair.key);
                    self.reject(problem, declared, problems);
                    return Ok(());
                }
                declared.applies_here &= convert::matches_host(pair.value, &self.options.hostname, &subject(), problems)
            }
            "sensitive" if pair.value.is_null() => {}
            "sensitive" => {
                declared.meta.sensitive =
                    convert::boolean(pair.value).map_err(|error| error.into_problem(&subject(), pair.key))?;
            }
            "after" | "order_after" | "notify" => {
                for (text, location) in
                    convert::texts(pair.value).map_err(|error| error.into_problem(&subject(), pair.key))?
                {
                    let other = convert::parse_reference(text, location)
                        .map_err(|error| error.into_problem(&subject(), pair.key))?;
                    let edge = RequestedEdge::from_resource(&declared.id, other, pair.key, location);
                    declared.edges.push(edge);
                }
            }
            _ => self.report_unknown_key(pair, declared, problems),
        }
        Ok(())
    }

    /// Reads a parameter of the kind.
    fn read_parameter(
        &self,
        pair: YamlPair<'d>,
        field: &ParamInfo,
        declared: &mut DeclaredResource<'d>,
        poll: &mut Option<std::time::Duration>,
        problems: &mut GraphProblems,
    ) -> Result<(), GraphProblem> {
        let subject = || declared.id.to_string();
        // Old exec resources have their own interval, from before meta.poll existed.
        if pair.key == "pollint" && declared.info.traits.subject == Subject::Command && !pair.value.is_null() {
            let seconds = convert::whole_time(pair.value, TimeUnit::Seconds)
                .map_err(|error| error.into_problem(&subject(), pair.key))?;
            *poll = Some(std::time::Duration::from_secs(seconds)).filter(|poll| !poll.is_zero());
            return Ok(());
        }
        // The state of a package is a text, because it may be a version. Hosts run files with `graph:` in which these
        // words keep the resource from being applied, and an upgrade must not uninstall anything there.
        if (declared.info.traits.subject, field.name) == (Subject::Package, "state")
            && self.options.strict
            && let Ok(Some(word)) =
                convert::convert(pair.value, ParamType::Choice(&PACKAGE_STATES), &self.options.directory)
        {
            declared.params.set(field.name, word);
            return Ok(());
        }
        let value = convert::convert(pair.value, field.param_type, &self.options.directory);
        let remedy = convert::text(pair.value)
            .ok()
            .filter(|_| value.is_err() || field.param_type == ParamType::Text)
            .and_then(|text| foreign_words::value_remedy(declared.info.name, field.name, text));
        let problem = |error: convert::ValueError| error.better_hint(remedy).into_problem(&subject(), pair.key);
        // A word that is an error below must not reach the kind, which would report it a second time.
        let is_error = remedy.is_some() && self.options.strict;
        if let Some(value) = value.map_err(problem)?.filter(|_| !is_error) {
            declared.params.set(field.name, value);
        }
        if let (Some(remedy), ParamType::Text) = (remedy, field.param_type) {
            let message = format!("{}: this word belongs to another tool", pair.key);
            let problem = GraphProblem::error(pair.value.place(), subject(), message).hint(remedy.to_owned());
            self.reject(problem, declared, problems);
        }
        Ok(())
    }

    fn report_unknown_key(
        &self,
        pair: YamlPair<'_>,
        declared: &mut DeclaredResource<'_>,
        problems: &mut GraphProblems,
    ) {
        let fields = declared.info.fields.iter();
        let ignored = fields.clone().filter(|field| field.param_type == ParamType::Ignored);
        let template = declared.info.traits.template_field.map(|_| "template");
        let known =
            COMMON_KEYS.into_iter().chain(fields.map(|field| field.name)).chain(["for", "when"]).chain(template);
        let known: Vec<_> =
            known.filter(|key| self.format == GraphFormat::Second || !SECOND_FORMAT_KEYS.contains(key)).collect();
        let notes: Vec<_> = ignored.map(|field| field.name).chain(["comment"]).collect();
        let owner = KeyOwner {
            subject: &declared.id.to_string(),
            known: &known,
            notes: &notes,
            place: "",
            consequence: NOT_APPLIED,
            strict: self.options.strict,
        };
        declared.unknown_keys += usize::from(self.options.strict);
        declared.rejections.extend(owner.report(pair.key, pair.location, problems));
    }
}
