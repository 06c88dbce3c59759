//! Runs blocking work on a thread of its own, away from the engine's workers.

use mgmt_engine::resource::Fault;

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
