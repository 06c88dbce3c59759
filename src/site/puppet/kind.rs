//! `puppet`: a resource of a type that only Puppet or one of its modules knows.

use std::any::Any;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mgmt_engine::Id;
use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckEffect, CheckResult, Disturbance, Drift, Fault, Resource, ResourceTraits,
    Urgency,
};
use mgmt_host::gates::{MountExemption, mentions_mounting};
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, field,
};
use mgmt_resources::traits::{KindTraits, Sharing};
use serde_json::{Map, Value, json};

use super::batches::{PuppetAction, PuppetDeclaration, PuppetOutcome, submit};
use super::known::{KnownResources, counterparts};
use super::program::{BASE_MODULE_PATH, NOT_INSTALLED, find_puppet};
use super::resident::cancel_batch;
use super::values::from_parameters;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "puppet",
    traits: KindTraits { sharing: Sharing::NamedHosts, ..KindTraits::CAUTIOUS },
    summary: "manages a resource through the installed Puppet",
    notes: "\
Use this kind for types that only Puppet or a Puppet module provides, such as `Mysql_user`. When mgmt loads a Puppet
catalog, it creates `puppet` resources for such types automatically. Puppet or OpenVox must be installed. Checks,
including `mgmt plan`, run Puppet with `--noop`. mgmt reports which properties changed, but never their values.

`puppet` resources whose dependencies finish at the same time run as one Puppet transaction, in the order you declared
them. mgmt keeps Puppet loaded in one Ruby process, and forks that process for each transaction.

A Puppet purge, such as `Resources[user]`, keeps the files, packages, services, accounts, mounts, scheduled jobs and
`puppet` resources that the graph declares. Resources that another Puppet type generates at run time count as
undeclared, so a purge may remove them. Files built by `concat` are kept.",
    watches: "Nothing is watched: set `meta.poll` to detect drift. A refresh behaves as in Puppet.",
    undo: "",
    example: "\
resources:
  puppet:
  - name: Mailalias[root]
    parameters:
      ensure: present
      recipient: '[\"anna\", \"bela\"]'
    meta:
      poll: 1800
",
    task_examples: "",
    fields: &[
        field("resource", ParamType::Text, "the name", "The type and the title, as `Type[title]`."),
        field(
            "parameters",
            ParamType::TextMap,
            "",
            "The Puppet parameters. Values that are valid JSON are parsed as JSON.",
        ),
        field("modulepath", ParamType::Paths, "", "Module directories, in addition to those from Puppet's packages."),
        field(
            "context",
            ParamType::Text,
            "",
            "Additional resources that Puppet should see but not apply, as a JSON list of `type`, `title` and \
             `parameters`.",
        ),
        field(
            "with",
            ParamType::Texts,
            "",
            "Other `puppet` resources (`Type[title]`) that modify this resource's parameters. They run first, in the \
             same transaction.",
        ),
        field("tags", ParamType::Texts, "", "For an export: the tags by which Puppet code collects it."),
    ],
    rare_fields: &["context", "with", "tags"],
    build,
};

#[derive(Debug)]
pub(super) struct PuppetResource {
    declaration: Arc<PuppetDeclaration>,
    context: Vec<Value>,
    /// `None` until the graph is complete.
    known: Option<Arc<KnownResources>>,
    /// Rises in the order of the graph file.
    position: u64,
}

impl PartialEq for PuppetResource {
    fn eq(&self, other: &Self) -> bool {
        (&self.declaration, &self.context, &self.known) == (&other.declaration, &other.context, &other.known)
    }
}

#[derive(Debug)]
pub(super) struct PuppetDrift(String);

impl fmt::Display for PuppetDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Drift for PuppetDrift {}

