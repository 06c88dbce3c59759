//! Converts the schedule of a crontab line into calendar events of systemd. Pure.
//!
//! The events match exactly the times of the crontab line. A text that is not a crontab line is passed to systemd
//! unchanged.

/// The limit for a schedule. A longer one is a mistake.
const SCHEDULE_CHARS_MAX: usize = 1000;

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
/// The names that systemd uses, in the order of [`DAYS`].
const WEEKDAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];

/// The name for a run after each boot.
const REBOOT: &str = "@reboot";
/// Short names for schedules in crontabs.
const SCHEDULE_NAMES: [(&str, &str); 7] = [
    ("@yearly", "*-01-01 00:00:00"),
    ("@annually", "*-01-01 00:00:00"),
    ("@monthly", "*-*-01 00:00:00"),
    ("@weekly", "Sun *-*-* 00:00:00"),
    ("@daily", "*-*-* 00:00:00"),
    ("@midnight", "*-*-* 00:00:00"),
    ("@hourly", "*-*-* *:00:00"),
];

/// When a command runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Schedule {
    /// At these calendar events of systemd.
    Calendar(Vec<String>),
    /// Once after each boot.
    Boot,
}

/// One field of a crontab line.
struct CronField {
    name: &'static str,
    first: u32,
    last: u32,
    /// Names for its values, starting with the first value.
    words: &'static [&'static str],
}

const CRON_FIELDS: [CronField; 5] = [
    CronField { name: "minute", first: 0, last: 59, words: &[] },
    CronField { name: "hour", first: 0, last: 23, words: &[] },
    CronField { name: "day of the month", first: 1, last: 31, words: &[] },
    CronField { name: "month", first: 1, last: 12, words: &MONTHS },
    // Sunday is both 0 and 7.
    CronField { name: "day of the week", first: 0, last: 7, words: &DAYS },
];

/// The values that a field allows.
struct AllowedValues {
    values: Vec<u32>,
    /// The field starts with a star. Then it does not widen what the other day field allows.
    starred: bool,
}

impl Schedule {
    pub(super) fn parse(schedule: &str) -> Result<Self, String> {
        let fields: Vec<&str> = schedule.split_ascii_whitespace().collect();
        let schedule = fields.join(" ");
        if schedule.is_empty() {
            return Err("is required".to_owned());
        }
        if schedule.chars().count() > SCHEDULE_CHARS_MAX || schedule.chars().any(char::is_control) {
            return Err("has to be one line of at most 1000 characters".to_owned());
        }
        if schedule.starts_with('@') {
            return Self::parse_name(&schedule);
        }
        let is_crontab_field = |field: &&str| !field.contains([':', '~', '.']);
        if fields.len() == 5 && fields[..2].iter().all(is_crontab_field) {
            return parse_crontab(&fields).map(Self::Calendar);
        }
        // A star alone is never a part of a calendar event.
        if fields.contains(&"*") && fields.iter().take(2).all(is_crontab_field) {
            return Err(format!(
                "has {} fields; a crontab schedule has five: minute, hour, day of the month, month, day of the week. \
                 The command belongs in cmd, the user in user",
                fields.len()
            ));
        }
        Ok(Self::Calendar(vec![schedule]))
    }

    /// Whether it names only days that no year has, such as 31 February.
    pub(super) fn never_comes(&self) -> bool {
        matches!(self, Self::Calendar(events) if events.iter().all(|event| has_real_day(event) == Some(false)))
    }

    /// Parses a word such as `@daily`.
    fn parse_name(schedule: &str) -> Result<Self, String> {
        if schedule.eq_ignore_ascii_case(REBOOT) {
            return Ok(Self::Boot);
        }
        let known = SCHEDULE_NAMES.iter().find(|(word, _)| schedule.eq_ignore_ascii_case(word));
        let (_, event) = known.ok_or_else(|| {
            let words = SCHEDULE_NAMES.map(|(word, _)| word).join(", ");
            format!("'{schedule}' is unknown; use one of {words}, {REBOOT}")
        })?;
        Ok(Self::Calendar(vec![(*event).to_owned()]))
    }
}

