//! The jobs that callers queue and workers execute.

use std::time::{Duration, Instant};

use cryptoki::session::Session;
use tokio::sync::oneshot;

use crate::{
    blob::SealKeyUse,
    error::{HsmError, HsmFault, unavailable},
    pkcs11::{
        busy,
        keys::{conn::HsmConnection, proof::ProvingCipher},
    },
};

/// How often the active key must decrypt its canary, and encrypt a random value (the *probes*),
/// however busy the HSM is. The manual states this interval.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// An operation to run inside the module.
pub(crate) trait HsmTask: Send {
    /// Executes the operation. May be called again after a fault.
    fn run(&mut self, conn: &HsmConnection, session: &Session) -> Result<(), HsmFault>;
    /// Reports the outcome to the caller.
    fn finish(self: Box<Self>, outcome: Result<(), HsmError>);
    /// Whether the caller has stopped waiting.
    fn is_abandoned(&self) -> bool;
}

/// One entry of the queue.
pub(crate) struct HsmJob {
    pub(crate) deadline: Instant,
    /// How long the call itself may take before its thread is abandoned.
    pub(crate) hang_timeout: Duration,
    /// The seal key that the job uses, and the operation. `None` unless it encrypts or decrypts
    /// with one of the connection's open keys.
    pub(crate) key_use: Option<SealKeyUse>,
    pub(crate) task: Box<dyn HsmTask>,
}

impl HsmJob {
    /// Creates a job that no caller waits for.
    pub(crate) fn background(task: impl HsmTask + 'static, call_deadline: Duration) -> Self {
        Self {
            deadline: Instant::now() + call_deadline,
            hang_timeout: call_deadline.saturating_mul(2),
            key_use: None,
            task: Box::new(task),
        }
    }

    /// Whether the job encrypts with one of the connection's open keys.
    pub(crate) fn is_encryption(&self) -> bool {
        self.key_use.is_some_and(|key_use| !key_use.is_decrypt())
    }
}

/// Decrypts the active key's canary or, if no key is open, queries the session. A failure is only
/// logged here; the worker's fault handling updates the health.
pub(crate) struct ProbeTask;

impl HsmTask for ProbeTask {
    fn run(&mut self, conn: &HsmConnection, session: &Session) -> Result<(), HsmFault> {
        match conn.active_key() {
            Some(key) => ProvingCipher::new(key, session).require_canary(),
            None => Ok(busy::retry(|| session.get_session_info()).map(drop)?),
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

/// An [`HsmTask`] that runs a closure and sends its result to the caller.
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
        // If the caller has stopped waiting, the result is dropped, and wiped if it is secret.
        let _ = self.reply.send(response);
    }

    fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }
}
