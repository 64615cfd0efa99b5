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
    Integrity, VerifySpeed,
    throttle::{POLL, Throttle},
};
use crate::{
    disk::state::{DigestPoint, StateDigest},
    net::{CheckReply, CheckVerdict, PollCheck, Reply, StartCheck},
    process::{lock, now_ms, runtime, runtime::spawn_blocking},
    types::damage::{Damage, DamageKind, is_guarded},
};

/// Checks at a time.
const MAX_CHECKS: usize = 8;
/// Election timeouts without a poll after which a check is cancelled.
const LEASE: u32 = 20;
/// Election timeouts within which this node must apply the entry at which digests are computed.
const APPLY_TIMEOUT: u32 = 30;

/// By the request id of the command at which their digests are computed.
#[derive(Default)]
pub(super) struct Checks(Mutex<BTreeMap<[u8; 16], Arc<Mutex<Check>>>>);

struct Check {
    /// When it is cancelled, unless it is polled before.
    expires: Instant,
    digest: Option<StateDigest>,
    reply: CheckReply,
}

impl Integrity {
    /// Begins a check. The coordinator proposes the command afterwards.
    pub(crate) fn start_check(self: &Arc<Self>, call: &StartCheck) -> Reply {
        let Ok(round) = <[u8; 16]>::try_from(call.round.as_slice()) else {
            return Reply::Failed("the verification ID is not 16 bytes".to_owned());
        };
        if !is_guarded() {
            return Reply::Failed("verification is disabled".to_owned());
        }
        let check = Arc::new(Mutex::new(Check {
            expires: Instant::now() + self.election_timeouts(LEASE),
            digest: None,
            reply: CheckReply::default(),
        }));
        {
            let mut checks = lock(&self.checks.0);
            checks.retain(|_, check| lock(check).expires > Instant::now());
            if checks.len() >= MAX_CHECKS || checks.contains_key(&round) {
                return Reply::Failed("too many verifications are running".to_owned());
            }
            checks.insert(round, Arc::clone(&check));
        }
        let point = self.state.digests.register(round);
        let speed = if call.throttled {
            VerifySpeed::Throttled
        } else {
            VerifySpeed::Full
        };
        let (this, running, scrub) = (Arc::clone(self), self.tasks.tracker.token(), call.scrub);
        spawn_blocking(move || {
            let _running = running;
            let is_cancelled =
                || this.stop.is_cancelled() || lock(&check).expires <= Instant::now();
            let mut throttle = Throttle::new(this.rate(speed), &is_cancelled);
            let digest = this.digest(&point, &mut throttle);
            drop(this.state.digests.take(&round));
            this.finish_check(&check, digest, scrub.then_some(&mut throttle));
        });
        Reply::Done(true)
    }

    fn digest(
        &self,
        point: &mpsc::Receiver<DigestPoint>,
        throttle: &mut Throttle<'_>,
    ) -> io::Result<StateDigest> {
        let deadline = Instant::now() + self.election_timeouts(APPLY_TIMEOUT);
        let point = loop {
            match point.recv_timeout(POLL) {
                Ok(point) => break point,
                Err(mpsc::RecvTimeoutError::Timeout)
                    if Instant::now() < deadline && !self.state.is_halted() =>
                {
                    throttle.check()?;
                }
                Err(_) => {
                    return Err(io::Error::other(
                        "the log entry for the comparison was not applied",
                    ));
                }
            }
        };
        let mut meter = |bytes| throttle.spend(bytes).map(drop);
        self.state.digest(point, &mut meter)
    }

    /// Scrubs if there is a throttle for it, and publishes the result.
    fn finish_check(
        &self,
        check: &Mutex<Check>,
        digest: io::Result<StateDigest>,
        scrub: Option<&mut Throttle<'_>>,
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
    pub(crate) fn poll_check(&self, call: PollCheck) -> Reply {
        let round = <[u8; 16]>::try_from(call.round.as_slice()).unwrap_or_default();
        let Some(check) = lock(&self.checks.0).get(&round).cloned() else {
            return Reply::Failed(
                "the node has restarted, or the verification has expired".to_owned(),
            );
        };
        // The entry came within a snapshot, or was never written.
        if self.state.applied() >= call.index {
            drop(self.state.digests.take(&round));
        }
        let lease = match call.verdict {
            Some(_) => Duration::ZERO,
            None => self.election_timeouts(LEASE),
        };
        let (digest, reply) = {
            let mut check = lock(&check);
            check.expires = Instant::now() + lease;
            (check.digest.clone(), check.reply.clone())
        };
        if let Some(verdict) = call.verdict {
            lock(&self.checks.0).remove(&round);
            if let Some(digest) = digest.filter(|digest| digest.index == call.index) {
                self.accept(verdict, &digest);
            }
        }
        Reply::Check(reply)
    }

    fn accept(&self, verdict: CheckVerdict, own: &StateDigest) {
        let index = own.index;
        *lock(&self.compared) = Some(runtime::Instant::now());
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
        if verdict.digest != own.sha256 {
            stats.digest_mismatches += 1;
            *lock(&self.majority) = verdict.voters;
            let reason = format!("at log index {index} it differed from a majority of voters");
            own.condition
                .withhold(Damage::new(DamageKind::Diverged, reason));
        }
    }
}
