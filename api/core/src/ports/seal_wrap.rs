//! Seal wrap: the HSM's layer on top of the barrier.

use async_trait::async_trait;
use bytes::Bytes;

use super::BarrierError;

const DIRECT_WRAP_UNSUPPORTED: &str = "the seal does not support it";

/// The HSM-backed layer on top of barrier ciphertext.
#[async_trait]
pub trait SealWrap: Send + Sync + 'static {
    /// Wraps barrier ciphertext, bound to `path`, under a data key that the HSM has wrapped.
    async fn wrap(&self, path: &str, barrier_ciphertext: &[u8]) -> Result<Vec<u8>, BarrierError>;
    /// Gives back the barrier ciphertext of an envelope that [`SealWrap::wrap`] made for the same `path`; anything else
    /// is `Damaged`.
    async fn unwrap(&self, path: &str, envelope: &[u8]) -> Result<Bytes, BarrierError>;
    /// Has the HSM itself encrypt barrier ciphertext, bound to `path`; for short values.
    async fn hsm_seal(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, BarrierError>;
    /// Gives back the barrier ciphertext of what [`SealWrap::hsm_seal`] made for the same `path`; anything else is
    /// `Damaged`.
    async fn hsm_open(&self, path: &str, sealed: &[u8]) -> Result<Bytes, BarrierError>;
    /// Has the HSM itself encrypt barrier ciphertext of any length, bound to `path`.
    async fn wrap_direct(
        &self,
        _path: &str,
        _barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, BarrierError> {
        Err(BarrierError::HsmUnavailable(
            DIRECT_WRAP_UNSUPPORTED.to_owned(),
        ))
    }
    /// Has the HSM decrypt what [`SealWrap::wrap_direct`] returned for the same `path`; anything else is `Damaged`.
    async fn unwrap_direct(&self, _path: &str, _stored: &[u8]) -> Result<Bytes, BarrierError> {
        Err(BarrierError::Damaged)
    }
    /// Whether `stored` has the form of [`SealWrap::wrap_direct`]. Does not call the HSM.
    fn is_direct(&self, _stored: &[u8]) -> bool {
        false
    }
    /// Why the cluster's seals cannot be used for direct seal wrap; `None`: they can. Does not call the HSM.
    fn direct_refusal(&self) -> Option<String> {
        Some(DIRECT_WRAP_UNSUPPORTED.to_owned())
    }
    /// Version of the HSM key that `stored` says it was wrapped by; `None`: it is not wrapped. Does not ask the HSM.
    fn wrapped_by(&self, stored: &[u8]) -> Option<u32>;
    /// Whether `stored` was wrapped while one of several seals was away. Does not ask the HSM.
    fn is_partial(&self, _stored: &[u8]) -> bool {
        false
    }
    /// Whether this node has no key that opens `stored`, as opposed to an HSM that is unavailable. Does not ask the HSM.
    fn lacks_key_for(&self, _stored: &[u8]) -> bool {
        false
    }
}
