//! Operations that operators authorize together with shares of the recovery key: generating a root
//! token, replacing the shares, and rotating the root key.
//!
//! In: shares, one per request. Out: the progress, and with the last share the result of the
//! operation. An *attempt* is one such operation from its start until its last share. Each kind of
//! operation has an *attempt slot*, which holds its current attempt.
//!
//! A caller whose token allows an endpoint may use it on any listener. A caller without a token
//! needs a listener that is configured to accept shares without one. Without such a listener, a
//! lost root token could never be replaced.
//!
//! Invariants
//! - There is one attempt of each kind at a time, in the leader's memory. It ends when that node
//!   learns of another leader.
//! - Until the threshold is reached, a caller without a token cannot learn whether a share is
//!   correct. After that, only whether all of them were. A caller with a token has a wrong share
//!   rejected at once, if the shares are enrolled ([`ceremony`]).
//! - A caller without a token cannot cancel or obstruct an attempt that was started with one
//!   (CVE-2026-5807), unless it has been inactive for [`ATTEMPT_PROTECTION_PERIOD`], because the
//!   token that started it may no longer exist.
//! - A caller that guesses shares without a token causes at most one HSM call per second for each
//!   kind of attempt.
//! - Shares are zeroized when the attempt is dropped.

mod ceremony;
mod dr_rekey;
pub(in crate::sys) mod generate_root;
pub(crate) mod holders;
pub(in crate::sys) mod rekey;

use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName, HeaderValue};
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Capabilities, Failure, Secret, encoding};
use strongroom_responses::phrases::NO_RECOVERY_SHARES;
use zeroize::Zeroizing;

use crate::{
    ports::{NodeRole, RECOVERY_KEY_LEN, ShamirConfig},
    state::attempts::{AttemptSlotState, OperatorAttempt, ShareCollection},
    sys::SysContext,
};

/// Set by a node on a request that it forwards to the leader, if its listener accepts shares
/// without a token. Never accepted from a client.
static UNAUTHENTICATED_SHARES_HEADER: HeaderName =
    HeaderName::from_static("x-strongroom-shares-suffice");
/// After a set of wrong shares, further shares are rejected for this long.
const WRONG_SHARES_DELAY: Duration = Duration::from_secs(1);
/// How long after its last share an attempt that was started with a token is protected from callers
/// without one.
const ATTEMPT_PROTECTION_PERIOD: Duration = Duration::from_secs(10 * 60);
/// The maximum wait for the voters to confirm that this node is the leader.
const LEADER_CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The operations for which a listener accepts shares without a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnauthenticatedShareAccess {
    /// Generating a root token.
    pub for_root_token: bool,
    /// Replacing the shares or the root key.
    pub for_rekey: bool,
}

/// The operation that shares are submitted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShareOperation {
    RootToken,
    Rekey,
}

impl ShareOperation {
    fn from_path(path: &str) -> Option<Self> {
        let is_below = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
        if is_below(generate_root::PATH_PREFIXES) {
            Some(Self::RootToken)
        } else if is_below(rekey::PATH_PREFIXES) {
            Some(Self::Rekey)
        } else {
            None
        }
    }

    /// The name of the listener option that controls unauthenticated access to this operation.
    fn listener_option(self) -> &'static str {
        match self {
            Self::RootToken => "disable_unauthed_generate_root_endpoints",
            Self::Rekey => "disable_unauthed_rekey_endpoints",
        }
    }
}

/// Whether `path` belongs to one of the endpoints of this module.
pub(crate) fn is_share_endpoint(path: &str) -> bool {
    ShareOperation::from_path(path).is_some()
}

/// Whether the listener that received a request accepts shares without a token. `listener_setting`
/// is set if it is this node's own listener, and the result is then recorded in a header for the
/// leader. It is `None` for a forwarded request, where that header decides.
pub(crate) fn resolve_unauthenticated_access(
    path: &str,
    headers: &mut HeaderMap,
    listener_setting: Option<UnauthenticatedShareAccess>,
) -> bool {
    let Some(kind) = ShareOperation::from_path(path) else {
        return false;
    };
    let Some(settings) = listener_setting else {
        return headers.contains_key(&UNAUTHENTICATED_SHARES_HEADER);
    };
    headers.remove(&UNAUTHENTICATED_SHARES_HEADER);
    let is_allowed = match kind {
        ShareOperation::RootToken => settings.for_root_token,
        ShareOperation::Rekey => settings.for_rekey,
    };
    if is_allowed {
        headers.insert(
            UNAUTHENTICATED_SHARES_HEADER.clone(),
            HeaderValue::from_static("true"),
        );
    }
    is_allowed
}

