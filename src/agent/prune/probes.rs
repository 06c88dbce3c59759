//! Asks script kinds whether their remnants still exist, because no file shows that.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use mgmt_host::HostServices;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::BuildContext;
use mgmt_resources::objects::Evidence;
use mgmt_resources::remnants::Probe;
use mgmt_site::assemble::{shipped_kind, site_kinds};
use tokio::runtime::{Builder, Handle};

use super::ledger::Entry;
use crate::kinds::KINDS;

const PROBES_MAX: usize = 100;
const CONCURRENT_MAX: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Whether the kinds in a site's directory may run. They may not if the site was only read, or no longer runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SiteKinds {
    Trusted,
    Untrusted,
}

/// By the names of things: whether each is present, or why that is unknown.
pub(super) type ProbeAnswers = BTreeMap<String, Result<bool, String>>;

#[derive(Clone, Default)]
pub(super) struct Probes(Vec<(String, Probe)>);

impl Probes {
    /// For remnants of the graph in this directory.
    pub(super) fn new<'e>(
        entries: impl Iterator<Item = &'e Entry>,
        (directory, trust): (&Path, SiteKinds),
        host: &Arc<HostServices>,
    ) -> Self {
        let own_kinds = std::cell::LazyCell::new(|| site_kinds(directory));
        let find = |name: &str| -> Option<&'static KindInfo> {
            match own_kinds.get(name) {
                Some(own) => own.as_ref().ok().copied().filter(|_| trust == SiteKinds::Trusted),
                None => shipped_kind(name, KINDS),
            }
        };
        let mut entries = Vec::from_iter(entries.filter(|entry| entry.object.evidence == Evidence::CheckOnly));
        entries.sort_by_key(|entry| !entry.object.grants_access);
        let probe = |entry: &Entry| {
            let context = BuildContext { sensitive: entry.is_sensitive, ..BuildContext::new(host, "") };
            Some((entry.object.name.clone(), Probe::new(&entry.object, &find, &context)?))
        };
        Self(entries.into_iter().filter_map(probe).take(PROBES_MAX).collect())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.0.retain(|(other, _)| other != name);
    }

    /// Blocks.
    pub(super) fn ask(&self) -> ProbeAnswers {
        if self.0.is_empty() {
            return ProbeAnswers::new();
        }
        let ask = async |(name, probe): &(String, Probe)| {
            let answer = tokio::time::timeout(TIMEOUT, probe.is_present()).await;
            (name.clone(), answer.unwrap_or_else(|_| Err("its check timed out".to_owned())))
        };
        let answers = futures_util::stream::iter(&self.0).map(ask).buffer_unordered(CONCURRENT_MAX).collect();
        if let Ok(runtime) = Handle::try_current() {
            return tokio::task::block_in_place(|| runtime.block_on(answers));
        }
        match Builder::new_multi_thread().worker_threads(1).enable_all().build() {
            Ok(runtime) => runtime.block_on(answers),
            Err(error) => self.0.iter().map(|(name, _)| (name.clone(), Err(error.to_string()))).collect(),
        }
    }
}