/// Whether a day of a calendar event exists in one of its months. `None` unless both are lists of numbers.
fn has_real_day(event: &str) -> Option<bool> {
    let (months, days) = event.split(' ').find_map(|word| word.strip_prefix("*-"))?.split_once('-')?;
    let numbers = |list: &str| list.split(',').map(|number| number.parse().ok()).collect::<Option<Vec<u32>>>();
    let first_day = numbers(days)?.into_iter().min()?;
    let length = |month| match month {
        2 => 29,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    Some(numbers(months)?.into_iter().any(|month| first_day <= length(month)))
}

fn parse_crontab(fields: &[&str]) -> Result<Vec<String>, String> {
    let allowed: Result<Vec<AllowedValues>, String> =
        CRON_FIELDS.iter().zip(fields).map(|(field, text)| field.parse(text)).collect();
    let [minute, hour, day, month, mut weekday] =
        <[AllowedValues; 5]>::try_from(allowed?).map_err(|_| "does not have five fields")?;
    for value in &mut weekday.values {
        *value %= 7;
    }
    weekday.values.sort_unstable();
    weekday.values.dedup();
    let time = format!("{}:{}:00", CRON_FIELDS[1].calendar_text(&hour), CRON_FIELDS[0].calendar_text(&minute));
    let month = CRON_FIELDS[3].calendar_text(&month);
    let (every_day, days) = (day.values.len() == 31, CRON_FIELDS[2].calendar_text(&day));
    let weekdays: Vec<&str> = weekday.values.iter().map(|value| WEEKDAYS[*value as usize]).collect();
    let weekdays = if weekdays.len() == 7 { String::new() } else { format!("{} ", weekdays.join(",")) };
    // If both day fields are restricted, cron runs on days that match either. If one has a star, both must match.
    if day.starred || weekday.starred {
        return Ok(vec![format!("{weekdays}*-{month}-{days} {time}")]);
    }
    if every_day || weekdays.is_empty() {
        return Ok(vec![format!("*-{month}-* {time}")]);
    }
    Ok(vec![format!("*-{month}-{days} {time}"), format!("{weekdays}*-{month}-* {time}")])
}

impl CronField {
    /// Parses a field such as `1,5-9/2,mon`.
    fn parse(&self, text: &str) -> Result<AllowedValues, String> {
        let mut values = Vec::new();
        for item in text.split(',') {
            let (range, step) = match item.split_once('/') {
                None => (item, 1),
                Some((range, step)) => {
                    let step = step.parse().ok().filter(|step| *step > 0);
                    (range, step.ok_or_else(|| self.invalid_value(item))?)
                }
            };
            let (first, last) = match range.split_once('-') {
                _ if range == "*" => (self.first, self.last_of_star()),
                Some((first, last)) => (self.value(first, item)?, self.last_value(last, item)?),
                // `5/10` means every tenth value from 5 to the end.
                None if item.contains('/') => (self.value(range, item)?, self.last),
                None => (self.value(range, item)?, self.value(range, item)?),
            };
            if first > last {
                return Err(self.invalid_value(item));
            }
            values.extend((first..=last).step_by(step));
        }
        values.sort_unstable();
        values.dedup();
        Ok(AllowedValues { values, starred: text.starts_with('*') })
    }

    /// The last value of a star: each day of the week counts once, although Sunday has two numbers.
    const fn last_of_star(&self) -> u32 {
        if self.last == 7 { 6 } else { self.last }
    }

    fn value(&self, text: &str, item: &str) -> Result<u32, String> {
        let word = self.words.iter().position(|word| text.eq_ignore_ascii_case(word));
        let value = match word {
            Some(index) => u32::try_from(index).ok().map(|index| index + self.first),
            None => text.parse().ok(),
        };
        value.filter(|value| (self.first..=self.last).contains(value)).ok_or_else(|| self.invalid_value(item))
    }

    /// The last value of a range. Sunday ends a week there, as in `fri-sun`.
    fn last_value(&self, text: &str, item: &str) -> Result<u32, String> {
        let is_sunday = self.last == 7 && text.eq_ignore_ascii_case(DAYS[0]);
        if is_sunday { Ok(self.last) } else { self.value(text, item) }
    }

    fn invalid_value(&self, item: &str) -> String {
        format!("'{item}' is not a valid {}: use {} to {}", self.name, self.first, self.last)
    }

    /// The values as a calendar event writes them.
    fn calendar_text(&self, allowed: &AllowedValues) -> String {
        let all = (self.first..=self.last_of_star()).count();
        if allowed.values.len() == all {
            return "*".to_owned();
        }
        allowed.values.iter().map(|value| format!("{value:02}")).collect::<Vec<_>>().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calendar_events(schedule: &str) -> Result<Vec<String>, String> {
        match Schedule::parse(schedule)? {
            Schedule::Calendar(events) => Ok(events),
            Schedule::Boot => Ok(vec!["boot".to_owned()]),
        }
    }

    #[test]
    fn crontab_lines_are_converted_to_calendar_events() {
        for (schedule, wanted) in [
            ("* * * * *", "*-*-* *:*:00"),
            ("0 3 * * *", "*-*-* 03:00:00"),
            ("*/15 * * * *", "*-*-* *:00,15,30,45:00"),
            ("5/20 8-18/5 * * *", "*-*-* 08,13,18:05,25,45:00"),
            ("30 2 1,15 * *", "*-*-01,15 02:30:00"),
            ("0 0 * jan,JUL-sep *", "*-01,07,08,09-* 00:00:00"),
            ("0 6 * * mon-fri", "Mon,Tue,Wed,Thu,Fri *-*-* 06:00:00"),
            ("0 6 * * 0", "Sun *-*-* 06:00:00"),
            ("0 6 * * 5-7", "Sun,Fri,Sat *-*-* 06:00:00"),
            ("0 6 * * 0-7", "*-*-* 06:00:00"),
            ("0 6 */2 * 1", "Mon *-*-01,03,05,07,09,11,13,15,17,19,21,23,25,27,29,31 06:00:00"),
            ("0 6 13 * 5", "*-*-13 06:00:00 | Fri *-*-* 06:00:00"),
            ("0 6 1-31 * 5", "*-*-* 06:00:00"),
            ("0 6 13 * 0-6", "*-*-* 06:00:00"),
            ("0-59 0-23 1-31 1-12 0-6", "*-*-* *:*:00"),
            ("0 6 * * fri-sun", "Sun,Fri,Sat *-*-* 06:00:00"),
            ("0 6 * * sun-tue", "Sun,Mon,Tue *-*-* 06:00:00"),
            ("0\t3 *  *\t*", "*-*-* 03:00:00"),
            ("@Daily", "*-*-* 00:00:00"),
            ("@reboot", "boot"),
            ("Mon..Fri\t22:30", "Mon..Fri 22:30"),
            ("Mon..Fri 22:30", "Mon..Fri 22:30"),
            ("hourly", "hourly"),
            ("*-*-* 4:00:00 Europe/Berlin x y", "*-*-* 4:00:00 Europe/Berlin x y"),
        ] {
            assert_eq!(calendar_events(schedule).map(|events| events.join(" | ")).as_deref(), Ok(wanted), "{schedule}");
        }
    }

    #[test]
    fn an_invalid_field_is_named() {
        for (schedule, wanted) in [
            ("", "is required"),
            ("60 * * * *", "'60' is not a valid minute: use 0 to 59"),
            ("* 24 * * *", "'24' is not a valid hour: use 0 to 23"),
            ("* * 0 * *", "'0' is not a valid day of the month: use 1 to 31"),
            ("* * * foo *", "'foo' is not a valid month: use 1 to 12"),
            ("* * * * 8", "'8' is not a valid day of the week: use 0 to 7"),
            ("5-1 * * * *", "'5-1' is not a valid minute: use 0 to 59"),
            ("*/0 * * * *", "'*/0' is not a valid minute: use 0 to 59"),
            ("1,, * * * *", "'' is not a valid minute: use 0 to 59"),
            ("a\u{1}b", "has to be one line of at most 1000 characters"),
        ] {
            assert_eq!(calendar_events(schedule), Err(wanted.to_owned()), "{schedule}");
        }
        for wrong in ["0 3 * *", "0 3 * * * root", "*/5 * * * * /bin/true"] {
            assert!(calendar_events(wrong).unwrap_err().contains("a crontab schedule has five"), "{wrong}");
        }
        assert!(calendar_events("@often").unwrap_err().contains("use one of @yearly"));
    }

    #[test]
    fn days_that_no_year_has_are_recognised() {
        let never = |schedule| Schedule::parse(schedule).unwrap().never_comes();
        assert_eq!(["0 0 30,31 2 *", "0 0 31 apr,jun *", "*-02-30 04:00"].map(never), [true; 3]);
        assert_eq!(["0 0 29 2 *", "0 0 31 2,3 *", "0 0 31 2 mon", "0 0 31 * *", "daily"].map(never), [false; 5]);
    }
}