/// Confirms that this node is the leader and that the caller may use the endpoint. Returns whether
/// the caller has a token that allows the request, which is what `has_token` means throughout this
/// folder.
async fn authorize_on_leader(cx: SysContext<'_>) -> Result<bool, Failure> {
    let sys = cx.engine;
    let core = sys.core()?;
    // A leader that was deposed and does not know it yet must not collect shares, so a quorum has
    // to confirm a read index.
    let deadline = sys.deadline.min(Instant::now() + LEADER_CONFIRM_TIMEOUT);
    core.storage().linearize(deadline).await?;
    if sys.node.role() != NodeRole::Leader {
        return Err(Failure::NotLeader);
    }

    let required = Capabilities::for_operation(cx.request.operation);
    let has_token = cx
        .request
        .rights
        .is_some_and(|capabilities| capabilities.contains(required));
    if !has_token && !sys.accepts_shares_without_token {
        let path = format!("sys/{}", cx.request.path);
        let option = ShareOperation::from_path(&path).map_or("", ShareOperation::listener_option);
        return Err(Failure::DeniedBecause(format!(
            "permission denied: this listener does not accept recovery shares without a valid \
             token whose policy allows this request; use such a token, a listener on a loopback \
             address, or one with {option} = false"
        )));
    }
    Ok(has_token)
}

/// The number of required shares, or 0 if the cluster has no shares.
async fn share_threshold(cx: SysContext<'_>) -> Result<usize, Failure> {
    let shamir_config = cx.engine.node.shares().sharing().await?;
    Ok(usize::from(shamir_config.threshold))
}

/// Like [`share_threshold`], but fails if the cluster has no shares.
async fn require_share_threshold(cx: SysContext<'_>) -> Result<usize, Failure> {
    match share_threshold(cx).await? {
        0 => Err(Failure::BadRequest(format!(
            "this cluster has {NO_RECOVERY_SHARES}: generate them at sys/rotate/recovery/init, \
             which requires sudo: `strongroom operator rotate-keys -target=recovery -init -verify`"
        ))),
        threshold => Ok(threshold),
    }
}

/// Validates a number of shares and a threshold. Clients match on fragments of the error messages.
pub(super) fn validate_shamir_config(
    shares: u32,
    threshold: u32,
) -> Result<ShamirConfig, &'static str> {
    let Ok(shares) = u8::try_from(shares) else {
        return Err("shares must be less than 256");
    };
    match (shares, u8::try_from(threshold)) {
        (0, _) => Err("shares must be at least one"),
        (2.., Ok(0 | 1)) => Err("threshold must be greater than one for multiple shares"),
        (_, Ok(0)) => Err("threshold must be at least one"),
        (_, Ok(threshold)) if threshold <= shares => Ok(ShamirConfig { shares, threshold }),
        _ => Err("threshold cannot be larger than shares"),
    }
}

/// A key share.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct SubmitShareRequest {
    /// One recovery or unseal key share, in hexadecimal or base64.
    key: Secret,
    /// The nonce of the attempt, or of its verification.
    nonce: String,
}

impl SubmitShareRequest {
    /// See [`decode_share`].
    fn decode(&self, threshold: usize) -> Result<Zeroizing<Vec<u8>>, Failure> {
        decode_share(self.key.reveal(), threshold)
    }
}

/// Decodes a share from hex or base64, and checks that its length fits a key with this `threshold`.
pub(super) fn decode_share(text: &str, threshold: usize) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let text = encoding::trimmed(text);
    if text.is_empty() {
        return Err(Failure::bad_request("the request needs a 'key'"));
    }
    let decoded = hex::decode(text)
        .map(Zeroizing::new)
        .or_else(|_| encoding::base64(text));
    let share =
        decoded.map_err(|_| Failure::bad_request("'key' must be a valid hex or base64 string"))?;
    // A Shamir share has one more byte than the key. With a threshold of one, the share is the key
    // itself.
    let expected_len = RECOVERY_KEY_LEN + usize::from(threshold > 1);
    if share.len() != expected_len {
        let actual_len = share.len();
        return Err(Failure::BadRequest(format!(
            "invalid key: a share of this cluster has {expected_len} bytes, not {actual_len}"
        )));
    }
    Ok(share)
}

