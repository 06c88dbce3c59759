//! The rules of verification that go beyond the state of each resource and the site's health checks.
//!
//! A rule is a function in [`RULES`]. What it has to know about the time before the change is a field of
//! [`HostBefore`]. Every path of a change saves that, and applies the rules to each sample.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_host::system::systemd::{JudgedService, RunVerdict};
use serde::{Deserialize, Serialize};

use super::verification::ResourceHealth;

const RULES: [fn(&RuleInput<'_>) -> Vec<Objection>; 1] = [services_stay_up];

/// The host right before a change. A field that an earlier release did not save has its default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostBefore {
    /// The units that had been crashing. An agent that restarts during the change no longer has their runs.
    pub crashing: BTreeSet<String>,
}

impl HostBefore {
    /// `services` are those that the running graph follows: none over SSH, where no graph runs yet. May block.
    pub(crate) fn read(services: &[JudgedService]) -> Self {
        let crashing = services.iter().filter(|it| it.was_failing).map(|it| it.service.unit.clone());
        Self { crashing: crashing.collect() }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One sample of the host. Rules may block.
pub struct RuleInput<'a> {
    pub before: &'a HostBefore,
    pub health: &'a ResourceHealth,
    /// The services that the change touched or that are not up, each with the name of its resource. None is excused.
    /// After a restart of the agent, all count as touched.
    pub services: &'a [(String, JudgedService)],
}

/// Why a change cannot pass now.
pub(crate) enum Objection {
    /// The soak lasts at least this much longer.
    Soaks(Duration),
    /// The change fails if this lasts until its time limit.
    Waits(String),
    Fails(String),
}

pub(crate) fn objections(input: &RuleInput<'_>) -> Vec<Objection> {
    RULES.iter().flat_map(|rule| rule(input)).collect()
}

fn services_stay_up(input: &RuleInput<'_>) -> Vec<Objection> {
    let objection = |(name, JudgedService { service, verdict, .. }): &(String, JudgedService)| match verdict {
        RunVerdict::Up | RunVerdict::KeepsExiting => None,
        RunVerdict::Watched(left) => Some(Objection::Soaks(*left)),
        RunVerdict::Awaits(what) => Some(Objection::Waits(format!("{name} waits for {what}"))),
        RunVerdict::NeedsRestart => Some(Objection::Waits(format!("{name} needs a restart"))),
        RunVerdict::Failed(why) => {
            let unit = &service.unit;
            // The resource's own fault also has the last lines of the journal.
            let own = input.health.failed.iter().find(|(failed, _)| failed == name).map(|(_, fault)| fault.clone());
            let fault = own.unwrap_or_else(|| format!("{unit} {why}; see `journalctl -u {unit}`"));
            Some(Objection::Fails(format!("{name}: {fault}")))
        }
    };
    input.services.iter().filter_map(objection).collect()
}
