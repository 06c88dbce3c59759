//! Parses the properties in `unit`. Values have the same format as in systemd's own unit files
//! (systemd.resource-control(5)). Pure.
//!
//! Whatever is accepted here is valid for systemd. Unknown names are refused with the nearest known one. This module
//! must not know how a scope is created.

use mgmt_host::system::systemd::UnitProperty;
use strsim::levenshtein;

/// The supported properties and their values. They limit all processes of the scope together, except for the last two:
/// those are set on the process itself, because a scope does not have them.
const SCOPE_PROPERTIES: [(&str, ValueFormat); 22] = [
    ("AllowedCPUs", ValueFormat::Set),
    ("AllowedMemoryNodes", ValueFormat::Set),
    ("CPUAccounting", ValueFormat::Flag),
    ("CPUQuota", ValueFormat::Quota),
    ("CPUWeight", ValueFormat::Weight { idle: true }),
    ("IOAccounting", ValueFormat::Flag),
    ("IOWeight", ValueFormat::Weight { idle: false }),
    ("IPAccounting", ValueFormat::Flag),
    ("MemoryAccounting", ValueFormat::Flag),
    ("MemoryHigh", ValueFormat::Bytes),
    ("MemoryLow", ValueFormat::Bytes),
    ("MemoryMax", ValueFormat::Bytes),
    ("MemoryMin", ValueFormat::Bytes),
    ("MemorySwapMax", ValueFormat::Bytes),
    ("MemoryZSwapMax", ValueFormat::Bytes),
    ("Slice", ValueFormat::Slice),
    ("StartupCPUWeight", ValueFormat::Weight { idle: true }),
    ("StartupIOWeight", ValueFormat::Weight { idle: false }),
    ("TasksAccounting", ValueFormat::Flag),
    ("TasksMax", ValueFormat::Tasks),
    ("Nice", ValueFormat::Nice),
    ("OOMScoreAdjust", ValueFormat::OomScore),
];

/// CPU and memory node numbers have to be lower than this.
const CPU_NUMBERS_MAX: usize = 8192;
/// The number that stands for `infinity`.
const UNLIMITED: u64 = u64::MAX;
/// The most typing mistakes with which a name is still recognised for a hint.
const TYPOS_MAX: usize = 3;

#[derive(Debug, Clone, Copy)]
enum ValueFormat {
    Bytes,
    Tasks,
    Quota,
    Weight { idle: bool },
    Set,
    Flag,
    Slice,
    Nice,
    OomScore,
}

/// A parsed setting.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ScopeSetting {
    /// A property of the scope, with its name and value on D-Bus.
    ScopeProperty(String, UnitProperty),
    /// The priority of the process.
    Nice(i32),
    /// How likely the kernel is to kill the process when memory is short.
    OomScore(i32),
}

pub(super) fn parse(name: &str, value: &str) -> Result<ScopeSetting, String> {
    let Some((known, format)) = SCOPE_PROPERTIES.iter().find(|(known, _)| *known == name) else {
        return Err(unknown_property_message(name));
    };
    let value = value.trim();
    let scope = |property| ScopeSetting::ScopeProperty((*known).to_owned(), property);
    let setting = match format {
        ValueFormat::Bytes => {
            share_of_total(known, value).or_else(|| bytes(value).map(|bytes| scope(UnitProperty::Number(bytes))))
        }
        ValueFormat::Tasks => share_of_total(known, value).or_else(|| {
            let limit = if value == "infinity" { Some(UNLIMITED) } else { value.parse().ok() };
            limit.filter(|limit| *limit > 0).map(|limit| scope(UnitProperty::Number(limit)))
        }),
        ValueFormat::Quota => percent(value).filter(|share| *share > 0.0).map(|share| {
            // The D-Bus property is CPU time per second, in microseconds.
            ScopeSetting::ScopeProperty(
                "CPUQuotaPerSecUSec".to_owned(),
                UnitProperty::Number((share * 1e6).round() as u64),
            )
        }),
        ValueFormat::Weight { idle } => match value {
            "idle" if *idle => Some(scope(UnitProperty::Number(0))),
            _ => value
                .parse()
                .ok()
                .filter(|weight| (1..=10_000).contains(weight))
                .map(|weight| scope(UnitProperty::Number(weight))),
        },
        ValueFormat::Set => parse_set(value).map(|mask| scope(UnitProperty::Bytes(mask))),
        ValueFormat::Flag => flag(value).map(|flag| scope(UnitProperty::Flag(flag))),
        ValueFormat::Slice => is_slice(value).then(|| scope(UnitProperty::Text(value.to_owned()))),
        ValueFormat::Nice => value.parse().ok().filter(|nice| (-20..=19).contains(nice)).map(ScopeSetting::Nice),
        ValueFormat::OomScore => {
            value.parse().ok().filter(|score| (-1000..=1000).contains(score)).map(ScopeSetting::OomScore)
        }
    };
    setting.ok_or_else(|| format!("{known} must be {}, not '{value}'", format.description()))
}

