//! One site, as the operator's machine remembers it and as the mesh has it.
//!
//! The memory is `$XDG_CONFIG_HOME/mgmt/sites/NAME`. The id of the site comes from there, never from the mesh.

use std::path::PathBuf;
use std::time::Duration;

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::messages::{OperatorRequest, Publication, SiteSnapshot};
use mgmt_agent::deploy::signed::command::{DeployDecision, OperatorAction, OperatorCommand};
use mgmt_agent::deploy::signed::keys::{KeyList, KeyRight};
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::{Signed, SignedKind};
use mgmt_agent::deploy::signed::trust::SiteTrust;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::attempts::attempts;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_base::time::unix_ms;
use mgmt_site::host_choice::HostSelector;
use mgmt_site::host_choice::review::KnownHosts;
use serde::{Deserialize, Serialize};

use crate::options::OperatorArgs;
use crate::patterns;
use crate::reach::memory::{SITES, site_file};
use crate::reach::{AgentReach, Subject};

use super::link::AgentLink;
use super::signing::{SigningKey, choose_keys, sign_with};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What this machine remembers of a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownSite {
    /// With the newest version that was seen done.
    pub site: ObeyedSite,
    /// The lists of keys, from the first.
    pub keys: Vec<Signed<KeyList>>,
    /// The number of the last version that was signed here.
    pub signed: u64,
    /// The files of the keys that signed last.
    pub identities: Vec<PathBuf>,
}

/// The site of `--site` and of the folder, which must agree. The one with an id says more.
fn wanted_site<'a>(option: Option<&'a str>, named: Option<&'a str>) -> Result<Option<&'a str>, Failure> {
    let Some((given, named)) = option.zip(named) else { return Ok(option.or(named)) };
    let parts =
        |site: &'a str| site.split(':').map(|part| part.split('@').next().filter(|_| part.len() > 64).unwrap_or(part));
    if parts(given).zip(parts(named)).any(|(one, other)| one != other) {
        let remedy = "omit --site, or change `site` under `deploy` in the graph";
        let message = format!("the graph is for the site {named}, but --site says {given}: {remedy}");
        return Err(Failure::new(Exit::Usage, mgmt_base::diagnostic::Escaped(&message)));
    }
    Ok(Some(if given.contains(':') { given } else { named }))
}

impl KnownSite {
    pub fn path(name: &str) -> Result<PathBuf, Failure> {
        SITES.path(name)
    }

    pub fn load(name: &str) -> Result<Option<Self>, Failure> {
        if SITES.directory().is_none() {
            return Ok(None);
        }
        Ok(site_file(name)?.load()?)
    }

    pub fn save(&self) -> Result<(), Failure> {
        Ok(site_file(&self.site.name)?.save(self)?)
    }

    /// Saves it if that is possible. The mesh has all that a command needs.
    pub fn remember(&self) {
        static WARNING: std::sync::Once = std::sync::Once::new();
        if let Err(failure) = self.save() {
            let loss = "so mgmt cannot detect a master that hides a version or a key list";
            WARNING.call_once(|| {
                tracing::warn!("cannot save the state of site {} on this machine, {loss}: {failure}", self.site.name)
            });
        }
    }

    /// The site that is named, or else the only known one, or else the one that this machine obeys.
    fn find(wanted: Option<&str>, link: &AgentLink) -> Result<Self, Failure> {
        let (names, usage) = (SITES.sites()?, |message: String| Failure::new(Exit::Usage, message));
        let site: ObeyedSite = match (wanted, &names[..]) {
            (Some(text), _) if text.contains(':') => text.parse().map_err(|why| usage(format!("--site: {why}")))?,
            (Some(name), _) if let Some(known) = Self::load(name)? => return Ok(known),
            (None, [only]) if let Some(known) = Self::load(only)? => return Ok(known),
            (None, [_, _, ..]) => {
                return Err(usage(format!(
                    "several sites are known here: choose one of {} with --site",
                    some_of(&names)
                )));
            }
            _ => {
                let own: Option<ObeyedSite> =
                    if link.is_remote() { None } else { link.call(&OperatorRequest::Obeyed).unwrap_or_default() };
                let known = if names.is_empty() { String::new() } else { format!(" (only {})", some_of(&names)) };
                let remedy = "run `mgmt enroll HOSTS` first. If a colleague did that, pass the Site ID that it \
                    printed with --site";
                let unknown = || match wanted {
                    Some(name) => usage(format!("no site {name} is known here{known}: {remedy}")),
                    None => usage(format!("no hosts were enrolled from this machine: {remedy}")),
                };
                own.filter(|own| wanted.is_none_or(|name| name == own.name)).ok_or_else(unknown)?
            }
        };
        match Self::load(&site.name)? {
            Some(known) if known.site.id == site.id => Ok(known),
            Some(_) => Err(usage(format!(
                "site {} is saved here with a different ID: if the new ID is correct, remove {}",
                site.name,
                Self::path(&site.name)?.display()
            ))),
            None => Ok(Self { site, keys: Vec::new(), signed: 0, identities: Vec::new() }),
        }
    }
}

