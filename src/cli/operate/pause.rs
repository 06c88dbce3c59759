//! `mgmt pause` and `mgmt resume`.

use std::collections::BTreeSet;

use mgmt_agent::service::index::{HostIndex, IndexedResource, StoredId};
use mgmt_agent::service::pauses::{HostPause, paused_vertices};
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::control::status::PauseStatus;
use mgmt_base::diagnostic::{Escaped, Printable};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_base::wording::RecordedDrift;
use mgmt_fleet::caller::operator_name;
use mgmt_host::system::paths::RealPaths;
use serde::Serialize;

use crate::cli::args::{PauseArgs, ResumeArgs};
use crate::cli::print::{self, ResultStyle};

use super::accept;
use super::dialog::{confirm, print_diff, print_line};
use super::local::{OperatedHost, no_such_resource};

/// What `pause --json` prints.
#[derive(Serialize)]
struct PauseRecord<'a> {
    pauses: Vec<PauseStatus>,
    resources: BTreeSet<&'a StoredId>,
    /// The resources whose repair had begun; `None` without an agent.
    still_running: Option<Vec<String>>,
}

fn or_everything(targets: &[ResourceSelector]) -> &[ResourceSelector] {
    if targets.is_empty() { &[ResourceSelector::Everything] } else { targets }
}

pub(in crate::cli) fn pause(args: &PauseArgs) -> Result<Exit, Failure> {
    let host = OperatedHost::find_for_change(&args.host_dir)?;
    let (index, earlier) = (host.index_for(or_everything(&args.targets))?, host.pauses.in_force()?);
    let new_targets = args.targets.iter().filter(|target| earlier.iter().all(|pause| pause.target != **target));
    new_targets.into_iter().try_for_each(|target| check_target(target, &index, host.has_agent()))?;
    let store = |target: &ResourceSelector| {
        host.store_pause(
            HostPause::new(target.clone(), args.terms.length, operator_name(), args.terms.message.clone(), &index),
            false,
        )
    };
    let pauses = or_everything(&args.targets).iter().map(store).collect::<Result<Vec<_>, _>>()?;
    let begun = host.notify_agent()?;
    pauses.iter().try_for_each(|pause| host.record_pause(pause))?;
    let covered: Vec<_> = pauses.iter().flat_map(|pause| pause.covered(&index)).collect();
    if args.output.is_data() {
        let (pauses, ids): (Vec<_>, BTreeSet<_>) =
            (pauses.iter().map(HostPause::status).collect(), covered.iter().map(|resource| &resource.id).collect());
        let record = print::versioned(PauseRecord { pauses, resources: ids, still_running: begun });
        return args.output.print(&record, &mut std::io::stdout()).map(|()| Exit::Done);
    }
    for pause in &pauses {
        match (&pause.target, pause.covered(&index)) {
            (ResourceSelector::Everything, _) => print_line(format!("{pause}: everything"))?,
            (target, covered) if covered.is_empty() => {
                print_line(format!("{pause}: {target}, which matches no known resource"))?
            }
            (_, covered) => print_line(format!("{pause}: {}", some_of(covered.iter().map(|resource| &resource.id.0))))?,
        }
    }
    for old in earlier.iter().filter(|old| pauses.iter().any(|new| new.target == old.target)) {
        let fate = if pauses.iter().any(|new| new.is_same(old)) { "this replaces" } else { "this does not end" };
        print_line(format!("{fate} the earlier pause of {}: {old}", old.target))?;
    }
    let paused = paused_vertices(&host.pauses.in_force()?, &index);
    let enforced: BTreeSet<_> = covered
        .iter()
        .flat_map(|resource| &resource.notifies)
        .map(|id| &id.0)
        .filter(|id| !paused.contains(id))
        .collect();
    if !enforced.is_empty() {
        print_line(format!("still enforced: {}", some_of(enforced)))?;
    }
    match begun {
        None => print_line(format!(
            "no agent is running for {}: the pause applies to the next run",
            host.directory.display()
        ))?,
        Some(begun) if !begun.is_empty() => print_line(format!("still running, not interrupted: {}", some_of(begun)))?,
        Some(_) => {}
    }
    Ok(Exit::Done)
}

/// A misspelled name must not look like a pause. Only a running agent knows all names for sure.
fn check_target(target: &ResourceSelector, index: &HostIndex, has_agent: bool) -> Result<(), Failure> {
    let text = target.to_string();
    if !target.select(index).is_empty() {
        Ok(())
    } else if text.contains("@@") || index.exports.iter().any(|export| export.0.to_string() == text) {
        Err(Failure::new(
            Exit::Usage,
            format!("{} is exported: pause kind[NAME@HOST] on the host that collects it", Printable(&text)),
        ))
    } else if has_agent
        && !index.resources.is_empty()
        && !matches!(target, ResourceSelector::Path(path) if path.exists())
    {
        Err(no_such_resource(target, index))
    } else {
        Ok(())
    }
}

