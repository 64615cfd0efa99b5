//! Authenticates joining nodes: challenges that only the cluster's HSM key decrypts, and the proofs
//! derived from them.
//!
//! A challenge is a secret, wrapped by the leader's HSM, and a numbered nonce. One secret serves
//! all requests within a minute, so unauthenticated clients cause one HSM call a minute (one a
//! second while the HSM fails), however many requests they send, and cannot keep a node from
//! joining. The joiner's answer is an HMAC under the secret over all its claims about itself. The
//! leader's response to that, the grant, has an HMAC over all its fields.
//!
//! Invariants
//! - No state is stored for a client that requests a challenge, only for one that has
//!   authenticated. Such state caused Vault's CVE-2024-8185.
//! - A challenge is valid for one join, of the node that it was issued to, at the leader that
//!   issued it, in the same term.
//! - A join invalidates every earlier challenge for that node name, so an answer that is replayed,
//!   or that an attacker has delayed, cannot replace the member of that name.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use parking_lot::Mutex;
use strongroom_base::errors::format_chain;
use strongroom_core::ports::{JoinAnswerRequest, JoinChallenge, JoinError, JoinGrant};
use strongroom_seal::{
    config::SealConfig, constant_time_eq, hmac_sha256, hsm::Hsm, secret::SecretBytes,
};

/// The path that the wrapped secret is bound to. Nothing is stored there, so a challenge cannot be
/// mistaken for a stored value.
pub(crate) const CHALLENGE_PATH: &str = "core/join-challenge";
/// How long new challenges use the same secret.
const SECRET_ISSUE_PERIOD: Duration = Duration::from_secs(60);
/// How long answers under a secret are accepted. The margin over [`SECRET_ISSUE_PERIOD`] allows for
/// the joiner's HSM and a slow start.
const SECRET_ACCEPT_PERIOD: Duration = Duration::from_secs(120);
/// After a failure, the HSM is not called again for this long.
const HSM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The leader's side of a join: issues challenges and verifies answers.
#[derive(Default)]
pub(crate) struct JoinGate {
    issued: Mutex<IssuedChallenges>,
    /// The time and reason of the HSM's last failure. The lock is held while the HSM wraps a
    /// secret, so that one call serves all waiting requests.
    last_wrap_failure: tokio::sync::Mutex<Option<(Instant, String)>>,
}

impl JoinGate {
    /// Issues a challenge for the node named `server_id`, as the leader of `term`. `config` lists
    /// the keys that the HSM has in use.
    pub(crate) async fn issue_challenge(
        &self,
        hsm: &Hsm,
        config: &SealConfig,
        term: u64,
        server_id: &str,
    ) -> Result<JoinChallenge, JoinError> {
        if let Some(issued) = self.issued.lock().issue(config, term, server_id) {
            return issued;
        }

        let mut last_failure = self.last_wrap_failure.lock().await;
        // Another request may have created a secret while this one waited for the lock.
        if let Some(issued) = self.issued.lock().issue(config, term, server_id) {
            return issued;
        }
        if let Some((failed_at, reason)) = &*last_failure
            && failed_at.elapsed() < HSM_RETRY_DELAY
        {
            return Err(JoinError::Unavailable(reason.clone()));
        }

        let secret = SecretBytes::random(32).map_err(|e| JoinError::Failed(format_chain(&e)))?;
        #[expect(clippy::disallowed_methods, reason = "creates the join challenge")]
        let wrapped = match hsm
            .wrap_core_with_available_seals(CHALLENGE_PATH, &secret)
            .await
        {
            Ok(wrapped) => BASE64.encode(wrapped),
            Err(error) => {
                let reason = format_chain(&error);
                *last_failure = Some((Instant::now(), reason.clone()));
                return Err(JoinError::Unavailable(reason));
            }
        };

        let mut issued = self.issued.lock();
        issued.secrets.push(Arc::new(ChallengeSecret {
            secret,
            wrapped,
            seal_config: config.clone(),
            term,
            created_at: Instant::now(),
        }));
        issued.issue(config, term, server_id).unwrap_or_else(|| {
            Err(JoinError::Failed(
                "the join challenge expired before it was issued".to_owned(),
            ))
        })
    }

    /// Verifies an answer and consumes its challenge. Returns the secret with which to sign the
    /// grant.
    pub(crate) fn verify_answer(
        &self,
        term: u64,
        request: &JoinAnswerRequest,
    ) -> Result<Arc<ChallengeSecret>, JoinError> {
        self.issued.lock().verify(term, request)
    }
}

