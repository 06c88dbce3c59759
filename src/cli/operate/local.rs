//! The host that a command means: its state directory, and its agent if one runs.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_agent::kinds::subject_of;
use mgmt_agent::service::history::entry::HistoryEntry;
use mgmt_agent::service::history::files::HistoryFiles;
use mgmt_agent::service::index::{HostIndex, IndexedResource};
use mgmt_agent::service::limits::RetentionLimits;
use mgmt_agent::service::pauses::{BootMoment, HostPause, PauseFile};
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::control::connect_to_agent;
use mgmt_base::control::host::{HostControlRequest, PendingWork};
use mgmt_base::diagnostic::{Printable, closest_word};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs};
use mgmt_base::plural::some_of;
use mgmt_fleet::caller::operator_name;
use mgmt_host::system::files::{if_present, paths_in};
use mgmt_resources::traits::Subject;
use serde::de::DeserializeOwned;

use super::dialog::print_line;

/// Resources in one request for a preview, which keeps requests and answers within the limits of the socket.
const PREVIEW_BATCH: usize = 200;

pub(in crate::cli) struct OperatedHost {
    pub(in crate::cli) args: HostDirArgs,
    pub(in crate::cli) directory: PathBuf,
    pub(in crate::cli) pauses: PauseFile,
}

impl OperatedHost {
    pub(in crate::cli) fn at(host_dir: &HostDir) -> Self {
        let args = host_dir.to_args();
        Self { args, directory: host_dir.path(), pauses: PauseFile::in_directory(&host_dir.path()) }
    }

    /// Without `--hostname`: the only host that runs, or else this machine's, or else the only one there is.
    pub(in crate::cli) fn find(args: &HostDirArgs) -> Result<Self, Failure> {
        let own = HostDir::from_args(args)?;
        if args.hostname.is_some() {
            return Ok(Self::at(&own));
        }
        let paths = paths_in(&own.prefix).map_err(|error| Failure::path("read", &own.prefix, &error))?;
        let is_host = |path: &&PathBuf| ["lock", "apply", "history"].iter().any(|name| path.join(name).exists());
        let names = paths.iter().filter(is_host).filter_map(|path| path.file_name()?.to_str());
        let hosts = names.map(|name| Self::at(&HostDir { hostname: name.to_owned(), ..own.clone() }));
        let (running, stopped): (Vec<_>, Vec<_>) = hosts.partition(Self::has_agent);
        let is_own_prefix = args.prefix.is_some()
            || ["MGMT_PREFIX", "STATE_DIRECTORY"].iter().any(|name| std::env::var_os(name).is_some());
        if running.is_empty()
            && !is_own_prefix
            && !rustix::process::geteuid().is_root()
            && let Some(agent) = mgmt_base::control::find_agent_of_other_user()
        {
            return Err(Failure::new(
                Exit::NotAllowed,
                format!("no agent is running for this user, but {agent}, or use --prefix"),
            ));
        }
        let mut hosts = if running.is_empty() { stopped } else { running };
        match hosts.len() {
            1 => Ok(hosts.remove(0)),
            2.. if hosts.iter().all(|host| host.directory != own.path()) => {
                let names = some_of(hosts.iter().flat_map(|host| &host.args.hostname));
                Err(Failure::new(
                    Exit::Usage,
                    format!(
                        "there are several hosts under {}: select one with --hostname: {names}",
                        own.prefix.display()
                    ),
                ))
            }
            _ => Ok(Self::at(&own)),
        }
    }

    /// The same, for a command that writes. The agent could not read the files of another user.
    pub(in crate::cli) fn find_for_change(args: &HostDirArgs) -> Result<Self, Failure> {
        let host = Self::find(args)?;
        HistoryFiles::open(&host.directory)?;
        mgmt_agent::run::state_files::refuse_newer(&host.directory)?;
        match if_present(host.directory.metadata()).map_err(|error| Failure::path("read", &host.directory, &error))? {
            Some(directory) if directory.uid() != rustix::process::geteuid().as_raw() => Err(Failure::new(
                Exit::NotAllowed,
                format!(
                    "{} belongs to user {}: run the command as that user",
                    host.directory.display(),
                    directory.uid()
                ),
            )),
            _ => Ok(host),
        }
    }

