//! Gives a script kind the same table entry that built-in kinds have, and builds its resources.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::redaction::add_secret;
use mgmt_host::HostRef;
use mgmt_host::gates::{MountExemption, runs_mount};
use mgmt_host::system::paths::normalize_path;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use super::answer::Argument;
use super::description::Description;
use super::manifest::{AccessRule, Comparison, Manifest, Parameter, ValueType};
use super::program::{ScriptFolder, SeenResources, list_entry, public_variables};
use super::resource::{ScriptKind, ScriptResource, object_name, program_paths};
use super::shared::{Member, SharedWork};
use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamInfo, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::objects::{ByNameReason, Declaration, Evidence, ManagedObject, PruneRule, Remedy, StoredValue};
use crate::traits::{Identity, KindTraits};

/// The parameter that gets the name of the resource.
const NAME: &str = "name";
/// The calls of one kind at a time. Each kind has its own turns, so that one which hangs delays no other.
const CALLS_MAX: usize = 16;

/// Table entries last as long as the process. So there is one for each version of a folder, however often it is read.
struct Registry {
    by_digest: BTreeMap<String, (&'static KindInfo, &'static ScriptKind)>,
    serial_turns: BTreeMap<String, Arc<Semaphore>>,
}

fn registry() -> MutexGuard<'static, Registry> {
    static REGISTRY: Mutex<Registry> =
        Mutex::new(Registry { by_digest: BTreeMap::new(), serial_turns: BTreeMap::new() });
    REGISTRY.lock()
}

/// The table entry of a folder. `manifest` is what its `kind.yaml` says. Equal folders get the same entry.
pub fn register(manifest: Manifest, folder: ScriptFolder) -> &'static KindInfo {
    let Registry { by_digest, serial_turns } = &mut *registry();
    let entry = by_digest.entry(folder.digest()).or_insert_with(|| {
        let turns = match manifest.serial.clone() {
            Some(word) => Arc::clone(serial_turns.entry(word).or_insert_with(|| Arc::new(Semaphore::new(1)))),
            None => Arc::new(Semaphore::new(CALLS_MAX)),
        };
        let kind = &*Box::leak(Box::new(ScriptKind {
            is_trusted: folder.is_shipped.into(),
            manifest,
            folder,
            turns,
            shared: SharedWork::default(),
        }));
        (Box::leak(Box::new(table_entry(kind))), kind)
    });
    entry.0
}

fn table_entry(ScriptKind { manifest, folder, .. }: &'static ScriptKind) -> KindInfo {
    let names = |selects: fn(&&Parameter) -> bool| {
        &*manifest.parameters.iter().filter(selects).map(|parameter| &*parameter.name).collect::<Vec<_>>().leak()
    };
    let secrets = names(|parameter| parameter.value_type == ValueType::Secret);
    let identity = match names(|parameter| parameter.comparison == Comparison::Key) {
        _ if manifest.parameters.iter().any(|parameter| parameter.name == NAME) => Identity::Name,
        keys => Identity::Keys(keys),
    };
    let Description { notes, watches, undo } = Description::of(manifest);
    KindInfo {
        name: &folder.name,
        summary: &manifest.summary,
        notes: notes.leak(),
        watches: watches.leak(),
        undo: undo.leak(),
        example: &manifest.example,
        task_examples: "",
        fields: manifest.parameters.iter().map(table_field).collect::<Vec<_>>().leak(),
        rare_fields: names(|parameter| parameter.is_rare),
        traits: KindTraits {
            identity,
            is_reversible: manifest.undo,
            is_refreshable: manifest.refresh,
            reports_removals: true,
            private_fields: secrets,
            secret_fields: secrets,
            ..KindTraits::CAUTIOUS
        },
        build,
    }
}

