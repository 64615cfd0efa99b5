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
    job::{HsmJob, ProbeTask},
    metrics,
    shared::{ConnectionFailure, SupervisorState},
};
use crate::{
    blob::{self, SealKeyUse},
    error::{
        HsmError, HsmFault, Pkcs11ErrorClass, classify, describe_pkcs11_error, misconfigured,
        unavailable,
    },
    pkcs11::keys::{
        conn::HsmConnection,
        proof::{ProvingCipher, check_key, is_failed_decryption},
        trial,
    },
};

/// For so long after its last full proof, a session's chunks rely on the proof that their writers share. The manual states it.
const SESSION_PROOF_TTL: Duration = Duration::from_secs(1);

/// Starts one more worker.
pub(crate) fn spawn(shared: &Arc<SupervisorState>) -> io::Result<()> {
    let shared = Arc::clone(shared);
    let worker_id = shared.register_worker();
    let worker = HsmWorker {
        shared: Arc::clone(&shared),
        id: worker_id,
        cached_session: None,
        last_proof: None,
    };
    thread::Builder::new()
        .name(format!("hsm-worker-{worker_id}"))
        .spawn(move || worker.serve())
        .map(|_| ())
        .inspect_err(|_| shared.unregister_worker(worker_id))
}

struct HsmWorker {
    shared: Arc<SupervisorState>,
    id: u64,
    /// The session, and the context it belongs to.
    cached_session: Option<(u64, Session)>,
    last_proof: Option<SessionProof>,
}

/// A worker's last full proof of a key that encrypts chunks.
#[derive(Clone, Copy)]
struct SessionProof {
    generation: u64,
    version: u32,
    started: Instant,
}

/// What becomes of a call that failed.
enum HsmRetryDecision {
    Retry,
    Fail(HsmError),
}

impl Drop for HsmWorker {
    fn drop(&mut self) {
        self.shared.unregister_worker(self.id);
    }
}

impl HsmWorker {
    fn serve(mut self) {
        let shared = Arc::clone(&self.shared);
        while let Some(mut job) = self.next_job() {
            if job.task.is_abandoned() || job.deadline <= Instant::now() {
                job.task.finish(Err(HsmError::Timeout));
                continue;
            }
            let Some(permit) = shared.gate.enter(job.deadline) else {
                job.task.finish(Err(shared.call_error()));
                continue;
            };
            shared.record_call_start(self.id, job.hang_timeout);
            let (outcome, is_abandoned) = self.run_in_gate(&permit.conn, &mut job);
            drop(permit);
            job.task.finish(outcome);
            if is_abandoned {
                return;
            }
        }
    }

    /// `None`: the queue is closed.
    fn next_job(&self) -> Option<HsmJob> {
        if self.shared.claim_probe() {
            return Some(HsmJob::background(
                ProbeTask,
                self.shared.config.call_deadline,
            ));
        }
        self.shared.jobs.recv_blocking().ok()
    }

    /// Carries the job out; also says whether this worker was given up meanwhile.
    fn run_in_gate(
        &mut self,
        conn: &HsmConnection,
        job: &mut HsmJob,
    ) -> (Result<(), HsmError>, bool) {
        let call_guard = conn.serialize_calls();
        let outcome = if job.deadline <= Instant::now() {
            // It has waited for its turn too long.
            Err(HsmError::Timeout)
        } else {
            let started = Instant::now();
            let outcome = self.run_with_retry(conn, job);
            metrics::record_call(started.elapsed(), &outcome);
            outcome
        };
        let is_abandoned = self.shared.record_call_end(self.id);
        if is_abandoned || conn.has_few_sessions {
            self.close_session();
        }
        drop(call_guard);
        (outcome, is_abandoned)
    }

    fn run_with_retry(&mut self, conn: &HsmConnection, job: &mut HsmJob) -> Result<(), HsmError> {
        let mut is_first_attempt = true;
        loop {
            let Err(fault) = self.attempt(conn, job) else {
                self.shared.record_success();
                return Ok(());
            };
            self.close_session();
            self.last_proof = None;
            match self.handle_fault(conn, job, fault, is_first_attempt) {
                HsmRetryDecision::Retry => is_first_attempt = false,
                HsmRetryDecision::Fail(error) => return Err(error),
            }
        }
    }