pub(in crate::cli) fn resume(args: &ResumeArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let (host, targets) = (OperatedHost::find_for_change(&args.host_dir)?, or_everything(&args.targets));
    if args.accept {
        return accept::accept_all(&host, &args.targets, args.yes);
    }
    let index = host.index()?;
    let selected: Vec<_> = targets.iter().flat_map(|target| target.select(&index)).collect();
    let pauses = match host.pauses.in_force() {
        Err(failure) if failure.exit == Exit::Disk && args.targets.is_empty() => {
            return remove_damaged(&host, args.yes);
        }
        pauses => pauses?,
    };
    let ids: BTreeSet<_> = selected.iter().map(|resource| &resource.id).collect();
    let is_meant = |pause: &HostPause| {
        let (covered, paths) = (pause.covered(&index), pause.paths());
        let names_all = |target: &ResourceSelector| {
            !paths.is_empty()
                && paths.chunks(1).all(|path| target.names("", path, &mut RealPaths::default().for_managed_paths()))
        };
        let selects_all =
            pause.target != ResourceSelector::Everything && covered.iter().all(|resource| ids.contains(&resource.id));
        // Two members of one directory resource have separate pauses.
        let is_by_name = |target: &ResourceSelector| {
            [target, &pause.target].iter().any(|one| matches!(one, ResourceSelector::Name(_)))
        };
        args.targets.is_empty()
            || targets.iter().any(|target| {
                *target == pause.target
                    || (selects_all && (names_all(target) || (is_by_name(target) && !covered.is_empty())))
            })
    };
    let (mut ending, mut staying): (Vec<_>, Vec<_>) = pauses.into_iter().partition(is_meant);
    // An operator who ends a pause of their own does not mean that of a colleague, too.
    let is_own = |pause: &HostPause| pause.by == operator_name() && !pause.is_remote;
    if !args.targets.is_empty() && ending.iter().any(is_own) {
        staying.extend(ending.extract_if(.., |pause| !is_own(pause)));
    }
    if !ending.is_empty() {
        for pause in ending.iter().filter(|pause| !is_own(pause)) {
            print_line(format!("this ends another operator's pause: {}, {pause}", pause.target))?;
        }
        let (before, after) = (paused_vertices(&ending, &index), paused_vertices(&staying, &index));
        let freed: Vec<_> = index
            .resources
            .iter()
            .filter(|resource| before.contains(&resource.id.0) && !after.contains(&resource.id.0))
            .collect();
        show_and_confirm(&host, &freed, args.yes, style)?;
        end_pauses(&host, &ending)?;
        print_line(format!("resumed: {}", some_of(ending.iter().map(|pause| &pause.target))))?;
    }
    if let Some(wider) =
        staying.iter().find(|pause| pause.covered(&index).iter().any(|resource| ids.contains(&resource.id)))
    {
        let text = format!("still covered by another pause: {}, {wider}", wider.target);
        if ending.is_empty() {
            return Err(Failure::new(Exit::Failed, Escaped(&text)));
        }
        print_line(text)?;
    } else if ending.is_empty() {
        accept::refuse_unconfirmed(&host, &selected)?;
        if let Some(target) = args.targets.first().filter(|_| selected.is_empty()) {
            return Err(no_such_resource(target, &index));
        }
        print_line("nothing to resume: there is no such pause")?;
    }
    Ok(Exit::Done)
}

fn show_and_confirm(
    host: &OperatedHost,
    freed: &[&IndexedResource],
    yes: bool,
    style: ResultStyle,
) -> Result<(), Failure> {
    if !host.has_agent() {
        print_line("no agent is running: `mgmt plan FILE` shows what the next run will change")?;
        return confirm("End the pause?", yes);
    }
    let pending = host.preview(freed, None)?;
    if !pending.is_empty() {
        print_line("Resuming makes these changes:")?;
    }
    for work in &pending {
        print_line(format!("{}: {}", work.resource, RecordedDrift::from(work.drift.as_str()).describe()))?;
        work.diff.iter().try_for_each(|diff| print_diff(diff, style))?;
    }
    let names: BTreeSet<_> = pending.iter().map(|work| &work.resource).collect();
    let changing = freed.iter().filter(|resource| names.contains(&resource.id.0.to_string()));
    let refreshed: BTreeSet<_> = changing.flat_map(|resource| &resource.notifies).map(|id| &id.0).collect();
    let refreshes = if refreshed.is_empty() { String::new() } else { format!(" and refresh {}", some_of(refreshed)) };
    confirm(&format!("Change {}{refreshes}?", counted(pending.len() as u64, "resource")), yes || pending.is_empty())
}

pub(super) fn end_pauses(host: &OperatedHost, ending: &[HostPause]) -> Result<(), Failure> {
    host.pauses.change(|pauses| pauses.retain(|pause| ending.iter().all(|ended| !ended.is_same(pause))))?;
    for pause in ending {
        host.record("resumed", &pause.target, pause.paths(), format!("pause set by {}", pause.by))?;
    }
    host.notify_agent().map(drop)
}

fn remove_damaged(host: &OperatedHost, yes: bool) -> Result<Exit, Failure> {
    let path = &host.pauses.0;
    confirm(&format!("{} cannot be read. Remove it, and enforce the whole graph?", path.display()), yes)?;
    std::fs::remove_file(path).map_err(|error| Failure::path("remove", path, &error))?;
    host.record("resumed", ResourceSelector::Everything, Vec::new(), "the damaged pause file was removed")?;
    host.notify_agent()?;
    print_line(format!("resumed: everything; removed the damaged file {}", path.display())).map(|()| Exit::Done)
}