/// The work of one command on a site.
pub struct SiteSession {
    pub link: AgentLink,
    pub known: KnownSite,
    pub trust: SiteTrust,
    pub snapshot: SiteSnapshot,
    /// The options by which the agent was found.
    pub(super) operator: OperatorArgs,
    identities: Vec<PathBuf>,
    /// Their keys, from the first signature on. A pipe can be read only once.
    given_keys: Vec<SigningKey>,
}

impl SiteSession {
    /// Connects, and brings the lists of keys on both sides up to date. `named` is the site that a folder names.
    pub fn open(args: &OperatorArgs, named: Option<&str>) -> Result<Self, Failure> {
        let wanted = wanted_site(args.via.site.as_deref(), named)?;
        Self::through(
            AgentReach::find(&args.via, &args.host_dir, wanted, Subject::SignedTexts)?,
            wanted,
            &args.identity,
        )
        .map(|session| Self { operator: args.clone(), ..session })
    }

    /// The same through a given agent.
    pub fn through(agent: AgentReach, wanted: Option<&str>, identities: &[PathBuf]) -> Result<Self, Failure> {
        let link = AgentLink(agent);
        let mut known = KnownSite::find(wanted, &link)?;
        let (before, id, name) = (known.clone(), known.site.id, known.site.name.clone());
        let snapshot: SiteSnapshot = link.call(&OperatorRequest::Site { site: id, texts: true })?;
        let alarm = |why: String| {
            Failure::new(
                Exit::NotAllowed,
                format!("the mesh has invalid signing keys for {name}: {why}. A master may be compromised"),
            )
        };
        if let Some((own, _)) = known.keys.iter().zip(&snapshot.keys).find(|(own, stored)| own.hash() != stored.hash())
        {
            return Err(alarm(format!("key list {} differs from the copy on this machine", own.version)));
        }
        for list in known.keys.iter().skip(snapshot.keys.len()) {
            link.call::<()>(&OperatorRequest::Publish(id, Publication::Keys(list.clone())))?;
        }
        known.keys.extend(snapshot.keys.iter().skip(known.keys.len()).cloned());
        let trust = known
            .keys
            .iter()
            .try_fold(None, |trust, list| SiteTrust::advance(trust.as_ref(), id, list.clone()).map(Some))
            .map_err(alarm)?;
        let trust = trust.ok_or_else(|| {
            Failure::new(Exit::Failed, format!("this mesh does not know the site {name}: check --site and --via"))
        })?;
        if let Some(warning) = trust.list().expiry_warning(unix_ms()) {
            tracing::warn!("{warning}");
        }
        let mut session = Self {
            link,
            known,
            trust,
            snapshot,
            operator: OperatorArgs::default(),
            identities: identities.to_vec(),
            given_keys: Vec::new(),
        };
        session.known.site.lowest_keys = session.trust.list().version;
        // A key that was removed may have signed any number.
        let lowest =
            if before.site.lowest_keys == session.known.site.lowest_keys { before.site.lowest_number } else { 0 };
        session.known.site.lowest_number = session.done().map_or(lowest, |done| lowest.max(done.number));
        if session.snapshot.rollout.number < session.known.signed {
            tracing::warn!(
                "version {} was signed here, but the mesh's latest is version {}: the mesh was restored from a \
                 backup, or a master is hiding versions",
                session.known.signed,
                session.snapshot.rollout.number
            );
        }
        if session.known != before {
            session.known.remember();
        }
        Ok(session)
    }

    pub const fn site(&self) -> ContentHash {
        self.known.site.id
    }

    /// The hosts that obey the site.
    pub(crate) fn known_hosts(&self) -> KnownHosts {
        let hosts = self.snapshot.hosts.iter().map(|(name, host)| (name.clone(), host.labels.clone()));
        KnownHosts { hosts: hosts.collect(), ..KnownHosts::default() }
    }

    /// Warns of each term that fits no host of the site, and refuses the name of a group.
    pub fn check_selector(&self, selector: &HostSelector) -> Result<(), Failure> {
        patterns::check_selector(&self.known_hosts(), &self.known.site.name, selector, Exit::Failed)
    }

    /// The line for hosts that join.
    pub fn obeyed(&self) -> ObeyedSite {
        self.known.site.clone()
    }

