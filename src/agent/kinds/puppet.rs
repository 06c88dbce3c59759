//! `puppet`: a resource of a type that only Puppet or one of its modules knows.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckEffect, CheckResult, Drift, Fault, Purpose, Resource, Urgency,
};
use mgmt_resources::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, field,
};
use mgmt_resources::system::paths::normalize_path;
use mgmt_site::puppet::batches::{PuppetAction, PuppetDeclaration, PuppetOutcome, submit};
use mgmt_site::puppet::program::{BASE_MODULE_PATH, NOT_INSTALLED, find_puppet};
use mgmt_site::puppet::resident::cancel_batch;
use mgmt_site::puppet::values::from_parameters;
use serde_json::{Map, Value, json};

/// The kind's table entry.
pub(super) static INFO: KindInfo = KindInfo {
    name: "puppet",
    summary: "has the installed Puppet manage a resource of one of its types",
    notes: "\
For types that only Puppet or one of its modules knows, such as Mysql_user. A catalog makes these resources by itself.

One Ruby process stays, and gets all resources that are due together as one transaction, in the order of the graph file.
Without Puppet or OpenVox, the resource fails. Changes name properties, never their values. A check runs Puppet with
`--noop`, also in `mgmt plan`.

Nothing is watched: set `poll` in `meta`. A refresh does what the type does in Puppet.",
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
    fields: &[
        field("resource", ParamType::Text, "the name", "The type and the title, as `Type[title]`."),
        field("parameters", ParamType::TextMap, "", "Its parameters. A value that is JSON is read as JSON."),
        field("modulepath", ParamType::Paths, "", "Directories of modules, besides those of Puppet's packages."),
        field(
            "context",
            ParamType::Text,
            "",
            "Other resources that a purge has to keep, as a JSON list of `type`, `title` and `parameters`. They are \
             not applied.",
        ),
        field("tags", ParamType::Texts, "", "For an export: the tags by which Puppet code collects it."),
    ],
    build,
};

#[derive(Debug)]
struct PuppetResource {
    declaration: Arc<PuppetDeclaration>,
    /// Rises in the order of the graph file.
    position: u64,
}

impl PartialEq for PuppetResource {
    fn eq(&self, other: &Self) -> bool {
        self.declaration == other.declaration
    }
}

#[derive(Debug)]
struct PuppetDrift(String);

impl fmt::Display for PuppetDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Drift for PuppetDrift {}

impl PuppetResource {
    async fn run(&self, action: PuppetAction) -> Result<PuppetOutcome, Fault> {
        if find_puppet().is_none() {
            let type_name = self.declaration.data["type"].as_str().unwrap_or_default();
            return Err(Fault::new(format!("this {type_name} needs Puppet. {NOT_INSTALLED}")));
        }
        match submit(action, Arc::clone(&self.declaration), self.position).await.map_err(Fault::new)? {
            PuppetOutcome::Failed { reason, lacks_provider: true } => Err(Fault::missing(reason)),
            PuppetOutcome::Failed { reason, .. } => Err(Fault::new(reason)),
            outcome => Ok(outcome),
        }
    }

    /// A cancelled action ends the whole batch.
    async fn change(&self, action: PuppetAction, context: &ApplyContext) -> Result<Applied, Fault> {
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

    fn check_effect(&self) -> CheckEffect {
        CheckEffect::Runs
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<PuppetDrift>, Fault> {
        if context.purpose == Purpose::PlanWithoutGuards {
            return Ok(CheckResult::Unknown("only Puppet can check it, and it may run commands".to_owned()));
        }
        Ok(match self.run(PuppetAction::Check).await? {
            PuppetOutcome::Changed { summary, .. } => {
                CheckResult::Drifted(PuppetDrift(format!("differs in {summary}")))
            }
            PuppetOutcome::TooEarly => CheckResult::Drifted(PuppetDrift("needs an earlier repair".to_owned())),
            _ => CheckResult::Converged,
        })
    }

    async fn apply(&self, _: PuppetDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        self.change(PuppetAction::Apply, context).await
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        self.change(PuppetAction::Refresh, context).await
    }

    fn planned_refresh(&self) -> Option<&'static str> {
        Some("would be refreshed")
    }

    fn installs_package(&self) -> bool {
        self.declaration.data["type"] == "Package"
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    static POSITIONS: AtomicU64 = AtomicU64::new(0);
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
    if others.is_none() && type_name.eq_ignore_ascii_case("resources") {
        return Err(vec![ParamProblem::new(
            "context",
            "is required: the purge removes everything that is not listed there",
        )]);
    }
    let relations = relations(type_name, title, &parameters);
    let module_path = params.texts("modulepath").into_iter().map(PathBuf::from).chain(BASE_MODULE_PATH.map(Into::into));
    let declaration = Arc::new(PuppetDeclaration {
        data: json!({"type": type_name, "title": title, "parameters": parameters}),
        context: others,
        module_path: module_path.collect(),
    });
    let resource = Arc::new(PuppetResource { declaration, position: POSITIONS.fetch_add(1, Ordering::Relaxed) });
    Ok(BuiltResource { resource, relations, warnings: Vec::new() })
}

/// What Puppet's own types give to the automatic edges and the purges of other kinds.
fn relations(type_name: &str, title: &str, parameters: &Map<String, Value>) -> ResourceRelations {
    let text = |key: &str| parameters.get(key).and_then(Value::as_str);
    let mut relations = ResourceRelations::default();
    match type_name {
        "File" | "Concat_file" | "Vcsrepo" | "Archive" => {
            let path = normalize_path(Path::new(text("path").unwrap_or(title)));
            if path.is_absolute() {
                relations.wants.push(DependencyKey::NearestParent(path.clone()));
                relations.provides.push(DependencyKey::Path(path));
            }
        }
        "User" => relations.provides.push(DependencyKey::User(text("name").unwrap_or(title).to_owned())),
        "Group" => relations.provides.push(DependencyKey::Group(text("name").unwrap_or(title).to_owned())),
        _ => {}
    }
    relations
}
