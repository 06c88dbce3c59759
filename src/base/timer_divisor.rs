//! `MGMT_TEST_TIMER_DIVISOR`, which lets tests shorten some waits of `mgmt run`.
//!
//! It divides only times that say when a host does something that it may do at any time. Elections, leases and all else
//! that safety rests on, or that hosts must agree on, keep their times.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::failure::{Exit, Failure};

const VARIABLE: &str = "MGMT_TEST_TIMER_DIVISOR";
/// With more, a master would be replaced in about the time of an election.
const DIVISOR_MAX: u32 = 10;

/// The number by which waits are divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimerDivisor(NonZeroU32);

impl TimerDivisor {
    /// The real times.
    pub const NONE: Self = Self(NonZeroU32::MIN);

    /// Reads the variable, and warns if it shortens anything.
    ///
    /// # Errors
    /// It is set to anything but a permitted number.
    pub fn from_environment() -> Result<Self, Failure> {
        let Some(text) = std::env::var_os(VARIABLE) else { return Ok(Self::NONE) };
        let divisor = Self::parse(&text.to_string_lossy())?;
        if divisor != Self::NONE {
            tracing::warn!("{VARIABLE} divides some waits by {}: use it only in tests", divisor.0);
        }
        Ok(divisor)
    }

    fn parse(text: &str) -> Result<Self, Failure> {
        let number = text.parse().ok().filter(|number: &NonZeroU32| number.get() <= DIVISOR_MAX);
        let message = || format!("{VARIABLE} is '{text}': give a number from 1 to {DIVISOR_MAX}, or unset it");
        number.map(Self).ok_or_else(|| Failure::new(Exit::Usage, message()))
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> NonZeroU32 {
        self.0
    }

    /// The shortened form of a wait.
    #[must_use]
    pub fn shorten(self, time: Duration) -> Duration {
        time / self.0.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_from_one_to_ten_are_accepted() {
        let minute = |text| TimerDivisor::parse(text).map(|divisor| divisor.shorten(Duration::from_secs(60)).as_secs());
        assert_eq!(["1", "5", "10"].map(|text| minute(text).ok()), [Some(60), Some(12), Some(6)]);
        for text in ["", "0", "11", "-1", "2.5"] {
            assert_eq!(minute(text).unwrap_err().exit, Exit::Usage, "{text}");
        }
    }
}
