//! A host that is being enrolled.

use std::net::{IpAddr, SocketAddr};

use crate::ssh::protocol::{Probe, WorkerRequest};
use crate::ssh::{Setback, SurveyedHost};

use super::decide::{Entry, HostSteps, Situation};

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
