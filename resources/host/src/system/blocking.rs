//! Runs blocking work on a thread of its own, away from the engine's workers.

use std::io;
use std::sync::OnceLock;

use mgmt_engine::resource::Fault;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// Runs `work` on tokio's pool of blocking threads. If the future is dropped, the work still runs to its end.
///
/// # Errors
/// The program is shutting down.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Fault> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => Ok(result),
        // Passed on, because the engine turns a panic into a failure of the resource.
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(error) => Err(Fault::new(format!("mgmt is shutting down: {error}"))),
    }
}

/// Runs `work` for a caller that cannot await it. Its runtime has no thread, and outlives that of the caller.
pub(crate) fn block_on<T: Send>(work: impl Future<Output = io::Result<T>> + Send) -> io::Result<T> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let run = || match RUNTIME.get() {
        Some(runtime) => runtime.block_on(work),
        None => {
            Builder::new_current_thread().enable_all().build().map(|new| RUNTIME.get_or_init(|| new))?.block_on(work)
        }
    };
    if !Handle::try_current().is_ok_and(|own| own.runtime_flavor() == RuntimeFlavor::CurrentThread) {
        return tokio::task::block_in_place(run);
    }
    // The only thread of a runtime cannot leave it.
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
