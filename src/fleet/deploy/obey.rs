//! Sets the site whose versions this host takes. Only root on the host can do that.

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_agent::service::record::ServiceRecord;
use mgmt_base::control::{ControlRequest, connect_to_agent};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::json::to_json;

/// Stores the site, and tells the agent if one runs.
pub fn set(host_dir: &HostDir, site: Option<&ObeyedSite>) -> Result<(), Failure> {
    let directory = DeployDirectory::new(&host_dir.path());
    if let Err(failure @ Failure { exit: Exit::Outdated, .. }) = directory.obedience() {
        return Err(failure);
    }
    let settled = ServiceRecord::load(&host_dir.path())?.and_then(|record| record.settings.load().settings().obey);
    if let Some(settled) = settled.filter(|settled| site.is_none_or(|site| site.id != settled.id)) {
        let (host, remedy) = (
            &host_dir.hostname,
            "change or remove the `obey` setting first: `mgmt agent --print-config` shows the file",
        );
        return Err(Failure::new(Exit::Failed, format!("{host} is configured to obey {}: {remedy}", settled.name)));
    }
    directory.obey_file().save(&site.cloned())?;
    let Ok(agent) = connect_to_agent(&host_dir.to_args()) else {
        return Ok(());
    };
    let applies_versions: bool =
        agent.request_single(&ControlRequest::Fleet { question: to_json(OperatorRequest::ReadObedience) })?;
    if !applies_versions && site.is_some() {
        tracing::warn!("the running agent does not accept deploys: restart it as a service, or with `mgmt run empty`");
    }
    Ok(())
}
