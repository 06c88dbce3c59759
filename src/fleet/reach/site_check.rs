//! Makes sure that the agent which a command has reached is in the mesh of the site that the operator has named.
//!
//! This guards against a mistake, such as a forgotten `MGMT_VIA`. Against a host that lies, the signatures guard.

use mgmt_agent::deploy::messages::{OperatorRequest, SiteSnapshot};
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::control::ControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::agent::{AgentReach, Subject};
use super::memory::{KnownMesh, SITES, site_file};
use super::relayed::unknown_form;

/// What a mesh has of a site. One mesh may serve several sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Nothing,
    /// A command that took the wrong way may have left them.
    Keys,
    Hosts,
}

/// What is known of a mesh that is not the remembered one of the named site.
#[derive(Debug, Clone, Copy)]
struct MeshEvidence {
    presence: Presence,
    is_remembered_elsewhere: bool,
    serves_other_site: bool,
}

impl MeshEvidence {
    /// Signed texts act only on the hosts that obey them, and they are how a site comes to its first mesh.
    fn may_answer(self, subject: Subject) -> bool {
        match self.presence {
            Presence::Hosts => true,
            _ if self.is_remembered_elsewhere => false,
            Presence::Keys => subject == Subject::SignedTexts || !self.serves_other_site,
            Presence::Nothing => subject == Subject::SignedTexts && !self.serves_other_site,
        }
    }
}

/// `site` is a name, or a name with its id.
pub(super) fn check(agent: &AgentReach, site: &str, subject: Subject) -> Result<(), Failure> {
    let name = site.split(':').next().unwrap_or(site);
    let given = site.contains(':').then(|| site.parse::<ObeyedSite>()).transpose();
    let (given, known) = (given.map_err(|why| Failure::new(Exit::Usage, format!("--site: {why}")))?, known_site(name)?);
    if given.as_ref().zip(known.as_ref()).is_some_and(|(given, known)| given.id != known.id) {
        let message = format!(
            "the ID given for site {name} differs from the saved ID. If the new ID is correct, remove {}",
            SITES.path(name)?.display()
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    let remembered = if KnownMesh::sites()?.iter().any(|it| it == name) { KnownMesh::load(name)? } else { None };
    let wanted = given.or(known);
    // Without an id nothing can be signed, and the session says how to give it.
    if (wanted.is_none() && subject == Subject::SignedTexts) || is_member(agent, remembered.as_ref())? {
        return Ok(());
    }
    let obeyed: Option<ObeyedSite> = ask(agent, &OperatorRequest::Obeyed)?;
    let presence = match (&wanted, &obeyed) {
        (Some(wanted), Some(obeyed)) if wanted.id == obeyed.id => Presence::Hosts,
        (Some(wanted), _) => presence(agent, wanted)?,
        (None, Some(obeyed)) if obeyed.name == name => Presence::Hosts,
        (None, _) => Presence::Nothing,
    };
    let other = match obeyed {
        _ if presence == Presence::Hosts => None,
        Some(obeyed) => Some(obeyed),
        None => served_site(agent)?,
    };
    let evidence =
        MeshEvidence { presence, is_remembered_elsewhere: remembered.is_some(), serves_other_site: other.is_some() };
    let host = agent.remote().and_then(|remote| remote.destination()).unwrap_or_else(|| "this machine".to_owned());
    if evidence.may_answer(subject) {
        if remembered.is_some() {
            tracing::warn!("{} is not in the mesh that is saved for the site {name}", Escaped(&host));
        }
        return Ok(());
    }
    let reason = match other {
        Some(other) if other.name == name => "it belongs to a different site with the same name".to_owned(),
        Some(other) => format!("it belongs to the site {}", other.name),
        None => "no host in its mesh is known to be enrolled in that site".to_owned(),
    };
    let or_remembered = if remembered.is_some() { ", or omit --via, MGMT_VIA, --prefix and --local" } else { "" };
    let message = format!(
        "cannot reach the site {name} through {host}: {reason}. Use --via with a host enrolled in {name}{or_remembered}"
    );
    Err(Failure::new(Exit::Usage, Escaped(&message)))
}

fn known_site(name: &str) -> Result<Option<ObeyedSite>, Failure> {
    #[derive(Serialize, Deserialize)]
    struct SiteId {
        site: ObeyedSite,
    }
    if SITES.directory().is_none() {
        return Ok(None);
    }
    Ok(site_file::<SiteId>(name)?.load()?.map(|known| known.site))
}

fn is_member(agent: &AgentReach, mesh: Option<&KnownMesh>) -> Result<bool, Failure> {
    let Some(KnownMesh { cluster, .. }) = mesh else { return Ok(false) };
    if agent.remote().is_some_and(|remote| remote.requires_cluster(cluster)) {
        return Ok(true);
    }
    Ok(agent.connect()?.local_status()?.mesh.and_then(|mesh| mesh.node).is_some_and(|node| node.cluster == *cluster))
}

fn presence(agent: &AgentReach, site: &ObeyedSite) -> Result<Presence, Failure> {
    let snapshot: SiteSnapshot = ask(agent, &OperatorRequest::Site { site: site.id, texts: true })?;
    Ok(match (snapshot.hosts.len(), snapshot.keys.len()) {
        (0, 0) => Presence::Nothing,
        (0, _) => Presence::Keys,
        _ => Presence::Hosts,
    })
}

/// A site that is known here, and that hosts of this mesh obey.
fn served_site(agent: &AgentReach) -> Result<Option<ObeyedSite>, Failure> {
    for name in SITES.sites()? {
        if let Some(site) = known_site(&name)?
            && presence(agent, &site)? == Presence::Hosts
        {
            return Ok(Some(site));
        }
    }
    Ok(None)
}

fn ask<T: DeserializeOwned>(agent: &AgentReach, request: &OperatorRequest) -> Result<T, Failure> {
    let answer = agent.connect()?.request_single(&ControlRequest::Fleet { question: to_json(request) })?;
    serde_json::from_value(answer).map_err(|_| unknown_form())
}
