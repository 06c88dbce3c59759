//! Tells how a schedule differs from cron on the days when the clock changes. systemd leaves out the runs in the hour
//! that is skipped, and counts the repeated hour once; cron makes up the former, and starts frequent jobs in both hours.

use std::fs::File;
use std::io::Read as _;
use std::ops::Range;
use std::path::Path;

/// The time zone of this machine.
pub(super) const LOCAL_ZONE: &str = "/etc/localtime";
/// The limit for a file with a time zone; the largest has a tenth of it.
const ZONE_BYTES_MAX: u64 = 64 << 10;
const MINUTES_PER_HOUR: u32 = 60;
const MINUTES_PER_DAY: u32 = 24 * MINUTES_PER_HOUR;

/// The hours that clock changes skip and repeat, in minutes since midnight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClockChanges {
    skipped: Range<u32>,
    repeated: Range<u32>,
}

impl ClockChanges {
    /// Reads the rule for future years from the last line of a time zone file. `None` if the clock does not change, or
    /// not by one hour.
    pub(super) fn read(zone: &Path) -> Option<Self> {
        let mut bytes = Vec::new();
        File::open(zone).ok()?.take(ZONE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        let line = bytes.strip_suffix(b"\n")?.rsplit(|byte| *byte == b'\n').next()?;
        Self::parse(std::str::from_utf8(line).ok()?)
    }

    /// Parses a rule such as `CET-1CEST,M3.5.0,M10.5.0/3`.
    fn parse(rule: &str) -> Option<Self> {
        let (names, dates) = rule.split_once(',')?;
        // The name of the summer time is followed by its offset if that is not one hour.
        if !names.ends_with(|c: char| c.is_ascii_alphabetic() || c == '>') {
            return None;
        }
        let (forward, back) = dates.split_once(',')?;
        let (forward, back) = (change_minute(forward)?, change_minute(back)?);
        let repeated = (back + MINUTES_PER_DAY - MINUTES_PER_HOUR) % MINUTES_PER_DAY;
        Some(Self { skipped: forward..forward + MINUTES_PER_HOUR, repeated: repeated..repeated + MINUTES_PER_HOUR })
    }

    /// How this crontab schedule differs from cron; `None` if it does not, or if it is a schedule of systemd.
    pub(super) fn difference(&self, schedule: &str, events: &[String]) -> Option<String> {
        let fields: Vec<&str> = schedule.split_ascii_whitespace().collect();
        if fields.len() != 5 && !schedule.trim_start().starts_with('@') {
            return None;
        }
        let is_frequent = schedule.trim().eq_ignore_ascii_case("@hourly")
            || fields.len() == 5 && fields[..2].iter().any(|field| field.contains('*'));
        let times = events.iter().flat_map(|event| times_of_day(event));
        let range = if is_frequent { &self.repeated } else { &self.skipped };
        let time = times.into_iter().find(|time| range.contains(time))?;
        let clock = |minute: u32| format!("{:02}:{:02}", minute / MINUTES_PER_HOUR % 24, minute % MINUTES_PER_HOUR);
        Some(if is_frequent {
            format!(
                "when daylight saving time ends, the job runs only once between {} and {}; cron would run it twice",
                clock(range.start),
                clock(range.end)
            )
        } else {
            format!("when daylight saving time starts, the run at {} is skipped; cron would run it late", clock(time))
        })
    }
}

/// The time of day in a rule such as `M10.5.0/3`, in minutes after midnight. A rule without a time means 02:00.
fn change_minute(rule: &str) -> Option<u32> {
    let time = rule.split_once('/').map_or("2", |(_, time)| time);
    let (hour, minute) = time.split_once(':').unwrap_or((time, "0"));
    let minutes = hour.parse::<u32>().ok()? * MINUTES_PER_HOUR + minute.parse::<u32>().ok()?;
    Some(minutes % MINUTES_PER_DAY)
}

/// The times in a calendar event such as `*-*-* 02,03:30:00`, in minutes since midnight.
fn times_of_day(event: &str) -> Vec<u32> {
    let mut parts = event.rsplit(' ').next().unwrap_or_default().split(':');
    let mut values = |count: u32| -> Vec<u32> {
        match parts.next() {
            Some("*") => (0..count).collect(),
            Some(list) => list.split(',').filter_map(|value| value.parse().ok()).collect(),
            None => Vec::new(),
        }
    };
    let (hours, minutes) = (values(24), values(MINUTES_PER_HOUR));
    hours.iter().flat_map(|hour| minutes.iter().map(move |minute| hour * MINUTES_PER_HOUR + minute)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::cron::schedule::Schedule;

    #[test]
    fn differences_from_cron_are_described() {
        let berlin = ClockChanges::parse("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        assert_eq!(berlin, ClockChanges { skipped: 120..180, repeated: 120..180 });
        let difference = |schedule: &str| {
            let Ok(Schedule::Calendar(events)) = Schedule::parse(schedule) else { panic!("{schedule}") };
            berlin.difference(schedule, &events).unwrap_or_default()
        };
        for schedule in ["30 2 * * *", "0 1,2 * * *"] {
            assert!(difference(schedule).starts_with("when daylight saving time starts, the run at 02:"), "{schedule}");
        }
        for schedule in ["*/5 * * * *", "7 * * * *", "@hourly", "* 2 * * *"] {
            let wanted = "when daylight saving time ends, the job runs only once between 02:00 and 03:00; \
                          cron would run it twice";
            assert_eq!(difference(schedule), wanted, "{schedule}");
        }
        for schedule in ["0 3 * * *", "@daily", "*/5 4 * * *", "*-*-* 02:30:00", "hourly"] {
            assert_eq!(difference(schedule), "", "{schedule}");
        }
    }

    #[test]
    fn time_zones_without_usual_changes_are_ignored() {
        for rule in ["UTC0", "IST-5:30", "IST-1GMT0,M10.5.0,M3.5.0/1", "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0", ""] {
            assert_eq!(ClockChanges::parse(rule), None, "{rule}");
        }
        let santiago = ClockChanges::parse("<-04>4<-03>,M9.1.6/24,M4.1.6/24").unwrap();
        assert_eq!(santiago, ClockChanges { skipped: 0..60, repeated: 1380..1440 });
    }
}
