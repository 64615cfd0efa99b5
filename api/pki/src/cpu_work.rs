//! Decides which work runs in the CPU pool. Small inputs stay inline, so that they do not wait
//! behind key generation.

use strongroom_kit::{Failure, cpu_pool::run_on_cpu_pool};

/// The input size from which hashing, copying, and PEM encoding or decoding run in the pool.
pub(crate) const MIN_POOL_BYTES: usize = 32 << 10;
/// The number of CRL entries from which parsing or encoding them runs in the pool.
pub(crate) const MIN_POOL_CRL_ENTRIES: usize = 256;

/// The queue of the CPU pool for signing certificates, CSRs and the CRLs that a client supplies.
/// The issuers' own CRLs and OCSP responses have separate queues, so that unauthenticated OCSP
/// requests cannot crowd out certificates and CRLs.
pub(crate) const CERTIFICATE_QUEUE: u8 = 0;
pub(crate) const CRL_QUEUE: u8 = 1;
pub(crate) const OCSP_QUEUE: u8 = 2;

/// Runs `work` in the pool if it `is_heavy`, and inline otherwise.
pub(crate) async fn run_on_pool_if<T: Send + 'static>(
    is_heavy: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    if is_heavy {
        run_on_cpu_pool(work).await
    } else {
        Ok(work())
    }
}

/// Yields to other tasks periodically. For loops of storage reads, which may all complete without
/// waiting.
pub(crate) async fn yield_periodically() {
    tokio::task::coop::consume_budget().await;
}
