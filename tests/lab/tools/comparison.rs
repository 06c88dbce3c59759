//! Benchmarks that need real hosts: they measure the binary under test and the last release in turn.

#[path = "../../../benches/host/figure.rs"]
#[allow(dead_code, reason = "the rows of the bench use the rest")]
mod figure;

use std::time::Duration;

use mgmt_testkit::process::MGMT;

use crate::tools::releases::last_release;
use crate::tools::requirements::print_result;
use figure::{Figure, FigureUnit, format_table, measure_until_sure};

/// Fails by the rule of `cargo bench`: a time is worse by more than a fifth in three measurements in a row.
/// `measure` gets the path of a binary. Both binaries must have the same build profile.
pub(crate) fn compare_with_last_release<const N: usize>(names: [&str; N], measure: impl Fn(&str) -> [Duration; N]) {
    let figures = measure_until_sure(|| {
        let times = [measure(&MGMT), measure(&last_release())];
        let millis = |at: usize| times.map(|of_binary| of_binary[at].as_secs_f64() * 1000.0);
        (0..N).map(|at| Figure::new(names[at], FigureUnit::Millis, &millis(at))).collect()
    });
    let is_worse = figures.iter().any(Figure::is_worse);
    let rows: Vec<_> = figures.into_iter().map(|figure| ("lab", figure)).collect();
    print_result(&format!("beside the last release:\n{}", format_table(&rows)));
    assert!(!is_worse, "slower than the last release by more than a fifth");
}
