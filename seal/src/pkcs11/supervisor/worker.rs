//! Worker threads: each takes jobs from the queue and carries them out in a session of its own.
//!
//! Invariants
//! - A job whose deadline has passed, or whose caller no longer waits, never reaches the HSM: otherwise an outage is
//!   followed by a storm of dead work.
//! - A session that has answered an error is not used again: some modules keep the broken operation active.
//! - An answer that may mean either "damaged blob" or "broken HSM" is decided by the canary, so that neither is taken
//!   for the other.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use cryptoki::{error::Error as Pkcs11Error, session::Session};

use super::{
    job::Job,
    metrics,
    shared::{Broken, Shared},
};
use crate::{
    error::{Class, Fault, HsmError, brief, class, misconfigured, unavailable},
    pkcs11::keys::conn::{Conn, check},
};

/// Starts one more worker.
pub(crate) fn spawn(shared: &Arc<Shared>) -> io::Result<()> {
    let shared = Arc::clone(shared);
    let seat = shared.take_seat();
    let worker = Worker {
        shared: Arc::clone(&shared),
        seat,
        held: None,
    };
    thread::Builder::new()
        .name(format!("hsm-worker-{seat}"))
        .spawn(move || worker.serve())
        .map(|_| ())
        .inspect_err(|_| shared.leave_seat(seat))
}

struct Worker {
    shared: Arc<Shared>,
    seat: u64,
    /// The session, and the context it belongs to.
    held: Option<(u64, Session)>,
}

/// What becomes of a call that failed.
enum Next {
    Again,
    Fail(HsmError),
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.leave_seat(self.seat);
    }
}

impl Worker {
    fn serve(mut self) {
        let shared = Arc::clone(&self.shared);
        while let Ok(mut job) = shared.jobs.recv_blocking() {
            if job.run.is_abandoned() || job.deadline <= Instant::now() {
                job.run.finish(Err(HsmError::Timeout));
                continue;
            }
            let Some(pass) = shared.gate.enter(job.deadline) else {
                job.run.finish(Err(shared.refusal()));
                continue;
            };
            shared.call_begins(self.seat, job.limit);
            let (outcome, given_up) = self.inside(&pass.conn, &mut job);
            drop(pass);
            job.run.finish(outcome);
            if given_up {
                return;
            }
        }
    }

    /// Carries the job out; also says whether this worker was given up meanwhile.
    fn inside(&mut self, conn: &Conn, job: &mut Job) -> (Result<(), HsmError>, bool) {
        let serial = conn.lock();
        let outcome = if job.deadline <= Instant::now() {
            // It has waited for its turn too long.
            Err(HsmError::Timeout)
        } else {
            let began = Instant::now();
            let outcome = self.carry_out(conn, job);
            metrics::called(began.elapsed(), &outcome);
            outcome
        };
        let given_up = self.shared.call_ended(self.seat);
        if given_up || conn.few_sessions {
            self.discard();
        }
        drop(serial);
        (outcome, given_up)
    }

    fn carry_out(&mut self, conn: &Conn, job: &mut Job) -> Result<(), HsmError> {
        let mut first = true;
        loop {
            let outcome = match self.session(conn) {
                Ok(session) => job.run.run(conn, session),
                Err(error) => Err(error.into()),
            };
            let fault = match outcome {
                Ok(()) => {
                    self.shared.succeeded();
                    return Ok(());
                }
                Err(fault) => fault,
            };
            self.discard();
            match self.decide(conn, job, fault, first) {
                Next::Again => first = false,
                Next::Fail(error) => return Err(error),
            }
        }
    }

    fn decide(&self, conn: &Conn, job: &Job, fault: Fault, first: bool) -> Next {
        let error = match fault {
            Fault::Final(error) => return Next::Fail(error),
            Fault::Module(error) => error,
        };
        let class = class(&error);
        match class {
            Class::Data if job.opens => {
                // The HSM has answered: it is well, and the blob is not.
                self.shared.succeeded();
                Next::Fail(HsmError::Rejected)
            }
            // The canary tells whether it is the HSM, or only this operation.
            Class::Ambiguous | Class::Device | Class::Config | Class::Data => match check(conn) {
                Err(fault) => self.broken(conn, &fault, false),
                Ok(()) => self.well(conn, job, &error, first),
            },
            Class::Session if first => Next::Again,
            Class::Session | Class::Login | Class::Pin => {
                let soft = class != Class::Pin;
                self.broken(conn, &Fault::Module(error), soft)
            }
        }
    }

    /// What an error means although the canary opens.
    fn well(&self, conn: &Conn, job: &Job, error: &Pkcs11Error, first: bool) -> Next {
        match class(error) {
            Class::Config => Next::Fail(misconfigured(brief(error))),
            Class::Ambiguous | Class::Device if first => Next::Again,
            // Without a key there is no canary, and a session alone proves little.
            Class::Ambiguous | Class::Device if conn.keys.is_empty() => {
                let why = brief(error);
                self.report(conn, false, false, &why);
                Next::Fail(unavailable(why))
            }
            Class::Ambiguous if job.opens => {
                self.shared.succeeded();
                Next::Fail(HsmError::Rejected)
            }
            Class::Ambiguous
            | Class::Device
            | Class::Data
            | Class::Session
            | Class::Login
            | Class::Pin => Next::Fail(unavailable(brief(error))),
        }
    }

    fn broken(&self, conn: &Conn, fault: &Fault, soft: bool) -> Next {
        let (why, login) = match fault {
            Fault::Module(error) => (brief(error), class(error) == Class::Login),
            Fault::Final(error) => (error.to_string(), false),
        };
        self.report(conn, soft, login, &why);
        Next::Fail(unavailable(why))
    }

    fn report(&self, conn: &Conn, soft: bool, login: bool, why: &str) {
        let generation = conn.generation;
        let broken = Broken {
            generation,
            soft,
            login,
        };
        self.shared.report(broken, why);
    }

    /// The worker's session in `conn`'s context.
    fn session(&mut self, conn: &Conn) -> Result<&Session, Pkcs11Error> {
        if self
            .held
            .as_ref()
            .is_some_and(|(epoch, _)| *epoch != conn.epoch)
        {
            // Its context is gone, and with it the session; only the handle is left to be forgotten.
            self.held = None;
        }
        if self.held.is_none() {
            self.held = Some((conn.epoch, conn.open_worker_session()?));
        }
        match &self.held {
            Some((_, session)) => Ok(session),
            None => Err(Pkcs11Error::InvalidValue),
        }
    }

    /// Closes the session; only while inside the gate, so that its context still lives.
    fn discard(&mut self) {
        if let Some((_, session)) = self.held.take()
            && let Err(error) = session.close()
        {
            tracing::debug!(error = brief(&error), "closing a session failed");
        }
    }
}

/// Gives up threads that hang and replaces them, until the connector ends.
pub(crate) fn watch(shared: &Arc<Shared>) {
    let pause = (shared.config.call_deadline / 5)
        .clamp(Duration::from_millis(10), Duration::from_millis(500));
    while !shared.stopping.load(Ordering::Relaxed) {
        for _ in 0..shared.watch() {
            if let Err(error) = spawn(shared) {
                tracing::error!(%error, "failed to start an HSM worker thread");
                break;
            }
        }
        std::thread::sleep(pause);
    }
}
