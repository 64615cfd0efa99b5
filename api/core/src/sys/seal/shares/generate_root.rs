//! `sys/generate-root-token/…` and the older `sys/generate-root/…`: generates a root token from key
//! shares. On a DR secondary, the same steps at
//! `sys/replication/dr/secondary/generate-operation-token/…` generate a DR operation token.
//!
//! In: shares, and a one-time password or an operator's PGP key. Out: a new root token, XORed with
//! the password or encrypted with the PGP key, so that the response alone is useless.
//!
//! With `revoke_others`, all other root tokens are revoked before the new token is returned,
//! because one of them may be compromised. Their child tokens become invalid with them, and the
//! expiry sweep then revokes their leases.
//!
//! An *attempt slot* holds the one token generation of its kind that is in progress, if any.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD as BASE64, STANDARD_NO_PAD},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Data, Endpoint, Failure, Placement, PlainJson, Secret, UnsupportedField, delete, encoding,
    random, read, write,
};
use tokio::sync::MutexGuard;
use zeroize::Zeroizing;

use super::{SubmitShareRequest, SysContext, ceremony};
use crate::{
    message::pgp::PgpKey,
    state::{
        attempts::{AttemptSlotState, GenerateTokenParams, TokenEncoding},
        token::{self, TOKEN_LEN},
    },
    storage::Batch,
    sys::Sys,
};

/// The path prefixes of these endpoints. The first responds with the result under `data`, as
/// clients of OpenBao 2.6 and later expect, and the others with the result at the top level.
pub(super) const PATH_PREFIXES: &[&str] = &[
    "sys/generate-root-token/",
    "sys/generate-root/",
    "sys/replication/dr/secondary/generate-operation-token/",
];

// Submitting a share is not idempotent: a wrong set of shares is discarded, so a retry of its last
// share would count as the first share of a new set.
#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Delete, Read, Write};
    use Placement::Leader;
    let rows = vec![
        read  ("generate-root-token/attempt",                               read_status,          "Returns the progress of the current root token generation")
            .vault_equivalents("generate-root", &[(Read, "generate-root/attempt")]),
        write ("generate-root-token/attempt",                               start_attempt,        "Starts a root token generation").not_idempotent()
            .vault_equivalents("generate-root", &[(Write, "generate-root/attempt")]),
        delete("generate-root-token/attempt",                               cancel_attempt,       "Cancels the current root token generation")
            .vault_equivalents("generate-root", &[(Delete, "generate-root/attempt")]),
        write ("generate-root-token/update",                                submit_share,         "Submits a recovery or unseal key share; the last required share returns the encoded root token").not_idempotent()
            .vault_equivalents("generate-root", &[(Write, "generate-root/update")]),
        read  ("generate-root/attempt",                                     read_status_legacy,   "Returns the progress of the current root token generation"),
        write ("generate-root/attempt",                                     start_attempt_legacy, "Starts a root token generation").not_idempotent(),
        delete("generate-root/attempt",                                     cancel_attempt,       "Cancels the current root token generation"),
        write ("generate-root/update",                                      submit_share_legacy,  "Submits a recovery or unseal key share; the last required share returns the encoded root token").not_idempotent(),
        read  ("replication/dr/secondary/generate-operation-token/attempt", read_status_legacy,   "Returns the progress of the current DR operation token generation"),
        write ("replication/dr/secondary/generate-operation-token/attempt", start_dr_attempt,     "Starts a DR operation token generation on a DR secondary").not_idempotent()
            .unsupported(&[UnsupportedField::refused("revoke_others", "it applies only to root tokens")]),
        delete("replication/dr/secondary/generate-operation-token/attempt", cancel_attempt,       "Cancels the current DR operation token generation"),
        write ("replication/dr/secondary/generate-operation-token/update",  submit_share_legacy,  "Submits a recovery or unseal key share; the last required share returns the encoded DR operation token").not_idempotent(),
    ];
    let mut rows: Vec<_> = rows.into_iter().map(|endpoint| endpoint.optional_token().runs_on(Leader)).collect();
    rows.push(write("decode-token", decode_token, "Decodes an encoded root token with its one-time password").unauthenticated().read_only());
    rows
}

impl TokenEncoding {
    fn fingerprint(&self) -> String {
        match self {
            Self::Otp(_) => String::new(),
            Self::Pgp(key) => key.fingerprint(),
        }
    }

