//! Holds a future that has to wait, and makes it a task when it is first woken.
//!
//! A task that is spawned at once wakes a thread only to find the future still waiting.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::Wake;

use tokio::runtime::Handle;

use crate::resource::BoxedFuture;

/// The waker for the first poll of a future.
pub(super) struct ParkingPlace {
    runtime: Handle,
    state: Mutex<ParkingState>,
}

#[derive(Default)]
struct ParkingState {
    is_woken: bool,
    future: Option<BoxedFuture<()>>,
}

impl ParkingPlace {
    pub(super) fn new(runtime: Handle) -> Arc<Self> {
        Arc::new(Self { runtime, state: Mutex::default() })
    }

    /// Takes the rest of the work after the first poll.
    pub(super) fn park(&self, future: BoxedFuture<()>) {
        self.change(|state| state.future = Some(future));
    }

    /// The wake-up may come before or after the future. The later of the two spawns the task.
    fn change(&self, change: impl FnOnce(&mut ParkingState)) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut state);
        let future = if state.is_woken { state.future.take() } else { None };
        drop(state);
        if let Some(future) = future {
            self.runtime.spawn(future);
        }
    }
}

impl Wake for ParkingPlace {
    fn wake(self: Arc<Self>) {
        self.change(|state| state.is_woken = true);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_future_runs_after_the_wake_up_in_either_order() {
        for wakes_first in [true, false] {
            let (place, (sender, mut receiver)) = (ParkingPlace::new(Handle::current()), oneshot::channel());
            if wakes_first {
                place.wake_by_ref();
            }
            place.park(Box::pin(async { sender.send(()).unwrap() }));
            if !wakes_first {
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                assert!(receiver.try_recv().is_err());
                place.wake_by_ref();
            }
            receiver.await.unwrap();
        }
    }
}
