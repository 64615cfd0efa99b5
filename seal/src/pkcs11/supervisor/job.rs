//! What callers put into the queue and workers take from it.

use std::time::{Duration, Instant};

use cryptoki::session::Session;
use tokio::sync::oneshot;

use crate::{
    blob::Which,
    error::{Fault, HsmError, unavailable},
    pkcs11::keys::{conn::Conn, proof::Proving},
};

/// Something to do inside the module.
pub(crate) trait Run: Send {
    /// May be called again after a fault.
    fn run(&mut self, conn: &Conn, session: &Session) -> Result<(), Fault>;
    /// Tells the caller.
    fn finish(self: Box<Self>, outcome: Result<(), HsmError>);
    /// Whether nobody waits any more.
    fn is_abandoned(&self) -> bool;
}

/// One entry of the queue.
pub(crate) struct Job {
    pub(crate) deadline: Instant,
    /// How long the call itself may take before its thread is given up.
    pub(crate) limit: Duration,
    /// The pinned key that it uses, and what for.
    pub(crate) key: Option<Which>,
    pub(crate) run: Box<dyn Run>,
}

impl Job {
    /// A job that nobody waits for.
    pub(crate) fn background(run: impl Run + 'static, call_deadline: Duration) -> Self {
        Self {
            deadline: Instant::now() + call_deadline,
            limit: call_deadline.saturating_mul(2),
            key: None,
            run: Box::new(run),
        }
    }
}

/// Proves the active key. It counts by what the worker does with its failure.
pub(crate) struct Probe;

impl Run for Probe {
    fn run(&mut self, conn: &Conn, session: &Session) -> Result<(), Fault> {
        match conn.active() {
            Some(key) => Proving::new(key, session).require_canary(),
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

/// A [`Run`] made of a closure.
pub(crate) struct Call<T, F> {
    pub(crate) work: F,
    pub(crate) result: Option<T>,
    pub(crate) reply: oneshot::Sender<Result<T, HsmError>>,
}

impl<T, F> Run for Call<T, F>
where
    T: Send,
    F: FnMut(&Conn, &Session) -> Result<T, Fault> + Send,
{
    fn run(&mut self, conn: &Conn, session: &Session) -> Result<(), Fault> {
        self.result = Some((self.work)(conn, session)?);
        Ok(())
    }

    fn finish(self: Box<Self>, outcome: Result<(), HsmError>) {
        let answer = match (outcome, self.result) {
            (Ok(()), Some(result)) => Ok(result),
            (Ok(()), None) => Err(unavailable("the call was not made")),
            (Err(error), _) => Err(error),
        };
        // The caller may have given up; then the result is dropped, and wiped if it is secret.
        let _ = self.reply.send(answer);
    }

    fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }
}
