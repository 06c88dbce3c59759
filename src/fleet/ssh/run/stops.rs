//! Counts the operator's signals during an apply, so that they can be passed on to the hosts.

use std::sync::atomic::{AtomicUsize, Ordering};

use mgmt_agent::run::signals::ProcessSignals;

/// As on the host: let resources finish, cancel them, kill them. The next signal ends the wait.
const STOPS_MAX: usize = 3;

static STOPS: AtomicUsize = AtomicUsize::new(0);

/// The signals so far.
pub(super) fn count() -> usize {
    STOPS.load(Ordering::Relaxed)
}

pub(super) fn ends_the_wait() -> bool {
    count() > STOPS_MAX
}

/// From now on, signals are passed on to the hosts. Without that, a host would continue after ^C.
pub(super) fn listen() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { ProcessSignals::listen() })?;
    let count = move || {
        loop {
            runtime.block_on(signals.next());
            let effect = match STOPS.fetch_add(1, Ordering::Relaxed) {
                0 => "waiting for running resources to finish; no others will start. Press ^C again to cancel them",
                1 => "cancelling running resources. Press ^C again to kill them",
                _ => "killing running resources. Press ^C again to stop waiting for the hosts",
            };
            tracing::warn!("{effect}");
        }
    };
    std::thread::Builder::new().spawn::<_, ()>(count).map(drop)
}
