//! A host that is being enrolled, and the locks that keep other operators away.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};

use crate::parallel::in_parallel;
use crate::ssh::protocol::{Probe, WorkerRequest};
use crate::ssh::{Setback, SetbackKind, Setbacks, SurveyedHost};

use super::decide::{Entry, HostSteps, Situation};

/// The worker of an operator who was killed finishes its step first.
const LOCK_WAIT: Duration = Duration::from_secs(20);

pub(super) struct Candidate {
    pub(super) host: SurveyedHost,
    /// The steps that make it a member.
    pub(super) steps: HostSteps,
}

impl Candidate {
    pub(super) fn name(&self) -> &str {
        &self.host.survey.name
    }

    pub(super) fn probe(&mut self, addresses: &[SocketAddr]) -> Result<Vec<Probe>, Setback> {
        self.host.worker.ask(&WorkerRequest::Probe(addresses.to_vec()))
    }

    pub(super) fn echo(&mut self, addresses: &[IpAddr]) -> Result<(), Setback> {
        self.host.worker.ask(&WorkerRequest::Echo(addresses.to_vec()))
    }

    pub(super) fn is_named_admin(&self, situation: &Situation<'_>) -> bool {
        situation.args.admins.as_ref().is_some_and(|admins| admins.matches(self.name(), &self.host.labels))
    }

    pub(super) fn joins(&self) -> bool {
        matches!(self.steps.entry, Entry::Join | Entry::Replace)
    }
}

/// Locks the hosts, and surveys them again. All operators begin with the same host, so one of them gets all.
pub(super) fn lock(mut hosts: Vec<SurveyedHost>, setbacks: &mut Setbacks) -> Result<Vec<SurveyedHost>, Failure> {
    let first = hosts.iter_mut().min_by_key(|host| host.survey.machine_id.clone());
    let first = first.map(|host| (host.survey.name.clone(), host.lock(LOCK_WAIT)));
    if let Some((name, Err(Setback { kind: SetbackKind::Busy, why }))) = &first {
        return Err(Failure::new(Exit::TryAgain, format!("{name}: {why}")));
    }
    let results = in_parallel(hosts, |mut host| {
        let name = host.survey.name.clone();
        let known = first.clone().filter(|(first, _)| *first == name);
        (name, known.map_or_else(|| host.lock(LOCK_WAIT), |(_, result)| result).map(|()| host))
    });
    Ok(results
        .into_iter()
        .filter_map(|(name, host)| host.map_err(|setback| setbacks.add(&name, setback)).ok())
        .collect())
}
