//! Keys and signed texts from a seed.

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::signed::keys::{KeyList, KeyRight, ListedKey};
use mgmt_agent::deploy::signed::manifest::{BundleId, DeployManifest, DeployPolicy};
use mgmt_agent::deploy::signed::text::{OperatorKey, Signed, SignedKind};
use mgmt_agent::deploy::signed::trust::SiteTrust;
use mgmt_agent::obeyed_site::ObeyedSite;
use ssh_key::private::Ed25519Keypair;
use ssh_key::{HashAlg, LineEnding, PrivateKey};

/// The time at which tests begin, in milliseconds since 1970.
pub(crate) const START_MS: u64 = 1_800_000_000_000;

fn private_key(number: u8) -> PrivateKey {
    Ed25519Keypair::from_seed(&[number; 32]).into()
}

pub(crate) fn sign_in<T: SignedKind>(namespace: &str, value: &T, keys: &[u8]) -> Signed<T> {
    let one = |text: &str, key: u8| {
        private_key(key).sign(namespace, HashAlg::Sha512, text.as_bytes()).unwrap().to_pem(LineEnding::LF).unwrap()
    };
    Signed::new(value, |text| Ok(keys.iter().map(|key| one(text, *key)).collect())).unwrap()
}

pub(crate) fn sign<T: SignedKind>(value: &T, keys: &[u8]) -> Signed<T> {
    sign_in(T::NAMESPACE, value, keys)
}

/// The list after `previous`, in which these keys have all rights.
pub(crate) fn key_list(name: &str, previous: Option<&Signed<KeyList>>, keys: &[u8]) -> KeyList {
    let listed = |number: &u8| ListedKey {
        name: format!("key{number}"),
        key: OperatorKey::parse(&private_key(*number).public_key().to_openssh().unwrap()).unwrap().0,
        may: [KeyRight::Keys, KeyRight::Deploy, KeyRight::Command].into(),
    };
    let (version, ends) = (previous.map_or(1, |list| list.version + 1), START_MS / 1000 + 30 * 86_400);
    KeyList {
        name: name.to_owned(),
        version,
        previous: previous.map(Signed::hash),
        ends,
        keys: keys.iter().map(listed).collect(),
        need: 1,
        confirms: None,
    }
}

/// A site whose keys are 1 and 2.
pub(crate) fn new_site(name: &str) -> (ObeyedSite, SiteTrust) {
    let list = sign(&key_list(name, None, &[1, 2]), &[1]);
    (
        ObeyedSite { name: name.to_owned(), id: list.hash(), lowest_number: 0, lowest_keys: 1 },
        SiteTrust::from_first(list.hash(), list).unwrap(),
    )
}

pub(crate) fn manifest(trust: &SiteTrust, number: u64) -> DeployManifest {
    DeployManifest {
        site: trust.site(),
        keys: trust.list().version,
        number,
        previous: number - 1,
        message: String::new(),
        time_ms: START_MS,
        source: "site".to_owned(),
        dirty: false,
        agent: [0; 3],
        files: BundleId { hash: ContentHash::of(number.to_string()), size: 1 },
        canary: None,
        policy: DeployPolicy { soak_ms: 10_000, limit_ms: 200_000, ..DeployPolicy::default() },
        removals: Vec::new(),
        stop_after: None,
        restart: None,
    }
}
