//! Detects a vertex that something else keeps changing back, and limits how often any vertex is repaired.
//!
//! Plain arithmetic on moments. The caller provides the time.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::Moment;
use crate::resource::DriftParts;
use crate::schedule::backoff::{ExponentialBackoff, REPAIR_DELAY_MIN};

/// Repairs of one part of a vertex that are normal …
pub const REPAIRS_MAX: usize = 20;
/// … within this time. With more, something else must be changing it too: the vertex is contested.
pub const REPAIRS_WITHIN: Duration = Duration::from_secs(10);
const REPAIR_DELAY_MAX: Duration = Duration::from_secs(5 * 60);
/// Slow repairs get more time, so that this number of them counts as flapping if they take up half of it.
const REPAIR_TIMES_MAX: u32 = 2 * REPAIRS_MAX as u32 + 2;
/// A contested vertex is no longer contested after this time without a change from outside.
pub const FLAPPING_QUIET_TIME: Duration = Duration::from_secs(60);
/// More than [`REPAIRS_MAX`] repairs of different parts are not flapping. To save CPU they start this far apart, …
const PACE_MIN: Duration = Duration::from_millis(250);
/// … and this many times as far as the last one took.
const PACE_FACTOR: u32 = 4;
/// Of a repair with more parts, those with the lowest hashes are remembered. Flapping parts recur among them.
const REMEMBERED_PARTS_MAX: usize = 64;

#[derive(Debug, Clone, Default)]
pub struct FlapDetector {
    repairs: VecDeque<PastRepair>,
    contest: Option<Contest>,
    is_pacing: bool,
}

#[derive(Debug, Clone)]
struct PastRepair {
    start: Moment,
    took: Duration,
    /// In order.
    parts: Box<[u64]>,
}

#[derive(Debug, Clone)]
struct Contest {
    parts: Vec<u64>,
    backoff: ExponentialBackoff,
    next_repair: Moment,
    last_change: Moment,
}

/// Whether a repair may run now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairDecision {
    Repair,
    /// Repair it. This repair makes the vertex contested.
    RepairContested,
    /// Repair it. The contested parts have stayed as they were, so the vertex is no longer contested.
    RepairSettled,
    /// Do not repair it before this moment.
    Delay(Moment),
}

impl FlapDetector {
    /// Whether the vertex is contested.
    pub const fn is_contested(&self) -> bool {
        self.contest.is_some()
    }

    /// Whether the last decision was a short delay of a vertex that is not contested.
    pub const fn is_pacing(&self) -> bool {
        self.is_pacing
    }

    /// Records how long the last repair took.
    pub fn record_repair_time(&mut self, took: Duration) {
        self.repairs.back_mut().into_iter().for_each(|repair| repair.took = took);
    }

    /// Records a change from outside. It only counts while the vertex is contested.
    pub fn record_change(&mut self, now: Moment) {
        self.contest.iter_mut().for_each(|contest| contest.last_change = now);
    }

    /// Records that a repair of these parts is due, and decides whether it may run.
    pub fn decide_repair(&mut self, parts: &DriftParts, now: Moment) -> RepairDecision {
        let parts = parts.hashes();
        self.is_pacing = false;
        if let Some(contest) = &mut self.contest {
            if now < contest.next_repair {
                return RepairDecision::Delay(contest.next_repair);
            } else if contest.parts.iter().any(|part| parts.binary_search(part).is_ok()) {
                contest.next_repair = now.after(contest.backoff.next_delay());
                return RepairDecision::Repair;
            }
            self.contest = None;
            return RepairDecision::RepairSettled;
        }
        let slowest = self.repairs.iter().map(|repair| repair.took).max().unwrap_or_default();
        let within = REPAIRS_WITHIN.max(slowest * REPAIR_TIMES_MAX);
        self.repairs.retain(|repair| now.since(repair.start) < within);
        let parts = &parts[..parts.len().min(REMEMBERED_PARTS_MAX)];
        if let Some(last) = self.repairs.back().filter(|_| self.repairs.len() >= REPAIRS_MAX) {
            let repairs_of = |part| self.repairs.iter().filter(|it| it.parts.binary_search(part).is_ok()).count();
            let fought: Vec<_> = parts.iter().filter(|part| repairs_of(part) >= REPAIRS_MAX).copied().collect();
            let next_repair = last.start.after(PACE_MIN.max(last.took * PACE_FACTOR));
            if !fought.is_empty() {
                let mut backoff = ExponentialBackoff::new(REPAIR_DELAY_MIN, REPAIR_DELAY_MAX);
                let next_repair = now.after(backoff.next_delay());
                self.contest = Some(Contest { parts: fought, backoff, next_repair, last_change: now });
                self.repairs = VecDeque::new();
                return RepairDecision::RepairContested;
            } else if now < next_repair {
                self.is_pacing = true;
                return RepairDecision::Delay(next_repair);
            }
        }
        // Most vertices are repaired once.
        self.repairs.reserve_exact(usize::from(self.repairs.is_empty()));
        self.repairs.push_back(PastRepair { start: now, took: Duration::ZERO, parts: parts.into() });
        RepairDecision::Repair
    }

