//! The regular work of a feeder while it has hosts: rounds of entries, reads at the leader, and reports to it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::AsyncRuntime as _;

use crate::feeder::census::REPORT_INTERVAL_MS;
use crate::feeder::locked;
use crate::feeder::mark::{MARK_AGE_MAX, MARK_INTERVAL, QuorumMark, Stopwatch};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::{Replica, Runtime};
use crate::wire::feed::FeedAnswer;
use crate::wire::{WireAnswer, WireRequest};

/// The pause after a round, for each host. It is about four times the work, so feeding takes a quarter of a core.
const ROUND_PAUSE_PER_HOST: Duration = Duration::from_micros(400);
/// The shortest pause that the timer can keep.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Time limit for a read at the leader, and for a report.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest pause between two reports, while hosts arrive.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Runs until the replica stops.
    pub(in crate::replica) async fn run_feeder(self) {
        while self.until_stopped(self.0.feeder.hosts_changed.notified()).await.is_some() {
            tokio::select! {
                biased;
                _ = self.until_stopped(self.report_hosts()) => {}
                () = self.run_rounds() => {}
                () = self.renew_mark() => {}
                () = self.announce_old_mark() => {}
            }
            locked(&self.0.feeder.blocks).clear();
        }
    }

    /// Lets hosts have all applied entries, and returns the index after them.
    pub(super) fn advance_round(&self) -> u64 {
        let end = self.0.applied.meta().last_log_id.map_or(0, |id| id.index + 1);
        self.0.feeder.round_end.store(end, Ordering::Relaxed);
        end
    }

    async fn run_rounds(&self) {
        loop {
            let applied = self.0.applied.changed.notified();
            let pause = {
                let hosts = locked(&self.0.feeder.hosts);
                hosts.wake_before(self.advance_round());
                ROUND_PAUSE_PER_HOST.mul_f64(hosts.len() as f64)
            };
            if pause >= PAUSE_MIN {
                self.sleep(pause).await;
            }
            applied.await;
        }
    }

    pub(super) fn mark_age(&self) -> Duration {
        locked(&self.0.feeder.mark).as_ref().map_or(Duration::MAX, QuorumMark::age)
    }

    async fn renew_mark(&self) {
        loop {
            self.sleep(MARK_INTERVAL.saturating_sub(self.mark_age()).max(REPORT_PAUSE)).await;
            if self.mark_age() >= MARK_INTERVAL {
                self.confirmed_index().await;
            }
        }
    }

    /// Answers all polls when the mark gets too old, so that the hosts look for another feeder at once.
    async fn announce_old_mark(&self) {
        loop {
            let left = MARK_AGE_MAX.saturating_sub(self.mark_age());
            self.sleep(if left.is_zero() { MARK_INTERVAL } else { left }).await;
            if !left.is_zero() && self.mark_age() >= MARK_AGE_MAX {
                locked(&self.0.feeder.hosts).wake_before(u64::MAX);
            }
        }
    }

    /// An index that is applied here, and includes every write that was acknowledged before this call; `None` without a
    /// quorum. Callers that wait for a read to begin share it.
    pub(super) async fn confirmed_index(&self) -> Option<u64> {
        let feeder = &self.0.feeder;
        let begun_before = feeder.reads_begun.load(Ordering::SeqCst);
        let is_reading = mutant::is(Mutant::ReadRoundShared) && feeder.last_read.try_lock().is_err();
        let mut last_read = feeder.last_read.lock().await;
        if last_read.0 <= begun_before && !is_reading {
            let (number, begun) = (feeder.reads_begun.fetch_add(1, Ordering::SeqCst) + 1, Stopwatch::<G>::start());
            *last_read = match self.read_barrier(LEADER_TIMEOUT).await {
                Ok(index) => {
                    let before = locked(&feeder.mark).replace(QuorumMark::new(index, begun.at_most()));
                    if before.is_none_or(|before| !before.is_fresh()) {
                        locked(&feeder.hosts).wake_before(u64::MAX);
                    }
                    (number, Some(index))
                }
                Err(error) => {
                    tracing::debug!(%error, "no quorum confirms the state of this feeder");
                    (number, None)
                }
            };
        }
        last_read.1
    }

    /// Reports to the leader and takes its orders, until there are no hosts.
    async fn report_hosts(&self) {
        let feeder = &self.0.feeder;
        loop {
            let hosts = locked(&feeder.hosts).report(self.now_ms());
            if hosts.is_empty() {
                return locked(&feeder.hosts).orders = Default::default();
            }
            let answer = match self.leader() {
                Some((id, _)) if id == self.id() => self.record_report(hosts),
                Some((id, leader)) => {
                    self.send_to_leader(id, &leader, &WireRequest::FeederReport(hosts), LEADER_TIMEOUT).await
                }
                None => WireAnswer::NotLeader { leader: None },
            };
            if let WireAnswer::Feed(FeedAnswer::Orders(orders)) = answer {
                locked(&feeder.hosts).orders = orders;
            }
            self.sleep(REPORT_PAUSE).await;
            let rest = Duration::from_millis(REPORT_INTERVAL_MS) - REPORT_PAUSE;
            let _due_or_changed = Runtime::<G>::timeout(rest, feeder.hosts_changed.notified()).await;
        }
    }
}
