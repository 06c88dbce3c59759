//! The texts of deploys: a site, a choice of hosts, a list of files, and a signed manifest.

use std::path::{Component, Path};

use mgmt_agent::deploy::files::bundle::BundleList;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::{OperatorKey, Signed};
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_site::host_choice::HostSelector;

/// A text that is accepted can be written and read again, and no path of a list leaves its directory.
pub fn deploy(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(site) = text.parse::<ObeyedSite>() {
        assert_eq!(site.to_string().parse(), Ok(site));
    }
    if let Ok(selector) = text.parse::<HostSelector>() {
        assert_eq!(selector.to_string().parse(), Ok(selector));
    }
    if let Ok((key, _)) = OperatorKey::parse(&text) {
        assert_eq!(OperatorKey::try_from(String::from(key.clone())), Ok(key));
    }
    for path in BundleList::parse(bytes).iter().flat_map(|list| list.entries.keys()) {
        assert!(Path::new(path).components().all(|part| matches!(part, Component::Normal(_))), "{path:?}");
    }
    let signed = mgmt_agent::deploy::signed::text::SignedText { text: text.into_owned(), signatures: Vec::new() };
    if let Ok(manifest) = Signed::<DeployManifest>::try_from(signed) {
        assert!(manifest.policy.soak() < manifest.policy.limit());
    }
}

/// Only decodes.
pub fn read_deploy(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = bytes.to_vec();
    Box::new(move || drop((BundleList::parse(&bytes), String::from_utf8_lossy(&bytes).parse::<HostSelector>())))
}
