//! Asks many hosts in rounds, so that quick answers are shown without waiting for slow ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use mgmt_agent::deploy::messages::{FleetAnswer, FleetQuestion, OperatorRequest};
use mgmt_base::failure::{Exit, Failure};
use mgmt_site::host_choice::HostSelector;

use super::link::AgentLink;

const FIRST_ROUND: Duration = Duration::from_millis(700);
const LATER_ROUNDS: Duration = Duration::from_secs(2);
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// How long a host may work on a signed command.
const WORK_WAIT: Duration = Duration::from_secs(300);

pub fn no_host_matches(hosts: &HostSelector) -> Failure {
    Failure::new(Exit::Failed, format!("no host matches '{hosts}': `mgmt members` lists the hosts"))
}

/// Asks `hosts`, or else all that the question may mean. `on_answers` gets the final answers of each round, and at
/// the end the hosts that were silent for `wait` or are still at work.
pub fn ask_hosts(
    link: &AgentLink,
    question: &FleetQuestion,
    mut hosts: Option<BTreeSet<String>>,
    wait: Duration,
    mut on_answers: impl FnMut(BTreeMap<String, FleetAnswer>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (start, mut round, mut has_told) = (Instant::now(), FIRST_ROUND.min(wait), false);
    // A host that is at work may restart, so its silence counts from its last answer.
    let mut heard = BTreeMap::new();
    while hosts.as_ref().is_none_or(|hosts| !hosts.is_empty()) {
        let (round_start, wait_ms) = (Instant::now(), u64::try_from(round.as_millis()).unwrap_or(u64::MAX));
        let answers: BTreeMap<String, FleetAnswer> =
            link.call(&OperatorRequest::Ask { question: question.clone(), hosts, wait_ms })?;
        let working = answers.iter().filter(|(_, answer)| **answer == FleetAnswer::Pending);
        heard.extend(working.map(|(host, _)| (host.clone(), Instant::now())));
        let is_open = |(host, answer): &(String, FleetAnswer)| match answer {
            FleetAnswer::Pending => start.elapsed() < WORK_WAIT.max(wait),
            FleetAnswer::Silent(_) => heard.get(host).unwrap_or(&start).elapsed() < wait,
            _ => false,
        };
        let (open, ended): (BTreeMap<_, _>, _) =
            answers.into_iter().filter(|(_, answer)| *answer != FleetAnswer::NotMeant).partition(is_open);
        on_answers(ended)?;
        if !open.is_empty() {
            if start.elapsed() > LATER_ROUNDS && !std::mem::replace(&mut has_told, true) {
                tracing::info!(
                    "waiting for {}",
                    mgmt_base::diagnostic::Escaped(&mgmt_base::plural::some_of(open.keys()))
                );
            }
            std::thread::sleep(ROUND_INTERVAL.saturating_sub(round_start.elapsed()));
        }
        (hosts, round) =
            (Some(open.into_keys().collect()), LATER_ROUNDS.min(wait.saturating_sub(start.elapsed())).max(FIRST_ROUND));
    }
    Ok(())
}
