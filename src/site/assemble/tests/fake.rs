//! Test kinds that do nothing, with enough parameters and relations to assemble graphs.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{Applied, ApplyContext, CheckContext, CheckResult, Drift, Fault, Resource};
use mgmt_host::HostServices;
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{
    BuildContext, BuiltResource, DependencyKey, ParamInfo, ParamProblem, ParamType, ParamValue, Params,
    ResourceRelations,
};
use mgmt_resources::kinds::flow::noop;

/// This machine as a host.
pub(in crate::assemble) fn host() -> Arc<HostServices> {
    Arc::new(HostServices::for_tests())
}

pub(super) static KINDS: &[&KindInfo] = &[&noop::INFO, &FILE, &EXEC, &USER];

/// Two resources are equal if they were built from equal parameters.
#[derive(Debug, PartialEq)]
struct Fake {
    params: TakenParams,
    first_dialect: bool,
    managed: BTreeSet<PathBuf>,
}

#[derive(Debug)]
struct Never(Infallible);

impl std::fmt::Display for Never {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {}
    }
}

impl Drift for Never {}

impl Resource for Fake {
    type Drift = Never;

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<Never>, Fault> {
        Ok(CheckResult::Converged)
    }

    async fn apply(&self, drift: Never, _: &ApplyContext) -> Result<Applied, Fault> {
        match drift.0 {}
    }
}

const fn field(name: &'static str, param_type: ParamType) -> ParamInfo {
    ParamInfo { name, param_type, default: "", doc: "" }
}

static FILE: KindInfo = KindInfo {
    name: "file",
    traits: mgmt_resources::kinds::file::INFO.traits,
    summary: "",
    notes: "",
    watches: "",
    undo: "",
    example: "",
    task_examples: "",
    fields: &[
        field("path", ParamType::Path),
        field("dirname", ParamType::Path),
        field("content", ParamType::Text),
        field("source", ParamType::Path),
        field("fragments", ParamType::Paths),
        field("state", ParamType::Choice(&["exists", "absent"])),
        field("mode", ParamType::Text),
        field("owner", ParamType::Text),
        field("recurse", ParamType::Bool),
        field("purge", ParamType::Bool),
    ],
    rare_fields: &[],
    build: file,
};

static EXEC: KindInfo = KindInfo {
    name: "exec",
    traits: mgmt_resources::kinds::exec::declaration::INFO.traits,
    summary: "",
    notes: "",
    watches: "",
    undo: "",
    example: "",
    task_examples: "",
    fields: &[
        field("cmd", ParamType::Text),
        field("args", ParamType::Texts),
        field("env", ParamType::TextMap),
        field("timeout", ParamType::Seconds),
        field("tries", ParamType::Count),
        field("state", ParamType::Ignored),
        field("pollint", ParamType::Ignored),
    ],
    rare_fields: &[],
    build: exec,
};

static USER: KindInfo = KindInfo {
    name: "user",
    traits: mgmt_resources::kinds::user::INFO.traits,
    summary: "",
    notes: "",
    watches: "",
    undo: "",
    example: "",
    task_examples: "",
    fields: &[],
    rare_fields: &[],
    build: user,
};

type TakenParams = BTreeMap<&'static str, ParamValue>;

/// Takes all parameters, as a real kind does.
fn take_params(params: &mut Params, info: &KindInfo) -> TakenParams {
    let one = |field: &ParamInfo| {
        let name = field.name;
        let value = match field.param_type {
            _ if !params.has(name) => return None,
            ParamType::Text | ParamType::Path | ParamType::Choice(_) | ParamType::Nested => {
                ParamValue::Text(params.text(name)?)
            }
            ParamType::Bool => ParamValue::Bool(params.bool(name)?),
            ParamType::Count | ParamType::WholeTime(_) => ParamValue::Count(params.count(name)?),
            ParamType::Seconds => ParamValue::Seconds(params.seconds(name)?),
            ParamType::Texts | ParamType::Paths => ParamValue::Texts(params.texts(name)),
            ParamType::TextMap => ParamValue::Map(params.map(name)),
            ParamType::Ignored => unreachable!("it is never set"),
        };
        Some((name, value))
    };
    info.fields.iter().filter_map(one).collect()
}

fn text<'a>(params: &'a TakenParams, name: &str) -> Option<&'a str> {
    match params.get(name)? {
        ParamValue::Text(text) => Some(text),
        _ => None,
    }
}

fn build_fake(params: TakenParams, context: &BuildContext<'_>, relations: ResourceRelations) -> BuiltResource {
    let resource =
        Arc::new(Fake { params, first_dialect: context.original_format, managed: context.graph_paths.owned.clone() });
    BuiltResource { resource, relations, warnings: Vec::new() }
}

fn file(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let params = take_params(params, &FILE);
    let Some(path_text) = text(&params, "path") else {
        return Err(vec![ParamProblem::new("", "a path is missing")]);
    };
    let is_directory_with_content = path_text.ends_with('/') && params.contains_key("content");
    let path = normalize_path(Path::new(path_text));
    let mut wants = vec![DependencyKey::NearestParent(path.clone())];
    if let Some(ParamValue::Texts(fragments)) = params.get("fragments") {
        wants.extend(fragments.iter().map(|text| DependencyKey::Path(text.into())));
    }
    wants.extend(text(&params, "owner").map(|owner| DependencyKey::User(owner.to_owned())));
    let purges = (params.get("purge") == Some(&ParamValue::Bool(true))).then(|| path.clone());
    let relations = ResourceRelations {
        owns: Some(path.clone()),
        manages_members: purges.is_some(),
        purges,
        provides: vec![DependencyKey::Path(path)],
        wants,
        ..ResourceRelations::default()
    };
    let mut built = build_fake(params, context, relations);
    if is_directory_with_content {
        built.warnings.push(ParamProblem::new("content", "a directory has none; ignored"));
    }
    Ok(built)
}

fn exec(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let params = take_params(params, &EXEC);
    let wants = text(&params, "cmd").map(|cmd| DependencyKey::Path(cmd.into())).into_iter().collect();
    Ok(build_fake(params, context, ResourceRelations { wants, ..ResourceRelations::default() }))
}

fn user(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let provides = vec![DependencyKey::User(context.name.to_owned())];
    Ok(build_fake(take_params(params, &USER), context, ResourceRelations { provides, ..ResourceRelations::default() }))
}