fn table_field(parameter: &'static Parameter) -> ParamInfo {
    let param_type = match &parameter.value_type {
        ValueType::Text | ValueType::Secret => ParamType::Text,
        ValueType::Count => ParamType::Count,
        ValueType::Time(unit) => ParamType::WholeTime(*unit),
        ValueType::Boolean => ParamType::Bool,
        ValueType::Path => ParamType::Path,
        ValueType::Set => ParamType::Texts,
        ValueType::Words(words) => ParamType::Choice(words.iter().map(String::as_str).collect::<Vec<_>>().leak()),
    };
    let marks = [
        parameter.is_required.then_some("Required."),
        (parameter.comparison == Comparison::Key).then_some("Used to tell whether two resources manage the same item."),
        (parameter.value_type == ValueType::Secret).then_some("A secret."),
    ];
    let doc = parameter.doc.split_whitespace().chain(marks.into_iter().flatten());
    let default = parameter.default.as_deref().unwrap_or_default().replace('\n', ", ");
    field(&parameter.name, param_type, default.leak(), doc.collect::<Vec<_>>().join(" ").leak())
}

fn argument(parameter: &'static Parameter, params: &mut Params, resource: &str) -> Result<Argument, ParamProblem> {
    let Parameter { name, value_type, comparison, .. } = parameter;
    let given = match value_type {
        _ if name == NAME => Some(resource.to_owned()),
        _ if !params.has(name) => None,
        ValueType::Count | ValueType::Time(_) => params.count(name).map(|count| count.to_string()),
        ValueType::Boolean => params.bool(name).map(|flag| flag.to_string()),
        ValueType::Path => {
            params.non_empty_text(name).map(|path| normalize_path(Path::new(&path)).display().to_string())
        }
        ValueType::Set => {
            let (mut members, mut seen) = (params.texts(name), BTreeSet::new());
            if members.iter().any(|member| member.is_empty() || member.contains(['\n', '\r'])) {
                return Err(ParamProblem::new(name, "a list item is empty, or contains a line break"));
            }
            members.retain(|member| seen.insert(member.clone()));
            Some(members.join("\n"))
        }
        ValueType::Secret => params.text(name).inspect(|secret| add_secret(secret)),
        ValueType::Text | ValueType::Words(_) => params.text(name),
    };
    let value = given.or_else(|| parameter.default.clone());
    match &value {
        Some(value) => parameter.check(value).map_err(|why| ParamProblem::new(name, why))?,
        None if parameter.is_required => return Err(ParamProblem::new(name, "is missing")),
        None => {}
    }
    Ok(Argument { name: name.clone(), value_type: value_type.clone(), comparison: *comparison, value })
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let is_meant = |info: &KindInfo| context.kind.is_some_and(|meant| std::ptr::eq(meant, info));
    let entry = registry().by_digest.values().find(|(info, _)| is_meant(info)).copied();
    let (info, kind) = entry.expect("only registered entries have this function, and the context names the entry");
    // The ledger gets the other parameters of a sensitive resource only if pruning needs them.
    let keeps_options = !context.sensitive || kind.manifest.removal.is_some();
    let is_kept = |it: &&Parameter| {
        it.comparison == Comparison::Key || (keeps_options && (it.is_required || it.comparison == Comparison::Never))
    };
    let kept = kind.manifest.parameters.iter().filter(|it| is_kept(it) && it.value_type != ValueType::Secret);
    let removal =
        Declaration::absent(info.name, context.original_name, params, &kept.map(|it| &*it.name).collect::<Vec<_>>());
    let (mut arguments, mut problems) = (Vec::new(), Vec::new());
    for parameter in &kind.manifest.parameters {
        match argument(parameter, params, context.original_name) {
            Ok(argument) => arguments.push(argument),
            Err(problem) => problems.push(problem),
        }
    }
    let resource = ScriptResource {
        kind,
        member: Member::new(arguments, SeenResources::default(), context.sensitive),
        id: format!("{}[{}]", info.name, context.name),
        host: HostRef(Arc::clone(context.host)),
        memory: Arc::default(),
    };
    let Manifest { watch, needs, .. } = &kind.manifest;
    let paths = [resource.changed_paths(), resource.paths(&watch.paths), resource.paths(&needs.paths)].concat();
    if let Some(path) = paths.iter().find(|path| !path.is_absolute()) {
        problems.push(ParamProblem::new("", format!("{path:?} is not an absolute path")));
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let mut relations = relations(&resource);
    let name = resource.object_name();
    let entries = entry_objects(&name, &resource, &removal);
    relations.objects = [object(name, &resource, removal)].into_iter().chain(entries).into();
    Ok(BuiltResource { relations, resource: Arc::new(resource), warnings: Vec::new() })
}

fn object(name: String, resource: &ScriptResource, removal: Declaration) -> ManagedObject {
    let (manifest, arguments) = (&resource.kind.manifest, &resource.member.arguments);
    let state = arguments.iter().find(|argument| argument.tells_absence()).map(|state| &state.name);
    let ending =
        |values: &[(String, String)]| Declaration { ending: values.iter().cloned().collect(), ..removal.clone() };
    let absent = |state: &String| ending(&[(state.clone(), super::manifest::ABSENT.to_owned())]);
    let access = manifest.access.as_ref().filter(|rule| grants_access(rule, arguments));
    let object = match (&manifest.removal, access, state) {
        (Some(state), ..) => {
            ManagedObject::new(name, Evidence::CheckOnly, PruneRule::IfCreated).removed_by(absent(state))
        }
        (None, Some(rule), _) if !rule.revoke.is_empty() => {
            let by_name = PruneRule::ByName(ByNameReason::Kind);
            ManagedObject::new(name, Evidence::CheckOnly, by_name).removed_by(ending(&rule.revoke))
        }
        // The declaration only serves to find out whether the thing still exists.
        (None, _, Some(state)) => {
            ManagedObject::reported_only(name, Evidence::CheckOnly, Remedy::DeclareWith(format!("{state}: absent")))
                .removed_by(absent(state))
        }
        (None, _, None) => ManagedObject::reported_only(name, Evidence::CheckOnly, Remedy::RevertManually),
    };
    let object = ManagedObject { grants_access: access.is_some(), ..object };
    object
        .with_settings(arguments.iter().map(|it| (it.name.to_string(), it.is_compared())))
        .unwanted_if(resource.wants_absence())
}

/// One object for each entry of the sets in `access.entries`.
fn entry_objects(owner: &str, resource: &ScriptResource, removal: &Declaration) -> Vec<ManagedObject> {
    let entries_of = |set: &str| {
        let argument = resource.member.arguments.iter().find(|argument| argument.name == set);
        argument.and_then(|argument| argument.value.as_deref()).unwrap_or_default().lines()
    };
    let sets =
        resource.kind.manifest.access.iter().flat_map(|rule| &rule.entries).filter(|_| !resource.wants_absence());
    let mut objects = Vec::new();
    for (granting, revoking) in sets {
        for (entry, is_revoked) in
            entries_of(granting).map(|it| (it, false)).chain(entries_of(revoking).map(|it| (it, true)))
        {
            let mut removal = Declaration { ending: BTreeMap::new(), ..removal.clone() };
            removal.params.insert(revoking.clone(), StoredValue::Texts(vec![entry.to_owned()]));
            let name = format!("the entry {entry} in {granting} of {owner}");
            let object = ManagedObject::new(name, Evidence::CheckOnly, PruneRule::ByName(ByNameReason::Kind));
            objects.push(ManagedObject { grants_access: true, ..object }.removed_by(removal).unwanted_if(is_revoked));
        }
    }
    objects
}

fn grants_access(rule: &AccessRule, arguments: &[Argument]) -> bool {
    let value = |name: &str| arguments.iter().find(|argument| argument.name == name)?.value.as_deref();
    !rule.unless.iter().any(|(name, pattern)| value(name).is_some_and(|value| pattern.matches(value.as_bytes())))
}

/// Gives each resource of a kind with `sees` the others. `kind_of` takes a position in `all`, and answers `None` for a
/// placeholder whose resources may have any kind.
/// Returns the numbers of those that see or are seen.
pub fn show_graph<'k>(all: &mut [BuiltResource], kind_of: impl Fn(usize) -> Option<&'k str>) -> Vec<usize> {
    fn script_of(built: &BuiltResource) -> Option<&ScriptResource> {
        (&*built.resource as &dyn Any).downcast_ref()
    }
    let mut involved = std::collections::BTreeSet::new();
    for position in 0..all.len() {
        let Some(resource) = script_of(&all[position]).filter(|it| !it.kind.manifest.sees.is_empty()) else { continue };
        let is_seen =
            |other: &usize| kind_of(*other).is_none_or(|kind| resource.kind.manifest.sees.iter().any(|it| it == kind));
        involved.insert(position);
        let mut seen = SeenResources::default();
        for (number, other) in (1..).zip((0..all.len()).filter(is_seen)) {
            involved.insert(other);
            match script_of(&all[other]) {
                Some(ScriptResource { kind, member, .. }) => {
                    seen.list += &list_entry(&kind.folder.name, number, &public_variables(&member.arguments));
                }
                None => seen.is_partial = true,
            }
        }
        let member = Member::new(resource.member.arguments.clone(), seen, resource.member.is_sensitive);
        all[position].resource = Arc::new(ScriptResource { member, ..resource.clone() });
    }
    involved.into_iter().collect()
}

