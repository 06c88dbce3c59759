//! The site that `mgmt enroll` lets its hosts obey: a known one, that of another operator, or a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::bundle::BundleList;
use mgmt_agent::deploy::records::{HostReport, site_key};
use mgmt_agent::deploy::signed::command::LabelChanges;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_site::host_choice::HostLabels;
use mgmt_site::host_choice::review::KnownHosts;

use crate::console::Console;
use crate::deploy::history::{read_contents, read_list};
use crate::deploy::keys::SiteDraft;
use crate::deploy::label::{self, Relabelling};
use crate::deploy::session::{KnownSite, SiteSession};
use crate::deploy::signing::SigningKey;
use crate::options::EnrollArgs;
use crate::reach::AgentReach;
use crate::reach::memory::{KnownMesh, SITES};

use super::mesh::EnrolledMesh;

const USUAL_NAME: &str = "prod";

enum SiteState {
    New(SiteDraft),
    Known(ObeyedSite),
}

pub(super) struct EnrolledSite {
    pub(super) name: String,
    /// Where it is remembered.
    pub(super) path: PathBuf,
    state: SiteState,
    /// Whether a mesh has it somewhere.
    pub(super) is_in_use: bool,
    identities: Vec<PathBuf>,
}

/// The site as its mesh has it.
pub(super) struct SiteInMesh(SiteSession);

pub(super) struct VersionFiles {
    pub(super) list: BundleList,
    pub(super) contents: BTreeMap<ContentHash, Vec<u8>>,
}

impl EnrolledSite {
    pub(super) fn name(args: &EnrollArgs) -> Result<String, Failure> {
        match (args.site.as_deref().and_then(|site| site.split(':').next()), &SITES.sites()?[..]) {
            (Some(name), _) => Ok(name.to_owned()),
            (None, [only]) => Ok(only.clone()),
            (None, []) => Ok(USUAL_NAME.to_owned()),
            (None, names) => {
                let message = format!("this machine knows several sites ({}): choose one with --site", some_of(names));
                Err(Failure::new(Exit::Usage, message))
            }
        }
    }

    pub(super) fn choose(args: &EnrollArgs) -> Result<Self, Failure> {
        let usage = |message: String| Failure::new(Exit::Usage, message);
        let given: Option<ObeyedSite> = match args.site.as_deref().filter(|site| site.contains(':')) {
            Some(text) => Some(text.parse().map_err(|why| usage(format!("--site: {why}")))?),
            None => None,
        };
        let name = Self::name(args)?;
        let path = KnownSite::path(&name)?;
        let (state, is_in_use) = match (KnownSite::load(&name)?, given) {
            (Some(known), Some(given)) if known.site.id != given.id => {
                return Err(usage(format!(
                    "the ID given for site {name} differs from the saved ID. If the new ID is correct, remove {}",
                    path.display()
                )));
            }
            (Some(known), given) => {
                let is_in_use = given.is_some() || known.signed > 0 || known.site.lowest_number > 0;
                (SiteState::Known(known.site), is_in_use)
            }
            (None, Some(given)) => (SiteState::Known(given), true),
            (None, None) => {
                if let others @ [_, ..] = &SITES.sites()?[..] {
                    tracing::warn!("{name} is a new site; this machine already knows {}", some_of(others));
                }
                let own = args.identity.first().map_or_else(SigningKey::preferred, |path| SigningKey::of_file(path))?;
                (SiteState::New(SiteDraft::signed_by(own, &name, &args.key)?), false)
            }
        };
        if matches!(state, SiteState::Known(_)) && !args.key.is_empty() {
            tracing::warn!("--key is ignored because the site {name} already exists: use `mgmt deploy keys add`");
        }
        Ok(Self { name, path, state, is_in_use, identities: args.identity.clone() })
    }

    /// `None` for a new site.
    pub(super) fn known(&self) -> Option<&ObeyedSite> {
        if let SiteState::Known(site) = &self.state { Some(site) } else { None }
    }

    /// For the question.
    pub(super) fn description(&self) -> String {
        let SiteState::New(SiteDraft { list, .. }) = &self.state else { return format!("the site {}", self.name) };
        let names: Vec<_> = list.keys.iter().map(|key| &*key.name).collect();
        format!(
            "the new site {}, with signing key{} {}",
            self.name,
            if names.len() > 1 { "s" } else { "" },
            names.join(" and ")
        )
    }

