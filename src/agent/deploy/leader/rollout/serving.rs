//! Counts the hosts that are serving in each map of `while_healthy` entries. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::plural::some_of;
use mgmt_mesh::messages::printable;

use crate::deploy::records::HostService;

/// The hosts that declare an entry in one map.
#[derive(Debug, Default)]
struct Pool<'r> {
    /// Those that are serving, and are not applying the version.
    serving: BTreeSet<&'r str>,
    /// Those that are out of service, and are not applying the version.
    down: BTreeSet<&'r str>,
    /// The number of those that are applying the version.
    active: usize,
}

/// When a host may apply a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Turn {
    Now,
    /// When the active hosts of its pool have finished.
    AfterPeers,
    /// It would interrupt the last instance of a service. The text explains that to the operator.
    LastServing(String),
}

#[derive(Debug, Default)]
pub(super) struct ServicePools<'r>(BTreeMap<&'r str, Pool<'r>>);

impl<'r> ServicePools<'r> {
    /// Takes each host's name and entries, and whether it is applying the version.
    pub(super) fn new(hosts: impl Iterator<Item = (&'r str, &'r HostService, bool)>) -> Self {
        let mut pools = Self::default();
        for (name, service, is_active) in hosts {
            for map in &service.serving {
                pools.0.entry(map).or_default().serving.insert(name);
            }
            for map in &service.withdrawn {
                pools.0.entry(map).or_default().down.insert(name);
            }
            if is_active {
                pools.start(name, service);
            }
        }
        pools
    }

    /// Counts a host as applying the version.
    pub(super) fn start(&mut self, name: &str, service: &'r HostService) {
        for map in service.serving.union(&service.withdrawn) {
            let pool = self.0.entry(map).or_default();
            pool.serving.remove(name);
            pool.down.remove(name);
            pool.active += 1;
        }
    }

    /// The most hosts that are out of service in one of the pools in which this host is serving.
    pub(super) fn peers_down(&self, service: &HostService) -> usize {
        service.serving.iter().map(|map| self.0[map.as_str()].down.len()).max().unwrap_or(0)
    }

    /// `interrupts` has the maps whose service the host would stop or restart. A pool of one host never waits.
    pub(super) fn turn(&self, name: &str, service: &HostService, interrupts: &BTreeSet<String>) -> Turn {
        for map in service.serving.intersection(interrupts) {
            let pool = &self.0[map.as_str()];
            if pool.serving.iter().any(|other| *other != name) {
                continue;
            } else if pool.active > 0 {
                return Turn::AfterPeers;
            } else if !pool.down.is_empty() {
                return Turn::LastServing(format!(
                    "restarting {name} would cause an outage: it is the last host serving in {} (out of service: {})",
                    printable(map),
                    some_of(&pool.down)
                ));
            }
        }
        Turn::Now
    }
}
