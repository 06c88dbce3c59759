//! The files of a simulated host, and a small `file` kind that manages them. Writes are atomic, and the ledger checks
//! every removal. The files survive restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Drift, Fault, Resource, ResourceWatch, Signal,
};
use mgmt_host::system::paths::normalize_path;
use mgmt_host::{HostRef, HostServices};
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{
    BuildContext, BuiltResource, DependencyKey, ParamInfo, ParamProblem, ParamType, Params, ResourceRelations,
};

use super::export_ledger::ExportLedger;

/// The kinds of a simulated host.
pub(crate) static KINDS: &[&KindInfo] = &[&FILE];

const fn field(name: &'static str, shape: ParamType) -> ParamInfo {
    ParamInfo { name, param_type: shape, default: "", doc: "" }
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
        field("content", ParamType::Text),
        field("state", ParamType::Choice(&["exists", "absent"])),
        field("mode", ParamType::Text),
        field("recurse", ParamType::Bool),
        field("purge", ParamType::Bool),
    ],
    rare_fields: &[],
    build,
};

/// The files of one host. Clones refer to the same files.
#[derive(Clone)]
pub(crate) struct SimFiles(Arc<Inner>);

struct Inner {
    number: usize,
    ledger: Arc<ExportLedger>,
    /// Locked only for single operations.
    tree: Mutex<Tree>,
}

#[derive(Default)]
struct Tree {
    files: BTreeMap<PathBuf, String>,
    watches: BTreeMap<u64, (PathBuf, Signal)>,
    watched: u64,
}

impl SimFiles {
    pub(crate) fn new(number: usize, ledger: Arc<ExportLedger>) -> Self {
        Self(Arc::new(Inner { number, ledger, tree: Mutex::default() }))
    }

    /// The host data for resources, with access to these files.
    pub(crate) fn host(&self) -> Arc<HostServices> {
        Arc::new(HostServices {
            extensions: mgmt_host::Extensions::default().with(self.clone()),
            ..HostServices::for_tests()
        })
    }

    fn tree(&self) -> MutexGuard<'_, Tree> {
        self.0.tree.lock().expect("held for a moment only")
    }

    /// All files with their contents.
    pub(crate) fn all(&self) -> BTreeMap<PathBuf, String> {
        self.tree().files.clone()
    }

    /// Writes a file, or removes it if there is no content, and notifies the watches.
    pub(crate) fn write(&self, path: &Path, content: Option<&str>) {
        let mut tree = self.tree();
        let before = match content {
            Some(content) => tree.files.insert(path.to_owned(), content.to_owned()),
            None => tree.files.remove(path),
        };
        if before.as_deref() == content {
            return;
        }
        let concerned = tree.watches.values().filter(|(watched, _)| path.starts_with(watched));
        let signals: Vec<Signal> = concerned.map(|(_, signal)| signal.clone()).collect();
        drop(tree);
        signals.iter().for_each(Signal::raise);
    }

    fn watch(&self, path: &Path, signal: &Signal) -> ResourceWatch {
        let mut tree = self.tree();
        tree.watched += 1;
        let number = tree.watched;
        tree.watches.insert(number, (path.to_owned(), signal.clone()));
        ResourceWatch::Guard(Box::new(SimWatchGuard(self.clone(), number)))
    }

    /// The files below a directory that are not managed.
    fn unmanaged(&self, directory: &Path, managed: &BTreeSet<PathBuf>) -> Vec<(PathBuf, String)> {
        let tree = self.tree();
        let below = tree.files.iter().filter(|(path, _)| path.starts_with(directory) && !managed.contains(*path));
        below.map(|(path, content)| (path.clone(), content.clone())).collect()
    }
}

/// Ends a watch when dropped.
struct SimWatchGuard(SimFiles, u64);

impl Drop for SimWatchGuard {
    fn drop(&mut self) {
        self.0.tree().watches.remove(&self.1);
    }
}

/// A file, or a directory that can purge.
#[derive(Debug, PartialEq)]
struct SimFile {
    host: HostRef,
    path: PathBuf,
    content: Option<String>,
    absent: bool,
    purge: bool,
    managed: BTreeSet<PathBuf>,
}

/// A description of the drift.
#[derive(Debug)]
struct SimFileDrift(String);

impl fmt::Display for SimFileDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Drift for SimFileDrift {}

impl SimFile {
    fn files(&self) -> &SimFiles {
        self.host.extensions.get().expect("every simulated host has files")
    }

    fn drift(&self) -> Option<String> {
        let files = self.files();
        if self.purge {
            let extra = files.unmanaged(&self.path, &self.managed);
            return (!extra.is_empty()).then(|| format!("{} unmanaged files", extra.len()));
        }
        let now = files.tree().files.get(&self.path).cloned();
        match (&self.content, self.absent) {
            (_, true) => now.map(|_| "it exists".to_owned()),
            (Some(content), false) => (now.as_ref() != Some(content)).then(|| format!("it is {now:?}")),
            (None, false) => None,
        }
    }
}

impl Resource for SimFile {
    type Drift = SimFileDrift;

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        Ok(self.files().watch(&self.path, signal))
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<SimFileDrift>, Fault> {
        Ok(self.drift().map_or(CheckResult::Converged, |wrong| CheckResult::Drifted(SimFileDrift(wrong))))
    }

    async fn apply(&self, _: SimFileDrift, _: &ApplyContext) -> Result<Applied, Fault> {
        let files = self.files();
        if self.purge {
            for (path, content) in files.unmanaged(&self.path, &self.managed) {
                files.0.ledger.check_removal(files.0.number, &path, &content);
                files.write(&path, None);
            }
        } else {
            let content = self.content.as_deref().filter(|_| !self.absent);
            files.0.ledger.say(files.0.number, format_args!("makes {}: {content:?}", self.path.display()));
            files.write(&self.path, content);
        }
        Ok(Applied::changed("done"))
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let Some(path) = params.non_empty_text("path") else { return Err(vec![ParamProblem::new("path", "is missing")]) };
    let path = normalize_path(Path::new(&path));
    let purge = params.bool("purge").unwrap_or_default();
    let resource = SimFile {
        host: HostRef(context.host.clone()),
        path: path.clone(),
        content: params.text("content"),
        absent: params.text("state").is_some_and(|state| state == "absent"),
        purge,
        managed: context.graph_paths.owned.clone(),
    };
    let facets = ResourceRelations {
        owns: Some(path.clone()),
        purges: purge.then(|| path.clone()),
        manages_members: purge,
        provides: vec![DependencyKey::Path(path.clone())],
        wants: vec![DependencyKey::NearestParent(path)],
        ..ResourceRelations::default()
    };
    Ok(BuiltResource { resource: Arc::new(resource), relations: facets, warnings: Vec::new() })
}