    fn encode_token(&self, token: &str) -> Result<String, Failure> {
        match self {
            Self::Otp(password) => {
                let pairs = token.bytes().zip(password.bytes());
                let encoded: Vec<u8> = pairs.map(|(token, password)| token ^ password).collect();
                Ok(STANDARD_NO_PAD.encode(encoded))
            }
            Self::Pgp(key) => Ok(BASE64.encode(key.encrypt(token.as_bytes())?)),
        }
    }
}

/// Whether the request is about a DR operation token.
fn is_dr_token_request(cx: SysContext<'_>) -> bool {
    cx.request.path.starts_with("replication/")
}

/// The name of the procedure in errors.
fn operation_name(cx: SysContext<'_>) -> &'static str {
    if is_dr_token_request(cx) {
        "DR operation token generation"
    } else {
        "root generation"
    }
}

/// Like [`super::authorize_on_leader`], and also requires a DR secondary for a DR operation token.
/// Returns whether the caller has a token that allows the request.
async fn authorize_attempt(cx: SysContext<'_>) -> Result<bool, Failure> {
    let has_token = super::authorize_on_leader(cx).await?;
    let role = cx.engine.core()?.storage().barrier().dr_role();
    if is_dr_token_request(cx) && !role.is_secondary() {
        return Err(Failure::bad_request(
            "a DR operation token can be generated only on a DR secondary",
        ));
    }
    Ok(has_token)
}

/// A number that changes with every change of the cluster's DR replication state.
fn dr_state_version(cx: SysContext<'_>) -> Result<u64, Failure> {
    Ok(cx.engine.core()?.storage().barrier().dr_role().generation)
}

/// Locks the attempt of the request's kind. One that began before a change of the DR replication
/// state, such as a promotion, is cancelled.
async fn lock_attempt(
    cx: SysContext<'_>,
) -> Result<MutexGuard<'_, AttemptSlotState<GenerateTokenParams>>, Failure> {
    let all_attempts = cx.engine.core()?.attempts();
    let attempt_slot = if is_dr_token_request(cx) {
        &all_attempts.operation_token
    } else {
        &all_attempts.root_token
    };
    let mut state = attempt_slot.0.lock().await;
    let current = dr_state_version(cx)?;
    state
        .attempt
        .take_if(|attempt| attempt.params.dr_state_version != current);
    Ok(state)
}

async fn read_status(cx: SysContext<'_>, (): ()) -> Result<Data<RootGenerationResponse>, Failure> {
    authorize_attempt(cx).await?;
    let threshold = super::share_threshold(cx).await?;
    let state = lock_attempt(cx).await?;
    Ok(Data(RootGenerationResponse::from_state(&state, threshold)))
}

async fn read_status_legacy(
    cx: SysContext<'_>,
    (): (),
) -> Result<PlainJson<RootGenerationResponse>, Failure> {
    read_status(cx, ())
        .await
        .map(|Data(response)| PlainJson(response.with_legacy_field()))
}

async fn cancel_attempt(cx: SysContext<'_>, (): ()) -> Result<(), Failure> {
    let has_token = authorize_attempt(cx).await?;
    let mut state = lock_attempt(cx).await?;
    state.check_may_modify(has_token, operation_name(cx))?;
    state.attempt = None;
    Ok(())
}

async fn start_attempt(
    cx: SysContext<'_>,
    params: StartRootGenerationRequest,
) -> Result<Data<RootGenerationResponse>, Failure> {
    let has_token = authorize_attempt(cx).await?;
    let threshold = super::require_share_threshold(cx).await?;

    let client_otp = params.otp.reveal();
    let (token_encoding, generated_otp) = if !client_otp.is_empty() {
        if client_otp.len() != TOKEN_LEN {
            return Err(Failure::bad_request("OTP string has incorrect length"));
        }
        let password = Zeroizing::new(client_otp.to_owned());
        (TokenEncoding::Otp(password), String::new())
    } else if params.pgp_key.is_empty() {
        let password = random::base62(TOKEN_LEN)?;
        let generated_otp = password.to_string();
        (TokenEncoding::Otp(password), generated_otp)
    } else {
        let key = PgpKey::from_text(&params.pgp_key, cx.request.now_ms).await?;
        (TokenEncoding::Pgp(Box::new(key)), String::new())
    };

    let mut state = lock_attempt(cx).await?;
    state.check_may_begin(has_token, operation_name(cx))?;
    let revoke_others = params.revoke_others;
    let params = GenerateTokenParams {
        encoding: token_encoding,
        revoke_others,
        dr_state_version: dr_state_version(cx)?,
    };
    state.begin(cx, has_token, params);

    Ok(Data(RootGenerationResponse {
        otp: generated_otp.into(),
        ..RootGenerationResponse::from_state(&state, threshold)
    }))
}

