//! The site that `mgmt enroll` lets its hosts obey: a known one, that of another operator, or a new one.

use std::path::PathBuf;

use mgmt_agent::deploy::signed::command::LabelChanges;
use mgmt_agent::deploy::signed::selector::HostLabels;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_site::secrets::is_secret_file;

use crate::console::Console;
use crate::deploy::history::read_list;
use crate::deploy::keys::SiteDraft;
use crate::deploy::label::{self, Relabelling};
use crate::deploy::session::{KnownSite, SiteSession};
use crate::deploy::signing::SigningKey;
use crate::options::EnrollArgs;
use crate::reach::AgentReach;
use crate::reach::memory::SITES;
use crate::reach::memory::home_directory;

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

/// The public file of the key that signs a new site.
fn own_key(identities: &[PathBuf]) -> Result<PathBuf, Failure> {
    let usual = || {
        let preferred = home_directory().map(|home| home.join(".ssh/id_ed25519.pub")).filter(|path| path.exists());
        preferred.or_else(|| SigningKey::usual().into_iter().find_map(|key| key.file))
    };
    let remedy =
        "there is no SSH key to sign versions with: create one with `ssh-keygen -t ed25519`, or name one with -i";
    let file = identities.first().cloned().or_else(usual).ok_or_else(|| Failure::new(Exit::Usage, remedy))?;
    Ok(if file.extension().is_some_and(|ending| ending == "pub") { file } else { file.with_added_extension("pub") })
}

impl EnrolledSite {
    pub(super) fn choose(args: &EnrollArgs) -> Result<Self, Failure> {
        let usage = |message: String| Failure::new(Exit::Usage, message);
        let given: Option<ObeyedSite> = match args.site.as_deref().filter(|site| site.contains(':')) {
            Some(text) => Some(text.parse().map_err(|why| usage(format!("--site: {why}")))?),
            None => None,
        };
        let name = match (given.as_ref().map(|site| &site.name).or(args.site.as_ref()), &SITES.sites()?[..]) {
            (Some(name), _) | (None, [name]) => name.clone(),
            (None, []) => USUAL_NAME.to_owned(),
            (None, names) => {
                return Err(usage(format!("several sites are known here: name one of {} with --site", some_of(names))));
            }
        };
        let path = KnownSite::path(&name)?;
        let (state, is_in_use) = match (KnownSite::load(&name)?, given) {
            (Some(known), Some(given)) if known.site.id != given.id => {
                return Err(usage(format!(
                    "{name} has another id here: if the new one is right, remove {}",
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
                    tracing::warn!("{name} is a new site, beside {}", some_of(others));
                }
                let keys: Vec<_> =
                    [own_key(&args.identity)?.display().to_string()].into_iter().chain(args.key.clone()).collect();
                (SiteState::New(SiteDraft::new(&name, &keys, 1, &args.identity)?), false)
            }
        };
        if matches!(state, SiteState::Known(_)) && !args.key.is_empty() {
            tracing::warn!("{name} exists, so --key has no effect: `mgmt deploy keys add` adds a key");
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
            "the new site {}, with the key{} {}",
            self.name,
            if names.len() > 1 { "s" } else { "" },
            names.join(" and ")
        )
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

    /// The number of the version that new hosts take, and its secret files.
    pub(super) fn version(&mut self) -> Result<Option<(u64, Vec<String>)>, Failure> {
        let Some(done) = self.0.done() else { return Ok(None) };
        let paths = read_list(&mut self.0, &done)?.entries.into_keys();
        Ok(Some((done.number, paths.filter(|path| is_secret_file(path.as_ref())).collect())))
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
        yes: bool,
        console: &dyn Console,
    ) -> Result<(), Failure> {
        let hosts = host.parse().map_err(|why: String| Failure::new(Exit::Usage, why))?;
        label::change(&mut self.0, &Relabelling { hosts, changes, plan: false, yes }, console).map(drop)
    }
}
