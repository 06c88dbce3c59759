//! The platform of a replica: the runtime, the disk and the transport, which differ between the program and a
//! simulation.

use std::future::Future;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant as _};

use crate::disk::Disk;
use crate::transport::Transport;

/// A runtime, a disk and a transport that are used together.
///
/// All code above is generic over this one parameter. Tasks, timers and random numbers come only from
/// [`Platform::Runtime`], and the time of day from [`Platform::unix_ms`]. A runtime with a virtual clock and a seed
/// therefore makes a whole cluster reproducible.
///
/// Code above must not use `tokio::spawn`, `tokio::time`, `tokio::sync::watch` (it wakes its receivers in no fixed
/// order), an unbiased `select!`, or a map with random iteration order.
pub trait Platform: Sized + Send + Sync + 'static {
    /// The async runtime.
    type Runtime: AsyncRuntime;
    /// The disk with the log.
    type Disk: Disk;
    /// The connection to other members.
    type Transport: Transport;

    /// Milliseconds since 1970. They may go back. A simulation returns its virtual time instead.
    #[expect(clippy::disallowed_methods, reason = "the one place where the replicas read the time of day")]
    fn unix_ms() -> u64 {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Runs a future that blocks on the disk, without blocking other tasks. The program uses a thread for it, a
    /// simulation an ordinary task. The work continues if the returned future is dropped.
    ///
    /// Returns `None` if the work panicked.
    fn run_blocking<F>(name: &'static str, work: F) -> impl Future<Output = Option<F::Output>> + Send + 'static
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static;
}

/// The platform of the program: tokio, files and QUIC.
#[derive(Debug)]
pub struct NativePlatform;

impl Platform for NativePlatform {
    type Runtime = openraft_rt_tokio::TokioRuntime;
    type Disk = crate::disk::files::FsDisk;
    type Transport = crate::quic::QuicTransport;

    fn run_blocking<F>(name: &'static str, work: F) -> impl Future<Output = Option<F::Output>> + Send + 'static
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        run_on_thread(name, work)
    }
}

/// Runs a future, which may block, on a thread of its own. This is [`Platform::run_blocking`] in the program.
///
/// # Panics
/// Panics if the system cannot start another thread.
pub fn run_on_thread<F>(name: &'static str, work: F) -> impl Future<Output = Option<F::Output>> + Send + 'static
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let (done, result) = tokio::sync::oneshot::channel();
    let body = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime without I/O can start");
        // The receiver may have been dropped. The work is done all the same.
        let _nobody_waits = done.send(runtime.block_on(work));
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(body).expect("the system can start a thread");
    async { result.await.ok() }
}

/// A random number from the runtime of the program. Ids of peers and incarnations are made of it.
#[must_use]
pub fn random_u64() -> u64 {
    use rand::Rng as _;
    <NativePlatform as Platform>::Runtime::thread_rng().next_u64()
}

/// The time by which an operation must finish.
pub(crate) struct Deadline<G: Platform>(<G::Runtime as AsyncRuntime>::Instant);

impl<G: Platform> Deadline<G> {
    pub(crate) fn of(time: Duration) -> Self {
        Self(<G::Runtime as AsyncRuntime>::Instant::now() + time)
    }

    pub(crate) fn remaining(&self) -> Duration {
        let now = <G::Runtime as AsyncRuntime>::Instant::now();
        if self.0 > now { self.0 - now } else { Duration::ZERO }
    }
}
