//! One member's part in a verification: its digest, then its scrub, on a blocking thread while the coordinator polls.
//!
//! Invariants
//! - Checks are bounded in number, and one whose coordinator has stopped polling is cancelled.
//! - A verdict applies to the generation whose digest it is about, never to one that has replaced it.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, mpsc},
    time::{Duration, Instant},
};

use super::{
    IntegrityMonitor, VerifySpeed,
    throttle::{CANCEL_POLL_INTERVAL, ScrubThrottle},
};
use crate::{
    disk::state::{DigestPoint, StateDigest},
    net::{CheckReply, CheckVerdict, PeerReply, PollCheckCall, StartCheckCall},
    process::{lock, now_ms, runtime, runtime::spawn_blocking},
    types::damage::{Damage, DamageKind, is_damage_detection_enabled},
};

/// Checks at a time.
const MAX_CONCURRENT_CHECKS: usize = 8;
/// Election timeouts without a poll after which a check is cancelled.
const CHECK_TTL_ELECTION_TIMEOUTS: u32 = 20;
/// Election timeouts within which this node must apply the entry at which digests are computed.
const APPLY_ELECTION_TIMEOUTS: u32 = 30;

/// By the request id of the command at which their digests are computed.
#[derive(Default)]
pub(super) struct IntegrityChecks(Mutex<BTreeMap<[u8; 16], Arc<Mutex<IntegrityCheck>>>>);

struct IntegrityCheck {
    /// When it is cancelled, unless it is polled before.
    expires_at: Instant,
    digest: Option<StateDigest>,
    reply: CheckReply,
}

impl IntegrityMonitor {
    /// Begins a check. The coordinator proposes the command afterwards.
    pub(crate) fn start_check(self: &Arc<Self>, call: &StartCheckCall) -> PeerReply {
        let Ok(verification_id) = <[u8; 16]>::try_from(call.round.as_slice()) else {
            return PeerReply::Failed("the verification ID is not 16 bytes".to_owned());
        };
        if !is_damage_detection_enabled() {
            return PeerReply::Failed("verification is disabled".to_owned());
        }
        let check = Arc::new(Mutex::new(IntegrityCheck {
            expires_at: Instant::now() + self.election_timeouts(CHECK_TTL_ELECTION_TIMEOUTS),
            digest: None,
            reply: CheckReply::default(),
        }));
        {
            let mut checks = lock(&self.checks.0);
            checks.retain(|_, check| lock(check).expires_at > Instant::now());
            if checks.len() >= MAX_CONCURRENT_CHECKS || checks.contains_key(&verification_id) {
                return PeerReply::Failed("too many verifications are running".to_owned());
            }
            checks.insert(verification_id, Arc::clone(&check));
        }
        let point = self.state.digest_requests.register(verification_id);
        let speed = if call.throttled {
            VerifySpeed::Throttled
        } else {
            VerifySpeed::Full
        };
        let (this, task_token, scrub) = (Arc::clone(self), self.tasks.tracker.token(), call.scrub);
        spawn_blocking(move || {
            let _running = task_token;
            let is_cancelled =
                || this.stop.is_cancelled() || lock(&check).expires_at <= Instant::now();
            let mut throttle = ScrubThrottle::new(this.bytes_per_second(speed), &is_cancelled);
            let digest = this.compute_digest(&point, &mut throttle);
            drop(this.state.digest_requests.remove(&verification_id));
            this.finish_check(&check, digest, scrub.then_some(&mut throttle));
        });
        PeerReply::Done(true)
    }

    fn compute_digest(
        &self,
        point: &mpsc::Receiver<DigestPoint>,
        throttle: &mut ScrubThrottle<'_>,
    ) -> io::Result<StateDigest> {
        let deadline = Instant::now() + self.election_timeouts(APPLY_ELECTION_TIMEOUTS);
        let point = loop {
            match point.recv_timeout(CANCEL_POLL_INTERVAL) {
                Ok(point) => break point,
                Err(mpsc::RecvTimeoutError::Timeout)
                    if Instant::now() < deadline && !self.state.is_halted() =>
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
        let mut meter = |bytes| throttle.consume(bytes).map(drop);
        self.state.digest(point, &mut meter)
    }

    /// Scrubs if there is a throttle for it, and publishes the result.
    fn finish_check(
        &self,
        check: &Mutex<IntegrityCheck>,
        digest: io::Result<StateDigest>,
        scrub: Option<&mut ScrubThrottle<'_>>,
    ) {
        let mut reply = CheckReply {
            done: true,
            ..CheckReply::default()
        };
        match &digest {
            Ok(digest) => (reply.index, reply.digest) = (digest.index, digest.sha256.to_vec()),
            Err(error) => reply.error = format!("no digest: {error}"),
        }
        // Before the scrub: a repair may end meanwhile.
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
        let mut check = lock(check);
        (check.digest, check.reply) = (digest.ok(), reply);
    }

    /// Reports how far a check is. With a verdict, ends it.
    pub(crate) fn poll_check(&self, call: PollCheckCall) -> PeerReply {
        let verification_id = <[u8; 16]>::try_from(call.round.as_slice()).unwrap_or_default();
        let Some(check) = lock(&self.checks.0).get(&verification_id).cloned() else {
            return PeerReply::Failed(
                "the node has restarted, or the verification has expired".to_owned(),
            );
        };
        // The entry came within a snapshot, or was never written.
        if self.state.applied() >= call.index {
            drop(self.state.digest_requests.remove(&verification_id));
        }
        let ttl = match call.verdict {
            Some(_) => Duration::ZERO,
            None => self.election_timeouts(CHECK_TTL_ELECTION_TIMEOUTS),
        };
        let (digest, reply) = {
            let mut check = lock(&check);
            check.expires_at = Instant::now() + ttl;
            (check.digest.clone(), check.reply.clone())
        };
        if let Some(verdict) = call.verdict {
            lock(&self.checks.0).remove(&verification_id);
            if let Some(digest) = digest.filter(|digest| digest.index == call.index) {
                self.apply_verdict(verdict, &digest);
            }
        }
        PeerReply::Check(reply)
    }

    fn apply_verdict(&self, verdict: CheckVerdict, own_digest: &StateDigest) {
        let index = own_digest.index;
        *lock(&self.last_comparison_at) = Some(runtime::Instant::now());
        let mut stats = lock(&self.stats);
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
            *lock(&self.majority_voters) = verdict.voters;
            let reason = format!("at log index {index} it differed from a majority of voters");
            own_digest
                .condition
                .withhold(Damage::new(DamageKind::Diverged, reason));
        }
    }
}