/// The recent secrets and joins.
#[derive(Default)]
struct IssuedChallenges {
    /// Ordered from oldest to newest.
    secrets: Vec<Arc<ChallengeSecret>>,
    /// The number of the latest challenge.
    last_challenge_number: u64,
    /// The latest join of each node name.
    recent_joins: HashMap<String, RecentJoin>,
}

/// A join, which invalidates the earlier challenges for its node name.
struct RecentJoin {
    joined_at: Instant,
    /// The number of the latest challenge at the time of the join.
    last_invalid_challenge: u64,
}

/// The secret that the challenges of one period share.
pub(crate) struct ChallengeSecret {
    secret: SecretBytes,
    /// The secret, wrapped by the HSM, in base64.
    wrapped: String,
    /// The seal configuration, which lists the keys that wrap the secret.
    seal_config: SealConfig,
    /// The term of the leader that created it. Another leader does not know which nodes have joined
    /// since.
    term: u64,
    created_at: Instant,
}

impl IssuedChallenges {
    /// Returns `None` if there is no usable secret.
    fn issue(
        &mut self,
        config: &SealConfig,
        term: u64,
        server_id: &str,
    ) -> Option<Result<JoinChallenge, JoinError>> {
        self.prune_expired(term);
        let is_usable = |secret: &&Arc<ChallengeSecret>| {
            secret.created_at.elapsed() < SECRET_ISSUE_PERIOD && secret.seal_config == *config
        };
        let secret = self.secrets.last().filter(is_usable)?;
        self.last_challenge_number += 1;
        let config = serde_json::to_value(config).map_err(|e| JoinError::Failed(e.to_string()));
        Some(config.map(|seal_config| JoinChallenge {
            challenge: secret.wrapped.clone(),
            nonce: challenge_nonce(&secret.secret, self.last_challenge_number, server_id),
            seal_config,
        }))
    }

    fn verify(
        &mut self,
        term: u64,
        request: &JoinAnswerRequest,
    ) -> Result<Arc<ChallengeSecret>, JoinError> {
        self.prune_expired(term);
        let reject = |reason: &str| Err(JoinError::Refused(reason.to_owned()));
        let number = request.nonce.split_once('.').map(|(number, _)| number);
        let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) else {
            return Err(JoinError::BadRequest("the nonce is malformed".to_owned()));
        };
        let Ok(answer) = BASE64.decode(&request.answer) else {
            return Err(JoinError::BadRequest("the answer is not base64".to_owned()));
        };

        let matches_nonce = |secret: &&Arc<ChallengeSecret>| {
            let nonce = challenge_nonce(&secret.secret, number, &request.server_id);
            constant_time_eq(nonce.as_bytes(), request.nonce.as_bytes())
        };
        let Some(secret) = self.secrets.iter().find(matches_nonce).cloned() else {
            return reject(
                "the challenge has expired, or leadership has changed; request a new challenge",
            );
        };
        if !constant_time_eq(&joiner_proof(&secret.secret, request), &answer) {
            return reject(
                "the answer to the challenge is wrong: this node's HSM does not hold the \
                 cluster's seal key",
            );
        }

        let previous_join = self.recent_joins.get(&request.server_id);
        if previous_join.is_some_and(|join| number <= join.last_invalid_challenge) {
            return reject(
                "a node with this name has joined in the meantime; request a new challenge",
            );
        }
        let join = RecentJoin {
            joined_at: Instant::now(),
            last_invalid_challenge: self.last_challenge_number,
        };
        self.recent_joins.insert(request.server_id.clone(), join);
        Ok(secret)
    }

    /// Drops the secrets and joins that no valid answer can refer to any more.
    fn prune_expired(&mut self, term: u64) {
        self.secrets.retain(|secret| {
            secret.term == term && secret.created_at.elapsed() < SECRET_ACCEPT_PERIOD
        });
        self.recent_joins
            .retain(|_, join| join.joined_at.elapsed() < SECRET_ACCEPT_PERIOD);
    }
}

/// Returns the number of a challenge with its HMAC. Without the secret, an attacker cannot forge a
/// nonce that will be issued later.
fn challenge_nonce(secret: &SecretBytes, number: u64, server_id: &str) -> String {
    let parts: [&[u8]; 3] = [
        b"strongroom-join-challenge",
        &number.to_be_bytes(),
        server_id.as_bytes(),
    ];
    format!("{number}.{}", hex::encode(hmac_sha256(secret, &parts)))
}

