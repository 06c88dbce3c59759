//! The copy of a site on the host, and its plan. The copy of the last apply stays in `PREFIX/NAME/ssh/site`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::bundle::{BundleEntry, BundleList};
use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::deploy::messages::{HostPlan, PlannedLine, PlannedOutcome};
use mgmt_agent::plan::files::Disclosure;
use mgmt_agent::prune::PruneOptions;
use mgmt_agent::run::{SentApply, applied_site};
use mgmt_base::control::mesh::JsonBytes;
use mgmt_base::diagnostic::Severity;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_host::system::files::create_private_directories;
use mgmt_resources::remnants::is_removal;
use mgmt_site::assemble::AssembledGraph;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::ssh::protocol::{FutureMember, SitePlan, SiteSender};

use super::commands::{Applier, GraphCommand, HostCommands, LocalPlan};
use super::places::{WORK_DIRECTORY, remove_old_directories};

/// The lines that decide the order of the hosts and the exit code. Failures come first.
const LINES_MAX: usize = 200;

pub(super) struct StagedSite {
    /// Has the copy as `site`.
    pub(super) directory: tempfile::TempDir,
    /// The path of the graph in the site.
    pub(super) graph: String,
}

/// Makes the paths of a copy relative, so that they are those of the operator's folder, and equal on all hosts.
pub(super) fn relative_to<T: Serialize + DeserializeOwned>(site: &Path, value: &T) -> Result<T, Failure> {
    let text = serde_json::to_string(value).map(|text| text.replace(&format!("{}/", site.display()), ""));
    text.and_then(|text| serde_json::from_str(&text)).map_err(|error| Failure::new(Exit::Bug, error))
}

impl StagedSite {
    /// Returns the hashes of the files that are neither sent nor in the applied site, if there are any.
    pub(super) fn new(
        host_dir: &HostDir,
        list: BundleList,
        sent: &BTreeMap<ContentHash, JsonBytes>,
    ) -> Result<Result<Self, BTreeSet<ContentHash>>, Failure> {
        let work = Path::new(WORK_DIRECTORY);
        let stage = || {
            create_private_directories(work)?;
            remove_old_directories()?;
            let directory = tempfile::Builder::new().prefix("site-").tempdir_in(work)?;
            let lacking = unpack(&list, &applied_site(host_dir), sent, &directory.path().join("site"))?;
            Ok(if lacking.is_empty() { Ok(Self { directory, graph: list.graph.clone() }) } else { Err(lacking) })
        };
        stage().map_err(|error: io::Error| Failure::path("copy the site to", work, &error))
    }

    pub(super) fn plan(
        &self,
        host_dir: &HostDir,
        options: &[String],
        sender: SiteSender,
        is_enrolled: bool,
        commands: &dyn HostCommands,
    ) -> Result<SitePlan, Failure> {
        let site = self.directory.path().join("site");
        let (mut warnings, mut patterns) = (Vec::new(), None);
        let applier = if is_enrolled { Applier::Deploy } else { Applier::Command };
        let prune = match is_enrolled {
            true => PruneOptions { operator: sender.login, ..self.as_version(host_dir) },
            false => PruneOptions { applied_as: Some(applied_site(host_dir).join(&self.graph)), ..sender.into() },
        };
        let command = GraphCommand { host_dir, graph: &site.join(&self.graph), options, prune };
        let planned = commands.plan(command, applier, &mut |assembled| {
            warnings = problems(assembled, Severity::Warning);
            patterns = Some(assembled.expansion.host_patterns(&assembled.problems));
            check_graph(assembled, &site, is_enrolled)
        });
        match planned {
            Ok(planned) => {
                let mut plan = describe(planned, &host_dir.hostname, warnings);
                plan.summary.patterns = patterns;
                let applies = SentApply::load(host_dir)?;
                plan.summary.warnings.extend(applies.warnings());
                if !is_enrolled {
                    plan.replaces = applies.history().active_version().cloned();
                }
                relative_to(&site, &plan)
            }
            Err(failure) => Err(Failure::new(failure.exit, relative_to(&site, &failure.to_string())?)),
        }
    }

    /// The copy would run from the place of a deployed version.
    fn as_version(&self, host_dir: &HostDir) -> PruneOptions {
        let deployed = DeployDirectory::new(&host_dir.path()).path("site");
        PruneOptions { applied_as: Some(deployed.join(&self.graph)), ..PruneOptions::default() }
    }

