//! A *check* is one member's part in a verification (`compare.rs`): it hashes its state (the
//! *digest*), and then, if requested, verifies all its checksums (the *scrub*). It runs on a
//! blocking thread while the coordinator polls.
//!
//! Invariants
//! - Checks are bounded in number, and one whose coordinator has stopped polling is cancelled.
//! - A *verdict*, the coordinator's result of comparing the digests, applies to the database that
//!   was hashed, never to one that has replaced it.

use std::{
    collections::BTreeMap,
    fs, io,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{
    IntegrityMonitor, VerifySpeed,
    throttle::{CANCEL_POLL_INTERVAL, ScrubThrottle},
};
use crate::{
    disk::state::{DigestPoint, StateDigest},
    net::{
        IntegrityCheckReply, IntegrityCheckVerdict, PeerReply, PollIntegrityCheckCall,
        StartIntegrityCheckCall,
    },
    process::{now_ms, runtime, runtime::spawn_blocking},
    types::damage::{Damage, DamageKind, is_damage_detection_enabled},
};

const MAX_CONCURRENT_CHECKS: usize = 8;
/// Election timeouts without a poll after which a check is cancelled.
const CHECK_TTL_ELECTION_TIMEOUTS: u32 = 20;
/// Election timeouts within which this node must apply the entry at which digests are computed.
const APPLY_ELECTION_TIMEOUTS: u32 = 30;

/// The checks in flight, by the request id of the command at which their digests are computed.
#[derive(Default)]
pub(super) struct IntegrityChecks(Mutex<BTreeMap<[u8; 16], Arc<Mutex<IntegrityCheck>>>>);

struct IntegrityCheck {
    /// The check is cancelled at this time. Each poll extends it.
    expires_at: Instant,
    digest: Option<StateDigest>,
    reply: IntegrityCheckReply,
}

impl IntegrityMonitor {
    /// Starts a check. The coordinator proposes the command afterwards.
    pub(crate) fn start_check(self: &Arc<Self>, call: &StartIntegrityCheckCall) -> PeerReply {
        let Ok(verification_id) = <[u8; 16]>::try_from(call.verification_id.as_slice()) else {
            return PeerReply::Failed("the verification ID is not 16 bytes".to_owned());
        };
        if !is_damage_detection_enabled() {
            return PeerReply::Failed("verification is disabled".to_owned());
        }

        let check = Arc::new(Mutex::new(IntegrityCheck {
            expires_at: Instant::now() + self.election_timeouts(CHECK_TTL_ELECTION_TIMEOUTS),
            digest: None,
            reply: IntegrityCheckReply::default(),
        }));
        {
            let mut checks = self.checks.0.lock();
            checks.retain(|_, check| check.lock().expires_at > Instant::now());
            if checks.len() >= MAX_CONCURRENT_CHECKS || checks.contains_key(&verification_id) {
                return PeerReply::Failed("too many verifications are running".to_owned());
            }
            checks.insert(verification_id, Arc::clone(&check));
        }

        let digest_point = self.state.digest_requests.register(verification_id);
        let speed = if call.throttled {
            VerifySpeed::Throttled
        } else {
            VerifySpeed::Full
        };

        let this = Arc::clone(self);
        let task_token = self.tasks.tracker.token();
        let scrub = call.scrub;
        spawn_blocking(move || {
            let _running = task_token;
            let is_cancelled =
                || this.stop.is_cancelled() || check.lock().expires_at <= Instant::now();
            let mut throttle = this.throttle(speed, &is_cancelled);
            // Only a client's request includes a scrub, and it must end before that times out.
            if scrub {
                throttle.ignore_load();
            }
            let digest = this.compute_digest(&digest_point, &mut throttle);
            drop(this.state.digest_requests.remove(&verification_id));
            this.finish_check(&check, digest, scrub.then_some(&mut throttle));
        });
        PeerReply::Done(true)
    }

    fn compute_digest(
        &self,
        digest_point: &mpsc::Receiver<DigestPoint>,
        throttle: &mut ScrubThrottle<'_>,
    ) -> io::Result<StateDigest> {
        let deadline = Instant::now() + self.election_timeouts(APPLY_ELECTION_TIMEOUTS);
        let digest_point = loop {
            match digest_point.recv_timeout(CANCEL_POLL_INTERVAL) {
                Ok(digest_point) => break digest_point,
                Err(mpsc::RecvTimeoutError::Timeout)
                    if Instant::now() < deadline && !self.state.is_apply_halted() =>
                {
                    throttle.check_not_cancelled()?;
                }
                Err(_) => {
                    return Err(io::Error::other(
                        "the log entry for the comparison was not applied",
                    ));
                }
            }
        };
        let mut on_read = |bytes| throttle.consume(bytes).map(drop);
        self.state.digest(digest_point, &mut on_read)
    }

    /// Scrubs if `scrub` provides a throttle, and publishes the result.
    fn finish_check(
        &self,
        check: &Mutex<IntegrityCheck>,
        digest: io::Result<StateDigest>,
        scrub: Option<&mut ScrubThrottle<'_>>,
    ) {
        let mut reply = IntegrityCheckReply {
            done: true,
            ..IntegrityCheckReply::default()
        };
        match &digest {
            Ok(digest) => {
                reply.index = digest.index;
                reply.digest = digest.sha256.to_vec();
                reply.is_unconfirmed_copy = digest.missing_confirmation.is_some();
            }
            Err(error) => reply.error = format!("no digest: {error}"),
        }

        // Read the damage before the scrub, because a repair may finish during it.
        let mut damage = self.damage();
        match scrub.map(|throttle| self.scrub(throttle)) {
            Some(Ok(scrubbed)) => {
                reply.scrubbed_bytes = scrubbed.bytes;
                damage = damage.or(scrubbed.damage);
            }
            Some(Err(error)) => reply.error = format!("the scrub did not finish: {error}"),
            None => {}
        }
        if let Some(damage) = damage {
            reply.diverged = damage.kind == DamageKind::Diverged;
            reply.damage = damage.to_string();
        }

        let mut check = check.lock();
        check.digest = digest.ok();
        check.reply = reply;
    }

    /// Reports the progress of a check. A call with a verdict ends the check.
    pub(crate) fn poll_check(&self, call: PollIntegrityCheckCall) -> PeerReply {
        let verification_id =
            <[u8; 16]>::try_from(call.verification_id.as_slice()).unwrap_or_default();
        let Some(check) = self.checks.0.lock().get(&verification_id).cloned() else {
            return PeerReply::Failed(
                "the node has restarted, or the verification has expired".to_owned(),
            );
        };

        // If the digest request is still pending, this node will never apply its command: an
        // installed snapshot covered it, or it was never committed.
        if self.state.applied() >= call.index {
            drop(self.state.digest_requests.remove(&verification_id));
        }

        let ttl = match call.verdict {
            Some(_) => Duration::ZERO,
            None => self.election_timeouts(CHECK_TTL_ELECTION_TIMEOUTS),
        };
        let (digest, reply) = {
            let mut check = check.lock();
            check.expires_at = Instant::now() + ttl;
            (check.digest.clone(), check.reply.clone())
        };

        if let Some(verdict) = call.verdict {
            self.checks.0.lock().remove(&verification_id);
            if let Some(digest) = digest.filter(|digest| digest.index == call.index) {
                self.apply_verdict(verdict, &digest);
            }
        }
        PeerReply::Check(reply)
    }

    /// Records the verdict. If this node's digest differs from the majority's, its state refuses
    /// all reads until it is repaired.
    fn apply_verdict(&self, verdict: IntegrityCheckVerdict, own_digest: &StateDigest) {
        let index = own_digest.index;
        *self.last_comparison_at.lock() = Some(runtime::Instant::now());
        let mut stats = self.stats.lock();
        if verdict.undecided {
            stats.digests_undecided = true;
            tracing::error!(
                index,
                "the members' states differ, and no majority of voters agrees; nothing is repaired"
            );
        }
        if verdict.digest.is_empty() {
            return;
        }

        stats.digests_undecided = false;
        stats.last_comparison_ms = now_ms();
        if verdict.digest != own_digest.sha256 {
            stats.digest_mismatches += 1;
            *self.majority_voters.lock() = verdict.voters;
            let reason = format!("at log index {index} it differed from a majority of voters");
            own_digest
                .generation_health
                .withhold(Damage::new(DamageKind::Diverged, reason));
            self.digest_mismatch.notify_waiters();
        } else if verdict.confirms_copies
            && let Some(path) = own_digest.missing_confirmation.clone()
        {
            let task_token = self.tasks.tracker.token();
            spawn_blocking(move || {
                let _running = task_token;
                // The file needs no sync: if it is lost, the next comparison writes it again.
                if let Err(error) = fs::write(path, "") {
                    tracing::warn!(%error, "failed to record that the state has passed a comparison");
                }
            });
        }
    }
}
