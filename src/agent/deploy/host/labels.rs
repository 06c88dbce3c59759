//! The labels that a host was given: by its token, and by signed commands. Pure.
//!
//! They are on its disk, so that a master cannot change them after the host has joined.

use mgmt_consensus::mutant::{self, Mutant};
use mgmt_site::host_choice::HostLabels;
use serde::{Deserialize, Serialize};

use crate::deploy::records::HostReport;
use crate::deploy::signed::command::{LabelChanges, OperatorAction, OperatorCommand};
use crate::deploy::signed::text::Signed;
use crate::deploy::signed::trust::SiteTrust;

/// The given labels of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedLabels {
    /// The identity with which the host has joined; empty before that.
    pub peer: String,
    pub labels: HostLabels,
    /// The time of the last signed command that has changed them. No older one counts.
    #[serde(default)]
    pub changed_ms: u64,
    /// The host that had this name before obeyed a site, and this one has not been told whether to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub misses_site: bool,
}

/// Sets and removes labels.
pub fn change_labels(labels: &mut HostLabels, changes: &LabelChanges) {
    labels.retain(|name, _| !changes.contains_key(name));
    labels.extend(changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
}

impl PinnedLabels {
    /// The host is a member as `peer`. With a new identity it keeps its labels, unless its token has some. A host
    /// with an empty disk inherits them from the report of its predecessor.
    pub fn join(&mut self, peer: String, of_token: HostLabels, predecessor: Option<HostReport>) {
        if self.peer == peer {
            return;
        } else if !of_token.is_empty() || mutant::is(Mutant::LabelsEndWithIdentity) {
            self.labels = of_token;
        } else if let Some(report) = predecessor.filter(|_| self.peer.is_empty()) {
            self.labels = report.inherited_labels();
        }
        self.peer = peer;
    }

    /// Carries out the commands that are new, and signed for this host.
    pub fn obey(&mut self, host: &str, trust: &SiteTrust, commands: &[Signed<OperatorCommand>]) {
        for command in commands {
            if let OperatorAction::Label { changes, plan: false } = &command.action
                && command.time_ms > self.changed_ms
                && command.hosts.matches(host, &HostLabels::new())
                && trust.check_lasting_command(command).is_ok()
            {
                change_labels(&mut self.labels, changes);
                self.changed_ms = command.time_ms;
            }
        }
    }
}
