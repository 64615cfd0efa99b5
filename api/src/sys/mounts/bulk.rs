//! Runs bulk revocations and deletions in tasks of their own, so that they continue when their request times out or its client disconnects.
//!
//! Such a task ends with the first error, a loss of leadership included. Its request has then not succeeded, and a retry does the rest.

use strongroom_kit::Failure;
use tokio::sync::{Semaphore, oneshot};
use tracing::Instrument as _;

/// Tasks at a time. Further work runs in its request, and ends with it.
static TASKS: Semaphore = Semaphore::const_new(64);

/// Runs `work` to its end, even if this future is dropped. Each of its steps must have a deadline.
pub(super) async fn complete(
    work: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Failure> {
    let work = Box::pin(work);
    let Ok(permit) = TASKS.try_acquire() else {
        return work.await;
    };
    let (sender, outcome) = oneshot::channel();
    let task = async move {
        let _permit = permit;
        match sender.send(work.await) {
            Ok(()) => {}
            Err(Ok(())) => {
                tracing::info!("a revocation or deletion finished after its request had ended");
            }
            // The error may contain names.
            Err(Err(_)) => tracing::warn!(
                "a revocation or deletion failed after its request had ended; send the request again"
            ),
        }
    };
    tokio::spawn(task.in_current_span());
    let stopped = |_| Failure::Internal("a revocation or deletion was interrupted".to_owned());
    outcome.await.map_err(stopped)?
}
