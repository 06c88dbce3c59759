//! The services whose runs are recorded, and for which subscribers. Pure bookkeeping.
//!
//! A record outlives its subscribers, so that a new graph and a rollback still know the earlier crashes.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::system::systemd::runs::{RunFailure, RunRules, RunVerdict, ServiceRole, UnitRuns};
use crate::system::systemd::unit::unit_path;

/// Beyond this many records, those without a subscriber are dropped.
const RECORDS_MAX: usize = 4_096;

/// A service that a resource stands for: its own unit, or a part of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowedService {
    /// The name of the resource's unit.
    pub owner: String,
    pub unit: String,
    pub is_part: bool,
    pub role: ServiceRole,
}

/// How a service has done since a change began.
#[derive(Debug, Clone)]
pub struct JudgedService {
    pub service: FollowedService,
    pub verdict: RunVerdict,
    /// Whether the change has started, restarted or reloaded it, also through a command or a package's script.
    pub is_touched: bool,
    /// Whether it had been crashing before the change, and no resource has touched it since.
    pub was_failing: bool,
    /// Why it is down, if its last run crashed and nothing follows.
    pub last_crash: Option<RunFailure>,
}

#[derive(Debug, Default)]
pub(super) struct UnitRecord {
    pub(super) runs: UnitRuns,
    /// By the number of their subscription.
    pub(super) followers: BTreeMap<u64, FollowedService>,
}

/// The records by the unit's path on the bus.
#[derive(Debug, Default)]
pub(super) struct FollowedUnits(pub(super) BTreeMap<String, UnitRecord>);

impl FollowedUnits {
    pub(super) fn record_of(&mut self, unit: &str) -> &mut UnitRecord {
        let path = unit_path(unit);
        if self.0.len() >= RECORDS_MAX && !self.0.contains_key(&path) {
            self.0.retain(|_, record| !record.followers.is_empty());
        }
        self.0.entry(path).or_default()
    }

    pub(super) fn forget(&mut self, subscription: u64) {
        self.0.values_mut().for_each(|record| _ = record.followers.remove(&subscription));
    }

    pub(super) fn judge(&self, rules: &RunRules, now: Instant) -> Vec<JudgedService> {
        let since = rules.since.unwrap_or(now);
        let judged = self.0.values().flat_map(|UnitRecord { runs, followers }| {
            followers.values().map(move |service| JudgedService {
                service: service.clone(),
                verdict: runs.judge(rules, service.role, now),
                is_touched: runs.is_touched(since) || runs.is_started(since),
                was_failing: !runs.is_touched(since) && runs.was_failing(since),
                last_crash: runs.final_crash(),
            })
        });
        judged.collect()
    }
}