/// Shows the resources of this kind their graph: `known`, or else what the graph has.
pub(crate) fn show_graph(all: &mut [(&Id, &mut BuiltResource)], known: Option<&Arc<KnownResources>>) {
    fn own(built: &BuiltResource) -> Option<&PuppetResource> {
        (&*built.resource as &dyn Any).downcast_ref()
    }
    if !all.iter().any(|(_, built)| own(built).is_some()) {
        return;
    }
    let known = known.cloned().unwrap_or_else(|| {
        // The order of the file makes no difference.
        all.sort_by_key(|(id, built)| (own(built).is_none(), *id));
        let declared = all.iter().flat_map(|(id, built)| match own(built) {
            Some(resource) => vec![resource.declaration.data.clone()],
            None => counterparts(id, &built.relations),
        });
        let further = all.iter().filter_map(|(_, built)| own(built)).flat_map(|resource| resource.context.clone());
        // A context may have more to say about a resource than its counterpart.
        let (declared, mentioned): (Vec<_>, Vec<_>) = declared.partition(|data| data["parameters"] != json!({}));
        Arc::new(KnownResources::new(declared.into_iter().chain(further).chain(mentioned)))
    });
    for (_, built) in all {
        if let Some(PuppetResource { declaration, context, position, .. }) = own(built) {
            let (declaration, context, known) = (Arc::clone(declaration), context.clone(), Some(Arc::clone(&known)));
            built.resource = Arc::new(PuppetResource { declaration, context, known, position: *position });
        }
    }
}

impl PuppetResource {
    pub(super) fn new(data: Value, modules: impl Iterator<Item = PathBuf>, known: Option<Arc<KnownResources>>) -> Self {
        static POSITIONS: AtomicU64 = AtomicU64::new(0);
        let module_path = modules.chain(BASE_MODULE_PATH.map(Into::into)).collect();
        let declaration = Arc::new(PuppetDeclaration { data, module_path });
        Self { declaration, context: Vec::new(), known, position: POSITIONS.fetch_add(1, Ordering::Relaxed) }
    }

    async fn run(&self, action: PuppetAction) -> Result<PuppetOutcome, Fault> {
        if find_puppet().is_none() {
            let type_name = self.declaration.data["type"].as_str().unwrap_or_default();
            return Err(Fault::new(format!("this {type_name} needs Puppet. {NOT_INSTALLED}")));
        }
        let known = self.known.clone().ok_or_else(|| Fault::new("Puppet cannot apply it without its graph"))?;
        let outcome = submit(action, Arc::clone(&self.declaration), known, self.position).await;
        match outcome.map_err(|reason| Fault::new(blank_secrets(&reason)))? {
            PuppetOutcome::Failed { reason, lacks_provider: true } => Err(Fault::missing(blank_secrets(&reason))),
            PuppetOutcome::Failed { reason, .. } => Err(Fault::new(blank_secrets(&reason))),
            outcome => Ok(outcome),
        }
    }

    /// A cancelled action ends the whole batch.
    pub(super) async fn change(&self, action: PuppetAction, context: &ApplyContext) -> Result<Applied, Fault> {
        let outcome = tokio::select! {
            outcome = self.run(action) => outcome?,
            () = context.stop.wait_for(Urgency::Cancel) => {
                cancel_batch();
                return Err(Fault::new("Puppet was stopped"));
            }
        };
        Ok(match outcome {
            PuppetOutcome::Changed { summary, refreshed } => {
                let summary = if action == PuppetAction::Apply { format!("changed {summary}") } else { summary };
                Applied::Changed { summary: summary.into(), refreshed }
            }
            _ => Applied::Unchanged,
        })
    }
}

impl Resource for PuppetResource {
    type Drift = PuppetDrift;

