//! Coordinates a verification. Any member can.
//!
//! ```text
//! StartCheck to every member ─► propose an empty command ─► PollCheck until all are done ─► PollCheck with the verdict
//! ```
//! The command's request id names the verification, and its log index is where digests are computed. To a member that was not told
//! before, or that runs an older version, it is a command like any other: no format changes, and a replay of the log computes nothing.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{
    Integrity, MemberVerification, Verification, VerifySpeed, VerifyStatus, report::Verdict,
};
use crate::{
    net::{Call, CheckReply, CheckVerdict, PollCheck, Reply, StartCheck, UNKNOWN_CALL},
    process::{
        lock,
        runtime::{Instant, random},
    },
};

/// Election timeouts for which a member may fail to respond to polls.
const SILENCE: u32 = 5;
/// Longest periodic comparison.
const PERIODIC_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// A periodic comparison that this node could not take part in is repeated after this, or after the interval.
const RETRY: Duration = Duration::from_secs(600);

/// One member in a verification.
struct Participant {
    result: MemberVerification,
    progress: Progress,
    last_response: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Running,
    /// It waits for the verdict.
    Done,
    /// It takes no part, or no longer.
    Out,
}

impl Participant {
    fn set(&mut self, progress: Progress, status: VerifyStatus, detail: String) {
        (self.progress, self.result.status, self.result.detail) = (progress, status, detail);
    }

    fn finish(&mut self, reply: CheckReply, index: Option<u64>) {
        let digest = <[u8; 32]>::try_from(reply.digest).ok();
        self.result.digest = digest.filter(|_| Some(reply.index) == index);
        self.result.scrubbed_bytes = reply.scrubbed_bytes;
        let incomplete = |detail: &str| (VerifyStatus::Incomplete, detail.to_owned());
        let (status, detail) = if reply.diverged {
            (VerifyStatus::Diverged, reply.damage)
        } else if !reply.damage.is_empty() {
            (VerifyStatus::Damaged, reply.damage)
        } else if index.is_none() {
            incomplete("digests were not compared: the cluster accepts no writes")
        } else if !reply.error.is_empty() {
            incomplete(&reply.error)
        } else if self.result.digest.is_none() {
            incomplete("its digest is for another log index")
        } else {
            (VerifyStatus::Healthy, String::new())
        };
        self.set(Progress::Done, status, detail);
    }
}

impl Integrity {
    /// Starts a comparison when this node has not taken part in one for an interval, whoever started that.
    pub(super) async fn compare_periodically(self: Arc<Self>) {
        loop {
            self.until_due(|| *lock(&self.compared)).await;
            let before = *lock(&self.compared);
            let deadline = Instant::now() + PERIODIC_TIMEOUT;
            let verification = self.verify(false, VerifySpeed::Throttled, deadline).await;
            let (index, healthy) = (verification.index, verification.is_healthy());
            tracing::info!(index, healthy, "digest comparison finished");
            if *lock(&self.compared) == before {
                let interval = self.options.borrow().interval;
                sleep(interval.map_or(RETRY, |interval| interval.min(RETRY))).await;
            }
        }
    }

    /// See [`crate::Raft::verify`]. Without `scrub` the members only compute digests.
    pub(crate) async fn verify(
        self: &Arc<Self>,
        scrub: bool,
        speed: VerifySpeed,
        deadline: Instant,
    ) -> Verification {
        let round = (u128::from(random()) << 64 | u128::from(random() | 1)).to_ne_bytes();
        let start = StartCheck {
            round: round.to_vec(),
            scrub,
            throttled: speed == VerifySpeed::Throttled,
        };
        let mut members = self.participants();
        join_all(members.iter_mut().map(|member| self.enlist(member, &start))).await;
        let proposed = tokio::time::timeout_at(deadline, self.propose_empty(round)).await;
        let index = proposed.ok().and_then(Result::ok).map(|it| it.index);
        let mut poll = PollCheck {
            round: round.to_vec(),
            index: index.unwrap_or(0),
            verdict: None,
        };
        loop {
            join_all(members.iter_mut().map(|it| self.poll(it, &poll, index))).await;
            let is_running = |member: &Participant| member.progress == Progress::Running;
            if !members.iter().any(is_running) || Instant::now() >= deadline {
                break;
            }
            sleep(self.cluster.timing.heartbeat).await;
        }
        let mut results: Vec<_> = members.iter().map(|it| it.result.clone()).collect();
        let verdict = Verdict::of(&results);
        for result in &mut results {
            verdict.apply_to(result);
        }
        poll.verdict = Some(verdict.into());
        let taking_part = members.iter().filter(|it| it.progress != Progress::Out);
        join_all(taking_part.map(|member| self.announce(member.result.raft_id, &poll))).await;
        Verification {
            index,
            members: results,
        }
    }

