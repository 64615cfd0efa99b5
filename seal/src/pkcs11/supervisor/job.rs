//! What callers put into the queue and workers take from it.

use std::time::{Duration, Instant};

use cryptoki::session::Session;
use tokio::sync::oneshot;

use crate::{
    error::{Fault, HsmError, unavailable},
    pkcs11::keys::conn::Conn,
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
    /// Whether wrong data can be the caller's blob.
    pub(crate) opens: bool,
    pub(crate) run: Box<dyn Run>,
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