/// The joiner's proof: an HMAC over all its claims about itself.
pub(crate) fn joiner_proof(secret: &SecretBytes, request: &JoinAnswerRequest) -> [u8; 32] {
    // Destructured without `..`, so that a new field cannot be left out by accident.
    let JoinAnswerRequest {
        server_id,
        answer: _,
        nonce,
        salt,
        cluster_addr,
        api_addr,
        hostname,
        version,
        non_voter,
        leader_ineligible,
        upgrade_version,
        redundancy_zone,
    } = request;
    let parts: [&[u8]; 12] = [
        b"strongroom-join-answer",
        server_id.as_bytes(),
        nonce.as_bytes(),
        salt.as_bytes(),
        cluster_addr.as_bytes(),
        api_addr.as_bytes(),
        hostname.as_bytes(),
        version.as_bytes(),
        &[u8::from(*non_voter)],
        &[u8::from(*leader_ineligible)],
        upgrade_version.as_bytes(),
        redundancy_zone.as_bytes(),
    ];
    hmac_sha256(secret, &parts)
}

/// The leader's proof: an HMAC over the grant for the node that has sent `answer`.
fn grant_proof(secret: &SecretBytes, answer: &str, grant: &JoinGrant) -> [u8; 32] {
    let JoinGrant {
        cluster_id,
        raft_id,
        seal_bundle,
        proof: _,
    } = grant;
    let parts: [&[u8]; 5] = [
        b"strongroom-join-grant",
        answer.as_bytes(),
        cluster_id.as_bytes(),
        &raft_id.to_be_bytes(),
        seal_bundle.as_bytes(),
    ];
    hmac_sha256(secret, &parts)
}

impl ChallengeSecret {
    /// The feature level that the joiner has shown it supports, by reading the challenge's seal
    /// configuration.
    pub(crate) fn feature_level(&self) -> u32 {
        self.seal_config.level()
    }

    /// Sets the proof of `grant`.
    pub(crate) fn sign_grant(&self, answer: &str, grant: &mut JoinGrant) {
        grant.proof = BASE64.encode(grant_proof(&self.secret, answer, grant));
    }
}

/// Whether `grant` is from the leader that issued the challenge, and for this `answer`.
pub(crate) fn is_grant_authentic(secret: &SecretBytes, answer: &str, grant: &JoinGrant) -> bool {
    let received_proof = BASE64.decode(&grant.proof).unwrap_or_default();
    constant_time_eq(&grant_proof(secret, answer, grant), &received_proof)
}

#[cfg(test)]
mod tests {
    use strongroom_seal::config::ShareConfig;

    use super::*;

    const TERM: u64 = 3;

    fn config() -> SealConfig {
        let recovery = ShareConfig {
            shares: 1,
            threshold: 1,
        };
        SealConfig::new(recovery, Vec::new())
    }

    fn secret(byte: u8) -> SecretBytes {
        SecretBytes::from(vec![byte; 32])
    }

    /// A leader whose HSM has wrapped a secret.
    fn leader() -> IssuedChallenges {
        let mut issued = IssuedChallenges::default();
        issued.secrets.push(Arc::new(ChallengeSecret {
            secret: secret(7),
            wrapped: "wrapped".to_owned(),
            seal_config: config(),
            term: TERM,
            created_at: Instant::now(),
        }));
        issued
    }

    /// Issues a challenge to the node `name`, and returns that node's correct answer.
    fn answer(issued: &mut IssuedChallenges, name: &str) -> JoinAnswerRequest {
        let challenge = issued.issue(&config(), TERM, name).unwrap().unwrap();
        let mut answer = JoinAnswerRequest {
            server_id: name.to_owned(),
            answer: String::new(),
            nonce: challenge.nonce,
            salt: "00".to_owned(),
            cluster_addr: "127.0.0.1:8201".to_owned(),
            api_addr: "https://127.0.0.1:8200".to_owned(),
            hostname: "h".to_owned(),
            version: "v".to_owned(),
            non_voter: false,
            leader_ineligible: false,
            upgrade_version: "v".to_owned(),
            redundancy_zone: "a".to_owned(),
        };
        answer.answer = BASE64.encode(joiner_proof(&secret(7), &answer));
        answer
    }

