//! The rules for attached hosts that need the clock of the simulation.

use std::time::Duration;

use crate::checks::{RuleResult, Violation, violated};
use crate::run::SimulationRun;
use crate::run_record::RunRecord;

/// The time in which hosts spread over the feeders, and then the time in which they must stay.
const REST: Duration = Duration::from_secs(20);

/// A host that names the age of its state has all that was applied anywhere before that time.
pub(crate) fn check_age(book: &RunRecord, host: usize, applied: Option<u64>, age: Option<Duration>) {
    let missing_since = applied.and_then(|applied| book.next_applied_at(applied));
    let missing_for = missing_since.map(|at| Duration::from_nanos(book.trace().now() - at));
    if age.is_some() && missing_for > age {
        book.report_violation(Violation {
            rule: "the age of a state is true",
            evidence: format!("h{host} names {age:?}, but has lacked an entry for {missing_for:?}"),
        });
    }
}

/// In a mesh at rest, no host changes its feeder or its role, or fetches a snapshot.
pub(crate) async fn check_rest(stage: &SimulationRun) -> RuleResult {
    let feeds = |stage: &SimulationRun| -> Vec<_> {
        stage
            .all()
            .iter()
            .map(|host| host.replica()?.feed().map(|feed| (feed.feeder, feed.moves, feed.snapshots_fetched)))
            .collect()
    };
    stage.wait(REST, |_| false).await;
    let before = feeds(stage);
    if stage.wait(REST, |stage| feeds(stage) != before).await {
        return violated("hosts stay at rest", format!("{before:?}, then {:?}", feeds(stage)));
    }
    Ok(())
}
