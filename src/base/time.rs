//! Wall-clock times as numbers and as text.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mgmt_engine::Clock;

/// A duration in milliseconds, with its fraction.
pub fn as_millis_f64(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

/// Formats a time as RFC 3339 in UTC with milliseconds.
pub fn rfc3339(time: SystemTime) -> String {
    // A clock before 1970 or after 9999 does not justify an error.
    jiff::Timestamp::try_from(time).map_or_else(|_| "?".to_owned(), |timestamp| format!("{timestamp:.3}"))
}

/// Formats milliseconds since 1970 like [`rfc3339`].
pub fn rfc3339_of_ms(unix_ms: u64) -> String {
    rfc3339(UNIX_EPOCH + Duration::from_millis(unix_ms))
}

/// A length of time in the largest unit that suits it.
pub fn rough_duration(ms: u64) -> String {
    match ms.saturating_add(500) / 1000 {
        seconds @ ..7200 => format!("{seconds} s"),
        seconds @ ..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Milliseconds since 1970.
#[must_use]
pub fn unix_ms() -> u64 {
    let since_epoch = Clock::wall().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// The longest time that an option accepts: a year.
const TIMEOUT_SECONDS_MAX: f64 = 366.0 * 86_400.0;

/// Parses a time such as `5`, `0.5s` or `1h 30min` to seconds, with the units of systemd.time(7) up to weeks. A bare
/// number is in seconds.
pub fn parse_time_span(text: &str) -> Result<f64, String> {
    let (mut total, mut rest) = (0.0, text.trim().trim_start_matches('+'));
    loop {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len()));
        let after = after.trim_start();
        let (unit, after) = after.split_at(after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len()));
        let factor = match unit {
            "" | "s" | "sec" | "second" | "seconds" => 1.0,
            "us" | "usec" => 0.000_001,
            "ms" | "msec" => 0.001,
            "m" | "min" | "minute" | "minutes" => 60.0,
            "h" | "hr" | "hour" | "hours" => 3600.0,
            "d" | "day" | "days" => 86_400.0,
            "w" | "week" | "weeks" => 604_800.0,
            other => return Err(format!("unknown unit '{other}': use ms, s, m, h or d")),
        };
        total += factor * number.parse::<f64>().map_err(|_| "expected a number of seconds, such as 5 or 0.5 or 10m")?;
        rest = after.trim_start();
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

/// The same for an option. `1h30` is refused, because it would mean 30 seconds.
pub fn parse_seconds(text: &str) -> Result<Duration, String> {
    let time = parse_time_span(text)?;
    if !text.trim().ends_with(char::is_alphabetic) && text.trim().parse::<f64>().is_err() {
        return Err("the last number has no unit: write it as in 1h30m".to_owned());
    }
    if (0.0..=TIMEOUT_SECONDS_MAX).contains(&time) {
        Ok(Duration::from_secs_f64(time))
    } else {
        Err("expected a duration between 0 and one year".to_owned())
    }
}

/// Parses a moment of the past: an age such as `7d`, or a date with an optional time. Without an offset it is UTC.
pub fn parse_past(text: &str) -> Result<SystemTime, String> {
    let in_utc = |_| jiff::tz::Offset::UTC.to_timestamp(text.trim_end_matches(" UTC").parse()?);
    let time = text.parse::<jiff::Timestamp>().or_else(in_utc);
    // The date comes first, because 20261224 is also a number of seconds.
    let time = time.and_then(SystemTime::try_from).or_else(|_| parse_seconds(text).map(|age| Clock::wall() - age));
    time.map_err(|_| {
        "expected an age of up to a year, such as 2h or 7d, or a time such as 2026-12-24T18:00Z".to_owned()
    })
}

/// A moment of the future for people, such as `2026-12-24 18:00 UTC (in 2 h)`.
pub fn time_after(left: Duration) -> String {
    let rest = match (left + Duration::from_millis(500)).as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7170 => format!("{} min", (seconds + 30) / 60),
        seconds @ ..172_800 => format!("{} h", (seconds + 1800) / 3600),
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    };
    format!("{:.16} UTC (in {rest})", rfc3339(Clock::wall() + left).replace('T', " "))
}

/// The seconds since Monday midnight in the time zone of this host. Without a readable zone, that is UTC.
pub fn local_second_of_week() -> u32 {
    let zone = std::fs::read("/etc/localtime").ok().and_then(|bytes| jiff::tz::TimeZone::tzif("local", &bytes).ok());
    let now = jiff::Timestamp::try_from(Clock::wall()).unwrap_or_default();
    let now = zone.unwrap_or(jiff::tz::TimeZone::UTC).to_datetime(now);
    let parts = [now.weekday().to_monday_zero_offset(), now.hour(), now.minute(), now.second()]
        .map(|part| u32::from(part.unsigned_abs()));
    ((parts[0] * 24 + parts[1]) * 60 + parts[2]) * 60 + parts[3]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_without_dashes_is_not_an_age() {
        assert_eq!(parse_past("20261224").map(rfc3339).as_deref(), Ok("2026-12-24T00:00:00.000Z"));
        for seconds in [3600, 31_536_000] {
            let before = Clock::wall() - Duration::from_secs(seconds);
            let time = parse_past(&seconds.to_string()).unwrap();
            assert!(before <= time && time <= Clock::wall() - Duration::from_secs(seconds));
        }
        assert!(parse_past("367d").unwrap_err().contains("up to a year"));
    }
}
