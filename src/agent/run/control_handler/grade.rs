//! The agent grades its host here, for the status, the other members, `mgmt on`, the page and the metrics.

use mgmt_base::control::health::{HealthReason, HostHealth};
use mgmt_base::state_disk::StateDisk;
use mgmt_base::verdict::{HealthFacts, HostCondition, grade_host};
use mgmt_mesh::messages::printable;

use super::AgentControlHandler;

/// The most reasons that are reported to other hosts. With their cut texts, they stay far below the size of an answer.
const REPORTED_REASONS_MAX: usize = 20;

impl AgentControlHandler {
    /// Adds the conditions that concern only monitoring to the facts that runs, verifications and reboots have too.
    pub(super) fn grade(&self, mut facts: HealthFacts) -> HostHealth {
        let mesh = self.mesh.status();
        facts.conditions.extend(mesh.as_ref().and_then(HostCondition::of_mesh));
        facts.conditions.extend(self.mesh.full_masters().map(|hosts| HostCondition::MastersFull { hosts }));
        facts.conditions.extend(self.deploys.site_conditions());
        facts.conditions.extend(self.disk_condition());
        facts.conditions.extend(self.warnings().into_iter().map(HostCondition::Warning));
        grade_host(&facts)
    }

    /// The grade for other hosts, with a limited number of reasons of one line each.
    pub(super) fn reported_grade(&self) -> HostHealth {
        let HostHealth { grade, reasons } = self.grade(self.health());
        let shorten =
            |reason: HealthReason| HealthReason { text: printable(&reason.text.replace('\n', " ")), ..reason };
        HostHealth { grade, reasons: reasons.into_iter().take(REPORTED_REASONS_MAX).map(shorten).collect() }
    }

    fn disk_condition(&self) -> Option<HostCondition> {
        let text = match StateDisk::measure(&self.state_dir) {
            Ok(disk) => format!("{}. To clear this warning, {}", disk.shortage()?, StateDisk::REMEDY),
            Err(error) => format!("cannot measure {}: {error}. Check the disk with `dmesg`", self.state_dir.display()),
        };
        Some(HostCondition::LowDisk(text))
    }
}
