//! The platform for tests: virtual time and random numbers from a seed, a simulated disk and an in-memory network, all
//! in one thread.

mod clock;
mod runtime;
mod scheduler;
mod watch;

use std::future::Future;

use openraft::async_runtime::Instant as _;

pub use self::clock::SimInstant;
pub use self::runtime::SimRuntime;
use crate::disk::simulated::SimulatedDisk;
use crate::platform::Platform;
use crate::transport::memory::MemoryTransport;

#[derive(Debug)]
pub struct SimulatedPlatform;

impl Platform for SimulatedPlatform {
    type Runtime = SimRuntime;
    type Disk = SimulatedDisk<SimRuntime>;
    type Transport = MemoryTransport<SimRuntime>;

    fn unix_ms() -> u64 {
        u64::try_from(SimInstant::now().elapsed_since_start().as_millis()).unwrap_or(u64::MAX)
    }

    fn run_blocking<F>(_: &'static str, work: F) -> impl Future<Output = Option<F::Output>> + Send + 'static
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let running = <SimRuntime as openraft::AsyncRuntime>::spawn(work);
        async move { running.await.ok() }
    }
}
