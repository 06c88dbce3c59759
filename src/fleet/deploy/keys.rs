//! `mgmt deploy keys`: creates a site, and changes the keys that it obeys.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_agent::deploy::messages::Publication;
use mgmt_agent::deploy::signed::keys::{KEY_LIST_LIFE_S, KeyList, KeyRight, ListedKey};
use mgmt_agent::deploy::signed::text::SignedKind;
use mgmt_agent::obeyed_site::{ObeyedSite, check_name};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_base::time::unix_ms;

use crate::caller::operator_name;
use crate::console::Console;
use crate::options::{KeyChangeArgs, OperatorArgs};
use crate::reach::AgentReach;

use super::findings::is_off;
use super::session::{KnownSite, SiteSession};
use super::signing::{SigningKey, choose_keys, public_file, read_public_key, sign_with};

const ALL_RIGHTS: [KeyRight; 3] = [KeyRight::Keys, KeyRight::Deploy, KeyRight::Command];
/// How long a change waits for the hosts to report the new list.
const SPREAD_WAIT: Duration = Duration::from_secs(5);

fn user_in(comment: &str) -> &str {
    comment.split(['@', ' ']).next().unwrap_or_default()
}

/// The name of a file such as `id_ed25519.pub` says nothing, so its comment names the key.
fn key_name(public: &Path, comment: &str) -> String {
    let (stem, user) = (public.file_stem().unwrap_or_default().to_string_lossy(), user_in(comment));
    if stem.starts_with("id_") && !user.is_empty() { user } else { &stem }.to_owned()
}

/// Reads `FILE` or `NAME=FILE`.
fn listed_key<'a>(argument: &'a str, may: &[KeyRight]) -> Result<(ListedKey, &'a Path), Failure> {
    let (name, path) = match argument.split_once('=').filter(|_| !Path::new(argument).exists()) {
        Some((name, path)) => (Some(name), Path::new(path)),
        None => (None, Path::new(argument)),
    };
    let (key, comment) = read_public_key(path)?;
    Ok((
        ListedKey {
            name: name.map_or_else(|| key_name(path, &comment), str::to_owned),
            key,
            may: may.iter().copied().collect::<BTreeSet<_>>(),
        },
        path,
    ))
}

/// A new site whose first list of keys is not signed yet.
pub struct SiteDraft {
    pub list: KeyList,
    signers: Vec<SigningKey>,
}

impl SiteDraft {
    /// Without `identities`, the first keys sign.
    pub fn new(name: &str, keys: &[String], need: usize, identities: &[PathBuf]) -> Result<Self, Failure> {
        let (keys, files): (Vec<_>, Vec<_>) =
            keys.iter().map(|key| listed_key(key, &ALL_RIGHTS)).collect::<Result<_, _>>()?;
        let files = if identities.is_empty() { files } else { identities.iter().map(AsRef::as_ref).collect() };
        let list = Self::first_list(name, keys, need)?;
        let available = files.into_iter().take(need.max(identities.len())).map(SigningKey::of_file);
        let signers = choose_keys(&available.collect::<Result<Vec<_>, _>>()?, &[(&list, need)], KeyRight::Keys)?;
        Ok(Self { list, signers })
    }

    /// A site with the operator's own key, and further ones as `FILE` or `NAME=FILE`.
    pub(crate) fn signed_by(own: SigningKey, name: &str, further: &[String]) -> Result<Self, Failure> {
        let file = own.file.as_deref().filter(|file| file.is_file());
        // The comment of a key in ssh-agent may be a path, or the number of a card.
        let own_name =
            file.map_or_else(|| user_in(&own.comment).to_owned(), |file| key_name(&public_file(file), &own.comment));
        let own_name = [own_name, operator_name()].into_iter().find(|name| check_name(name).is_ok());
        let own_name = own_name.unwrap_or_else(|| "operator".to_owned());
        let mut keys = vec![ListedKey { name: own_name, key: own.key.clone(), may: ALL_RIGHTS.into() }];
        for key in further {
            keys.push(listed_key(key, &ALL_RIGHTS)?.0);
        }
        Ok(Self { list: Self::first_list(name, keys, 1)?, signers: vec![own] })
    }

    fn first_list(name: &str, keys: Vec<ListedKey>, need: usize) -> Result<KeyList, Failure> {
        let ends = unix_ms() / 1000 + KEY_LIST_LIFE_S;
        let list = KeyList { name: name.to_owned(), version: 1, previous: None, ends, keys, need, confirms: None };
        list.validate().map_err(|why| Failure::new(Exit::Usage, why)).map(|()| list)
    }

    /// Signs the list, and remembers the site.
    pub fn create(&self) -> Result<ObeyedSite, Failure> {
        let list = sign_with(&self.list, &self.signers)?;
        let site = ObeyedSite { name: self.list.name.clone(), id: list.hash(), lowest_number: 0, lowest_keys: 1 };
        let identities = self.signers.iter().filter_map(|key| key.file.clone()).filter(|file| file.is_file()).collect();
        KnownSite { site: site.clone(), keys: vec![list], signed: 0, identities }.save().map(|()| site)
    }
}

