//! Signed versions, keys, labels and commands. This runs where the keys of an operator are, and trusts no answer of the mesh.

pub mod asking;
mod checkout;
mod draft;
pub mod findings;
pub mod history;
pub mod keys;
pub mod label;
pub mod link;
mod logins;
mod members;
pub mod obey;
mod outlook;
pub mod plan;
pub mod progress;
pub mod redeploy;
pub mod release;
pub mod session;
pub(crate) mod signing;

use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::failure::Failure;
use mgmt_base::host_dir::HostDirArgs;

use crate::options::ViaArgs;
use crate::reach::memory::SITES;
use crate::reach::{AgentReach, Subject};

use link::AgentLink;
use session::SiteSession;

/// The way to the agent that creates a token, and the site that its hosts are to obey. That is known only where an
/// operator has the keys: a member could name any site.
pub fn link_for_token(via: &ViaArgs, host_dir: &HostDirArgs) -> Result<(AgentLink, Option<ObeyedSite>), Failure> {
    let subject = if via.site.is_some() { Subject::SignedTexts } else { Subject::Mesh };
    let agent = AgentReach::find(via, host_dir, via.site.as_deref(), subject)?;
    if via.site.is_none() && (agent.remote().is_none() || SITES.sites()?.is_empty()) {
        return Ok((AgentLink(agent), None));
    }
    let session = SiteSession::through(agent, via.site.as_deref(), &[])?;
    let site = session.obeyed();
    Ok((session.link, Some(site)))
}
