//! Decides which work goes to the pool for CPU-heavy work. Small inputs stay inline, where they wait for no key generation.

use strongroom_kit::{Failure, cpu_pool::run_on_cpu_pool};

/// Bytes from which hashing, copying or PEM coding is heavy.
pub(crate) const MIN_POOL_BYTES: usize = 32 << 10;
/// CRL entries from which parsing or encoding them is heavy.
pub(crate) const MIN_POOL_CRL_ENTRIES: usize = 256;

/// Signatures queue by purpose, so that unauthenticated OCSP requests cannot crowd out certificates and CRLs.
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

/// Lets other requests run now and then, in a loop of storage reads that need not wait.
pub(crate) async fn yield_if_busy() {
    tokio::task::coop::consume_budget().await;
}