impl ValueFormat {
    const fn description(self) -> &'static str {
        match self {
            Self::Bytes => "a number of bytes (512M, 2G), a percentage of total memory (25%), or infinity",
            Self::Tasks => "a number, a percentage of the task limit (25%), or infinity",
            Self::Quota => "a percentage of one CPU (50%, 200%)",
            Self::Weight { idle: true } => "a number from 1 to 10000, or idle",
            Self::Weight { idle: false } => "a number from 1 to 10000",
            Self::Set => "numbers and ranges (0-3,6)",
            Self::Flag => "yes or no",
            Self::Slice => "the name of a slice (batch.slice)",
            Self::Nice => "a number from -20 to 19",
            Self::OomScore => "a number from -1000 to 1000",
        }
    }
}

/// Parses a percentage of a total. On D-Bus it has another property name, and is scaled to 2³².
fn share_of_total(known: &str, value: &str) -> Option<ScopeSetting> {
    let share = percent(value).filter(|share| *share <= 1.0)?;
    let scaled = (share * f64::from(u32::MAX)).round() as u32;
    Some(ScopeSetting::ScopeProperty(format!("{known}Scale"), UnitProperty::Share(scaled)))
}

fn percent(value: &str) -> Option<f64> {
    let share: f64 = value.strip_suffix('%')?.trim().parse().ok()?;
    (share.is_finite() && (0.0..=1e6).contains(&share)).then_some(share / 100.0)
}

/// Parses a number of bytes such as `512M`. As in systemd, units are powers of 1024.
fn bytes(value: &str) -> Option<u64> {
    if value == "infinity" {
        return Some(UNLIMITED);
    }
    let digits = value.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let factor = match &value[digits.len()..] {
        "" | "B" => 0,
        "K" => 10,
        "M" => 20,
        "G" => 30,
        "T" => 40,
        "P" => 50,
        _ => return None,
    };
    let (whole, fraction) = digits.trim().split_once('.').unwrap_or((digits.trim(), ""));
    let whole: u64 = whole.parse().ok()?;
    let fraction = match fraction {
        "" => 0.0,
        fraction if fraction.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("0.{fraction}").parse::<f64>().ok()?
        }
        _ => return None,
    };
    let factor = 1_u64 << factor;
    whole.checked_mul(factor)?.checked_add((fraction * factor as f64) as u64).filter(|bytes| *bytes < UNLIMITED)
}

fn flag(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Some(true),
        "no" | "false" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Parses numbers and ranges such as `0-3,6` into a bit mask.
fn parse_set(value: &str) -> Option<Vec<u8>> {
    let mut mask = Vec::new();
    for range in value.split([',', ' ']).filter(|range| !range.is_empty()) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (usize, usize) = (first.parse().ok()?, last.parse().ok()?);
        if first > last || last >= CPU_NUMBERS_MAX {
            return None;
        }
        mask.resize(mask.len().max(last / 8 + 1), 0);
        (first..=last).for_each(|number| mask[number / 8] |= 1 << (number % 8));
    }
    (!mask.is_empty()).then_some(mask)
}

