//! What operators do together, each with a share of the recovery key: a new root token, new shares, a new root key.
//!
//! In: shares, one by one. Out: how many there are, and with the last one what they were given for.
//!
//! A caller whose token may use an endpoint may do so everywhere. Without one it takes a listener that lets shares suffice, or a lost
//! root token would be the end.
//!
//! Invariants
//! - There is one attempt of each kind at a time, in the memory of the leader. It ends when another node leads.
//! - Until there are enough shares, nothing tells whether one is right; then, only whether all of them were.
//! - A caller without a token cannot end or hinder an attempt that was begun with one, unless nothing has come for [`ATTEMPT_PROTECTION_PERIOD`]: its
//!   token may be gone. (CVE-2026-5807)
//! - Guessing keys costs the HSM one call a second.
//! - Shares are wiped with the attempt.

pub(in crate::sys) mod generate_root;
pub(in crate::sys) mod rekey;

use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName, HeaderValue};
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Capabilities, Failure, Secret, encoding};
use zeroize::Zeroizing;

use crate::{
    ports::{NodeRole, RECOVERY_KEY_LEN, ShamirConfig},
    state::attempts::{AttemptSlotState, OperatorAttempt, ShareCollection},
    sys::SysContext,
};

/// Set by a node on what it sends to the leader: its listener lets shares suffice. Never taken from a client.
static SHARES_SUFFICE_HEADER: HeaderName = HeaderName::from_static("x-strongroom-shares-suffice");
/// After shares that were not the cluster's, none are tried for so long.
const WRONG_SHARES_DELAY: Duration = Duration::from_secs(1);
/// How long an attempt that was begun with a token is out of reach for those without, after its last share.
const ATTEMPT_PROTECTION_PERIOD: Duration = Duration::from_secs(10 * 60);
/// Longest wait for the voters' word that this node leads.
const LEADER_CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// What a listener lets shares do without a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnauthenticatedShareAccess {
    /// Make a root token.
    pub for_root_token: bool,
    /// Replace the shares, or the root key.
    pub for_rekey: bool,
}

/// What shares are given for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShareOperation {
    RootToken,
    Rekey,
}

impl ShareOperation {
    fn from_path(path: &str) -> Option<Self> {
        let is_below = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
        if is_below(generate_root::PATHS) {
            Some(Self::RootToken)
        } else if is_below(rekey::PATHS) {
            Some(Self::Rekey)
        } else {
            None
        }
    }

    /// The listener's option.
    fn listener_option(self) -> &'static str {
        match self {
            Self::RootToken => "disable_unauthed_generate_root_endpoints",
            Self::Rekey => "disable_unauthed_rekey_endpoints",
        }
    }
}

/// Whether `path` is one of the endpoints here.
pub(crate) fn is_share_endpoint(path: &str) -> bool {
    ShareOperation::from_path(path).is_some()
}

/// Whether the listener that a request came through lets shares suffice. `here`: this node's own listener took it, and that is
/// its setting; the leader is told by a header.
pub(crate) fn resolve_unauthenticated_access(
    path: &str,
    headers: &mut HeaderMap,
    listener_setting: Option<UnauthenticatedShareAccess>,
) -> bool {
    let Some(kind) = ShareOperation::from_path(path) else {
        return false;
    };
    let Some(settings) = listener_setting else {
        return headers.contains_key(&SHARES_SUFFICE_HEADER);
    };
    headers.remove(&SHARES_SUFFICE_HEADER);
    let is_allowed = match kind {
        ShareOperation::RootToken => settings.for_root_token,
        ShareOperation::Rekey => settings.for_rekey,
    };
    if is_allowed {
        headers.insert(
            SHARES_SUFFICE_HEADER.clone(),
            HeaderValue::from_static("true"),
        );
    }
    is_allowed
}

