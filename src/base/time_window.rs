//! Times of the week, such as `Sat,Sun 22:00-02:00`. A moment is given as the seconds since Monday midnight.

const DAY: u32 = 86_400;
const WEEK: u32 = 7 * DAY;
const DAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

/// A time of the day on some days of the week. It may end on the next day.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeWindow {
    /// Its starts in a week.
    starts: Vec<u32>,
    seconds: u32,
}

impl TimeWindow {
    /// Reads `HH:MM-HH:MM`, which may follow days or ranges of days: `Mon-Fri,Sun`.
    pub fn parse(text: &str) -> Option<Self> {
        let (days, times) = text.trim().rsplit_once(' ').unwrap_or(("Mon-Sun", text.trim()));
        let second = |time: &str| {
            let (hour, minute) = time.split_once(':')?;
            let (hour, minute) = (u32::from(hour.parse::<u8>().ok()?), u32::from(minute.parse::<u8>().ok()?));
            Some((hour * 60 + minute) * 60).filter(|second| minute < 60 && *second <= DAY)
        };
        let (start, end) = times.split_once('-').and_then(|(start, end)| second(start).zip(second(end)))?;
        let day = |name: &str| (0..7).find(|day| DAYS[*day as usize].eq_ignore_ascii_case(name.trim()));
        let mut starts = Vec::new();
        for range in days.split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last): (u32, u32) = day(first).zip(day(last))?;
            starts.extend((0..=(last + 7 - first) % 7).map(|later| ((first + later) * DAY + start) % WEEK));
        }
        (start != end).then_some(Self { starts, seconds: if end > start { end - start } else { end + DAY - start } })
    }

    /// Whether it is open at this moment.
    pub fn contains(&self, moment: u32) -> bool {
        self.starts.iter().any(|start| (moment + WEEK - start) % WEEK < self.seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_may_cross_midnight_and_the_end_of_the_week() {
        let is_open = |text, day: u32, hour: u32| TimeWindow::parse(text).unwrap().contains(day * DAY + hour * 3600);
        assert!(is_open("02:00-04:00", 3, 2) && !is_open("02:00-04:00", 3, 4) && !is_open("02:00-04:00", 3, 1));
        assert!(is_open("sun 22:00-02:00", 0, 1) && !is_open("Sun 22:00-02:00", 6, 1));
        assert!(is_open("Fri-Mon, Wed 0:00-24:00", 0, 23) && !is_open("Fri-Mon,Wed 0:00-24:00", 1, 0));
        for wrong in ["", "2-4", "02:00", "02:00-02:00", "25:00-26:00", "Mo 1:00-2:00", "1:60-2:00"] {
            assert_eq!(TimeWindow::parse(wrong), None, "{wrong}");
        }
    }
}
