//! Seal wrap: the HSM's layer on top of the barrier.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::BarrierError;

const DIRECT_WRAP_UNSUPPORTED: &str = "the seal does not support it";

/// The HSM-backed layer on top of barrier ciphertext.
#[async_trait]
pub trait SealWrap: Send + Sync + 'static {
    /// Wraps barrier ciphertext, bound to `path`, under a data key that the HSM has wrapped.
    async fn wrap(&self, path: &str, barrier_ciphertext: &[u8]) -> Result<Vec<u8>, BarrierError>;
    /// Returns the barrier ciphertext in an envelope that [`SealWrap::wrap`] created for the same
    /// `path`. Any other input fails with `Damaged`.
    async fn unwrap(&self, path: &str, envelope: &[u8]) -> Result<Bytes, BarrierError>;
    /// Encrypts barrier ciphertext in the HSM itself, in one call, bound to `path`. Only for short
    /// values, such as root tokens. An RSA key wraps a data key for this value alone instead.
    async fn hsm_seal(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, BarrierError>;
    /// Decrypts, in the HSM, a result of [`SealWrap::hsm_seal`] for the same `path`, and returns
    /// the barrier ciphertext. Any other input fails with `Damaged`.
    async fn hsm_open(&self, path: &str, sealed: &[u8]) -> Result<Bytes, BarrierError>;
    /// Direct seal wrap: encrypts barrier ciphertext of any length in the HSM itself, in chunks,
    /// bound to `path`.
    async fn wrap_direct(
        &self,
        _path: &str,
        _barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, BarrierError> {
        Err(BarrierError::HsmUnavailable(
            DIRECT_WRAP_UNSUPPORTED.to_owned(),
        ))
    }
    /// Decrypts, in the HSM, a result of [`SealWrap::wrap_direct`] for the same `path`. Any other
    /// input fails with `Damaged`.
    async fn unwrap_direct(&self, _path: &str, _stored: &[u8]) -> Result<Bytes, BarrierError> {
        Err(BarrierError::Damaged)
    }
    /// This layer for background work: with several seals, it waits for every healthy one, however
    /// slow. `None` if this one does so already.
    fn waiting_for_all_seals(&self) -> Option<Arc<dyn SealWrap>> {
        None
    }

    /// How many values background work may have the seals process at a time.
    fn background_concurrency(&self) -> usize {
        2
    }

    /// Decrypts a value in any wrapped form with every seal that has wrapped it, without any cache.
    /// Returns the barrier ciphertext, or why a seal that responds does not decrypt the value.
    async fn verify(
        &self,
        _path: &str,
        _stored: &[u8],
    ) -> Result<Result<Bytes, String>, BarrierError> {
        let reason = "the seal cannot verify values";
        Err(BarrierError::HsmUnavailable(reason.to_owned()))
    }
    /// Whether `stored` has the form of [`SealWrap::wrap_direct`]. Does not call the HSM.
    fn is_direct(&self, _stored: &[u8]) -> bool {
        false
    }
    /// The reason why the cluster's seals do not support direct seal wrap, or `None` if they do.
    /// Does not call the HSM.
    fn direct_refusal(&self) -> Option<String> {
        Some(DIRECT_WRAP_UNSUPPORTED.to_owned())
    }
    /// The seal key version in the header of `stored`, or `None` if it is not seal-wrapped. Does
    /// not call the HSM.
    fn wrapped_by(&self, stored: &[u8]) -> Option<u32>;
    /// Whether `stored` is partly wrapped: one of several seals was unavailable when it was
    /// written, and so cannot decrypt it. Does not call the HSM.
    fn is_partial(&self, _stored: &[u8]) -> bool {
        false
    }
    /// Whether this node has no key that decrypts `stored`, as opposed to an unavailable HSM. Does
    /// not call the HSM.
    fn lacks_key_for(&self, _stored: &[u8]) -> bool {
        false
    }
}
