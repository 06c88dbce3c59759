//! Pauses that are set and ended from another host. They never replace or end a pause that was set on the host itself.

use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_mesh::messages::printable;
use serde::{Deserialize, Serialize};

use super::host::ActionHost;
use crate::service::history::entry::HistoryEntry;
use crate::service::pauses::{HostPause, PauseFile};
use crate::service::selector::ResourceSelector;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PausesBegun {
    /// The targets of the new pauses.
    pub paused: Vec<String>,
    /// Descriptions of the pauses of these targets that were made on the host itself, and so stay.
    pub kept: Vec<String>,
    /// The operator that has signed.
    pub by: String,
}

/// The result of resuming.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PausesEnded {
    /// The targets of the pauses that have ended.
    pub resumed: Vec<String>,
    /// As [`PausesBegun::kept`].
    pub kept: Vec<String>,
}

pub(super) fn begin(
    host: &impl ActionHost,
    targets: &[String],
    length_ms: u64,
    message: Option<&str>,
    by: &str,
) -> Result<PausesBegun, Failure> {
    let index = host.index()?;
    let targets = parse_targets(targets)?;
    let is_unknown = |it: &&ResourceSelector| **it != ResourceSelector::Everything && it.select(&index).is_empty();
    if let Some(target) = targets.iter().find(is_unknown) {
        return Err(Failure::new(Exit::Failed, format!("the host has no resource {}", printable(&target.to_string()))));
    }
    let length = Duration::from_millis(length_ms);
    let pause = |target| HostPause::new(target, length, by.to_owned(), message.map(str::to_owned), &index);
    let new = targets.iter().cloned().map(pause).collect();
    let (paused, kept) = change(host, by, "paused", |pause| targets.contains(&pause.target), new)?;
    Ok(PausesBegun { paused, kept, by: by.to_owned() })
}

pub(super) fn end(host: &impl ActionHost, targets: &[String], by: &str) -> Result<PausesEnded, Failure> {
    let targets = parse_targets(targets)?;
    let is_meant =
        |pause: &HostPause| targets.contains(&ResourceSelector::Everything) || targets.contains(&pause.target);
    let (resumed, kept) = change(host, by, "resumed", is_meant, Vec::new())?;
    Ok(PausesEnded { resumed, kept })
}

/// Replaces the selected pauses by new ones, except those that were made on this host. Returns the targets of the
/// pauses that have changed, and descriptions of those that stay.
fn change(
    host: &impl ActionHost,
    by: &str,
    event: &str,
    selects: impl Fn(&HostPause) -> bool,
    mut new: Vec<HostPause>,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let mut changed = Vec::new();
    let mut kept = Vec::new();
    PauseFile::in_directory(host.directory()).change(|pauses| {
        // A new pause leaves that of another operator as it is.
        let is_resume = new.is_empty();
        let ends = |pause: &mut HostPause| pause.is_remote && selects(pause) && (is_resume || pause.by == by);
        let ended: Vec<_> = pauses.extract_if(.., ends).collect();
        let staying = pauses.iter().filter(|pause| selects(pause));
        kept.extend(staying.map(|pause| format!("{} by {}", pause.target, pause.by)));
        new.retain(|one| pauses.iter().all(|other| other.is_remote || other.target != one.target));
        new.iter_mut().for_each(|pause| pause.is_remote = true);
        pauses.extend(new.iter().cloned());
        changed = if is_resume { ended } else { new };
    })?;
    host.reread_decisions()?;
    let entry = |pause: &HostPause| {
        let reason = pause.message.as_ref().map_or(String::new(), |message| format!(": {message}"));
        HistoryEntry {
            resource: Some(pause.target.to_string()),
            paths: Some(pause.paths()),
            by: Some(by.to_owned()),
            ..HistoryEntry::note(event, format!("requested from another host{reason}"))
        }
    };
    host.add_to_history(changed.iter().map(entry).collect())?;
    Ok((changed.iter().map(|pause| pause.target.to_string()).collect(), kept))
}

fn parse_targets(targets: &[String]) -> Result<Vec<ResourceSelector>, Failure> {
    if targets.is_empty() {
        return Ok(vec![ResourceSelector::Everything]);
    }
    targets.iter().map(|target| ResourceSelector::parse(target).map_err(|why| Failure::new(Exit::Usage, why))).collect()
}
