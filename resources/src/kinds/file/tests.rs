//! Tests of the `file` kind on a real file system.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context as TaskContext, Poll, Waker};

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, ContentChange, PlannedEffect, PlannedEffects, Purpose,
    ResourceWatch, Signal, SignalReceiver, VertexTicket,
};
use mgmt_host::HostServices;
use mgmt_host::safety::file_records::FileRecords;
use mgmt_host::system::files::fsync::FsyncBatcher;
use mgmt_host::system::watches::FileWatches;
use mgmt_testkit::mount::TestMount;
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

use crate::kind::{
    BuildContext, BuiltResource, CopiedTree, DependencyKey, GraphPaths, ParamProblem, ParamType, ParamValue, Params,
    ResourceRelations,
};
use crate::kinds::file::INFO;

mod confined;
mod directories;
mod durability;
mod encodings;
mod events;
mod files;
mod kept_entries;
mod leftovers;
mod limited_trees;
mod links;
mod member_modes;
mod ownership;
mod parameters;
mod plans;
mod protected;
mod races;
mod trees;

/// A scratch directory, and a host whose protected paths a test chooses.
struct Bench {
    root: tempfile::TempDir,
    fsync: FsyncBatcher,
    protected: Vec<PathBuf>,
    graph_paths: GraphPaths,
    /// Has the records of files.
    state: tempfile::TempDir,
    original_format: bool,
    /// The directory that confines every path, relative to the scratch directory.
    confining_dir: Option<&'static str>,
}

impl Bench {
    fn new() -> Self {
        mgmt_testkit::directory::set_usual_umask();
        let root = tempfile::tempdir().unwrap();
        Self {
            root,
            fsync: FsyncBatcher::new(),
            protected: Vec::new(),
            graph_paths: GraphPaths::default(),
            state: tempfile::tempdir().unwrap(),
            original_format: false,
            confining_dir: None,
        }
    }

