//! `mgmt deploy`, `obey`, `label` and `on`. They run where the keys of an operator are, and trust no answer of the mesh.

mod asking;
pub(super) mod enrolled_site;
mod history;
mod keys;
pub(super) mod label;
mod link;
mod lockout;
pub(super) mod obey;
pub(super) mod on;
mod plan;
mod progress;
mod prune;
mod release;
mod session;
mod signing;

use mgmt_agent::deploy::host::rescue::RescuedService;
use mgmt_agent::deploy::signed::command::DeployDecision;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;

use crate::cli::args::{DeployArgs, DeployCommand, HostDirArgs, ViaArgs};
use crate::cli::print::ResultStyle;
use crate::cli::reach::{AgentReach, Subject};

use link::AgentLink;
use session::SiteSession;

pub(super) use plan::grouped_plan_lines;

pub(super) fn run(args: &DeployArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let Some(verb) = &args.verb else { return release::deploy(args) };
    match verb {
        DeployCommand::Keys { verb, query } => keys::run(verb.as_deref(), query),
        DeployCommand::Status { follow, require_all, query } => progress::status(query, *follow, *require_all),
        DeployCommand::List(query) => history::list(query),
        DeployCommand::Show { number, query } => history::show(*number, query),
        DeployCommand::Diff { number, from, operator } => history::diff(*number, *from, operator, style),
        DeployCommand::Stop(operator) => progress::decide(operator, DeployDecision::Stop),
        DeployCommand::Continue(operator) => progress::decide(operator, DeployDecision::Continue),
        DeployCommand::Back(operator) => progress::decide(operator, DeployDecision::Back),
        DeployCommand::Rollback { number, version } => release::rollback(*number, version),
        DeployCommand::Relay(_) => unreachable!("the relay serves all commands, and is started before"),
        DeployCommand::Rescue { unit, program, host_dir } => {
            let service = RescuedService {
                host_dir: HostDir::from_args(host_dir)?,
                unit: unit.clone(),
                program: program.clone(),
            };
            mgmt_agent::run::runtime()?.block_on(Box::pin(service.rescue())).map(|()| Exit::Done)
        }
    }
}

/// The way to the agent that creates a token, and the site that its hosts are to obey. That is known only where an
/// operator has the keys: a member could name any site.
pub(super) fn link_for_token(
    via: &ViaArgs,
    host_dir: &HostDirArgs,
) -> Result<(AgentLink, Option<ObeyedSite>), Failure> {
    let agent = AgentReach::find(via, host_dir, via.site.as_deref(), Subject::Mesh)?;
    if via.site.is_none() && (agent.remote().is_none() || session::SITES.sites()?.is_empty()) {
        return Ok((AgentLink(agent), None));
    }
    let session = SiteSession::through(agent, via.site.as_deref(), &[])?;
    let site = session.obeyed();
    Ok((session.link, Some(site)))
}