    pub(super) fn plan_as_member(
        &self,
        host_dir: &HostDir,
        member: &FutureMember,
        commands: &dyn HostCommands,
    ) -> Result<HostPlan, Failure> {
        let site = self.directory.path().join("site");
        let prune = self.as_version(host_dir);
        let command = GraphCommand { host_dir, graph: &site.join(&self.graph), options: &[], prune };
        let (mut errors, mut collects, mut patterns) = (Vec::new(), BTreeSet::new(), None);
        let planned = commands.plan(command, Applier::NewMember(member), &mut |assembled| {
            (errors, collects) = (problems(assembled, Severity::Error), assembled.exchange.collected_kinds.clone());
            patterns = Some(assembled.expansion.host_patterns(&assembled.problems));
            Ok(())
        });
        if !errors.is_empty() {
            return relative_to(&site, &HostPlan { errors, patterns, ..HostPlan::default() });
        }
        let SitePlan { summary, remnants, risks, .. } = describe(planned?, &host_dir.hostname, Vec::new());
        let lockout = risks.access.lockout;
        relative_to(&site, &HostPlan { collects, patterns, lockout, ..summary.with_remnants(&remnants) })
    }
}

/// A file that has not changed is linked, so it keeps its time.
fn unpack(
    list: &BundleList,
    old: &Path,
    sent: &BTreeMap<ContentHash, JsonBytes>,
    new: &Path,
) -> io::Result<BTreeSet<ContentHash>> {
    let mut lacking = BTreeSet::new();
    fs::create_dir(new)?;
    for (name, entry) in &list.entries {
        let (before, path) = (old.join(name), new.join(name));
        let private_mode = list.private_modes.get(name).map(|mode| mode & 0o770);
        match entry {
            BundleEntry::Directory => {
                fs::create_dir(&path)?;
                fs::set_permissions(path, Permissions::from_mode(private_mode.unwrap_or(0o755) | 0o700))?;
            }
            BundleEntry::Link(target) => std::os::unix::fs::symlink(target, path)?,
            BundleEntry::File { hash, executable, .. } => {
                let mode = private_mode.unwrap_or(if *executable { 0o755 } else { 0o644 });
                let is_alike = |file: fs::Metadata| file.is_file() && file.permissions().mode() & 0o7777 == mode;
                let is_same = before.symlink_metadata().is_ok_and(is_alike)
                    && fs::read(&before).is_ok_and(|bytes| ContentHash::of(bytes) == *hash);
                if is_same && fs::hard_link(&before, &path).is_ok() {
                    continue;
                }
                match sent.get(hash).cloned().and_then(JsonBytes::decode) {
                    Some(bytes) => fs::write(&path, bytes)
                        .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(mode)))?,
                    None => _ = lacking.insert(*hash),
                }
            }
        }
    }
    Ok(lacking)
}

fn problems(assembled: &AssembledGraph, severity: Severity) -> Vec<String> {
    let problems = assembled.problems.shown().iter().filter(|problem| problem.severity == severity);
    problems.map(|problem| assembled.problems.headline(problem)).collect()
}

/// Refuses what would seem to work without a mesh, or in a copy that is replaced.
fn check_graph(assembled: &AssembledGraph, site: &Path, is_enrolled: bool) -> Result<(), Failure> {
    let invalid = |why: String| Err(Failure::new(Exit::Graph, why));
    let Some(graph) = &assembled.graph else { return invalid(problems(assembled, Severity::Error).join("\n")) };
    if assembled.needs_mesh && !is_enrolled {
        let parts = "exports, `collect`, `kv`, `once`, values of other hosts or a `cluster/` semaphore";
        return invalid(format!("the site needs a mesh, because it has {parts}: use `mgmt enroll` and `mgmt deploy`"));
    }
    for (vertex, relations) in graph.vertices().iter().zip(&assembled.relations) {
        if let Some(path) = relations.owns.iter().chain(&relations.also_writes).find(|path| path.starts_with(site)) {
            let why = "is in the copy of the site, which each apply replaces: give an absolute path";
            return invalid(format!("{}: {} {why}", vertex.id, path.display()));
        }
    }
    Ok(())
}

fn describe(planned: LocalPlan, hostname: &str, warnings: Vec<String>) -> SitePlan {
    let mut lines = Vec::new();
    for number in planned.graph.order() {
        let resource = planned.graph.vertices()[number].id.to_string();
        let is_removal = is_removal(&planned.graph.vertices()[number].resource);
        lines.extend(PlannedOutcome::of(&planned.plan.results[number]).map(|(outcome, text)| PlannedLine {
            resource,
            outcome,
            text,
            is_removal,
        }));
    }
    let pending = lines.iter().map(|line| line.resource.clone()).collect();
    let entries = planned.plan.entries(&planned.graph, |_, _| Disclosure::Diff);
    SitePlan {
        replaces: None,
        pending,
        summary: HostPlan {
            entries,
            warnings: planned.plan.remote_warnings(&planned.graph),
            ..HostPlan::of_lines(lines, hostname, LINES_MAX)
        },
        warnings,
        remnants: planned.remnants,
        part: planned.part,
        record: planned.record,
        risks: planned.risks,
    }
}
