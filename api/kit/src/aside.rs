//! Runs CPU-heavy work off the threads that answer requests.

use super::Failure;

/// Carries out `work` on a thread of its own, so that other requests go on meanwhile: making an RSA key takes as long as hundreds of them.
pub async fn aside<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| Failure::Internal("a background task failed".to_owned()))
}

/// As [`aside`], for the server's own jobs: waits for room in the queue instead of failing.
pub async fn background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    aside(work).await
}