    fn traits(&self) -> ResourceTraits {
        let is_command = matches!(self.declaration.data["type"].as_str(), Some("Exec" | "Notify"));
        ResourceTraits {
            check_effect: if is_command { CheckEffect::Runs } else { CheckEffect::Compares },
            planned_refresh: Some("would be refreshed"),
            installs_package: self.declaration.data["type"] == "Package",
            disturbed_by: if is_command { Disturbance::OwnPathsOnly } else { Disturbance::Both },
            ..ResourceTraits::DEFAULT
        }
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<PuppetDrift>, Fault> {
        if !context.purpose.allows_guards() {
            return Ok(CheckResult::Unknown("only Puppet can check it, and it may run commands".to_owned()));
        }
        Ok(match self.run(PuppetAction::Check).await? {
            PuppetOutcome::Changed { summary, .. } => {
                CheckResult::Drifted(PuppetDrift(format!("differs in {summary}")))
            }
            PuppetOutcome::TooEarly => CheckResult::Drifted(PuppetDrift("depends on an earlier repair".to_owned())),
            _ => CheckResult::Converged,
        })
    }

    async fn apply(&self, _: PuppetDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        self.change(PuppetAction::Apply, context).await
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        self.change(PuppetAction::Refresh, context).await
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let reference = params.text("resource").unwrap_or_else(|| context.original_name.to_owned());
    let is_type = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_:".contains(c));
    let parts = reference.strip_suffix(']').and_then(|rest| rest.split_once('['));
    let Some((type_name, title)) = parts.filter(|(type_name, _)| is_type(type_name)) else {
        return Err(vec![ParamProblem::new("resource", "expected Type[title], such as Mailalias[root]")]);
    };
    let parameters = from_parameters(params.map("parameters"));
    let others = params.text("context").map(|text| serde_json::from_str::<Vec<Value>>(&text)).transpose();
    let others = others.map_err(|error| {
        vec![ParamProblem::new("context", format!("expected a JSON list; see its column {}", error.column()))]
    })?;
    let relations = relations(type_name, title, &parameters);
    let mut data = json!({"type": type_name, "title": title, "parameters": parameters});
    if params.has("with") {
        data["with"] = params.texts("with").into();
    }
    let resource = PuppetResource::new(data, params.texts("modulepath").into_iter().map(PathBuf::from), None);
    let resource = Arc::new(PuppetResource { context: others.unwrap_or_default(), ..resource });
    Ok(BuiltResource { resource, relations, warnings: Vec::new() })
}

/// The paths at which Puppet would follow a symbolic link, as far as the usual parameters tell.
fn opened_paths(type_name: &str, title: &str, parameters: &Map<String, Value>) -> Vec<PathBuf> {
    let text = |key: &str| parameters.get(key).and_then(Value::as_str);
    let own = Path::new(text("path").unwrap_or(title));
    let paths = match type_name {
        // A title that looks like a path is a command, and `path` is a search path.
        "Exec" => vec![text("cwd").map(Path::new)],
        "File" if text("links") == Some("follow") => vec![Some(own), text("source").map(Path::new)],
        "File" => vec![own.parent(), text("source").and_then(|source| Path::new(source).parent())],
        _ => vec![Some(own), text("target").map(Path::new)],
    };
    paths.into_iter().flatten().filter(|path| path.is_absolute()).map(Path::to_owned).collect()
}

/// What Puppet's own types give to the automatic edges and the purges of other kinds.
fn relations(type_name: &str, title: &str, parameters: &Map<String, Value>) -> ResourceRelations {
    let text = |key: &str| parameters.get(key).and_then(Value::as_str);
    let mut relations =
        ResourceRelations { tool_paths: opened_paths(type_name, title, parameters), ..ResourceRelations::default() };
    match type_name {
        "File" | "Concat_file" | "Vcsrepo" | "Archive" => {
            let path = normalize_path(Path::new(text("path").unwrap_or(title)));
            if path.is_absolute() {
                relations.wants.push(DependencyKey::NearestParent(path.clone()));
                relations
                    .writes_into
                    .extend(if type_name == "Vcsrepo" { Some(&*path) } else { path.parent() }.map(Into::into));
                // A purge would remove the copy at once.
                let suffix = match parameters.get("backup") {
                    Some(Value::Bool(true)) => Some(".puppet-bak"),
                    _ => text("backup").filter(|suffix| suffix.starts_with('.') && !suffix.contains('/')),
                };
                let copy = suffix.map(|suffix| PathBuf::from(format!("{}{suffix}", path.display())));
                relations.provides.extend([path].into_iter().chain(copy).map(DependencyKey::Path));
            }
        }
        "User" => relations.provides.push(DependencyKey::User(text("name").unwrap_or(title).to_owned())),
        "Group" => relations.provides.push(DependencyKey::Group(text("name").unwrap_or(title).to_owned())),
        "Mount" => {
            let later_mounts = vec![normalize_path(Path::new(text("name").unwrap_or(title)))];
            relations.mount_exemption = Some(Box::new(MountExemption { later_mounts, ..Default::default() }));
        }
        "Exec" => {
            let may_mount = mentions_mounting(text("command").unwrap_or(title));
            relations.mount_exemption = Some(Box::new(MountExemption { may_mount, ..Default::default() }));
        }
        _ => {}
    }
    // The `path` of a command or a service is where programs are searched, and the `target` of a link is not written.
    let written: &[&str] = match type_name {
        "Exec" => &["creates"],
        "File" | "Service" | "Mount" => &[],
        _ => &["path", "target"],
    };
    let directories =
        written.iter().filter_map(|key| Path::new(text(key)?).parent()).chain(text("home").map(Path::new));
    relations.writes_into.extend(directories.filter(|path| path.is_absolute()).map(normalize_path));
    relations
}
