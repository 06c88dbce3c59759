//! Warns while the last run of a job has failed. A timer sends no mail, so nothing else would show it.

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{Fault, Purpose};
use mgmt_host::HostServices;
use mgmt_host::safety::failed_jobs::FailedJob;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::state::StateFile;
use mgmt_host::system::systemd::{ActiveState, SystemdUnit};

/// The values of `ExecMainCode` for a process that exited (`CLD_EXITED`), and for none.
const EXITED: &str = "1";
const NOT_ENDED: &str = "0";

pub(super) struct LastRun<'a> {
    pub(super) resource: String,
    pub(super) service: &'a SystemdUnit,
    pub(super) host: &'a HostServices,
}

impl LastRun<'_> {
    /// The warning, unless a later run succeeded or an operator confirmed the failure.
    pub(super) async fn warning(&self, purpose: Purpose) -> Result<Option<Deferral>, Fault> {
        // A record that cannot be read, as by a plan without root, leaves what systemd knows.
        let known = self.file().and_then(|file| file.load().ok()?);
        let failure = match (self.service.active, &known) {
            (ActiveState::Failed, Some(known)) if known.invocation_id == self.service.invocation_id => {
                Some(known.clone())
            }
            (ActiveState::Failed, _) => Some(self.present_failure().await?),
            (ActiveState::Inactive, Some(_)) if self.has_succeeded().await? => None,
            _ => known.clone(),
        };
        if failure != known && purpose == Purpose::Converge {
            self.store(failure.clone()).await?;
        }
        Ok(failure.filter(|failure| !failure.is_confirmed).map(|failure| {
            let remedy = format!("The next successful run clears this, and so does `mgmt confirm '{}'`", self.resource);
            Deferral::new(Reason::FailedJob, format!("the job {}. {remedy}", failure.description()))
        }))
    }

    /// Call it when the job is removed.
    pub(super) async fn forget(&self) -> Result<(), Fault> {
        if self.service.active == ActiveState::Failed {
            self.host.systemd.system().reset_failed(&self.service.id).await?;
        }
        self.store(None).await
    }

    fn file(&self) -> Option<StateFile<FailedJob>> {
        self.host.safety.failed_jobs.as_ref().map(|jobs| jobs.file(&self.service.id))
    }

    /// A job's failure must not fail its resource, even if the disk is full.
    async fn store(&self, failure: Option<FailedJob>) -> Result<(), Fault> {
        let Some(file) = self.file() else { return Ok(()) };
        let store = move || match failure {
            Some(failure) => file.save(&failure),
            None if file.path().exists() => file.remove(),
            None => Ok(()),
        };
        run_blocking(store).await?.unwrap_or_else(|error| tracing::warn!("{}: {error}", self.resource));
        Ok(())
    }

    async fn property(&self, name: &str) -> Result<String, Fault> {
        Ok(self.host.systemd.system().type_property(&self.service.id, name).await?.unwrap_or_default())
    }

    /// `systemctl reset-failed` leaves the exit status as it was.
    async fn has_succeeded(&self) -> Result<bool, Fault> {
        Ok(self.property("ExecMainCode").await? == EXITED && self.property("ExecMainStatus").await? == "0")
    }

    async fn present_failure(&self) -> Result<FailedJob, Fault> {
        let (code, status) = (self.property("ExecMainCode").await?, self.property("ExecMainStatus").await?);
        let outcome = if code == NOT_ENDED || status == "0" {
            format!("the result '{}'", self.property("Result").await?)
        } else if code == EXITED {
            format!("exit status {status}")
        } else {
            format!("signal {status}")
        };
        Ok(FailedJob {
            unit: self.service.id.clone(),
            resource: self.resource.clone(),
            invocation_id: self.service.invocation_id.clone(),
            outcome,
            is_confirmed: false,
        })
    }
}