async fn start_attempt_legacy(
    cx: SysContext<'_>,
    params: StartRootGenerationRequest,
) -> Result<PlainJson<RootGenerationResponse>, Failure> {
    start_attempt(cx, params)
        .await
        .map(|Data(response)| PlainJson(response.with_legacy_field()))
}

async fn start_dr_attempt(
    cx: SysContext<'_>,
    params: StartDrTokenGenerationRequest,
) -> Result<PlainJson<RootGenerationResponse>, Failure> {
    let params = StartRootGenerationRequest {
        otp: params.otp,
        pgp_key: params.pgp_key,
        revoke_others: false,
    };
    start_attempt_legacy(cx, params).await
}

/// Accepts a share. With the last required one, generates the token.
async fn submit_share(
    cx: SysContext<'_>,
    params: SubmitShareRequest,
) -> Result<Data<RootGenerationResponse>, Failure> {
    let has_token = authorize_attempt(cx).await?;
    let threshold = super::share_threshold(cx).await?;
    let mut state = lock_attempt(cx).await?;
    state.check_may_modify(has_token, operation_name(cx))?;

    let share = params.decode(threshold)?;
    let attempt = state.attempt_for_nonce(&params.nonce, operation_name(cx))?;
    ceremony::screen_share(cx.engine, has_token, &share).await?;
    // `add_share` removes a complete set from the attempt, so the shares are used up even if the
    // caller disconnects.
    let Some(shares) = attempt.collected_shares.add_share(share, threshold) else {
        return Ok(Data(RootGenerationResponse::from_state(&state, threshold)));
    };

    let generated = generate_token(cx, &shares, &attempt.params).await;
    let encoded_token = state.record_outcome(cx, shares, generated, operation_name(cx))?;
    let response = RootGenerationResponse {
        progress: threshold,
        complete: true,
        encoded_token,
        ..RootGenerationResponse::from_state(&state, threshold)
    };
    state.attempt = None;
    Ok(Data(response))
}

