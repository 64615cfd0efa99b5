//! What an engine or auth method implements to have its credentials rotated.

use async_trait::async_trait;
use strongroom_kit::{Cx, Failure};

use super::records::{CredentialKind, RotationTiming, can_store_records};

/// Rotates one kind of credential of a mount.
#[async_trait]
pub trait Rotator: Sync {
    /// The kind. A mount has at most one rotator for each.
    fn kind(&self) -> CredentialKind;

    /// Connects to the other system without changing it, and buffers a record of the planned change,
    /// such as a pending password. If that record exists, it must continue the earlier change.
    async fn prepare(&self, cx: Cx<'_>, name: &str) -> Result<Box<dyn CredentialChange>, Failure>;

    /// Names the credential's system, in a mount that has several.
    async fn system(&self, _cx: Cx<'_>, _name: &str) -> Result<String, Failure> {
        Ok(String::new())
    }

    /// Reads the timing. Overridden only for a released record that contains it.
    async fn load_timing(&self, cx: Cx<'_>, name: &str) -> Result<Option<RotationTiming>, Failure> {
        cx.store.get(&self.kind().encode(name)).await
    }

    /// Buffers the timing. Overridden together with [`Rotator::load_timing`].
    async fn store_timing(
        &self,
        cx: Cx<'_>,
        name: &str,
        timing: &RotationTiming,
    ) -> Result<(), Failure> {
        let key = self.kind().encode(name);
        if timing.is_empty() || !can_store_records(cx) {
            cx.store.remove::<RotationTiming>(&key);
            return Ok(());
        }
        cx.store.put(&key, timing)
    }
}

/// A change whose plan is committed. Each method runs in a transaction of its own.
#[async_trait]
pub trait CredentialChange: Send {
    /// Changes the other system. A change of several steps commits its progress itself.
    async fn apply(&mut self, cx: Cx<'_>) -> Result<(), ChangeError>;

    /// Makes the new credential the current one. Its record may have been changed or deleted since
    /// it was prepared. Called again after a write conflict.
    async fn record(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure>;

    /// Called in place of [`CredentialChange::record`] after [`ChangeError::Rejected`]. It must keep
    /// a pending secret that an earlier attempt may have set.
    async fn discard(&mut self, _cx: Cx<'_>, _name: &str) -> Result<(), Failure> {
        Ok(())
    }

    /// The cause of a failed [`CredentialChange::apply`], for those who may not read the credential.
    fn public_cause(&self, failure: &Failure) -> String {
        failure.to_string()
    }
}

/// Why a change failed.
#[derive(Debug)]
pub enum ChangeError {
    /// This attempt has changed nothing.
    Rejected(Failure),
    /// It may have taken effect, so it is retried until it succeeds.
    Uncertain(Failure),
}

impl From<Failure> for ChangeError {
    fn from(failure: Failure) -> Self {
        Self::Uncertain(failure)
    }
}