    /// Reads the state of the deploy and of the hosts again.
    pub fn refresh(&mut self) -> Result<(), Failure> {
        let SiteSnapshot { rollout, hosts, is_unconfirmed, .. } =
            self.link.call(&OperatorRequest::Site { site: self.site(), texts: false })?;
        (self.snapshot.rollout, self.snapshot.hosts, self.snapshot.is_unconfirmed) = (rollout, hosts, is_unconfirmed);
        Ok(())
    }

    /// Reads them again until they are as wanted, or the time is over.
    pub fn refresh_until(&mut self, wait: Duration, is_wanted: impl Fn(&SiteSnapshot) -> bool) -> Result<(), Failure> {
        for () in attempts(wait, POLL_INTERVAL) {
            self.refresh()?;
            if is_wanted(&self.snapshot) {
                break;
            }
        }
        Ok(())
    }

    /// The signers of a version, by the list of keys of its time. `None` if they are too few.
    pub fn author(&self, manifest: &Signed<DeployManifest>) -> Option<String> {
        let list = self.known.keys.iter().find(|list| list.version == manifest.keys && manifest.site == self.site())?;
        Some(list.signers(manifest, KeyRight::Deploy))
            .filter(|signers| signers.len() >= list.need)
            .map(|signers| signers.join(" and "))
    }

    /// A version whose signatures are right, and its author.
    pub fn version(&self, number: u64) -> Result<(Signed<DeployManifest>, String), Failure> {
        let manifest =
            self.snapshot.manifests.iter().find(|manifest| manifest.number == number).ok_or_else(|| match number {
                0 => Failure::new(
                    Exit::Failed,
                    format!("{} has no version yet: run `mgmt deploy DIR`", self.known.site.name),
                ),
                _ => Failure::new(Exit::Failed, format!("the mesh has no version {number}: see `mgmt deploy list`")),
            })?;
        let forged = || {
            Failure::new(
                Exit::NotAllowed,
                format!("version {number} in the mesh is not signed with the site's keys: a master may be compromised"),
            )
        };
        Ok((manifest.clone(), self.author(manifest).ok_or_else(forged)?))
    }

    /// The newest version that is done, if hosts accept it.
    pub fn done(&self) -> Option<Signed<DeployManifest>> {
        let (manifest, _) = self.version(self.snapshot.rollout.done?).ok()?;
        self.trust.check_manifest(&manifest, 0).is_ok().then_some(manifest)
    }

    /// The keys that the operator has at hand.
    pub(crate) fn own_keys(&self) -> Vec<SigningKey> {
        let remembered = self.known.identities.iter().filter_map(|path| SigningKey::of_file(path).ok());
        self.given_keys.iter().cloned().chain(remembered).chain(SigningKey::usual()).collect()
    }

    /// Signs with enough keys of each list, and remembers their files.
    pub fn sign<T: SignedKind>(
        &mut self,
        value: &T,
        lists: &[(&KeyList, usize)],
        right: KeyRight,
    ) -> Result<Signed<T>, Failure> {
        if self.given_keys.is_empty() {
            self.given_keys = self.identities.iter().map(|path| SigningKey::of_file(path)).collect::<Result<_, _>>()?;
        }
        let available = if self.given_keys.is_empty() { self.own_keys() } else { self.given_keys.clone() };
        let keys = choose_keys(&available, lists, right)?;
        let signed = sign_with(value, &keys)?;
        let files: Vec<_> = keys.into_iter().filter_map(|key| key.file).filter(|file| file.is_file()).collect();
        if !files.iter().all(|file| self.known.identities.contains(file)) {
            self.known.identities = files;
            self.known.remember();
        }
        Ok(signed)
    }

    pub fn sign_command(
        &mut self,
        hosts: HostSelector,
        action: OperatorAction,
    ) -> Result<Signed<OperatorCommand>, Failure> {
        let (list, (right, needs_all)) = (self.trust.list().clone(), action.authority());
        let command = OperatorCommand { site: self.site(), time_ms: unix_ms(), hosts, action };
        self.sign(&command, &[(&list, if needs_all { list.need } else { 1 })], right)
    }

    pub fn publish(&mut self, publication: Publication) -> Result<(), Failure> {
        self.link.call(&OperatorRequest::Publish(self.site(), publication))
    }

    /// Signs and publishes a decision about the newest deploy.
    pub(super) fn decide(&mut self, decision: DeployDecision) -> Result<(), Failure> {
        let (manifest, decisions) =
            (self.version(self.snapshot.rollout.number)?.0.hash(), self.snapshot.rollout.decisions);
        let command =
            self.sign_command(HostSelector::default(), OperatorAction::Decide { manifest, decisions, decision })?;
        self.publish(Publication::Decision(command))
    }
}