/// Makes sure that this node leads, and tells whether the caller has a token that may do this.
async fn authorize_on_leader(cx: SysContext<'_>) -> Result<bool, Failure> {
    let (sys, core) = (cx.engine, cx.engine.core()?);
    // One that has been deposed and does not know yet must not collect shares.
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
    if !has_token && !sys.shares_suffice {
        let path = format!("sys/{}", cx.request.path);
        let option = ShareOperation::from_path(&path).map_or("", ShareOperation::listener_option);
        return Err(Failure::DeniedBecause(format!(
            "permission denied: this listener does not accept recovery shares without a valid token whose policy allows this request; use such a token, a listener on a loopback address, or one with {option} = false"
        )));
    }
    Ok(has_token)
}

/// Shares that are needed; 0: there are none.
async fn share_threshold(cx: SysContext<'_>) -> Result<usize, Failure> {
    let sharing = cx.engine.node.shares().sharing().await?;
    Ok(usize::from(sharing.threshold))
}

/// The same for who wants to give some.
async fn require_share_threshold(cx: SysContext<'_>) -> Result<usize, Failure> {
    match share_threshold(cx).await? {
        0 => Err(Failure::bad_request(
            "this cluster has no recovery shares yet: generate them at sys/rotate/recovery/init, which requires sudo",
        )),
        threshold => Ok(threshold),
    }
}

/// Checks how somebody wants a key to be shared, in the real server's words.
pub(super) fn validate_sharing(shares: u32, threshold: u32) -> Result<ShamirConfig, &'static str> {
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
    /// See [`decode`].
    fn decode(&self, threshold: usize) -> Result<Zeroizing<Vec<u8>>, Failure> {
        decode_share(self.key.reveal(), threshold)
    }
}

/// A share as clients send it, if it can be one of those of which `needed` are needed.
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
    // One share of one is the key itself.
    let expected_len = RECOVERY_KEY_LEN + usize::from(threshold > 1);
    if share.len() != expected_len {
        let actual_len = share.len();
        return Err(Failure::BadRequest(format!(
            "invalid key: a share of this cluster has {expected_len} bytes, not {actual_len}"
        )));
    }
    Ok(share)
}

impl<Wanted> OperatorAttempt<Wanted> {
    fn is_protected(&self) -> bool {
        self.is_authenticated && self.last_activity_at.elapsed() < ATTEMPT_PROTECTION_PERIOD
    }
}