impl<P> OperatorAttempt<P> {
    fn requires_token(&self) -> bool {
        self.was_started_with_token && self.last_activity_at.elapsed() < ATTEMPT_PROTECTION_PERIOD
    }
}

impl<P> AttemptSlotState<P> {
    /// Rejects a caller without a token if the attempt was started with one and is still protected.
    /// `operation_name` is used in the error.
    fn check_may_modify(&self, has_token: bool, operation_name: &str) -> Result<(), Failure> {
        match &self.attempt {
            Some(attempt) if attempt.requires_token() && !has_token => {
                Err(Failure::DeniedBecause(format!(
                    "permission denied: the {operation_name} in progress was started with a token \
                     and requires one; without a token, start a new attempt after ten minutes of \
                     inactivity"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Fails unless a new attempt can start now.
    fn check_may_begin(&self, has_token: bool, operation_name: &str) -> Result<(), Failure> {
        match &self.attempt {
            // A caller with a token may replace an attempt that was started without one. Any caller
            // may replace an attempt that was started with a token and is no longer protected.
            Some(attempt) if has_token && !attempt.was_started_with_token => Ok(()),
            Some(attempt) if attempt.was_started_with_token && !attempt.requires_token() => Ok(()),
            Some(_) => Err(Failure::BadRequest(format!(
                "{operation_name} already in progress"
            ))),
            None => Ok(()),
        }
    }

    fn begin(&mut self, cx: SysContext<'_>, has_token: bool, params: P) {
        self.attempt = Some(OperatorAttempt {
            collected_shares: ShareCollection::new(),
            was_started_with_token: has_token,
            last_activity_at: Instant::now(),
            params,
        });
        // The request must not be executed again, because it would then find an attempt in
        // progress.
        cx.engine.mark_changed_outside_command();
    }

    /// Returns the attempt with this nonce, if it can accept a share now.
    fn attempt_for_nonce(
        &mut self,
        nonce: &str,
        operation_name: &str,
    ) -> Result<&mut OperatorAttempt<P>, Failure> {
        let Some(attempt) = &mut self.attempt else {
            return Err(Failure::BadRequest(format!(
                "no {operation_name} in progress: none was started, or the leader has changed; \
                 start it again"
            )));
        };
        if nonce != attempt.collected_shares.nonce {
            return Err(Failure::BadRequest(format!(
                "incorrect nonce supplied; nonce for this {operation_name} operation is \"{}\"",
                attempt.collected_shares.nonce
            )));
        }

        if self
            .last_rejected_at
            .is_some_and(|rejected_at| rejected_at.elapsed() < WRONG_SHARES_DELAY)
        {
            let reason = "incorrect shares were submitted less than a second ago; try again";
            return Err(Failure::RateLimited(reason.to_owned()));
        }
        attempt.last_activity_at = Instant::now();
        Ok(attempt)
    }

    /// Records the outcome of the operation after the last share. `Ok(None)` means that the shares
    /// were wrong. After an error, all shares but the last are returned to the attempt.
    fn record_outcome<T>(
        &mut self,
        cx: SysContext<'_>,
        shares: Vec<Zeroizing<Vec<u8>>>,
        outcome: Result<Option<T>, Failure>,
        operation_name: &str,
    ) -> Result<T, Failure> {
        match outcome {
            Ok(Some(value)) => Ok(value),
            Ok(None) => {
                self.last_rejected_at = Some(Instant::now());
                // The request must not be executed again, because its share would then count as the
                // first of a new set of shares.
                cx.engine.mark_changed_outside_command();
                tracing::warn!("the submitted shares do not reconstruct the recovery key");
                Err(Failure::BadRequest(format!(
                    "{operation_name} aborted: the shares do not reconstruct the recovery key; \
                     at least one is incorrect, and all must be submitted again"
                )))
            }
            Err(error) => {
                if let Some(attempt) = &mut self.attempt {
                    attempt.collected_shares.restore_all_but_last(shares);
                }
                Err(error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_started_with_a_token_requires_one_until_its_protection_expires() {
        for (has_token, idle, allowed) in [
            (false, Duration::ZERO, true),
            (true, Duration::ZERO, false),
            (true, ATTEMPT_PROTECTION_PERIOD, true),
        ] {
            let state = AttemptSlotState {
                attempt: Some(OperatorAttempt {
                    collected_shares: ShareCollection::new(),
                    was_started_with_token: has_token,
                    last_activity_at: Instant::now().checked_sub(idle).unwrap(),
                    params: (),
                }),
                last_rejected_at: None,
            };
            assert!(state.check_may_modify(true, "rekey").is_ok());
            let unauthenticated = state.check_may_modify(false, "rekey");
            assert_eq!(unauthenticated.is_ok(), allowed, "{has_token} {idle:?}");
        }
    }

    #[test]
    fn a_duplicate_share_is_ignored_and_the_last_share_can_be_resubmitted() {
        let share = |byte: u8| Zeroizing::new(vec![byte; 33]);
        let mut collection = ShareCollection::new();
        for (byte, progress) in [(1, 1), (1, 1), (2, 2)] {
            assert!(collection.add_share(share(byte), 3).is_none());
            assert_eq!(collection.progress(), progress);
        }
        let all = collection.add_share(share(3), 3).unwrap();
        assert_eq!((all.len(), collection.progress()), (3, 0));
        collection.restore_all_but_last(all);
        assert_eq!(collection.progress(), 2);
        assert!(collection.add_share(share(3), 3).is_some());
    }

    #[test]
    fn share_count_and_threshold_are_validated() {
        for (shares, threshold, expected_error) in [
            (1, 1, ""),
            (5, 3, ""),
            (255, 255, ""),
            (0, 0, "at least one"),
            (1, 0, "threshold must be at least one"),
            (3, 0, "greater than one for multiple"),
            (256, 3, "less than 256"),
            (3, 4, "larger than shares"),
            (3, 300, "larger than shares"),
            (3, 1, "greater than one for multiple"),
        ] {
            match validate_shamir_config(shares, threshold) {
                Ok(got) => assert_eq!((expected_error, got.shares.into()), ("", shares)),
                Err(error) => assert!(
                    !expected_error.is_empty() && error.contains(expected_error),
                    "{error}"
                ),
            }
        }
    }

    #[test]
    fn the_header_allows_shares_without_a_token_only_in_a_forwarded_request() {
        let root_token_allowed = UnauthenticatedShareAccess {
            for_root_token: true,
            for_rekey: false,
        };
        let none_allowed = UnauthenticatedShareAccess::default();
        for (path, listener_setting, has_header, is_allowed) in [
            (
                "sys/generate-root/attempt",
                Some(root_token_allowed),
                false,
                true,
            ),
            (
                "sys/generate-root-token/update",
                Some(none_allowed),
                true,
                false,
            ),
            ("sys/rekey/init", Some(root_token_allowed), true, false),
            (
                "sys/rotate/recovery/init",
                Some(root_token_allowed),
                false,
                false,
            ),
            ("sys/rotate/recovery/init", None, true, true),
            ("sys/rotate/recovery/init", None, false, false),
            ("sys/mounts", Some(root_token_allowed), false, false),
        ] {
            let mut headers = HeaderMap::new();
            if has_header {
                headers.insert(
                    UNAUTHENTICATED_SHARES_HEADER.clone(),
                    HeaderValue::from_static("true"),
                );
            }
            assert_eq!(
                resolve_unauthenticated_access(path, &mut headers, listener_setting),
                is_allowed,
                "{path}"
            );
            if listener_setting.is_some() && is_share_endpoint(path) {
                assert_eq!(
                    headers.contains_key(&UNAUTHENTICATED_SHARES_HEADER),
                    is_allowed,
                    "{path}"
                );
            }
        }
    }

    #[test]
    fn a_share_may_have_white_space_around_it() {
        let share = [0xfb; RECOVERY_KEY_LEN];
        for text in [hex::encode(share), format!("{}+/s=", "+/v7".repeat(10))] {
            for text in [format!("{text}\n"), format!("\u{feff} {text}\r\n")] {
                assert_eq!(*decode_share(&text, 1).unwrap(), share, "{text:?}");
            }
        }
    }
}
