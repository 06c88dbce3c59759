//! `mgmt obey`: sets the site whose versions this host takes. Only root on the host can do that.

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_agent::deploy::records::{HostStage, OfferReport};
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_agent::service::record::ServiceRecord;
use mgmt_base::control::status::DeployStatus;
use mgmt_base::control::{ControlRequest, connect_to_agent};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::json::to_json;
use mgmt_base::plural::some_of;
use serde::Deserialize as _;

use crate::cli::args::{HostDirArgs, ObeyArgs};
use crate::cli::operate::dialog::print_line;

pub(in crate::cli) fn run(args: &ObeyArgs) -> Result<Exit, Failure> {
    let running = connect_to_agent(&args.host_dir).and_then(|agent| agent.local_status()).ok();
    let hostname = running.map(|status| status.hostname).or_else(|| args.host_dir.hostname.clone());
    let host_dir = HostDir::from_args(&HostDirArgs { hostname, ..args.host_dir.clone() })?;
    let site = if args.site.is_some() || args.none {
        set(&host_dir, args.site.as_ref())?;
        args.site.clone()
    } else {
        DeployDirectory::new(&host_dir.path()).obedience()?
    };
    print_line(format!(
        "{} obeys {}",
        host_dir.hostname,
        site.map_or_else(|| "no site".to_owned(), |site| site.to_string())
    ))
    .map(|()| Exit::Done)
}

/// Stores the site, and tells the agent if one runs.
pub(in crate::cli) fn set(host_dir: &HostDir, site: Option<&ObeyedSite>) -> Result<(), Failure> {
    let directory = DeployDirectory::new(&host_dir.path());
    if let Err(failure @ Failure { exit: Exit::Outdated, .. }) = directory.obedience() {
        return Err(failure);
    }
    let settled = ServiceRecord::load(&host_dir.path())?.and_then(|record| record.settings.load().settings().obey);
    if let Some(settled) = settled.filter(|settled| site.is_none_or(|site| site.id != settled.id)) {
        let (host, remedy) =
            (&host_dir.hostname, "change or remove `obey` there first: `mgmt agent --print-config` names the file");
        return Err(Failure::new(
            Exit::Failed,
            format!("the settings of {host} say that it obeys {}: {remedy}", settled.name),
        ));
    }
    directory.obey_file().save(&site.cloned())?;
    let Ok(agent) = connect_to_agent(&HostDirArgs {
        hostname: Some(host_dir.hostname.clone()),
        prefix: Some(host_dir.prefix.clone()),
    }) else {
        return Ok(());
    };
    let takes_versions: bool =
        agent.request_single(&ControlRequest::Fleet { question: to_json(OperatorRequest::ReadObedience) })?;
    if !takes_versions && site.is_some() {
        tracing::warn!("the agent that runs now takes no versions: restart it, as the service or as `mgmt run empty`");
    }
    Ok(())
}

/// What a host does with a version, after its name.
pub(super) fn describe_offer(offer: &OfferReport) -> String {
    let OfferReport { number, why, .. } = offer;
    match offer.stage {
        HostStage::Waits => format!("waits with {number}: {why}"),
        HostStage::Has => format!("has {number}, and waits for its turn"),
        HostStage::Takes => format!("takes {number}"),
        HostStage::Watched => format!("has taken {number}, and is being watched"),
        HostStage::Good => format!("is good with {number}"),
        HostStage::Returns => format!("goes back from {number} {why}"),
        HostStage::Back => format!("went back from {number} {why}"),
    }
}

/// The lines about deploys in `mgmt status`.
pub(in crate::cli) fn status_lines(deploy: &DeployStatus) -> Vec<String> {
    // A report with a stage of a newer agent is not shown.
    let offer = deploy.offer.as_ref().and_then(|offer| OfferReport::deserialize(offer).ok());
    let offer = offer.filter(|offer| offer.stage != HostStage::Good);
    let Some((name, _)) = deploy.site.as_ref().and_then(|site| site.split_once(':')) else {
        return Vec::from_iter(offer.map(|offer| format!("deploys: {}", offer.why)));
    };
    let runs = match deploy.runs {
        _ if !deploy.takes_versions => "this run takes no versions".to_owned(),
        Some(number) => format!("runs version {number}"),
        None => "runs no version yet".to_owned(),
    };
    let unread = some_of(&deploy.unread_files);
    let first =
        format!("obeys {name}: {runs}{}", offer.map_or(String::new(), |offer| format!("; {}", describe_offer(&offer))));
    [first]
        .into_iter()
        .chain((!unread.is_empty()).then(|| format!("not read while a version is deployed: {unread}")))
        .collect()
}