impl<Wanted> AttemptSlotState<Wanted> {
    /// Refuses callers without a token if the attempt was begun with one. `what` it is, for people.
    fn check_may_modify(&self, has_token: bool, operation_name: &str) -> Result<(), Failure> {
        match &self.attempt {
            Some(attempt) if attempt.is_protected() && !has_token => {
                Err(Failure::DeniedBecause(format!(
                    "permission denied: the {operation_name} in progress was started with a token and requires one; without a token, start a new attempt after ten minutes of inactivity"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether an attempt can begin now.
    fn check_may_begin(&self, has_token: bool, operation_name: &str) -> Result<(), Failure> {
        match &self.attempt {
            // Anybody may have begun that one, or its token may be gone.
            Some(attempt) if has_token && !attempt.is_authenticated => Ok(()),
            Some(attempt) if attempt.is_authenticated && !attempt.is_protected() => Ok(()),
            Some(_) => Err(Failure::BadRequest(format!(
                "{operation_name} already in progress"
            ))),
            None => Ok(()),
        }
    }

    fn begin(&mut self, cx: SysContext<'_>, has_token: bool, params: Wanted) {
        self.attempt = Some(OperatorAttempt {
            collected_shares: ShareCollection::new(),
            is_authenticated: has_token,
            last_activity_at: Instant::now(),
            params,
        });
        // Carried out again it would find an attempt in progress.
        cx.engine.mark_changed();
    }

    /// The attempt that a share is meant for, if it can be tried now.
    fn attempt_for_nonce(
        &mut self,
        nonce: &str,
        operation_name: &str,
    ) -> Result<&mut OperatorAttempt<Wanted>, Failure> {
        let Some(attempt) = &mut self.attempt else {
            return Err(Failure::BadRequest(format!(
                "no {operation_name} in progress: none was started, or the leader has changed; start it again"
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
            .is_some_and(|refused_at| refused_at.elapsed() < WRONG_SHARES_DELAY)
        {
            let reason = "incorrect shares were submitted less than a second ago; try again";
            return Err(Failure::RateLimited(reason.to_owned()));
        }
        attempt.last_activity_at = Instant::now();
        Ok(attempt)
    }

    /// What has come of the last share. `None`: they are wrong.
    fn record_outcome<Made>(
        &mut self,
        cx: SysContext<'_>,
        shares: Vec<Zeroizing<Vec<u8>>>,
        outcome: Result<Option<Made>, Failure>,
        operation_name: &str,
    ) -> Result<Made, Failure> {
        match outcome {
            Ok(Some(value)) => Ok(value),
            Ok(None) => {
                self.last_rejected_at = Some(Instant::now());
                // Carried out again, this share would be the first of the next set.
                cx.engine.mark_changed();
                tracing::warn!("the submitted shares do not reconstruct the recovery key");
                Err(Failure::BadRequest(format!(
                    "{operation_name} aborted: the shares do not reconstruct the recovery key; at least one is incorrect, and all must be submitted again"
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
    fn an_attempt_whose_token_may_be_gone_does_not_stay_in_the_way() {
        for (has_token, idle, allowed) in [
            (false, Duration::ZERO, true),
            (true, Duration::ZERO, false),
            (true, ATTEMPT_PROTECTION_PERIOD, true),
        ] {
            let state = AttemptSlotState {
                attempt: Some(OperatorAttempt {
                    collected_shares: ShareCollection::new(),
                    is_authenticated: has_token,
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
    fn a_share_counts_once_and_the_last_one_can_come_again() {
        let share = |of: u8| Zeroizing::new(vec![of; 33]);
        let mut collection = ShareCollection::new();
        for (of, progress) in [(1, 1), (1, 1), (2, 2)] {
            assert!(collection.add_share(share(of), 3).is_none());
            assert_eq!(collection.progress(), progress);
        }
        let all = collection.add_share(share(3), 3).unwrap();
        assert_eq!((all.len(), collection.progress()), (3, 0));
        collection.restore_all_but_last(all);
        assert_eq!(collection.progress(), 2);
        assert!(collection.add_share(share(3), 3).is_some());
    }

    #[test]
    fn a_key_is_shared_so_that_it_can_be_had_again() {
        for (shares, threshold, why) in [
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
            match validate_sharing(shares, threshold) {
                Ok(got) => assert_eq!((why, got.shares.into()), ("", shares)),
                Err(error) => assert!(!why.is_empty() && error.contains(why), "{error}"),
            }
        }
    }

    #[test]
    fn only_the_own_listeners_setting_counts() {
        let open = UnauthenticatedShareAccess {
            for_root_token: true,
            for_rekey: false,
        };
        let shut = UnauthenticatedShareAccess::default();
        for (path, here, forged, suffice) in [
            ("sys/generate-root/attempt", Some(open), false, true),
            ("sys/generate-root-token/update", Some(shut), true, false),
            ("sys/rekey/init", Some(open), true, false),
            ("sys/rotate/recovery/init", Some(open), false, false),
            ("sys/rotate/recovery/init", None, true, true),
            ("sys/rotate/recovery/init", None, false, false),
            ("sys/mounts", Some(open), false, false),
        ] {
            let mut headers = HeaderMap::new();
            if forged {
                headers.insert(
                    SHARES_SUFFICE_HEADER.clone(),
                    HeaderValue::from_static("true"),
                );
            }
            assert_eq!(
                resolve_unauthenticated_access(path, &mut headers, here),
                suffice,
                "{path}"
            );
            if here.is_some() && is_share_endpoint(path) {
                assert_eq!(
                    headers.contains_key(&SHARES_SUFFICE_HEADER),
                    suffice,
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
