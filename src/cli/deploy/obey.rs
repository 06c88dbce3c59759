//! `mgmt obey`: shows or sets the site whose versions this host takes.

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::deploy::records::{HostStage, OfferReport};
use mgmt_base::control::connect_to_agent;
use mgmt_base::control::status::DeployStatus;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::plural::some_of;
use mgmt_fleet::deploy::obey::set;
use mgmt_fleet::deploy::progress::describe_offer;
use serde::Deserialize as _;

use crate::cli::args::{HostDirArgs, ObeyArgs};
use crate::cli::operate::dialog::{Loss, print_line};

pub(in crate::cli) fn run(args: &ObeyArgs) -> Result<Exit, Failure> {
    let running = connect_to_agent(&args.host_dir).and_then(|agent| agent.local_status()).ok();
    let version = running.as_ref().and_then(|status| status.deploy.as_ref()?.runs);
    let hostname = running.map(|status| status.hostname).or_else(|| args.host_dir.hostname.clone());
    let host_dir = HostDir::from_args(&HostDirArgs { hostname, ..args.host_dir.clone() })?;
    // A file that cannot be read is replaced, or reported, by `set`.
    if args.none
        && let Ok(Some(site)) = DeployDirectory::new(&host_dir.path()).obedience()
    {
        let (host, version) =
            (&host_dir.hostname, version.map_or_else(|| "any version".to_owned(), |it| format!("version {it}")));
        let headline = format!(
            "{host} will stop enforcing {version} of {}, and run only its local graph. To undo this, run: mgmt \
             obey {site}",
            site.name
        );
        Loss { headline, items: Vec::new(), question: format!("Stop obeying {}?", site.name) }.confirm(args.yes)?;
    }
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

/// The lines about deploys in `mgmt status`.
pub(in crate::cli) fn status_lines(deploy: &DeployStatus) -> Vec<String> {
    // A report with a stage of a newer agent is not shown.
    let offer = deploy.offer.as_ref().and_then(|offer| OfferReport::deserialize(offer).ok());
    let offer = offer.filter(|offer| offer.stage != HostStage::Verified);
    let Some((name, _)) = deploy.site.as_ref().and_then(|site| site.split_once(':')) else {
        return Vec::from_iter(offer.map(|offer| format!("deploys: {}", offer.why)));
    };
    let runs = match deploy.runs {
        _ if !deploy.applies_versions => "this run does not accept deploys".to_owned(),
        Some(number) => format!("runs version {number}"),
        None => "runs no version yet".to_owned(),
    };
    let unread = some_of(&deploy.unread_files);
    let first = format!(
        "enrolled in site {name}: {runs}{}",
        offer.map_or(String::new(), |offer| format!("; {}", describe_offer(&offer)))
    );
    [first]
        .into_iter()
        .chain((!unread.is_empty()).then(|| format!("ignored while a version is deployed: {unread}")))
        .collect()
}