    /// What is left to do for a mesh that `--remove` has ended.
    pub(super) fn describe_end(&self, mesh: &KnownMesh) -> Result<String, Failure> {
        Ok(format!(
            "the mesh was deleted, but you still need to run `mgmt enroll --remove` for {}. If those hosts \
             no longer exist, remove {} and {}",
            some_of(mesh.admins.iter().map(|(name, _)| name).chain(mesh.agents.keys())),
            KnownMesh::path(&self.name)?.display(),
            self.path.display()
        ))
    }

    /// Creates the site if it is new.
    pub(super) fn create(&mut self) -> Result<ObeyedSite, Failure> {
        let site = match &self.state {
            SiteState::New(draft) => draft.create()?,
            SiteState::Known(site) => site.clone(),
        };
        self.state = SiteState::Known(site.clone());
        Ok(site)
    }

    /// Gives its keys to the mesh if that lacks them.
    pub(super) fn open(&self, agent: &AgentReach) -> Result<SiteInMesh, Failure> {
        SiteSession::through(agent.clone(), self.known().map(ToString::to_string).as_deref(), &self.identities)
            .map(SiteInMesh)
    }
}

impl SiteInMesh {
    pub(super) fn known_hosts(&self) -> KnownHosts {
        self.0.known_hosts()
    }

    /// The line for new hosts.
    pub(super) fn obeyed(&self) -> ObeyedSite {
        self.0.obeyed()
    }

    /// Whether a key of the site is at hand.
    pub(super) fn has_key(&self, identities: &[PathBuf]) -> Result<bool, Failure> {
        let given = identities.iter().map(|path| SigningKey::of_file(path)).collect::<Result<Vec<_>, _>>()?;
        let is_listed = |own: &SigningKey| self.0.trust.list().keys.iter().any(|listed| listed.key == own.key);
        Ok(given.iter().chain(&self.0.own_keys()).any(is_listed))
    }

    /// The versions that new hosts take: the one that is done, and that of a running deploy.
    pub(super) fn versions(&self) -> Result<Vec<Signed<DeployManifest>>, Failure> {
        let running = self.running_number().map(|number| self.0.version(number)).transpose()?;
        Ok(self.0.done().into_iter().chain(running.map(|(manifest, _)| manifest)).collect())
    }

    fn running_number(&self) -> Option<u64> {
        let rollout = &self.0.snapshot.rollout;
        rollout.state.is_under_way().then_some(rollout.number)
    }

    pub(super) fn files(&self, version: &DeployManifest) -> Result<VersionFiles, Failure> {
        let list = read_list(&self.0, version)?;
        Ok(VersionFiles { contents: read_contents(&self.0, list.contents().collect())?, list })
    }

    /// Fails if new hosts would take another version than the one that was planned.
    pub(super) fn check_same_version(&mut self) -> Result<(), Failure> {
        let numbers =
            |site: &Self| BTreeSet::from_iter(site.0.snapshot.rollout.done.into_iter().chain(site.running_number()));
        let planned = numbers(self);
        self.refresh()?;
        let message =
            "nothing was changed: another version was deployed after the plan was made. Run the command again";
        if numbers(self).is_subset(&planned) { Ok(()) } else { Err(Failure::new(Exit::TryAgain, message)) }
    }

    /// By host. A restored mesh has them also for hosts that are no members.
    pub(super) fn inherited_labels(&self, mesh: &EnrolledMesh) -> Result<BTreeMap<String, HostLabels>, Failure> {
        let prefix = format!("{}/", site_key(self.0.site(), "h"));
        let labels = mesh.shared([prefix.clone()].into())?.into_iter().filter_map(|(key, value)| {
            let report: HostReport = serde_json::from_slice(&value.decode()?).ok()?;
            Some((key.strip_prefix(&prefix)?.to_owned(), report.inherited_labels()))
        });
        Ok(labels.collect())
    }

    pub(super) fn refresh(&mut self) -> Result<(), Failure> {
        self.0.refresh()
    }

    /// `None` for a host that has not reported that it obeys.
    pub(super) fn labels(&self, host: &str) -> Option<&HostLabels> {
        self.0.snapshot.hosts.get(host).map(|host| &host.labels)
    }

    /// As `mgmt label` does, with its plan and its question.
    pub(super) fn relabel(
        &mut self,
        host: &str,
        changes: LabelChanges,
        args: &EnrollArgs,
        console: &dyn Console,
    ) -> Result<(), Failure> {
        let hosts = host.parse().map_err(|why: String| Failure::new(Exit::Usage, why))?;
        let relabelling =
            Relabelling { hosts, changes, plan: false, yes: args.yes, accept_lockout: args.accept_lockout };
        label::change(&mut self.0, &relabelling, console).map(drop)
    }
}