async fn submit_share_legacy(
    cx: SysContext<'_>,
    params: SubmitShareRequest,
) -> Result<PlainJson<RootGenerationResponse>, Failure> {
    submit_share(cx, params)
        .await
        .map(|Data(response)| PlainJson(response.with_legacy_field()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct StartRootGenerationRequest {
    /// The one-time password that encodes the new token, `otp_length` characters long. If both this
    /// and `pgp_key` are empty, the server generates one.
    otp: Secret,
    /// A base64-encoded PGP public key that encrypts the new token. Ignored if `otp` is set.
    pgp_key: String,
    /// Whether all other root tokens, and their child tokens and leases, are revoked when the new
    /// token is generated.
    revoke_others: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct StartDrTokenGenerationRequest {
    /// The one-time password that encodes the new token, `otp_length` characters long. If both this
    /// and `pgp_key` are empty, the server generates one.
    otp: Secret,
    /// A base64-encoded PGP public key that encrypts the new token. Ignored if `otp` is set.
    pgp_key: String,
}

/// The status of a token generation.
#[derive(Default, Serialize, JsonSchema)]
struct RootGenerationResponse {
    /// Whether a token generation is in progress.
    started: bool,
    /// The nonce of the attempt, which must be sent with each share. Empty if no attempt is in
    /// progress.
    nonce: String,
    /// The number of shares submitted so far.
    progress: usize,
    /// The number of shares required.
    required: usize,
    /// Whether the token has been generated.
    complete: bool,
    /// Older name of `encoded_token`, not returned by `sys/generate-root-token`.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoded_root_token: Option<String>,
    /// The new token, encoded with the one-time password or encrypted with the PGP key. Empty until
    /// the generation is complete.
    encoded_token: String,
    /// The fingerprint of the PGP key. Empty if a one-time password is used.
    pgp_fingerprint: String,
    /// The one-time password that the server generated. Returned only once, when the attempt is
    /// started.
    otp: Secret,
    /// The required length of a one-time password.
    otp_length: usize,
    /// Whether all other root tokens, and their child tokens and leases, are revoked when the new
    /// token is generated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    revoke_others: bool,
}

impl RootGenerationResponse {
    fn from_state(state: &AttemptSlotState<GenerateTokenParams>, threshold: usize) -> Self {
        let attempt = state.attempt.as_ref();
        let attempt_field = |getter: fn(&super::OperatorAttempt<GenerateTokenParams>) -> String| {
            attempt.map_or_else(String::new, getter)
        };
        Self {
            started: attempt.is_some(),
            nonce: attempt_field(|attempt| attempt.collected_shares.nonce.clone()),
            progress: attempt.map_or(0, |attempt| attempt.collected_shares.progress()),
            required: threshold,
            pgp_fingerprint: attempt_field(|attempt| attempt.params.encoding.fingerprint()),
            otp_length: TOKEN_LEN,
            revoke_others: attempt.is_some_and(|attempt| attempt.params.revoke_others),
            ..Self::default()
        }
    }

    fn with_legacy_field(mut self) -> Self {
        self.encoded_root_token = Some(self.encoded_token.clone());
        self
    }
}

/// Generates and stores the token, and returns it encoded. Returns `None` if the shares are wrong.
async fn generate_token(
    cx: SysContext<'_>,
    shares: &[Zeroizing<Vec<u8>>],
    params: &GenerateTokenParams,
) -> Result<Option<String>, Failure> {
    let sys = cx.engine;
    let core = sys.core()?;
    if !ceremony::verify_shares(cx, shares).await? {
        return Ok(None);
    }

    if is_dr_token_request(cx) {
        let token = token::generate_token()?;
        let encoded = params.encoding.encode_token(&token)?;
        sys.dr()?.add_operation_token(&token, sys.deadline).await?;
        sys.mark_changed_outside_command();
        // Check the shares again: a rekey since the first check revokes only the operation tokens
        // that existed then, and may have missed this one.
        if !sys.node.shares().is_recovery_key(shares).await? {
            let dr = sys.dr()?;
            dr.delete_operation_token(&token, sys.deadline).await?;
            return Ok(None);
        }
        tracing::info!("generated a DR operation token from key shares");
        return Ok(Some(encoded));
    }

    let storage = core.storage();
    let mut batch = Batch::default();
    let token = token::create_root_token(storage.barrier(), cx.request.now_ms, None, &mut batch)?;
    let encoded = params.encoding.encode_token(&token)?;
    // Each token needs a unique request ID: with a reused one, storage would hold a different token
    // than the one returned.
    let id = sys.request_id.derive_unique();
    storage.commit(batch, &id, sys.deadline).await?;
    tracing::info!("generated a root token from recovery shares");

    if params.revoke_others {
        let new_token_id = token::salted_id(storage.barrier(), &token);
        let revoked_count =
            token::revoke_other_root_tokens(storage, &new_token_id, sys.deadline).await?;
        core.request_sweep();
        tracing::info!("root token generation revoked {revoked_count} other root tokens");
    }
    Ok(Some(encoded))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct DecodeTokenRequest {
    /// The encoded root token that was returned for the last share.
    encoded_token: Secret,
    /// The one-time password of the root token generation.
    otp: Secret,
}

#[derive(Serialize, JsonSchema)]
struct DecodeTokenResponse {
    /// The decoded root token.
    token: Secret,
}

async fn decode_token(
    _: SysContext<'_>,
    params: DecodeTokenRequest,
) -> Result<Data<DecodeTokenResponse>, Failure> {
    let encoded = encoding::trimmed(params.encoded_token.reveal());
    let password = encoding::trimmed(params.otp.reveal());
    if encoded.is_empty() || password.is_empty() {
        return Err(Failure::bad_request(
            "provided 'encoded_token' or 'otp' is empty",
        ));
    }

    // The encoded token is issued without base64 padding.
    let encoded = encoded.trim_end_matches('=');
    let padding = "=".repeat(encoded.len().next_multiple_of(4) - encoded.len());
    let xored = encoding::base64(&[encoded, &padding].concat());
    let xored = xored.map_err(|_| Failure::bad_request("error decoding base64'd token"))?;
    if xored.len() != password.len() {
        let token_len = xored.len();
        let password_len = password.len();
        return Err(Failure::BadRequest(format!(
            "error xoring token: length of byte slices is not equivalent: \
             {token_len} != {password_len}"
        )));
    }

    let bytes = xored.iter().zip(password.bytes());
    let token = String::from_utf8(bytes.map(|(a, b)| a ^ b).collect());
    let token = token
        .map_err(|_| Failure::bad_request("the one-time password does not match encoded_token"))?;
    Ok(Data(DecodeTokenResponse {
        token: token.into(),
    }))
}
