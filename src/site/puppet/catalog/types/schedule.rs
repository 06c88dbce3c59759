//! The parameters that all types have: `noop` and `schedule`.

use crate::puppet::catalog::index::CatalogIndex;
use crate::puppet::catalog::item::CatalogItem;
use crate::puppet::catalog::parameters::{ParameterReader, Unsupported};

const PERIODS: [(&str, u64); 5] =
    [("hourly", 3600), ("daily", 86_400), ("weekly", 604_800), ("monthly", 2_592_000), ("never", 0)];
const DAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];

pub(in crate::puppet::catalog) fn set_metaparameters(
    index: &CatalogIndex<'_>,
    number: usize,
    item: &mut CatalogItem,
) -> Result<(), Unsupported> {
    item.resource = number;
    let mut reader = ParameterReader::new(&index.resources[number]);
    if reader.is_set("noop")? {
        item.meta.insert("noop".to_owned(), true.into());
    }
    let Some(name) = reader.text("schedule")?.filter(|name| name != "puppet") else { return Ok(()) };
    let period = match index.find_titled("schedule", &name) {
        Some(schedule) => read_schedule(ParameterReader::new(&index.resources[schedule]), item)?,
        None => PERIODS
            .iter()
            .find(|(word, _)| *word == name)
            .map(|(_, seconds)| Some(*seconds))
            .ok_or("its schedule does not exist")?,
    };
    match period {
        Some(0) => drop(item.meta.insert("noop".to_owned(), true.into())),
        // A resource that is watched is repaired at the event. The period is for one that has to be checked or run.
        Some(seconds)
            if item.meta.contains_key("poll")
                || (item.id.kind.as_str() == "exec" && item.get("refreshonly").is_none()) =>
        {
            item.meta.remove("poll");
            item.meta.insert("period".to_owned(), seconds.into());
        }
        _ => {}
    }
    Ok(())
}

/// Sets the window of an item. Returns the seconds between two runs; 0 for never.
fn read_schedule(mut reader: ParameterReader<'_>, item: &mut CatalogItem) -> Result<Option<u64>, Unsupported> {
    let day = |word: String| {
        let by_name = || DAYS.into_iter().find(|day| word.to_lowercase().starts_with(&day.to_lowercase()));
        word.parse().ok().and_then(|number: usize| DAYS.get(number).copied()).or_else(by_name)
    };
    let days: Option<Vec<_>> = reader.texts("weekday")?.into_iter().map(day).collect();
    let days = days.ok_or("its schedule has an unknown weekday")?.join(",");
    let mut ranges = reader.texts("range")?;
    if ranges.is_empty() && !days.is_empty() {
        ranges.push("0 - 0".to_owned());
    }
    let window = |range: &String| Some(format!("{days} {}", time_range(range)?).trim_start().to_owned());
    let windows: Vec<_> =
        ranges.iter().map(window).collect::<Option<_>>().ok_or("its schedule has an invalid range")?;
    if !windows.is_empty() {
        item.meta.insert("window".to_owned(), windows.into());
    }
    let repeat = reader.number("repeat")?.unwrap_or(1).max(1);
    Ok(reader.choice("period", &PERIODS)?.map(|seconds| seconds.div_ceil(repeat)))
}

/// `2 - 4` ends at 04:00. A range that ends at its start lasts all day.
fn time_range(range: &str) -> Option<String> {
    let clock = |time: &str| {
        let parts: Vec<u32> =
            time.trim().split(':').map(|part| part.parse().ok().filter(|part| *part < 60)).collect::<Option<_>>()?;
        let minutes = parts.first()? * 60 + parts.get(1).unwrap_or(&0) + u32::from(parts.get(2) > Some(&0));
        (minutes <= 24 * 60).then(|| format!("{:02}:{:02}", minutes / 60, minutes % 60))
    };
    let (start, end) = range.split_once('-')?;
    let (start, end) = (clock(start)?, clock(end)?);
    Some(if start == end { "00:00-24:00".to_owned() } else { format!("{start}-{end}") })
}
