//! Lets callers that ask the kernel the same question at almost the same time share one answer.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The latest answer, and the time just before it was asked for.
#[derive(Debug, Default)]
pub(crate) struct SharedObservation<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> SharedObservation<T> {
    /// The latest answer if it is younger than `age_max`, and otherwise a new one from `observe`.
    pub(crate) fn get(&self, age_max: Duration, observe: impl FnOnce() -> T) -> T {
        let now = Instant::now();
        if let Some((time, answer)) = &*self.0.lock()
            && now.saturating_duration_since(*time) < age_max
        {
            return answer.clone();
        }
        let answer = observe();
        *self.0.lock() = Some((now, answer.clone()));
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_shared_only_while_it_is_young_enough() {
        let observation = SharedObservation::default();
        let millisecond = Duration::from_millis(1);
        assert_eq!(observation.get(millisecond, || 1), 1);
        assert_eq!(observation.get(millisecond, || 2), 1);
        assert_eq!(observation.get(Duration::ZERO, || 3), 3);
        tokio::time::advance(millisecond).await;
        assert_eq!(observation.get(millisecond, || 4), 4);
    }
}
