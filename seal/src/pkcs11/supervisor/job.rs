//! What callers put into the queue and workers take from it.

use std::time::{Duration, Instant};

use cryptoki::session::Session;
use tokio::sync::oneshot;

use crate::{
    blob::SealKeyUse,
    error::{HsmError, HsmFault, unavailable},
    pkcs11::keys::{conn::HsmConnection, proof::ProvingCipher},
};

/// Something to do inside the module.
pub(crate) trait HsmTask: Send {
    /// May be called again after a fault.
    fn run(&mut self, conn: &HsmConnection, session: &Session) -> Result<(), HsmFault>;
    /// Tells the caller.
    fn finish(self: Box<Self>, outcome: Result<(), HsmError>);
    /// Whether nobody waits any more.
    fn is_abandoned(&self) -> bool;
}

/// One entry of the queue.
pub(crate) struct HsmJob {
    pub(crate) deadline: Instant,
    /// How long the call itself may take before its thread is given up.
    pub(crate) hang_timeout: Duration,
    /// The pinned key that it uses, and what for.
    pub(crate) key_use: Option<SealKeyUse>,
    pub(crate) task: Box<dyn HsmTask>,
}

impl HsmJob {
    /// A job that nobody waits for.
    pub(crate) fn background(task: impl HsmTask + 'static, call_deadline: Duration) -> Self {
        Self {
            deadline: Instant::now() + call_deadline,
            hang_timeout: call_deadline.saturating_mul(2),
            key_use: None,
            task: Box::new(task),
        }
    }
}

/// Proves the active key. It counts by what the worker does with its failure.
pub(crate) struct ProbeTask;

impl HsmTask for ProbeTask {
    fn run(&mut self, conn: &HsmConnection, session: &Session) -> Result<(), HsmFault> {
        match conn.active_key() {
            Some(key) => ProvingCipher::new(key, session).require_canary(),
            None => Ok(session.get_session_info().map(drop)?),
        }
    }

    fn finish(self: Box<Self>, outcome: Result<(), HsmError>) {
        if let Err(error) = outcome {
            tracing::debug!(%error, "probing the HSM failed");
        }
    }

    fn is_abandoned(&self) -> bool {
        false
    }
}

/// A [`HsmTask`] made of a closure.
pub(crate) struct ClosureTask<T, F> {
    pub(crate) work: F,
    pub(crate) result: Option<T>,
    pub(crate) reply: oneshot::Sender<Result<T, HsmError>>,
}

impl<T, F> HsmTask for ClosureTask<T, F>
where
    T: Send,
    F: FnMut(&HsmConnection, &Session) -> Result<T, HsmFault> + Send,
{
    fn run(&mut self, conn: &HsmConnection, session: &Session) -> Result<(), HsmFault> {
        self.result = Some((self.work)(conn, session)?);
        Ok(())
    }

    fn finish(self: Box<Self>, outcome: Result<(), HsmError>) {
        let response = match (outcome, self.result) {
            (Ok(()), Some(result)) => Ok(result),
            (Ok(()), None) => Err(unavailable("the call was not made")),
            (Err(error), _) => Err(error),
        };
        // The caller may have given up; then the result is dropped, and wiped if it is secret.
        let _ = self.reply.send(response);
    }

    fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }
}
