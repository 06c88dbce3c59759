//! The parameters `isolate` and `unit`: the systemd scopes in which commands run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_host::HostServices;
use mgmt_host::system::systemd::{ServiceManager, UnitProperty};
use rustix::process::geteuid;

use crate::kinds::exec::properties::{self, ScopeSetting};
use crate::uncompared::Uncompared;

/// The properties of the scopes in which the commands of a resource run.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Isolation {
    /// Properties of the scope.
    pub(super) properties: Vec<(String, UnitProperty)>,
    /// Properties of the process itself.
    pub(super) nice: Option<i32>,
    pub(super) oom_score: Option<i32>,
    /// Whether the missing systemd has been reported.
    missing_reported: Uncompared<Arc<AtomicBool>>,
}

impl Isolation {
    /// Parses the names and values in `unit`. Returns all errors at once.
    pub(super) fn parse(unit: &BTreeMap<String, String>) -> Result<Self, Vec<String>> {
        let (mut isolation, mut messages) = (Self::default(), Vec::new());
        for (name, value) in unit {
            match properties::parse(name, value) {
                Ok(ScopeSetting::ScopeProperty(name, property)) => isolation.properties.push((name, property)),
                Ok(ScopeSetting::Nice(nice)) => isolation.nice = Some(nice),
                Ok(ScopeSetting::OomScore(score)) => isolation.oom_score = Some(score),
                Err(message) => messages.push(message),
            }
        }
        if messages.is_empty() { Ok(isolation) } else { Err(messages) }
    }

    /// The service manager that creates scopes here. If there is none, a warning is logged once.
    pub(super) fn manager(&self, host: &HostServices, id: &str) -> Option<Arc<ServiceManager>> {
        let manager = if geteuid().is_root() { host.systemd.system() } else { host.systemd.session() };
        let Some(why) = manager.missing() else { return Some(Arc::clone(manager)) };
        if !self.missing_reported.swap(true, Ordering::Relaxed) {
            let names: Vec<&str> = self.properties.iter().map(|(name, _)| name.as_str()).collect();
            let omitted = if names.is_empty() { String::new() } else { format!(", without {}", names.join(", ")) };
            tracing::warn!(
                "{id} cannot be isolated: {why}; the command runs in its own process group instead{omitted}"
            );
        }
        None
    }
}
