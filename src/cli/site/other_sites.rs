//! The host keys of the other sites that this machine knows. Staging and production often share a secret, and
//! encrypting it for one of them must not lock the other out.

use std::collections::BTreeSet;

use mgmt_base::control::members::MeshFacts;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;
use mgmt_fleet::reach::AgentReach;
use mgmt_site::fleet::Fleet;
use mgmt_site::secrets::SecretRecipient;

use crate::cli::args::RecipientArgs;

/// What happens to the keys of other sites when a secret is encrypted again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherSitesKeys {
    Keep,
    Drop,
}

impl OtherSitesKeys {
    pub(super) const fn of(args: &RecipientArgs) -> Self {
        if args.force { Self::Drop } else { Self::Keep }
    }
}

#[derive(Default)]
pub(super) struct OtherSites {
    /// Each site's name, with the keys of its hosts.
    pub(super) keys: Vec<(String, Vec<SecretRecipient>)>,
    /// Why some keys are unknown.
    pub(super) gaps: Vec<String>,
}

/// The key with which a host decrypts secrets.
pub(super) fn host_key(facts: &serde_json::Value) -> Option<SecretRecipient> {
    facts["ssh_host_keys"]["ed25519"].as_str().and_then(SecretRecipient::parse)
}

impl OtherSites {
    /// Logs in to each known site, except for that of `own`.
    pub(super) fn ask(args: &RecipientArgs, own: &Fleet) -> Result<Self, Failure> {
        let via = &args.fleet.agent.via;
        let mut sites = AgentReach::of_known_sites(via)?;
        match via.site.as_deref().and_then(|site| site.split(':').next()) {
            Some(named) => sites.retain(|(site, _)| site != named),
            // A file with the hosts of the only site must work offline.
            None if args.fleet.mesh.is_some() && sites.len() == 1 => sites.clear(),
            None => {}
        }
        let answering = own.hosts.iter().filter(|(host, _)| !own.silent.contains_key(*host));
        let own_tags: BTreeSet<_> = answering.filter_map(|(_, facts)| Some(host_key(facts)?.tag)).collect();
        let mut others = Self::default();
        for (site, agent) in sites {
            match agent.connect().and_then(|agent| agent.request_mesh(MeshControlRequest::Facts)) {
                Ok(MeshFacts { hosts, silent }) => {
                    let keys: Vec<_> = hosts.values().filter_map(host_key).collect();
                    if keys.iter().any(|key| own_tags.contains(&key.tag)) {
                        continue;
                    }
                    if !silent.is_empty() {
                        others.gaps.push(format!("no answer from {} in the site {site}", some_of(silent.keys())));
                    }
                    others.keys.push((site, keys));
                }
                Err(failure) => {
                    let failure = failure.to_string();
                    let problem = failure.lines().next().unwrap_or_default();
                    others.gaps.push(format!("cannot reach the site {site}: {problem}"));
                }
            }
        }
        Ok(others)
    }
}