    /// A path in the scratch directory. A slash at the end is kept.
    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    fn write(&self, name: &str, content: &str) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn mode(&self, name: &str) -> u32 {
        fs::symlink_metadata(self.path(name)).unwrap().mode() & 0o7777
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    fn exists(&self, name: &str) -> bool {
        fs::symlink_metadata(self.path(name)).is_ok()
    }

    /// Adds a resource with `purge` or without, which copies `source` to `path`.
    fn add_tree(&mut self, path: &str, source: &str, purges: bool) {
        let tree = CopiedTree { source: self.path(source), purges, ..CopiedTree::default() };
        self.graph_paths.filled.insert(self.path(path), vec![Arc::new(tree)]);
    }

    /// Builds a resource from `key: value` pairs. Paths are relative to the scratch directory.
    fn built(&self, pairs: &[(&'static str, &str)]) -> Result<BuiltResource, Vec<ParamProblem>> {
        let mut params = Params::default();
        for (name, value) in pairs {
            let field = INFO.fields.iter().find(|field| field.name == *name).unwrap();
            let path = |text: &str| if text.starts_with('/') { text.to_owned() } else { self.text(text) };
            params.set(
                field.name,
                match field.param_type {
                    ParamType::Path => ParamValue::Text(path(value)),
                    ParamType::Bool => ParamValue::Bool(*value == "true"),
                    ParamType::Paths => ParamValue::Texts(value.split(' ').map(path).collect()),
                    ParamType::Texts => ParamValue::Texts(value.split(' ').map(str::to_owned).collect()),
                    ParamType::Count => ParamValue::Count(value.parse().unwrap()),
                    _ => ParamValue::Text((*value).to_owned()),
                },
            );
        }
        self.build(params)
    }

    fn build(&self, mut params: Params) -> Result<BuiltResource, Vec<ParamProblem>> {
        let mut host = HostServices {
            protected_paths: self.protected.clone(),
            fsync: self.fsync.clone(),
            ..HostServices::for_tests()
        };
        host.safety.file_records = FileRecords::in_directory(self.state.path());
        let host = Arc::new(host);
        let graph_paths = Arc::new(self.graph_paths.clone());
        let confining_dir = self.confining_dir.map(|name| self.path(name));
        let context = BuildContext {
            original_format: self.original_format,
            graph_paths: &graph_paths,
            confined_to: confining_dir.as_deref(),
            ..BuildContext::new(&host, "x")
        };
        (INFO.build)(&mut params, &context)
    }

    fn resource(&self, pairs: &[(&'static str, &str)]) -> AnyResource {
        self.built(pairs).unwrap().resource
    }

    /// Checks the resource and repairs its drift. Returns the texts of both, and asserts that no drift is left.
    fn converge(&self, pairs: &[(&'static str, &str)]) -> (String, String) {
        self.converge_because(Cause::First, pairs)
    }

    fn converge_because(&self, cause: Cause, pairs: &[(&'static str, &str)]) -> (String, String) {
        let resource = self.resource(pairs);
        let before = self.snapshot();
        let result = check(&resource, &CheckContext::for_cause(cause));
        assert_eq!(self.snapshot(), before, "a check writes nothing");
        let repair = match result {
            Ok(CheckResult::Drifted(repair)) => repair,
            Ok(CheckResult::Converged) => return ("converged".to_owned(), String::new()),
            Ok(CheckResult::Unknown(why)) => return (format!("unknown {why}"), String::new()),
            Ok(CheckResult::Deferred(what)) => return (format!("waits for {what}"), String::new()),
            Err(fault) => return (format!("fault: {}", self.relative(&fault)), String::new()),
        };
        let drift = self.relative(&repair.to_string());
        let applied = match runtime().block_on(repair.apply(ApplyContext::for_cause(cause))) {
            Ok(Applied::Changed { summary, .. } | Applied::Noted(summary)) => self.relative(&summary),
            Ok(Applied::Unchanged) => "unchanged".to_owned(),
            Ok(Applied::Deferred { deferral, .. }) => deferral.to_string(),
            Err(fault) => return (drift, format!("fault: {}", self.relative(&fault.to_string()))),
        };
        match check(&resource, &CheckContext::for_cause(Cause::Drift)) {
            Ok(CheckResult::Converged) => {}
            other => panic!("not converged after {drift}: {other:?}"),
        }
        assert_eq!(self.temporaries(), Vec::<PathBuf>::new(), "no temporary file is left");
        (drift, applied)
    }

    /// The result of a check, without a repair.
    fn check(&self, pairs: &[(&'static str, &str)]) -> String {
        outcome_text(check(&self.resource(pairs), &CheckContext::for_cause(Cause::First))).replace(&self.text(""), "")
    }

    /// The result of a check in a plan with these effects of earlier repairs.
    fn plan(&self, effects: &[(&str, PlannedEffect)], pairs: &[(&'static str, &str)]) -> String {
        let effects = effects.iter().map(|(path, effect)| {
            let path = if *path == "/" { PathBuf::from("/") } else { self.path(path) };
            (path, (*effect, "exec[x]".to_owned()))
        });
        let effects = PlannedEffects::new(effects.collect::<BTreeMap<_, _>>());
        let context =
            CheckContext { purpose: Purpose::Plan, planned_effects: effects, ..CheckContext::for_cause(Cause::First) };
        outcome_text(check(&self.resource(pairs), &context)).replace(&self.text(""), "")
    }

    fn pending_repair(&self, pairs: &[(&'static str, &str)]) -> Box<dyn PendingRepair> {
        match check(&self.resource(pairs), &CheckContext::for_cause(Cause::First)) {
            Ok(CheckResult::Drifted(repair)) => repair,
            other => panic!("no drift: {other:?}"),
        }
    }

    fn relative(&self, text: &str) -> String {
        text.replace(&self.text(""), "")
    }

    /// The metadata of everything in the scratch directory that a write would change.
    fn snapshot(&self) -> BTreeMap<PathBuf, EntryMetadata> {
        walk(self.root.path()).into_iter().map(|path| (path.clone(), entry_metadata(&path))).collect()
    }

    fn temporaries(&self) -> Vec<PathBuf> {
        let paths = walk(self.root.path());
        paths.into_iter().filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with(".mgmt~")).collect()
    }

    /// The names below a directory, joined for short assertions.
    fn tree(&self, name: &str) -> String {
        let root = self.path(name);
        let paths = walk(&root);
        let names = paths.iter().skip(1).map(|path| path.strip_prefix(&root).unwrap().to_str().unwrap());
        names.collect::<Vec<_>>().join(" ")
    }
}

/// Metadata that a write changes: mode, owner, inode, and the times of the last change.
type EntryMetadata = [i64; 7];

fn entry_metadata(path: &Path) -> EntryMetadata {
    let metadata = fs::symlink_metadata(path).unwrap();
    let (mode, uid, inode) = (metadata.mode().into(), metadata.uid().into(), metadata.ino().cast_signed());
    [mode, uid, inode, metadata.mtime(), metadata.mtime_nsec(), metadata.ctime(), metadata.ctime_nsec()]
}

/// A directory and everything below it, sorted.
fn walk(root: &Path) -> Vec<PathBuf> {
    let mut paths = vec![root.to_path_buf()];
    if fs::symlink_metadata(root).unwrap().is_dir() {
        let mut members: Vec<PathBuf> = fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path()).collect();
        members.sort();
        paths.extend(members.iter().flat_map(|path| walk(path)));
    }
    paths
}

type Checked = Result<CheckResult<Box<dyn PendingRepair>>, String>;

fn check(resource: &AnyResource, context: &CheckContext) -> Checked {
    runtime().block_on(Arc::clone(resource).check(context.clone())).map_err(|fault| fault.to_string())
}

fn outcome_text(result: Checked) -> String {
    match result {
        Ok(CheckResult::Drifted(repair)) => repair.to_string(),
        Ok(CheckResult::Converged) => "converged".to_owned(),
        Ok(CheckResult::Unknown(why)) => format!("unknown {why}"),
        Ok(CheckResult::Deferred(what)) => format!("waits for {what}"),
        Err(fault) => format!("fault: {fault}"),
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Runs `work` on a thread without capabilities, for which the permissions of files count even if the user is root.
fn without_privileges<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    // Its reader thread serves all tests, and must not inherit the loss.
    drop(FileWatches::shared());
    let unprivileged = || {
        let none = CapabilitySet::empty();
        set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none }).unwrap();
        work()
    };
    std::thread::scope(|scope| scope.spawn(unprivileged).join().unwrap())
}

fn ok(drift: &str, applied: &str) -> (String, String) {
    (drift.to_owned(), applied.to_owned())
}