/// A kind of the site that runs `mount` may be the one that mounts the paths which it writes.
fn mount_exemption(folder: &ScriptFolder, paths: &[std::path::PathBuf]) -> Option<Box<MountExemption>> {
    let run = folder.files.get(std::path::Path::new("run")).filter(|_| !folder.is_shipped)?;
    runs_mount(&String::from_utf8_lossy(&run.bytes))
        .then(|| Box::new(MountExemption { later_mounts: paths.to_vec(), may_mount: true, programs: Vec::new() }))
}

fn relations(resource: &ScriptResource) -> ResourceRelations {
    let (Manifest { needs, owns, precedes, .. }, kind) = (&resource.kind.manifest, &resource.kind.folder.name);
    let object = resource.object_name();
    let (owned, changed) = (resource.paths(owns), resource.changed_paths());
    let mut provides: Vec<_> = owned.iter().cloned().map(DependencyKey::Path).collect();
    if resource.member.arguments.iter().any(|it| it.name == "purge" && it.value.as_deref() == Some("true")) {
        let others = resource.kind.manifest.sees.iter().filter(|seen| *seen != kind);
        provides.extend(others.map(|seen| DependencyKey::purge_of(seen)));
        provides.push(DependencyKey::purge_of(&resource.id));
    }
    if resource.wants_absence() {
        provides.push(DependencyKey::purge_of(&resource.id));
    }
    provides.extend(resource.paths(precedes).into_iter().map(DependencyKey::Precedes));
    let mut wants = wanted_first(resource);
    let removal = |name: &str| DependencyKey::Named(format!("the removal of all that needs {name}"));
    for reference in resource.texts(&needs.resources) {
        let parts = reference.strip_suffix(']').and_then(|start| start.split_once('['));
        match parts.map(|(kind, keys)| object_name(kind, keys)) {
            // A thing is removed before the one that it needs.
            Some(other) if resource.wants_absence() => provides.push(removal(&other)),
            other => wants.extend(other.into_iter().chain([reference]).map(DependencyKey::Named)),
        }
    }
    wants.extend(resource.wants_absence().then(|| removal(&object)));
    ResourceRelations {
        only_polled: resource.is_only_polled(),
        owns: owned.first().cloned(),
        also_owns: owned.iter().skip(1).cloned().collect(),
        also_writes: changed.iter().skip(owned.len().min(1)).cloned().collect(),
        writes_into: changed.clone(),
        tool_paths: resource.tool_paths(),
        mount_exemption: mount_exemption(&resource.kind.folder, &changed),
        uses: changed,
        exclusive_name: Some(object),
        provides,
        wants,
        ..ResourceRelations::default()
    }
}

/// The paths, packages, units and accounts that come before a resource.
fn wanted_first(resource: &ScriptResource) -> Vec<DependencyKey> {
    let (needs, mut wants) = (&resource.kind.manifest.needs, Vec::new());
    for path in [resource.changed_paths(), resource.paths(&needs.paths)].concat() {
        wants.extend([DependencyKey::Path(path.clone()), DependencyKey::NearestParent(path)]);
    }
    for path in resource.texts(&needs.programs).iter().flat_map(|name| program_paths(name)) {
        wants.extend([DependencyKey::Path(path.clone()), DependencyKey::PackageOf(path)]);
    }
    for unit in resource.units(&needs.units) {
        wants.extend([DependencyKey::Named(format!("the unit {unit}")), DependencyKey::Unit(unit)]);
    }
    wants.extend(resource.texts(&needs.users).into_iter().map(DependencyKey::User));
    wants.extend(resource.texts(&needs.groups).into_iter().map(DependencyKey::Group));
    wants
}
