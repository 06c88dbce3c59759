//! Decides the next step before or after a reboot. Pure.
//!
//! The agent may die between any two steps. The turn in the store, the request and the record are all that it needs.

use serde::{Deserialize, Serialize};

use crate::kinds::reboot::request::{REQUEST_FILE, RebootRequest};

/// The saved record of the last reboot by mgmt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(super) enum LastReboot {
    /// It was begun in this boot.
    Begun { boot: String },
    /// The host was ready again in this boot, at this time.
    Finished { boot: String, uptime_s: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RolloutState {
    /// The host is in no mesh.
    NotNeeded,
    /// This place is free.
    Free(u32),
    /// The host has to wait for this.
    Unavailable(String),
    /// The host has taken it in this boot.
    Own { boot: String },
}

#[derive(Debug, Clone)]
pub(super) struct RebootFacts {
    pub(super) boot: &'static str,
    pub(super) last: Option<LastReboot>,
    /// `None` also if no resource of the graph may act on it.
    pub(super) request: Option<RebootRequest>,
    pub(super) cooldown_s: u64,
    pub(super) is_in_window: bool,
    pub(super) is_paused: bool,
    /// What the host waits for until it is ready.
    pub(super) unready: Option<String>,
    /// What the host waits for until the mesh can do without its vote.
    pub(super) vote_needed_until: Option<String>,
    pub(super) turn: RolloutState,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RebootStep {
    /// Sleep until the next event.
    Idle,
    /// Decide again soon, with this warning.
    Wait(String),
    AwaitWindow(String),
    RefuseLoop(String),
    AcquireTurn(u32),
    /// Reboot for this reason.
    Reboot(String),
    /// Remove the record of a reboot that has not happened.
    Abandon,
    RecordReturn,
    ReleaseTurn,
}

pub(super) fn next_step(facts: &RebootFacts) -> RebootStep {
    let is_returning = matches!(&facts.last, Some(LastReboot::Begun { boot }) if boot != facts.boot);
    let has_old_turn = matches!(&facts.turn, RolloutState::Own { boot } if boot != facts.boot);
    if is_returning || has_old_turn {
        let keeps = if has_old_turn { "keeps its turn, and " } else { "" };
        return match &facts.unready {
            Some(what) => RebootStep::Wait(format!("after its reboot, this host {keeps}waits for {what}")),
            None if is_returning => RebootStep::RecordReturn,
            None => RebootStep::ReleaseTurn,
        };
    }
    match step_for_request(facts) {
        step @ RebootStep::Reboot(_) => step,
        _ if matches!(facts.last, Some(LastReboot::Begun { .. })) => RebootStep::Abandon,
        _ if matches!(facts.turn, RolloutState::Own { .. }) => RebootStep::ReleaseTurn,
        step => step,
    }
}

fn step_for_request(facts: &RebootFacts) -> RebootStep {
    let Some(request) = &facts.request else { return RebootStep::Idle };
    if let Some(LastReboot::Finished { boot, uptime_s }) = &facts.last
        && boot == facts.boot
        && request.uptime_s <= uptime_s.saturating_add(facts.cooldown_s)
    {
        return RebootStep::RefuseLoop(format!(
            "reboot loop detected: not rebooting, because the request ({request}) came right after the last reboot. \
             Remove the cause and {REQUEST_FILE}, or reboot manually"
        ));
    }
    let waits_for = |what: &str| format!("a reboot is needed ({request}), and waits for {what}");
    match (&facts.turn, facts.unready.as_ref().or(facts.vote_needed_until.as_ref())) {
        _ if !facts.is_in_window => RebootStep::AwaitWindow(waits_for("the maintenance window")),
        _ if facts.is_paused => RebootStep::Wait(waits_for("all pauses to end")),
        (RolloutState::Unavailable(what), _) | (_, Some(what)) => RebootStep::Wait(waits_for(what)),
        (RolloutState::Free(place), None) => RebootStep::AcquireTurn(*place),
        (RolloutState::NotNeeded | RolloutState::Own { .. }, None) => RebootStep::Reboot(request.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// A host that has its turn, and may reboot.
    fn due() -> RebootFacts {
        RebootFacts {
            boot: "now",
            last: None,
            request: Some(RebootRequest { uptime_s: 700, marker: None }),
            cooldown_s: 600,
            is_in_window: true,
            is_paused: false,
            unready: None,
            vote_needed_until: None,
            turn: RolloutState::Own { boot: "now".into() },
        }
    }

    #[test]
    fn a_turn_that_cannot_be_used_is_given_back() {
        assert_matches!(next_step(&due()), RebootStep::Reboot(_));
        for facts in [
            RebootFacts { request: None, ..due() },
            RebootFacts { is_in_window: false, ..due() },
            RebootFacts { is_paused: true, ..due() },
            RebootFacts { vote_needed_until: Some("the return of b".into()), ..due() },
            RebootFacts { unready: Some("pkg[a]".into()), ..due() },
        ] {
            assert_eq!(next_step(&facts), RebootStep::ReleaseTurn);
            let last = Some(LastReboot::Begun { boot: "now".into() });
            assert_eq!(next_step(&RebootFacts { last, ..facts }), RebootStep::Abandon);
        }
    }

    #[test]
    fn a_turn_of_an_earlier_boot_ends_only_when_the_host_is_ready() {
        let begun = Some(LastReboot::Begun { boot: "old".into() });
        for (last, step) in [(begun, RebootStep::RecordReturn), (None, RebootStep::ReleaseTurn)] {
            let back = RebootFacts { last, turn: RolloutState::Own { boot: "old".into() }, ..due() };
            assert_eq!(next_step(&back), step);
            assert_matches!(next_step(&RebootFacts { unready: Some("wait[a]".into()), ..back }), RebootStep::Wait(_));
        }
    }

    #[test]
    fn only_a_request_in_the_cooldown_of_this_boot_is_a_loop() {
        let step = |boot: &str, uptime_s: u64| {
            let record = format!(r#"{{"state":"finished","boot":"{boot}","uptime_s":{uptime_s}}}"#);
            next_step(&RebootFacts {
                last: serde_json::from_str(&record).unwrap(),
                turn: RolloutState::Free(0),
                ..due()
            })
        };
        assert_matches!(step("now", 100), RebootStep::RefuseLoop(_));
        assert_eq!(step("now", 99), RebootStep::AcquireTurn(0));
        assert_eq!(step("old", 100), RebootStep::AcquireTurn(0));
    }
}