    pub(super) fn has_agent(&self) -> bool {
        connect_to_agent(&self.args).is_ok()
    }

    /// `None` if no agent runs.
    pub(in crate::cli) fn ask<T: DeserializeOwned>(&self, request: HostControlRequest) -> Result<Option<T>, Failure> {
        let attempt = || match connect_to_agent(&self.args) {
            Err(failure) if failure.exit == Exit::Unavailable => Ok(None),
            agent => agent?.request_host(request.clone()).map(Some),
        };
        // The agent may have ended or restarted during the request.
        attempt().or_else(|_: Failure| attempt())
    }

    /// The resources of the agent's graph, and those of the last `apply`.
    pub(in crate::cli) fn index(&self) -> Result<HostIndex, Failure> {
        let live = self
            .ask::<HostIndex>(HostControlRequest::Index)?
            .filter(|index| index.resources.len() + index.exports.len() > 0);
        Ok(live
            .unwrap_or_else(|| HostIndex::load(&self.directory))
            .merged(HostIndex::load(&self.directory.join("apply"))))
    }

    /// The same, or a part of it that has what these targets select and refresh, which is quicker in a large graph.
    pub(super) fn index_for(&self, targets: &[ResourceSelector]) -> Result<HostIndex, Failure> {
        let (mut names, mut paths) = (Vec::new(), Vec::new());
        for target in targets {
            match target {
                ResourceSelector::Everything => return self.index(),
                ResourceSelector::Name(name) => names.push(name.clone()),
                ResourceSelector::Path(path) => paths.push(path.clone()),
            }
        }
        // The whole index explains why a target selects nothing.
        match self.ask::<HostIndex>(HostControlRequest::Select { names, paths }) {
            Ok(Some(part)) if targets.iter().all(|target| !target.select(&part).is_empty()) => {
                Ok(part.merged(HostIndex::load(&self.directory.join("apply"))))
            }
            _ => self.index(),
        }
    }

    /// Whether an agent runs a graph with all these resources. [`OperatedHost::index`] also has those of earlier graphs.
    pub(super) fn runs(&self, resources: &[&IndexedResource]) -> Result<bool, Failure> {
        let live = self.ask::<HostIndex>(HostControlRequest::Index)?;
        Ok(live.is_some_and(|index| resources.iter().all(|resource| index.get(&resource.id.0).is_some())))
    }

    /// Returns when a running agent obeys the files, with the paused resources whose repair had begun.
    pub(in crate::cli) fn notify_agent(&self) -> Result<Option<Vec<String>>, Failure> {
        self.ask(HostControlRequest::ReadPauses)
    }

    /// What the end of a pause would do to these resources. With a draft of their file: the checks that refuse it.
    pub(super) fn preview(
        &self,
        resources: &[&IndexedResource],
        draft: Option<&Path>,
    ) -> Result<Vec<PendingWork>, Failure> {
        let mut pending = Vec::new();
        for batch in resources.chunks(PREVIEW_BATCH) {
            let resources = batch.iter().map(|resource| resource.id.0.to_string()).collect();
            let request = HostControlRequest::Preview { resources, validate: false, draft: draft.map(Into::into) };
            pending.extend(self.ask::<Vec<_>>(request)?.into_iter().flatten());
        }
        Ok(pending)
    }

    /// Stores a pause in the place of this operator's earlier one of the same target. With `only_extends`, a longer one stays.
    pub(super) fn store_pause(&self, mut pause: HostPause, only_extends: bool) -> Result<HostPause, Failure> {
        let now = BootMoment::now();
        self.pauses.change(|pauses| {
            match pauses.iter().position(|other| other.is_same(&pause)).map(|number| pauses.remove(number)) {
                Some(earlier) if only_extends && earlier.time_left(&now) > pause.time_left(&now) => pause = earlier,
                Some(earlier) => pause.succeed(earlier),
                None => {}
            }
            pauses.push(pause.clone());
        })?;
        Ok(pause)
    }

