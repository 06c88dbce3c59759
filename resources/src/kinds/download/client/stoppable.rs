//! Connections that can be cancelled: they wait for the server in short slices, and check for a stop in between.
//!
//! One connector serves all downloads, so it cannot hold the stop itself. The thread that downloads
//! holds it instead: it blocks in exactly one download.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use tokio::time::Instant;
use ureq::Error;
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, Either, NextTimeout, Transport, time};

use mgmt_engine::resource::{StopSignal, Urgency};

/// The longest delay before a stop takes effect.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The error of a download that was stopped.
pub(super) const STOPPED_ERROR: &str = "stopped";

thread_local! {
    /// Stops the download that runs on this thread.
    static STOP_SIGNAL: RefCell<Option<StopSignal>> = const { RefCell::new(None) };
}

/// A guard: while it lives, connections that this thread waits for can be stopped.
pub(super) struct StopScope(());

/// Makes the downloads of this thread end when `stop` is raised.
pub(super) fn enter_stop_scope(stop: &StopSignal) -> StopScope {
    STOP_SIGNAL.set(Some(stop.clone()));
    StopScope(())
}

impl Drop for StopScope {
    fn drop(&mut self) {
        STOP_SIGNAL.set(None);
    }
}

/// Wraps each new connection, so that it can be cancelled.
#[derive(Debug)]
pub(super) struct StoppableConnector;

/// A connection that can be cancelled.
#[derive(Debug)]
pub(super) struct StoppableTransport<T>(T);

impl<T: Transport> Connector<T> for StoppableConnector {
    type Out = Either<StoppableTransport<T>, T>;

    fn connect(&self, details: &ConnectionDetails<'_>, chained: Option<T>) -> Result<Option<Self::Out>, Error> {
        // The connection to a proxy has passed this connector already.
        let is_wrapped = details.config.proxy().is_some();
        Ok(chained
            .map(|transport| if is_wrapped { Either::B(transport) } else { Either::A(StoppableTransport(transport)) }))
    }
}

impl<T: Transport> Transport for StoppableTransport<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.0.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.0.transmit_output(amount, timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let read_timeout = timeout.for_read();
        let start = Instant::now();
        loop {
            let stopped =
                STOP_SIGNAL.with_borrow(|stop| stop.as_ref().is_some_and(|stop| stop.urgency() != Urgency::None));
            if stopped {
                return Err(Error::Io(io::Error::other(STOPPED_ERROR)));
            }
            let remaining = match read_timeout.after {
                time::Duration::NotHappening => STOP_CHECK_INTERVAL,
                time::Duration::Exact(limit) => limit.saturating_sub(start.elapsed()),
            };
            if remaining.is_zero() {
                return Err(Error::Timeout(read_timeout.reason));
            }
            let slice = time::Duration::Exact(remaining.min(STOP_CHECK_INTERVAL));
            match self.0.await_input(NextTimeout { after: slice, per_read: None, ..timeout }) {
                Err(Error::Timeout(_)) => {}
                other => return other,
            }
        }
    }

    fn is_open(&mut self) -> bool {
        self.0.is_open()
    }

    fn is_tls(&self) -> bool {
        self.0.is_tls()
    }
}
