//! Worker threads: each takes jobs from the queue and carries them out in a session of its own.
//!
//! Invariants
//! - A job whose deadline has passed, or whose caller no longer waits, never reaches the HSM: otherwise an outage is
//!   followed by a storm of dead work.
//! - A session that has answered an error is not used again: some modules keep the broken operation active.
//! - A blob is called damaged only if it fails twice, and the canary of its key opens after each failure. Whatever the return code,
//!   the cause may as well be another key or a broken HSM.
//! - A probe that is due goes before the queue, so that no load can delay it.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use cryptoki::{error::Error as Pkcs11Error, session::Session};

use super::{
    job::{Job, Probe},
    metrics,
    shared::{Broken, Shared},
};
use crate::{
    blob::{self, Which},
    error::{Class, Fault, HsmError, brief, class, misconfigured, unavailable},
    pkcs11::keys::{
        conn::Conn,
        proof::{Proving, check_key, is_failed_decryption},
        trial,
    },
};

/// For so long after its last full proof, a session's chunks rely on the proof that their writers share. The manual states it.
const SESSION_PROOF_TTL: Duration = Duration::from_secs(1);

/// Starts one more worker.
pub(crate) fn spawn(shared: &Arc<Shared>) -> io::Result<()> {
    let shared = Arc::clone(shared);
    let seat = shared.take_seat();
    let worker = Worker {
        shared: Arc::clone(&shared),
        seat,
        held: None,
        proved: None,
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
    proved: Option<SessionProof>,
}

/// A worker's last full proof of a key that encrypts chunks.
#[derive(Clone, Copy)]
struct SessionProof {
    generation: u64,
    version: u32,
    began: Instant,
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
        while let Some(mut job) = self.next_job() {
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

    /// `None`: the queue is closed.
    fn next_job(&self) -> Option<Job> {
        if self.shared.claim_probe() {
            return Some(Job::background(Probe, self.shared.config.call_deadline));
        }
        self.shared.jobs.recv_blocking().ok()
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
            let Err(fault) = self.attempt(conn, job) else {
                self.shared.succeeded();
                return Ok(());
            };
            self.discard();
            self.proved = None;
            match self.decide(conn, job, fault, first) {
                Next::Again => first = false,
                Next::Fail(error) => return Err(error),
            }
        }
    }

    fn attempt(&mut self, conn: &Conn, job: &mut Job) -> Result<(), Fault> {
        if let Some(Which::Chunk(version)) = job.key {
            self.prove_session(conn, version)?;
        }
        job.run.run(conn, self.session(conn)?)
    }

    /// The proof that direct writes share runs in any session, and a module may connect each session to another device.
    fn prove_session(&mut self, conn: &Conn, version: u32) -> Result<(), Fault> {
        let is_proved = self.proved.is_some_and(|proof| {
            (proof.generation, proof.version) == (conn.generation, version)
                && proof.began.elapsed() < SESSION_PROOF_TTL
        });
        if is_proved {
            return Ok(());
        }
        let began = Instant::now();
        let key = conn.key(version).ok_or(HsmError::KeyUnknown { version })?;
        trial::learn(conn, &key.handles)?;
        blob::self_test(&Proving::new(key, self.session(conn)?))?;
        self.proved = Some(SessionProof {
            generation: conn.generation,
            version,
            began,
        });
        Ok(())
    }

    fn decide(&mut self, conn: &Conn, job: &Job, fault: Fault, first: bool) -> Next {
        let error = match fault {
            Fault::Final(error) => return Next::Fail(error),
            Fault::Module(error) => error,
        };
        let class = class(&error);
        match class {
            Class::Ambiguous | Class::Device | Class::Config | Class::Data => {
                match self.check(conn, job, &error) {
                    Err(fault) => self.failed_check(conn, fault),
                    Ok(()) => self.well(conn, job, &error, first),
                }
            }
            Class::Session if first => Next::Again,
            Class::Session | Class::Login | Class::Pin => {
                let broken = Broken {
                    soft: class != Class::Pin,
                    login: class == Class::Login,
                    ..Broken::of(conn)
                };
                self.report(broken, brief(&error))
            }
        }
    }

    /// Has the canary tell whether `error` is the HSM's, or only this operation's. It runs in the session of the next attempt.
    fn check(&mut self, conn: &Conn, job: &Job, error: &Pkcs11Error) -> Result<(), Fault> {
        // Other errors of an old key do not make a blob look damaged, and say nothing about the connection.
        let may_be_damage = matches!(class(error), Class::Data | Class::Ambiguous);
        let own = job.key.filter(|_| may_be_damage);
        let key = own.and_then(|which| conn.key(which.version()));
        check_key(conn, self.session(conn)?, key.or(conn.active()))
    }

    fn failed_check(&mut self, conn: &Conn, fault: Fault) -> Next {
        self.discard();
        let mut broken = Broken::of(conn);
        let why = match fault {
            Fault::Module(error) => {
                broken.login = class(&error) == Class::Login;
                // Other codes may be an outage; the connector finds out.
                broken.failed_proof = class(&error) == Class::Data;
                brief(&error)
            }
            Fault::Final(error) => {
                broken.failed_proof = true;
                error.to_string()
            }
        };
        self.report(broken, why)
    }

    /// What an error means although the canary opens.
    fn well(&self, conn: &Conn, job: &Job, error: &Pkcs11Error, first: bool) -> Next {
        match class(error) {
            Class::Config => Next::Fail(misconfigured(brief(error))),
            Class::Ambiguous | Class::Device | Class::Data if first => Next::Again,
            Class::Ambiguous | Class::Data if job.key.is_some_and(Which::decrypts) => {
                self.shared.succeeded();
                Next::Fail(HsmError::Rejected)
            }
            // No stored blob is involved: the key does not decrypt what it has just encrypted.
            Class::Ambiguous | Class::Data if is_failed_decryption(error) => {
                let broken = Broken {
                    failed_proof: true,
                    ..Broken::of(conn)
                };
                self.report(broken, brief(error))
            }
            // Without a key there is no canary, and a session alone proves little.
            Class::Ambiguous | Class::Device if conn.keys.is_empty() => {
                self.report(Broken::of(conn), brief(error))
            }
            Class::Ambiguous
            | Class::Device
            | Class::Data
            | Class::Session
            | Class::Login
            | Class::Pin => Next::Fail(unavailable(brief(error))),
        }
    }

    fn report(&self, broken: Broken, why: String) -> Next {
        self.shared.report(broken, &why);
        Next::Fail(unavailable(why))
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
