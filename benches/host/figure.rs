//! A measured figure: its ratio, whether it meets its target, and whether it is worse than that of an older binary.
//! Pure. `tests/program/bench_verdicts.rs` tests it.

/// A figure that costs more than this multiple of the older binary's is worse.
const WORSE_FACTOR: f64 = 1.2;
/// A figure counts as worse only if it is worse in this many measurements in a row.
const MEASUREMENTS_MAX: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FigureUnit {
    Millis,
    PercentOfCore,
    Mebibytes,
    Count,
    /// The only unit of which more is better.
    PerSecond,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum FigureTarget {
    AtMost(f64),
    RatioAtMost(f64),
    RatioAtLeast(f64),
}

/// The target of a cost for each unit of work, when there is ten times as much work.
pub(crate) const GROWTH_TARGET: FigureTarget = FigureTarget::RatioAtMost(1.5);

#[derive(Debug, Clone)]
pub(crate) struct Figure {
    pub(crate) what: String,
    unit: FigureUnit,
    /// The value of the measured binary, then that of the older one, if any.
    values: Vec<f64>,
    reference_name: String,
    /// For each value, that of the floor or peer. Empty for a figure without one.
    references: Vec<f64>,
    target: Option<FigureTarget>,
    /// Two values that differ by no more than this count as equal.
    resolution: f64,
}

impl Figure {
    pub(crate) fn new(what: impl Into<String>, unit: FigureUnit, values: &[f64]) -> Self {
        let resolution = match unit {
            FigureUnit::Millis | FigureUnit::PerSecond => 0.0,
            FigureUnit::PercentOfCore => 0.05,
            FigureUnit::Mebibytes => 0.2,
            FigureUnit::Count => 2.0,
        };
        let (what, values) = (what.into(), values.to_vec());
        Self { what, unit, values, reference_name: String::new(), references: Vec::new(), target: None, resolution }
    }

    /// Sets a floor or peer that all binaries share.
    pub(crate) fn beside(self, name: &str, reference: f64) -> Self {
        let references = vec![reference; self.values.len()];
        self.beside_each(name, &references)
    }

    /// Sets a reference for each binary, such as its own cost with less work. Without any, `name` says why.
    pub(crate) fn beside_each(self, name: &str, references: &[f64]) -> Self {
        Self { reference_name: name.to_owned(), references: references.to_vec(), ..self }
    }

    pub(crate) fn target(self, target: FigureTarget) -> Self {
        Self { target: Some(target), ..self }
    }

    pub(crate) fn resolution(self, resolution: f64) -> Self {
        Self { resolution, ..self }
    }

    fn ratio(&self, binary: usize) -> Option<f64> {
        let reference = self.references.get(binary).filter(|reference| **reference > 0.0)?;
        Some(self.values[binary] / reference)
    }

    /// `None` without a target, or without the peer that the target needs.
    fn meets_target(&self) -> Option<bool> {
        Some(match self.target? {
            FigureTarget::AtMost(limit) => self.values[0] <= limit,
            FigureTarget::RatioAtMost(limit) => self.ratio(0)? <= limit,
            FigureTarget::RatioAtLeast(limit) => self.ratio(0)? >= limit,
        })
    }

    /// Whether the value and the ratio are both worse than those of the older binary. The ratio alone also rises when
    /// a binary's own reference gets better.
    pub(crate) fn is_worse(&self) -> bool {
        let &[new, old] = self.values.as_slice() else { return false };
        let is_worse = |new: f64, old: f64| match self.unit {
            FigureUnit::PerSecond => old > new * WORSE_FACTOR,
            _ => new > old * WORSE_FACTOR,
        };
        (new - old).abs() > self.resolution
            && is_worse(new, old)
            && self.ratio(0).zip(self.ratio(1)).is_none_or(|(new, old)| is_worse(new, old))
    }

    /// The cells of its line in the table.
    pub(crate) fn cells(&self) -> Vec<String> {
        let ratio = |binary| self.ratio(binary).map_or_else(String::new, |ratio| format!("{ratio:.2}"));
        let reference = match self.references.first() {
            Some(value) => format!("{} ({})", self.unit.format(*value), self.reference_name),
            None => self.reference_name.clone(),
        };
        let target = self.target.map_or_else(String::new, |target| match target {
            FigureTarget::AtMost(limit) => format!("≤ {limit} {}", self.unit.symbol()).trim_end().to_owned(),
            FigureTarget::RatioAtMost(limit) => format!("≤ {limit} ×"),
            FigureTarget::RatioAtLeast(limit) => format!("≥ {limit} ×"),
        });
        let verdict = self.meets_target().map_or("", |is_met| if is_met { "met" } else { "missed" });
        let value = self.unit.format(self.values[0]);
        let mut cells = vec![self.what.clone(), value, reference, ratio(0), target, verdict.to_owned()];
        if let &[new, old] = self.values.as_slice() {
            let change = if old > 0.0 { format!("{:+.0} %", (new / old - 1.0) * 100.0) } else { String::new() };
            let mark = if self.is_worse() { " WORSE" } else { "" };
            cells.extend([self.unit.format(old), ratio(1), format!("{change}{mark}")]);
        }
        cells
    }
}

impl FigureUnit {
    fn symbol(self) -> &'static str {
        match self {
            Self::Millis => "ms",
            Self::PercentOfCore => "%",
            Self::Mebibytes => "MiB",
            Self::Count => "",
            Self::PerSecond => "/s",
        }
    }

    fn format(self, value: f64) -> String {
        let decimals = match value.abs() {
            _ if self == Self::Count => 0,
            100.0.. => 0,
            10.0.. => 1,
            1.0.. => 2,
            0.1.. => 3,
            _ => 4,
        };
        format!("{value:.decimals$} {}", self.symbol()).trim_end().to_owned()
    }
}

/// Measures a row, and repeats that while a figure is worse. Only such figures take their new values, so noise in a
/// repetition cannot raise a new alarm.
pub(crate) fn measure_until_sure(mut measure: impl FnMut() -> Vec<Figure>) -> Vec<Figure> {
    let mut figures = measure();
    for _ in 1..MEASUREMENTS_MAX {
        if !figures.iter().any(Figure::is_worse) {
            break;
        }
        for (figure, repeated) in figures.iter_mut().zip(measure()).filter(|(figure, _)| figure.is_worse()) {
            *figure = repeated;
        }
    }
    figures
}

/// A Markdown table of figures, each with the name of its row.
pub(crate) fn format_table(figures: &[(&str, Figure)]) -> String {
    let mut head = vec!["row", "what", "mgmt", "floor or peer", "ratio", "target", "result"];
    if figures.iter().any(|(_, figure)| figure.values.len() > 1) {
        head.extend(["old mgmt", "old ratio", "change"]);
    }
    let mut lines = vec![head.join(" | "), vec!["---"; head.len()].join(" | ")];
    lines.extend(figures.iter().map(|(row, figure)| format!("{row} | {}", figure.cells().join(" | "))));
    lines.iter().map(|line| format!("| {line} |\n")).collect()
}
