//! An agent that has been chosen, and what a command wants of it.

use std::sync::Arc;

use mgmt_base::control::{ControlClient, connect_to_agent};
use mgmt_base::failure::Failure;
use mgmt_base::host_dir::HostDirArgs;

use super::relayed::RelayedAgent;

/// The way to an agent.
#[derive(Clone)]
pub enum AgentReach {
    Local(HostDirArgs),
    Remote(Arc<RelayedAgent>),
}

/// What a command is about. The machine of an operator may have an agent that has nothing to do with the fleet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// An agent with a graph or a mesh can answer.
    HostOrMesh,
    /// The member of any mesh can answer.
    Mesh,
    /// Only a member of the remembered mesh can answer.
    Site,
    /// The same, for a command that works on the signed texts of the site, and on nothing else of the mesh.
    SignedTexts,
}

impl AgentReach {
    /// A connection for one request.
    pub fn connect(&self) -> Result<ControlClient, Failure> {
        match self {
            Self::Local(host_dir) => connect_to_agent(host_dir),
            Self::Remote(agent) => {
                let agent = Arc::clone(agent);
                Ok(ControlClient::relayed(move |request| agent.open(request)))
            }
        }
    }

    pub fn remote(&self) -> Option<&RelayedAgent> {
        if let Self::Remote(agent) = self { Some(agent) } else { None }
    }
}