fn is_slice(value: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':' | '\\');
    value.strip_suffix(".slice").is_some_and(|name| !name.is_empty() && name.chars().all(is_allowed))
        && value.len() <= 255
}

/// The message for an unknown property, with a hint.
fn unknown_property_message(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    let nearest =
        SCOPE_PROPERTIES.iter().map(|(known, _)| (levenshtein(&lower, &known.to_ascii_lowercase()), *known)).min();
    match nearest.filter(|(distance, _)| *distance <= TYPOS_MAX) {
        Some((_, known)) => format!("unknown property '{name}' (did you mean '{known}'?)"),
        None => {
            let names: Vec<_> = SCOPE_PROPERTIES.iter().map(|(known, _)| *known).collect();
            format!("unknown property '{name}'; valid properties: {}", names.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed_text(name: &str, value: &str) -> String {
        match parse(name, value) {
            Ok(ScopeSetting::ScopeProperty(name, property)) => format!("{name} {property:?}"),
            Ok(other) => format!("{other:?}"),
            Err(why) => why,
        }
    }

    #[test]
    fn values_are_read_as_systemd_writes_them() {
        for (name, value, wanted) in [
            ("MemoryMax", "512M", "MemoryMax Number(536870912)"),
            ("MemoryHigh", "1.5G", "MemoryHigh Number(1610612736)"),
            ("MemoryMax", "infinity", "MemoryMax Number(18446744073709551615)"),
            ("MemoryMax", "50%", "MemoryMaxScale Share(2147483648)"),
            ("TasksMax", "12", "TasksMax Number(12)"),
            ("CPUQuota", "150%", "CPUQuotaPerSecUSec Number(1500000)"),
            ("CPUWeight", "idle", "CPUWeight Number(0)"),
            ("IOWeight", "10", "IOWeight Number(10)"),
            ("AllowedCPUs", "0-1,9", "AllowedCPUs Bytes([3, 2])"),
            ("TasksAccounting", "on", "TasksAccounting Flag(true)"),
            ("Slice", "batch.slice", "Slice Text(\"batch.slice\")"),
            ("Nice", "-5", "Nice(-5)"),
            ("OOMScoreAdjust", "1000", "OomScore(1000)"),
        ] {
            assert_eq!(parsed_text(name, value), wanted);
        }
    }

    #[test]
    fn invalid_values_are_refused_with_the_valid_format() {
        for (name, value) in [
            ("MemoryMax", "lots"),
            ("MemoryMax", "-1"),
            ("MemoryMax", "1.2.3M"),
            ("MemoryMax", "99999999999P"),
            ("MemoryMax", "101%"),
            ("TasksMax", "0"),
            ("CPUQuota", "50"),
            ("CPUQuota", "0%"),
            ("CPUWeight", "0"),
            ("IOWeight", "idle"),
            ("AllowedCPUs", "3-1"),
            ("AllowedCPUs", "99999999"),
            ("AllowedCPUs", ""),
            ("Slice", "../x.slice"),
            ("Nice", "20"),
            ("OOMScoreAdjust", "x"),
            ("CPUAccounting", "maybe"),
        ] {
            let why = parsed_text(name, value);
            assert!(why.starts_with(&format!("{name} must be ")) && why.ends_with(&format!("not '{value}'")), "{why}");
        }
        assert_eq!(parsed_text("memorymax", "1"), "unknown property 'memorymax' (did you mean 'MemoryMax'?)");
        assert_eq!(parsed_text("CPUQuotas", "1"), "unknown property 'CPUQuotas' (did you mean 'CPUQuota'?)");
        assert!(parsed_text("User", "root").starts_with("unknown property 'User'; valid properties: AllowedCPUs, "));
    }
}