pub fn init(
    name: &str,
    keys: &[String],
    need: usize,
    operator: &OperatorArgs,
    console: &dyn Console,
) -> Result<(), Failure> {
    if let Some(known) = KnownSite::load(name)? {
        let message = format!(
            "site {} already exists: use `mgmt deploy keys add` to add a key. To start a new site, remove {}",
            known.site.label(),
            KnownSite::path(name)?.display()
        );
        return Err(Failure::new(Exit::CannotCreate, message));
    }
    let draft = SiteDraft::new(name, keys, need, &operator.identity)?;
    let (site, list) = (draft.create()?, draft.list);
    console.line(&site.label())?;
    let advice = match list.keys.get(need) {
        Some(spare) => format!("keep '{}' offline", spare.name),
        None => {
            "add a spare key with `mgmt deploy keys add`, or losing a key will mean running `mgmt obey` on every host"
                .to_owned()
        }
    };
    console.note(&format!("{}; {advice}", counted(list.keys.len() as u64, "key")));
    console.note(&format!("On each host that is already in the mesh, run: mgmt obey {site}"));
    let agent = AgentReach::for_new_site(&operator.via, &operator.host_dir, name);
    if let Err(failure) = agent.and_then(|agent| SiteSession::through(agent, Some(name), &operator.identity)) {
        tracing::info!("the keys will be uploaded by the next command that reaches the mesh ({failure})");
    }
    Ok(())
}

pub fn add(key: &str, may: &[KeyRight], args: &KeyChangeArgs, console: &dyn Console) -> Result<(), Failure> {
    let key = listed_key(key, if may.is_empty() { &ALL_RIGHTS } else { may })?.0;
    let site = change(SiteSession::open(&args.operator, None)?, args, console, |list| list.keys.push(key.clone()))?;
    console.line(&format!("{} must add this option to their first command: --site {}", key.name, site.label()))
}

pub fn remove(name: &str, stolen: bool, args: &KeyChangeArgs, yes: bool, console: &dyn Console) -> Result<(), Failure> {
    let mut session = SiteSession::open(&args.operator, None)?;
    let list = session.trust.list().clone();
    let others = some_of(list.keys.iter().map(|key| &key.name).filter(|other| *other != name));
    let unknown = || Failure::new(Exit::Failed, format!("{} has no key {name}: its keys are {others}", list.name));
    let ListedKey { key, may, .. } = list.keys.iter().find(|key| key.name == name).ok_or_else(unknown)?;
    let rights = some_of(may.iter().map(|right| right.word()));
    console.note(&format!("{name} ({}) will lose these permissions: {rights}", key.fingerprint()));
    console.note(&format!("keys that remain: {}", if others.is_empty() { "none" } else { &others }));
    if session.snapshot.rollout.state.is_under_way() {
        console.note(&format!("the running deploy of version {} will be stopped", session.snapshot.rollout.number));
    }
    console.confirm(&format!("Remove the key {name} from {}?", list.name), yes)?;
    // The new list confirms the version that is done, which may be another one by now.
    session.refresh()?;
    let remove = |list: &mut KeyList| {
        list.keys.retain(|listed| listed.key != *key);
        list.confirms = list.confirms.filter(|_| !stolen);
    };
    change(session, args, console, remove)?;
    if stolen {
        console.line("Next, deploy your site again, because the thief may have signed the current version.")?;
    }
    console.line("If this key can also log in over SSH, as a CI key does, delete it from the hosts' authorized_keys.")
}

pub fn renew(args: &KeyChangeArgs, console: &dyn Console) -> Result<(), Failure> {
    change(SiteSession::open(&args.operator, None)?, args, console, |_| ()).map(drop)
}

fn change(
    mut session: SiteSession,
    args: &KeyChangeArgs,
    console: &dyn Console,
    edit: impl FnOnce(&mut KeyList),
) -> Result<ObeyedSite, Failure> {
    let (old, done) = (session.trust.list().clone(), session.done());
    let (version, previous, ends) = (old.version + 1, Some(old.hash()), unix_ms() / 1000 + KEY_LIST_LIFE_S);
    let mut list = KeyList {
        version,
        previous,
        ends,
        need: args.need.unwrap_or(old.need),
        confirms: done.as_ref().map(|done| done.hash()),
        ..(*old).clone()
    };
    edit(&mut list);
    list.validate().map_err(|why| Failure::new(Exit::Usage, why))?;
    let signed = session.sign(&list, &[(&list, list.need), (&old, old.need)], KeyRight::Keys)?;
    session.publish(Publication::Keys(signed.clone()))?;
    let done = done.filter(|_| list.confirms.is_some());
    session.known.keys.push(signed.clone());
    (session.known.site.lowest_keys, session.known.site.lowest_number) =
        (version, done.as_ref().map_or(0, |done| done.number));
    session.known.remember();
    let was_under_way = session.snapshot.rollout.state.is_under_way();
    session.refresh_until(SPREAD_WAIT, |site| {
        site.hosts.values().all(|host| host.report.keys >= version || is_off(host))
    })?;
    let behind: Vec<_> =
        session.snapshot.hosts.iter().filter(|(_, host)| host.report.keys < version).map(|(name, _)| name).collect();
    let (hosts, by) = (session.snapshot.hosts.len(), list.signers(&signed, KeyRight::Keys).join(" and "));
    let confirmed =
        done.map_or_else(|| "no version re-approved".to_owned(), |done| format!("version {} re-approved", done.number));
    console.line(&format!(
        "key list {version} signed by {by}; {confirmed}; received by {} of {}",
        hosts - behind.len(),
        counted(hosts as u64, "host")
    ))?;
    if !behind.is_empty() {
        console
            .line(&format!("the old keys remain valid on {} until the new key list arrives there", some_of(behind)))?;
    }
    if was_under_way {
        console
            .line(&format!("the deploy of version {} was stopped: deploy it again", session.snapshot.rollout.number))?;
    }
    Ok(session.obeyed())
}