    #[test]
    fn changing_any_field_of_an_answer_invalidates_it() {
        let changes: [fn(&mut JoinAnswerRequest); 13] = [
            |a| a.server_id = "n3".to_owned(),
            |a| a.nonce.push('0'),
            |a| a.nonce = a.nonce.replacen('1', "2", 1),
            |a| a.salt.push('0'),
            |a| a.cluster_addr = "127.0.0.1:9999".to_owned(),
            |a| a.api_addr.push('x'),
            |a| a.hostname.push('x'),
            |a| a.version.push('x'),
            |a| a.non_voter = true,
            |a| a.leader_ineligible = true,
            |a| a.upgrade_version.push('x'),
            |a| a.redundancy_zone.push('x'),
            |a| a.answer = BASE64.encode([0; 32]),
        ];
        let mut leader = leader();
        let good = answer(&mut leader, "n2");
        for (at, change) in changes.iter().enumerate() {
            let mut bad = good.clone();
            change(&mut bad);
            let refused = leader.verify(TERM, &bad);
            assert!(matches!(refused, Err(JoinError::Refused(_))), "{at}");
        }
        assert!(leader.verify(TERM, &good).is_ok());
    }

    #[test]
    fn a_join_invalidates_all_earlier_challenges_for_its_node_name() {
        let mut leader = leader();
        let held_back = answer(&mut leader, "n2");
        let used = answer(&mut leader, "n2");
        let later = answer(&mut leader, "n2");
        let other = answer(&mut leader, "n3");
        assert!(leader.verify(TERM, &used).is_ok());
        for (what, void) in [
            ("sent again", &used),
            ("older", &held_back),
            ("newer", &later),
        ] {
            assert!(leader.verify(TERM, void).is_err(), "{what}");
        }
        assert!(
            leader.verify(TERM, &other).is_ok(),
            "another node's challenge stays valid"
        );
        let wiped = answer(&mut leader, "n2");
        assert!(
            leader.verify(TERM, &wiped).is_ok(),
            "a wiped node can rejoin with a new challenge"
        );
    }

    #[test]
    fn a_challenge_expires_with_the_raft_term_and_after_the_accept_period() {
        let mut leader = leader();
        let early = answer(&mut leader, "n2");
        // Another node led in between, and may have admitted the same node.
        assert!(leader.verify(TERM + 2, &early).is_err());
        assert!(leader.issue(&config(), TERM + 2, "n2").is_none());
        assert!(leader.secrets.is_empty());

        let mut leader = self::leader();
        let early = answer(&mut leader, "n2");
        let age = |leader: &mut IssuedChallenges, age| {
            let mut secret = Arc::into_inner(leader.secrets.remove(0)).unwrap();
            secret.created_at = Instant::now().checked_sub(age).unwrap();
            leader.secrets.push(Arc::new(secret));
        };
        age(&mut leader, SECRET_ISSUE_PERIOD);
        assert!(leader.issue(&config(), TERM, "n2").is_none());
        assert!(
            leader.verify(TERM, &early).is_ok(),
            "a challenge that was already issued stays valid"
        );
        let other = ShareConfig {
            shares: 5,
            threshold: 3,
        };
        let other_keys = SealConfig::new(other, Vec::new());
        age(&mut leader, Duration::ZERO);
        assert!(leader.issue(&other_keys, TERM, "n2").is_none());
        let late = answer(&mut leader, "n4");
        age(&mut leader, SECRET_ACCEPT_PERIOD);
        assert!(leader.verify(TERM, &late).is_err());
    }

    #[test]
    fn a_malformed_nonce_is_refused() {
        for nonce in ["", "1", "x.00", "-1.00", "1.00", "99999999999999999999.00"] {
            let mut leader = leader();
            let mut bad = answer(&mut leader, "n2");
            bad.nonce = nonce.to_owned();
            assert!(leader.verify(TERM, &bad).is_err(), "{nonce}");
        }
    }

    #[test]
    fn a_grant_is_authentic_only_for_its_answer_and_with_all_fields_unchanged() {
        let mut leader = leader();
        let answer = answer(&mut leader, "n2");
        let mut good = JoinGrant {
            cluster_id: "c1".to_owned(),
            raft_id: 5,
            seal_bundle: "{}".to_owned(),
            proof: String::new(),
        };
        let proved = leader.verify(TERM, &answer).unwrap();
        proved.sign_grant(&answer.answer, &mut good);
        assert!(is_grant_authentic(&secret(7), &answer.answer, &good));
        assert!(!is_grant_authentic(&secret(7), "another", &good));
        assert!(!is_grant_authentic(&secret(8), &answer.answer, &good));
        let changes: [fn(&mut JoinGrant); 5] = [
            |g| g.cluster_id.push('0'),
            |g| g.raft_id = 6,
            |g| g.seal_bundle.push(' '),
            |g| g.proof.clear(),
            |g| g.proof.push('!'),
        ];
        for (at, change) in changes.iter().enumerate() {
            let mut bad = good.clone();
            change(&mut bad);
            assert!(
                !is_grant_authentic(&secret(7), &answer.answer, &bad),
                "{at}"
            );
        }
    }
}