    /// Ends the contested state after `quiet_time`; an error is the moment to call this again. `None`: it is not
    /// contested.
    pub fn try_settle(&mut self, now: Moment, quiet_time: Duration) -> Option<Result<(), Moment>> {
        let last_change = self.contest.as_ref()?.last_change;
        if now.since(last_change) < quiet_time {
            return Some(Err(last_change.after(quiet_time)));
        }
        self.contest = None;
        Some(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole() -> DriftParts {
        DriftParts::default()
    }

    #[test]
    fn a_contested_vertex_gets_at_most_25_repairs_in_ten_seconds() {
        let mut detector = FlapDetector::default();
        let (mut repairs, mut reports) = (0, 0);
        for millis in 0..10_000 {
            match detector.decide_repair(&whole(), Moment::from_millis(millis)) {
                RepairDecision::Repair => repairs += 1,
                RepairDecision::RepairContested => {
                    repairs += 1;
                    reports += 1;
                }
                RepairDecision::RepairSettled | RepairDecision::Delay(_) => {}
            }
        }
        assert!(repairs <= 25, "{repairs} repairs");
        assert_eq!(reports, 1);
    }

    #[test]
    fn two_repairs_a_second_do_not_make_a_vertex_contested() {
        let mut detector = FlapDetector::default();
        for number in 0..1000 {
            assert_eq!(
                detector.decide_repair(&whole(), Moment::from_millis(number * 500)),
                RepairDecision::Repair,
                "20 repairs within 10 s are allowed"
            );
        }
    }

    #[test]
    fn slow_repairs_that_take_half_of_the_time_make_a_vertex_contested() {
        let contested_after = |period: u64| {
            let mut detector = FlapDetector::default();
            (1..100).find(|number| {
                let decision = detector.decide_repair(&whole(), Moment::from_millis(number * period));
                detector.record_repair_time(Duration::from_secs(5));
                decision == RepairDecision::RepairContested
            })
        };
        assert_eq!(contested_after(10_000), Some(21));
        assert_eq!(contested_after(20_000), None);
    }

    #[test]
    fn a_contested_vertex_settles_after_a_minute_without_changes() {
        let mut detector = FlapDetector::default();
        for number in 0..21 {
            detector.decide_repair(&whole(), Moment::from_millis(number));
        }
        assert!(detector.is_contested());
        detector.record_change(Moment::from_millis(50_000));
        assert_eq!(
            detector.try_settle(Moment::from_millis(60_021), FLAPPING_QUIET_TIME),
            Some(Err(Moment::from_millis(110_000)))
        );
        assert_eq!(detector.try_settle(Moment::from_millis(110_000), FLAPPING_QUIET_TIME), Some(Ok(())));
        assert_eq!(detector.try_settle(Moment::from_millis(110_000), FLAPPING_QUIET_TIME), None);
        assert_eq!(detector.decide_repair(&whole(), Moment::from_millis(110_001)), RepairDecision::Repair);
    }

    /// A check finds these parts in each millisecond. Returns the moments and decisions that are no delay.
    fn repairs_during(millis: u64, parts_at: impl Fn(u64) -> DriftParts) -> Vec<(u64, RepairDecision)> {
        let mut detector = FlapDetector::default();
        let decide = |at| (at, detector.decide_repair(&parts_at(at), Moment::from_millis(at)));
        (0..millis).map(decide).filter(|(_, decision)| !matches!(decision, RepairDecision::Delay(_))).collect()
    }

    #[test]
    fn steady_uploads_are_repaired_four_times_a_second_and_are_no_fight() {
        let repairs = repairs_during(60_000, |at| DriftParts::of([at]));
        assert!(repairs.iter().all(|(_, decision)| *decision == RepairDecision::Repair));
        assert!(repairs.windows(2).all(|pair| pair[1].0 - pair[0].0 <= 250));
        assert!(repairs.len() <= REPAIRS_MAX + 240, "{} repairs", repairs.len());
    }

    #[test]
    fn a_fight_among_uploads_is_contested_until_it_ends() {
        let is_fought = |at| (5_000..30_000).contains(&at);
        let repairs = repairs_during(120_000, |at| DriftParts::of([at, if is_fought(at) { u64::MAX } else { at }]));
        let turns: Vec<_> = repairs.iter().filter(|(_, decision)| *decision != RepairDecision::Repair).collect();
        assert!(
            matches!(
                turns[..],
                [(5_000..15_000, RepairDecision::RepairContested), (30_000..60_000, RepairDecision::RepairSettled)]
            ),
            "{turns:?}"
        );
    }
}
