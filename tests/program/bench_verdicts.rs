//! The verdicts of `cargo bench --bench host`: targets, and the comparison of two binaries.

#[path = "../../benches/host/figure.rs"]
#[allow(dead_code, reason = "the rows of the bench use the rest")]
mod figure;

use figure::FigureTarget::{AtMost, RatioAtLeast, RatioAtMost};
use figure::FigureUnit::{Count, Millis, PerSecond};
use figure::{Figure, format_table, measure_until_sure};

#[test]
fn the_table_tells_which_targets_are_met() {
    let figures = [
        Figure::new("time", Millis, &[120.0]).beside("floor", 100.0).target(RatioAtMost(1.2)),
        Figure::new("rate", PerSecond, &[2900.0]).beside("peer", 1000.0).target(RatioAtLeast(3.0)),
        Figure::new("start", Millis, &[3.5]).beside("floor", 7.0).target(AtMost(3.0)),
        Figure::new("put", Millis, &[0.5]).beside_each("no peer", &[]).target(RatioAtMost(0.6)),
    ];
    expect_test::expect![[r"
        | row | what | mgmt | floor or peer | ratio | target | result |
        | --- | --- | --- | --- | --- | --- | --- |
        | r | time | 120 ms | 100 ms (floor) | 1.20 | ≤ 1.2 × | met |
        | r | rate | 2900 /s | 1000 /s (peer) | 2.90 | ≥ 3 × | missed |
        | r | start | 3.50 ms | 7.00 ms (floor) | 0.50 | ≤ 3 ms | missed |
        | r | put | 0.500 ms | no peer |  | ≤ 0.6 × |  |
    "]]
    .assert_eq(&format_table(&figures.map(|figure| ("r", figure))));
}

#[test]
fn a_figure_is_worse_beyond_a_fifth() {
    for (unit, new, old, is_worse) in [
        (Millis, 119.0, 100.0, false),
        (Millis, 121.0, 100.0, true),
        (Millis, 50.0, 100.0, false),
        (PerSecond, 100.0, 119.0, false),
        (PerSecond, 100.0, 121.0, true),
        (PerSecond, 200.0, 100.0, false),
        (Count, 1.0, 0.0, false),
        (Count, 9.0, 0.0, true),
    ] {
        let figure = Figure::new("", unit, &[new, old]);
        assert_eq!(figure.is_worse(), is_worse, "{figure:?}");
        let figure = figure.beside("floor", 10.0);
        assert_eq!(figure.is_worse(), is_worse, "{figure:?}");
        assert_eq!(format_table(&[("r", figure)]).contains("WORSE"), is_worse);
    }
}

#[test]
fn a_better_reference_of_its_own_does_not_make_a_binary_worse() {
    assert!(!Figure::new("", Millis, &[10.0, 10.0]).beside_each("less work", &[5.0, 10.0]).is_worse());
    assert!(Figure::new("", Millis, &[20.0, 10.0]).beside_each("less work", &[10.0, 10.0]).is_worse());
}

#[test]
fn only_a_figure_that_is_worse_in_each_measurement_counts() {
    let verdicts = |measurements: &[[f64; 2]]| {
        let mut left = measurements.iter();
        let figures = measure_until_sure(|| {
            left.next().expect("no further measurement").map(|new| Figure::new("", Millis, &[new, 1.0])).into()
        });
        assert_eq!(left.next(), None);
        figures.iter().map(Figure::is_worse).collect::<Vec<_>>()
    };
    assert_eq!(verdicts(&[[1.0, 1.0]]), [false, false]);
    assert_eq!(verdicts(&[[2.0, 1.0], [1.0, 2.0]]), [false, false]);
    assert_eq!(verdicts(&[[2.0, 2.0], [2.0, 1.0], [2.0, 2.0]]), [true, false]);
}