    fn attempt(&mut self, conn: &HsmConnection, job: &mut HsmJob) -> Result<(), HsmFault> {
        if let Some(SealKeyUse::EncryptChunk(version)) = job.key_use {
            self.prove_session(conn, version)?;
        }
        job.task.run(conn, self.session(conn)?)
    }

    /// The proof that direct writes share runs in any session, and a module may connect each session to another device.
    fn prove_session(&mut self, conn: &HsmConnection, version: u32) -> Result<(), HsmFault> {
        let is_proved = self.last_proof.is_some_and(|proof| {
            (proof.generation, proof.version) == (conn.generation, version)
                && proof.started.elapsed() < SESSION_PROOF_TTL
        });
        if is_proved {
            return Ok(());
        }
        let started = Instant::now();
        let key = conn.key(version).ok_or(HsmError::KeyUnknown { version })?;
        trial::detect_encrypt_method(conn, &key.handles)?;
        blob::self_test(&ProvingCipher::new(key, self.session(conn)?))?;
        self.last_proof = Some(SessionProof {
            generation: conn.generation,
            version,
            started,
        });
        Ok(())
    }

    fn handle_fault(
        &mut self,
        conn: &HsmConnection,
        job: &HsmJob,
        fault: HsmFault,
        is_first_attempt: bool,
    ) -> HsmRetryDecision {
        let error = match fault {
            HsmFault::Final(error) => return HsmRetryDecision::Fail(error),
            HsmFault::Module(error) => error,
        };
        let class = classify(&error);
        match class {
            Pkcs11ErrorClass::Ambiguous
            | Pkcs11ErrorClass::Device
            | Pkcs11ErrorClass::Config
            | Pkcs11ErrorClass::Data => match self.check_canary(conn, job, &error) {
                Err(fault) => self.handle_failed_canary(conn, fault),
                Ok(()) => self.handle_error_on_healthy_hsm(conn, job, &error, is_first_attempt),
            },
            Pkcs11ErrorClass::Session if is_first_attempt => HsmRetryDecision::Retry,
            Pkcs11ErrorClass::Session | Pkcs11ErrorClass::Login | Pkcs11ErrorClass::Pin => {
                let failure = ConnectionFailure {
                    can_keep_context: class != Pkcs11ErrorClass::Pin,
                    is_login_lost: class == Pkcs11ErrorClass::Login,
                    ..ConnectionFailure::for_connection(conn)
                };
                self.report_failure(failure, describe_pkcs11_error(&error))
            }
        }
    }

    /// Has the canary tell whether `error` is the HSM's, or only this operation's. It runs in the session of the next attempt.
    fn check_canary(
        &mut self,
        conn: &HsmConnection,
        job: &HsmJob,
        error: &Pkcs11Error,
    ) -> Result<(), HsmFault> {
        // Other errors of an old key do not make a blob look damaged, and say nothing about the connection.
        let may_be_damage = matches!(
            classify(error),
            Pkcs11ErrorClass::Data | Pkcs11ErrorClass::Ambiguous
        );
        let key_use = job.key_use.filter(|_| may_be_damage);
        let key = key_use.and_then(|usage| conn.key(usage.version()));
        check_key(conn, self.session(conn)?, key.or(conn.active_key()))
    }

    fn handle_failed_canary(&mut self, conn: &HsmConnection, fault: HsmFault) -> HsmRetryDecision {
        self.close_session();
        let mut failure = ConnectionFailure::for_connection(conn);
        let reason = match fault {
            HsmFault::Module(error) => {
                failure.is_login_lost = classify(&error) == Pkcs11ErrorClass::Login;
                // Other codes may be an outage; the connector finds out.
                failure.failed_proof = classify(&error) == Pkcs11ErrorClass::Data;
                describe_pkcs11_error(&error)
            }
            HsmFault::Final(error) => {
                failure.failed_proof = true;
                error.to_string()
            }
        };
        self.report_failure(failure, reason)
    }

