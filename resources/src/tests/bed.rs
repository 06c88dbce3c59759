//! A scratch directory with its own host, in which tests build resources from the table entry of a kind, and repair
//! them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{Applied, ApplyContext, Cause, CheckContext, CheckResult, StopSignal};
use mgmt_host::HostServices;
use mgmt_host::system::saved_state::SavedState;

use crate::kind::{BuildContext, BuiltResource, KindInfo, ParamProblem, ParamType, ParamValue, Params};

/// The function that builds a resource of one kind.
pub(crate) type Build<'a> = dyn Fn(&mut Params, &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> + 'a;

pub(crate) struct TestBed {
    directory: tempfile::TempDir,
    pub(crate) host: Arc<HostServices>,
    pub(crate) sensitive: bool,
}

impl TestBed {
    pub(crate) fn new() -> Self {
        mgmt_testkit::directory::set_usual_umask();
        let directory = tempfile::tempdir().unwrap();
        let memory = SavedState::new(directory.path().join("memory"));
        let host = Arc::new(HostServices { saved_state: memory, ..HostServices::for_tests() });
        Self { directory, host, sensitive: false }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.path(name)).ok()
    }

    /// The entries of the directory, without the saved state. A leftover temporary file would be among them.
    pub(crate) fn names(&self) -> Vec<String> {
        let names = std::fs::read_dir(self.directory.path()).unwrap();
        let mut names: Vec<_> = names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.retain(|name| name != "memory");
        names.sort();
        names
    }

    /// Removes the path of the directory from a text.
    pub(crate) fn without_dir(&self, text: impl ToString) -> String {
        text.to_string().replace(&format!("{}/", self.directory.path().display()), "")
    }

    /// Builds a resource from parameters as texts; paths are relative to the directory. Problems are returned one a
    /// line.
    pub(crate) fn build(
        &self,
        info: &KindInfo,
        build: &Build<'_>,
        pairs: &[(&str, &str)],
    ) -> Result<BuiltResource, String> {
        let mut params = Params::default();
        for (name, value) in pairs {
            let field = info.fields.iter().find(|field| field.name == *name).unwrap();
            let path = |text: &str| Path::new(self.directory.path()).join(text).to_str().unwrap().to_owned();
            let map = |text: &str| {
                let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
                pairs.map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())).collect()
            };
            let value = match field.param_type {
                ParamType::Path => ParamValue::Text(path(value)),
                ParamType::Bool => ParamValue::Bool(*value == "true"),
                ParamType::Count | ParamType::WholeTime(_) => ParamValue::Count(value.parse().unwrap()),
                ParamType::Seconds => ParamValue::Seconds(value.parse().unwrap()),
                ParamType::TextMap => ParamValue::Map(map(value)),
                _ => ParamValue::Text((*value).to_owned()),
            };
            params.set(field.name, value);
        }
        let context = BuildContext { sensitive: self.sensitive, ..BuildContext::new(&self.host, "it") };
        build(&mut params, &context).map_err(|problems| {
            let lines: Vec<_> = problems.into_iter().map(|p| format!("{}: {}", p.field, p.message)).collect();
            self.without_dir(lines.join("\n"))
        })
    }
}

/// The result of a check.
pub(crate) enum TestCheckResult {
    Converged,
    Drifted(Box<dyn PendingRepair>),
    Unknown(String),
}

/// Checks a resource.
pub(crate) async fn check_resource(resource: &AnyResource, cause: Cause) -> Result<TestCheckResult, String> {
    let found = Arc::clone(resource).check(CheckContext::for_cause(cause)).await.map_err(|fault| fault.to_string())?;
    Ok(match found {
        CheckResult::Converged => TestCheckResult::Converged,
        CheckResult::Drifted(fix) => TestCheckResult::Drifted(fix),
        CheckResult::Unknown(why) => TestCheckResult::Unknown(why),
        CheckResult::Deferred(what) => TestCheckResult::Unknown(what.to_string()),
    })
}

/// Checks a resource, and returns what is wrong as text; `right` if nothing is.
pub(crate) async fn check_text(resource: &AnyResource) -> Result<String, String> {
    Ok(match check_resource(resource, Cause::First).await? {
        TestCheckResult::Converged => "right".to_owned(),
        TestCheckResult::Drifted(fix) => fix.to_string(),
        TestCheckResult::Unknown(why) => format!("unclear: {why}"),
    })
}

/// Checks a resource and repairs it. Returns what was done as text; `right` if nothing is wrong.
pub(crate) async fn converge(resource: &AnyResource) -> Result<String, String> {
    converge_until(resource, StopSignal::never()).await
}

/// Like [`converge`], with a stop.
pub(crate) async fn converge_until(resource: &AnyResource, stop: StopSignal) -> Result<String, String> {
    let fix = match check_resource(resource, Cause::First).await? {
        TestCheckResult::Converged => return Ok("right".to_owned()),
        TestCheckResult::Unknown(why) => return Ok(format!("unclear: {why}")),
        TestCheckResult::Drifted(fix) => fix,
    };
    let work = ApplyContext { stop, ..ApplyContext::for_cause(Cause::First) };
    match fix.apply(work).await.map_err(|fault| fault.to_string())? {
        Applied::Unchanged => Ok("unchanged".to_owned()),
        Applied::Changed { summary, .. } | Applied::Noted(summary) => Ok(summary.into_owned()),
        Applied::Deferred { deferral, .. } => Err(deferral.to_string()),
    }
}
