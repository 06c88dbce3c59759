//! The seeds of a random search.

use std::panic::{AssertUnwindSafe, catch_unwind};

use mgmt_testkit::random::first_seed;

/// Runs the seeds that ever failed, and then `count` seeds from `MGMT_SEED`. A failure names its seed.
pub(crate) fn for_each_seed<T>(failed: &[u64], count: u64, run: impl Fn(u64) -> T) -> Vec<T> {
    let seeds = failed.iter().copied().chain((0..count).map(|nth| first_seed().wrapping_add(nth)));
    let run_one = |seed| {
        catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|_| {
            let test = std::thread::current().name().unwrap_or_default().to_owned();
            panic!("seed {seed} fails: add it to FAILED_SEEDS, and replay: MGMT_SEED={seed} cargo test --test program -- --include-ignored {test}")
        })
    };
    seeds.map(run_one).collect()
}