    /// Adds an action of the operator to the history. A full disk does not undo the action.
    pub(in crate::cli) fn record(
        &self,
        event: &str,
        subject: impl ToString,
        paths: Vec<PathBuf>,
        text: impl Into<String>,
    ) -> Result<(), Failure> {
        let entry = HistoryEntry {
            resource: Some(subject.to_string()),
            paths: Some(paths),
            by: Some(operator_name()),
            ..HistoryEntry::note(event, text)
        };
        self.record_all(vec![entry])
    }

    pub(in crate::cli) fn record_all(&self, entries: Vec<HistoryEntry>) -> Result<(), Failure> {
        let files = HistoryFiles::open(&self.directory)?;
        let rotate = |()| files.rotate(RetentionLimits::load(&self.directory).history, mgmt_engine::Clock::wall());
        if let Err(error) = files.append(entries).and_then(|_| files.sync()).and_then(rotate) {
            tracing::warn!("cannot add this to the history in {}: {error}", files.0.display());
        }
        Ok(())
    }

    pub(super) fn record_pause(&self, pause: &HostPause) -> Result<(), Failure> {
        let until = mgmt_base::time::time_after(pause.time_left(&BootMoment::now()));
        let reason = pause.message.as_ref().map_or(String::new(), |message| format!(": {message}"));
        self.record("paused", &pause.target, pause.paths(), format!("until {until}{reason}"))
    }
}

pub(in crate::cli) fn no_such_resource(target: &ResourceSelector, index: &HostIndex) -> Failure {
    let (text, names): (_, Vec<_>) =
        (target.to_string(), index.resources.iter().map(|resource| resource.id.0.to_string()).collect());
    let paths = index.resources.iter().flat_map(|resource| &resource.paths).filter_map(|path| path.to_str());
    // A bare name was taken for a relative path.
    let ending = format!("[{}]", text.rsplit('/').next().unwrap_or_default());
    let mut similar: Vec<_> = names.iter().map(String::as_str).filter(|name| name.ends_with(&ending)).collect();
    if similar.is_empty() {
        similar.extend(closest_word(&text, names.iter().map(String::as_str).chain(paths)));
    }
    let hint = match similar.is_empty() {
        true => "`mgmt status --all` lists them".to_owned(),
        false => format!("did you mean '{}'?", Printable(&similar.join("' or '"))),
    };
    Failure::new(Exit::Failed, format!("no resource matches {}: {hint}", Printable(&text)))
}

/// The last line of `edit` and `undo`.
pub(super) fn print_graph_reminder(resources: &[&IndexedResource], left: Duration) -> Result<(), Failure> {
    let (places, time) = (some_of(resources.iter().map(|resource| &resource.at)), mgmt_base::time::time_after(left));
    print_line(format!("Your change will be reverted at {time} unless you update the graph ({places})."))
}

/// Lets the services read a file that was changed by hand.
pub(super) fn refresh_services(host: &OperatedHost, resources: &[&IndexedResource]) -> Result<(), Failure> {
    let notified = resources.iter().flat_map(|resource| &resource.notifies).map(|id| &id.0);
    let (services, mut others): (BTreeSet<_>, BTreeSet<_>) = notified.partition(|id| subject_of(id) == Subject::Unit);
    if !services.is_empty() {
        match host.ask::<()>(HostControlRequest::Refresh(services.iter().map(ToString::to_string).collect()))? {
            Some(()) => print_line(format!("refreshing {}", some_of(services)))?,
            None => others.extend(services),
        }
    }
    if others.is_empty() {
        Ok(())
    } else {
        print_line(format!("not refreshed (refresh manually if needed): {}", some_of(others)))
    }
}