    /// What an error means although the canary opens.
    fn handle_error_on_healthy_hsm(
        &self,
        conn: &HsmConnection,
        job: &HsmJob,
        error: &Pkcs11Error,
        is_first_attempt: bool,
    ) -> HsmRetryDecision {
        match classify(error) {
            Pkcs11ErrorClass::Config => {
                HsmRetryDecision::Fail(misconfigured(describe_pkcs11_error(error)))
            }
            Pkcs11ErrorClass::Ambiguous | Pkcs11ErrorClass::Device | Pkcs11ErrorClass::Data
                if is_first_attempt =>
            {
                HsmRetryDecision::Retry
            }
            Pkcs11ErrorClass::Ambiguous | Pkcs11ErrorClass::Data
                if job.key_use.is_some_and(SealKeyUse::is_decrypt) =>
            {
                self.shared.record_success();
                HsmRetryDecision::Fail(HsmError::Rejected)
            }
            // No stored blob is involved: the key does not decrypt what it has just encrypted.
            Pkcs11ErrorClass::Ambiguous | Pkcs11ErrorClass::Data if is_failed_decryption(error) => {
                let failure = ConnectionFailure {
                    failed_proof: true,
                    ..ConnectionFailure::for_connection(conn)
                };
                self.report_failure(failure, describe_pkcs11_error(error))
            }
            // Without a key there is no canary, and a session alone proves little.
            Pkcs11ErrorClass::Ambiguous | Pkcs11ErrorClass::Device if conn.keys.is_empty() => self
                .report_failure(
                    ConnectionFailure::for_connection(conn),
                    describe_pkcs11_error(error),
                ),
            Pkcs11ErrorClass::Ambiguous
            | Pkcs11ErrorClass::Device
            | Pkcs11ErrorClass::Data
            | Pkcs11ErrorClass::Session
            | Pkcs11ErrorClass::Login
            | Pkcs11ErrorClass::Pin => {
                HsmRetryDecision::Fail(unavailable(describe_pkcs11_error(error)))
            }
        }
    }

    fn report_failure(&self, failure: ConnectionFailure, reason: String) -> HsmRetryDecision {
        self.shared.report_failure(failure, &reason);
        HsmRetryDecision::Fail(unavailable(reason))
    }

    /// The worker's session in `conn`'s context.
    fn session(&mut self, conn: &HsmConnection) -> Result<&Session, Pkcs11Error> {
        if self
            .cached_session
            .as_ref()
            .is_some_and(|(context_id, _)| *context_id != conn.context_id)
        {
            // Its context is gone, and with it the session; only the handle is left to be forgotten.
            self.cached_session = None;
        }
        if self.cached_session.is_none() {
            self.cached_session = Some((conn.context_id, conn.open_worker_session()?));
        }
        match &self.cached_session {
            Some((_, session)) => Ok(session),
            None => Err(Pkcs11Error::InvalidValue),
        }
    }

    /// Closes the session; only while inside the gate, so that its context still lives.
    fn close_session(&mut self) {
        if let Some((_, session)) = self.cached_session.take()
            && let Err(error) = session.close()
        {
            tracing::debug!(
                error = describe_pkcs11_error(&error),
                "closing a session failed"
            );
        }
    }
}

/// Gives up threads that hang and replaces them, until the connector ends.
pub(crate) fn run_watcher(shared: &Arc<SupervisorState>) {
    let poll_interval = (shared.config.call_deadline / 5)
        .clamp(Duration::from_millis(10), Duration::from_millis(500));
    while !shared.stopping.load(Ordering::Relaxed) {
        for _ in 0..shared.abandon_hung_workers() {
            if let Err(error) = spawn(shared) {
                tracing::error!(%error, "failed to start an HSM worker thread");
                break;
            }
        }
        std::thread::sleep(poll_interval);
    }
}