    fn participants(&self) -> Vec<Participant> {
        self.cluster.metrics(|metrics| {
            let membership = &metrics.membership_config;
            let participant = |(id, info): (&u64, &crate::types::PeerInfo)| Participant {
                result: MemberVerification {
                    raft_id: *id,
                    name: info.name.clone(),
                    voter: membership.voter_ids().any(|voter| voter == *id),
                    status: VerifyStatus::Incomplete,
                    detail: "it did not finish before the deadline".to_owned(),
                    digest: None,
                    scrubbed_bytes: 0,
                },
                progress: Progress::Running,
                last_response: Instant::now(),
            };
            membership.nodes().map(participant).collect()
        })
    }

    async fn enlist(self: &Arc<Self>, member: &mut Participant, start: &StartCheck) {
        let id = member.result.raft_id;
        let reply = if id == self.cluster.raft_id {
            Ok(self.start_check(start))
        } else {
            self.call(id, Call::StartCheck(start.clone())).await
        };
        let (status, detail) = match reply {
            Ok(Reply::Done(_)) => return,
            Ok(Reply::Failed(why)) if why == UNKNOWN_CALL => (
                VerifyStatus::Unsupported,
                "its version cannot verify its data; upgrade it".to_owned(),
            ),
            Ok(Reply::Failed(why)) | Err(why) => (VerifyStatus::Incomplete, why),
            Ok(_) => (VerifyStatus::Incomplete, "unexpected response".to_owned()),
        };
        member.set(Progress::Out, status, detail);
    }

    /// Also polls a member that is done, which would otherwise forget its digest before the verdict.
    async fn poll(&self, member: &mut Participant, poll: &PollCheck, index: Option<u64>) {
        if member.progress == Progress::Out {
            return;
        }
        let why = match self.poll_member(member.result.raft_id, poll).await {
            Ok(Reply::Check(reply)) => {
                member.last_response = Instant::now();
                if reply.done {
                    member.finish(reply, index);
                }
                return;
            }
            Err(_) if member.last_response.elapsed() < self.election_timeouts(SILENCE) => return,
            Ok(Reply::Failed(why)) | Err(why) => why,
            Ok(_) => "unexpected response".to_owned(),
        };
        if member.progress == Progress::Running {
            member.set(Progress::Out, VerifyStatus::Incomplete, why);
        }
        member.progress = Progress::Out;
    }

    /// A member that misses the verdict learns it from the next comparison.
    async fn announce(&self, id: u64, verdict: &PollCheck) {
        if let Err(error) = self.poll_member(id, verdict).await {
            tracing::warn!(node = id, %error, "a member did not receive the result of a digest comparison");
        }
    }

    async fn poll_member(&self, id: u64, poll: &PollCheck) -> Result<Reply, String> {
        if id == self.cluster.raft_id {
            return Ok(self.poll_check(poll.clone()));
        }
        self.call(id, Call::PollCheck(poll.clone())).await
    }

    async fn call(&self, id: u64, call: Call) -> Result<Reply, String> {
        let links = self.cluster.links.as_ref();
        let link = links.ok_or("this node has no cluster network")?.control(id);
        let reply = link.call(call, self.election_timeouts(2)).await;
        reply.map_err(|error| format!("it is unreachable: {error}"))
    }
}

impl From<Verdict> for CheckVerdict {
    fn from(verdict: Verdict) -> Self {
        let undecided = verdict == Verdict::Undecided;
        let (digest, voters) = match verdict {
            Verdict::Majority(digest, voters) => (digest.to_vec(), voters),
            Verdict::Undecided | Verdict::TooFew => Default::default(),
        };
        Self {
            digest,
            voters,
            undecided,
        }
    }
}
