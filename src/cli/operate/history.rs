//! The commands that read the history: `mgmt events --since`, `mgmt who` and `mgmt audit verify`.

use std::collections::{BTreeSet, VecDeque};
use std::io::stdout;
use std::path::PathBuf;

use mgmt_agent::service::history::entry::HistoryEntry;
use mgmt_agent::service::history::files::HistoryFiles;
use mgmt_agent::service::history::verify::verify_history;
use mgmt_agent::service::index::{HostIndex, StoredId};
use mgmt_agent::service::pauses::HostPause;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::control::status::PauseStatus;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::rfc3339;
use mgmt_host::system::paths::RealPaths;
use serde::Serialize;

use crate::cli::args::{EventsArgs, VerifyArgs, WhoArgs};
use crate::cli::print;

use super::dialog::print_line;
use super::local::{OperatedHost, no_such_resource};

const LAST_CHANGES_SHOWN: usize = 10;

/// A choice of lines of the history.
struct HistoryQuery<'a> {
    host: &'a OperatedHost,
    index: &'a HostIndex,
    target: &'a ResourceSelector,
    since: Option<String>,
}

impl HistoryQuery<'_> {
    fn for_each(&self, mut visit: impl FnMut(HistoryEntry) -> Result<(), Failure>) -> Result<(), Failure> {
        let selected = self.target.select(self.index);
        let paths = selected.iter().flat_map(|resource| &resource.paths).map(|path| path.display().to_string());
        let names: BTreeSet<_> = selected.iter().map(|resource| resource.id.0.to_string()).chain(paths).collect();
        let (mut real, mut damaged) = (RealPaths::default(), 0);
        HistoryFiles::open(&self.host.directory)?.for_each_line(|_, _, line| {
            let Ok(entry) = serde_json::from_slice::<HistoryEntry>(line).inspect_err(|_| damaged += 1) else {
                return Ok(());
            };
            let (resource, paths) = (entry.resource.as_deref().unwrap_or(""), entry.paths.as_deref().unwrap_or(&[]));
            // Lines that were missed may have been about any resource.
            let is_chosen = Some(&entry.time) >= self.since.as_ref()
                && (entry.missed.is_some()
                    || names.contains(resource)
                    || self.target.names(resource, paths, &mut real));
            if is_chosen { visit(entry) } else { Ok(()) }
        })?;
        if damaged > 0 {
            tracing::warn!("skipped {damaged} damaged lines of the history; `mgmt audit verify` shows the first");
        }
        Ok(())
    }

    fn last(&self, count: usize) -> Result<VecDeque<HistoryEntry>, Failure> {
        let mut last = VecDeque::new();
        self.for_each(|entry| {
            last.push_back(entry);
            last.drain(..last.len().saturating_sub(count));
            Ok(())
        })?;
        Ok(last)
    }
}

pub(in crate::cli) fn events(args: &EventsArgs) -> Result<Exit, Failure> {
    let host = &OperatedHost::find(&args.agent.host_dir)?;
    if !host.directory.exists() {
        return Err(Failure::new(
            Exit::Unavailable,
            format!("there is no history: mgmt has never run in {}", host.directory.display()),
        ));
    }
    let target = args.resource.as_ref().unwrap_or(&ResourceSelector::Everything);
    let query = HistoryQuery { host, index: &host.index()?, target, since: args.since.map(rfc3339) };
    let show = |entry: HistoryEntry| {
        let line =
            if args.json { print::versioned(entry).to_string() } else { Escaped(&entry.to_string()).to_string() };
        print::text(&(line + "\n"), &mut stdout())
    };
    match args.last {
        Some(count) => query.last(count)?.into_iter().try_for_each(show)?,
        None => query.for_each(show)?,
    }
    Ok(Exit::Done)
}

/// What `who --json` prints.
#[derive(Serialize)]
struct WhoRecord<'a> {
    resources: Vec<DeclaredResource<'a>>,
    pauses: Vec<PauseStatus>,
    changes: VecDeque<HistoryEntry>,
}

#[derive(Serialize)]
struct DeclaredResource<'a> {
    resource: &'a StoredId,
    at: &'a str,
    paths: &'a [PathBuf],
}

pub(in crate::cli) fn who(args: &WhoArgs) -> Result<Exit, Failure> {
    let (host, target) = (&OperatedHost::find(&args.host_dir)?, &args.target);
    let index = &host.index()?;
    let (resources, changes) =
        (target.select(index), HistoryQuery { host, index, target, since: None }.last(LAST_CHANGES_SHOWN)?);
    if resources.is_empty() && changes.is_empty() {
        return Err(no_such_resource(target, index));
    }
    let (mut pauses, ids): (_, BTreeSet<_>) =
        (host.pauses.in_force()?, resources.iter().map(|resource| &resource.id).collect());
    pauses.retain(|pause| {
        pause.target == *target || pause.covered(index).iter().any(|resource| ids.contains(&resource.id))
    });
    if args.output.is_data() {
        let resources = resources
            .iter()
            .map(|resource| DeclaredResource { resource: &resource.id, at: &resource.at, paths: &resource.paths })
            .collect();
        let pauses = pauses.iter().map(HostPause::status).collect();
        args.output.print(&print::versioned(WhoRecord { resources, pauses, changes }), &mut stdout())?;
        return Ok(Exit::Done);
    }
    if resources.is_empty() {
        print_line(format!("no resource manages {target} now"))?;
    }
    resources.iter().try_for_each(|resource| print_line(format!("{}, declared at {}", resource.id.0, resource.at)))?;
    pauses.iter().try_for_each(|pause| print_line(format!("{}: {pause}", pause.target)))?;
    print_line(if changes.is_empty() { "no changes in the history" } else { "last changes:" })?;
    changes.iter().try_for_each(|entry| print_line(format!("  {entry}")))?;
    if let ResourceSelector::Path(_) = target {
        print_line(format!(
            "mgmt cannot tell which other process changed the file. If you have an audit rule, run: ausearch -f \
             {target}"
        ))?;
    }
    Ok(Exit::Done)
}

/// What `audit verify --json` prints. `whole` tells programs which of the two it is.
#[derive(Serialize)]
#[serde(untagged)]
enum VerifyRecord<'a> {
    Intact { whole: bool, compared: bool, first: u64, head: String, missed: u64 },
    Broken { whole: bool, why: &'a str },
}

pub(in crate::cli) fn verify(args: &VerifyArgs) -> Result<Exit, Failure> {
    let files = HistoryFiles::open(&OperatedHost::find(&args.host_dir)?.directory)?;
    let result = verify_history(&files, args.head.as_ref());
    if args.output.is_data() {
        let record = match &result {
            Ok(chain) => VerifyRecord::Intact {
                whole: true,
                compared: args.head.is_some(),
                first: *chain.lines.start(),
                head: chain.head.to_string(),
                missed: chain.missed,
            },
            Err(failure) => VerifyRecord::Broken { whole: false, why: &failure.message },
        };
        args.output.print(&print::versioned(record), &mut stdout())?;
        return result.map(|_| Exit::Done);
    }
    let chain = result?;
    match &args.head {
        Some(outside) => {
            print_line(format!("the history is intact, and matches the given head up to entry {}", outside.seq))?;
        }
        None => print_line("the history is intact; use --head to also compare it with a head saved elsewhere")?,
    }
    chain.losses().into_iter().try_for_each(|losses| print_line(format!("but the history is incomplete: {losses}")))?;
    print_line(format!("entries {} to {}, head {}", chain.lines.start(), chain.lines.end(), chain.head))
        .map(|()| Exit::Done)
}
