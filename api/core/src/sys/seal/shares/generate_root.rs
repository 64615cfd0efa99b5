//! `sys/generate-root-token/…` and the older `sys/generate-root/…`: shares make a root token. On a DR secondary, the same steps at
//! `sys/replication/dr/secondary/generate-operation-token/…` make a DR operation token.
//!
//! In: shares, and a one-time password or an operator's PGP key. Out: a new root token, each byte XORed with the password's, or encrypted by
//! the key, so that the answer alone is worth nothing.
//!
//! If that is wanted, all other root tokens have ended when the new one is given out, and what was made with them: one of them may be in
//! wrong hands.
//!
//! Source: answers as recorded from the real server.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD as BASE64, STANDARD_NO_PAD},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Data, Endpoint, Failure, Plain, Secret, Unsupported, Where, delete, encoding, made, read, write,
};
use tokio::sync::MutexGuard;
use zeroize::Zeroizing;

use super::{At, Share};
use crate::{
    message::pgp::PgpKey,
    state::{
        attempts::{Cover, RootToken, State},
        token::{self, TOKEN_LEN},
    },
    storage::Batch,
    sys::{Sys, replication},
};

/// The first answers with an envelope, as clients of OpenBao from 2.6 on use it; the others without.
pub(super) const PATHS: &[&str] = &[
    "sys/generate-root-token/",
    "sys/generate-root/",
    "sys/replication/dr/secondary/generate-operation-token/",
];

// A share that was found to be wrong would be the first of the next set: not to be carried out again.
#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Delete, Read, Write};
    use Where::Leader;
    let all = vec![
        read  ("generate-root-token/attempt", shown,      "Returns the progress of the current root token generation")
            .guarded_like("generate-root", &[(Read, "generate-root/attempt")]),
        write ("generate-root-token/attempt", begin,      "Starts a root token generation").once()
            .guarded_like("generate-root", &[(Write, "generate-root/attempt")]),
        delete("generate-root-token/attempt", cancel,     "Cancels the current root token generation")
            .guarded_like("generate-root", &[(Delete, "generate-root/attempt")]),
        write ("generate-root-token/update",  add,        "Submits a recovery or unseal key share; the last required share returns the encoded root token").once()
            .guarded_like("generate-root", &[(Write, "generate-root/update")]),
        read  ("generate-root/attempt",       shown_old,  "Returns the progress of the current root token generation"),
        write ("generate-root/attempt",       begin_old,  "Starts a root token generation").once(),
        delete("generate-root/attempt",       cancel,     "Cancels the current root token generation"),
        write ("generate-root/update",        add_old,    "Submits a recovery or unseal key share; the last required share returns the encoded root token").once(),
        read  ("replication/dr/secondary/generate-operation-token/attempt", shown_old, "Returns the progress of the current DR operation token generation"),
        write ("replication/dr/secondary/generate-operation-token/attempt", begin_dr,  "Starts a DR operation token generation on a DR secondary").once()
            .unsupported(&[Unsupported::refused("revoke_others", "it applies only to root tokens")]),
        delete("replication/dr/secondary/generate-operation-token/attempt", cancel,    "Cancels the current DR operation token generation"),
        write ("replication/dr/secondary/generate-operation-token/update",  add_old,   "Submits a recovery or unseal key share; the last required share returns the encoded DR operation token").once(),
    ];
    let mut all: Vec<_> = all.into_iter().map(|endpoint| endpoint.for_either().runs(Leader)).collect();
    all.push(write("decode-token", decode, "Decodes an encoded root token with its one-time password").for_anybody().only_reads());
    all
}

impl Cover {
    fn fingerprint(&self) -> String {
        match self {
            Self::Password(_) => String::new(),
            Self::Key(key) => key.fingerprint(),
        }
    }

    fn hide(&self, token: &str) -> Result<String, Failure> {
        match self {
            Self::Password(password) => {
                let hidden = token.bytes().zip(password.bytes());
                let hidden: Vec<u8> = hidden.map(|(token, password)| token ^ password).collect();
                Ok(STANDARD_NO_PAD.encode(hidden))
            }
            Self::Key(key) => Ok(BASE64.encode(key.encrypt(token.as_bytes())?)),
        }
    }
}

/// Whether the request is about a DR operation token.
fn is_dr(cx: At<'_>) -> bool {
    cx.request.path.starts_with("replication/")
}

/// The name of the procedure in errors.
fn what(cx: At<'_>) -> &'static str {
    if is_dr(cx) {
        "DR operation token generation"
    } else {
        "root generation"
    }
}

/// As [`super::enter`]; also requires a secondary for a DR operation token.
async fn enter(cx: At<'_>) -> Result<bool, Failure> {
    let with_token = super::enter(cx).await?;
    let role = cx.engine.core()?.storage().barrier().dr_role();
    if is_dr(cx) && !role.is_secondary() {
        return Err(Failure::bad(
            "a DR operation token can be generated only on a DR secondary",
        ));
    }
    Ok(with_token)
}

fn generation(cx: At<'_>) -> Result<u64, Failure> {
    Ok(cx.engine.core()?.storage().barrier().dr_role().generation)
}

/// Locks the attempt of the request's kind. One that began before the cluster became a secondary, or stopped being one, is discarded.
async fn lock(cx: At<'_>) -> Result<MutexGuard<'_, State<RootToken>>, Failure> {
    let all = cx.engine.core()?.attempts();
    let attempts = if is_dr(cx) {
        &all.operation_token
    } else {
        &all.root_token
    };
    let mut state = attempts.0.lock().await;
    let current = generation(cx)?;
    state
        .attempt
        .take_if(|attempt| attempt.wanted.generation != current);
    Ok(state)
}

async fn shown(cx: At<'_>, (): ()) -> Result<Data<Shown>, Failure> {
    enter(cx).await?;
    let needed = super::needed(cx).await?;
    let state = lock(cx).await?;
    Ok(Data(Shown::of(&state, needed)))
}

async fn shown_old(cx: At<'_>, (): ()) -> Result<Plain<Shown>, Failure> {
    shown(cx, ())
        .await
        .map(|Data(shown)| Plain(shown.for_old()))
}

async fn cancel(cx: At<'_>, (): ()) -> Result<(), Failure> {
    let with_token = enter(cx).await?;
    let mut state = lock(cx).await?;
    state.may_touch(with_token, what(cx))?;
    state.attempt = None;
    Ok(())
}

async fn begin(cx: At<'_>, wanted: Begin) -> Result<Data<Shown>, Failure> {
    let with_token = enter(cx).await?;
    let needed = super::needed_to_begin(cx).await?;
    let given = wanted.otp.reveal();
    let (cover, chosen_here) = if !given.is_empty() {
        if given.len() != TOKEN_LEN {
            return Err(Failure::bad("OTP string has incorrect length"));
        }
        let password = Zeroizing::new(given.to_owned());
        (Cover::Password(password), String::new())
    } else if wanted.pgp_key.is_empty() {
        let password = made::base62(TOKEN_LEN)?;
        let chosen_here = password.to_string();
        (Cover::Password(password), chosen_here)
    } else {
        let key = PgpKey::read(&wanted.pgp_key, cx.request.now_ms).await?;
        (Cover::Key(Box::new(key)), String::new())
    };
    let mut state = lock(cx).await?;
    state.may_begin(with_token, what(cx))?;
    let revoke_others = wanted.revoke_others;
    let wanted = RootToken {
        cover,
        revoke_others,
        generation: generation(cx)?,
    };
    state.begin(cx, with_token, wanted);
    Ok(Data(Shown {
        otp: chosen_here.into(),
        ..Shown::of(&state, needed)
    }))
}

async fn begin_old(cx: At<'_>, wanted: Begin) -> Result<Plain<Shown>, Failure> {
    begin(cx, wanted)
        .await
        .map(|Data(shown)| Plain(shown.for_old()))
}

async fn begin_dr(cx: At<'_>, wanted: BeginDr) -> Result<Plain<Shown>, Failure> {
    let wanted = Begin {
        otp: wanted.otp,
        pgp_key: wanted.pgp_key,
        revoke_others: false,
    };
    begin_old(cx, wanted).await
}

/// Takes a share; with the last one that is needed, makes the token.
async fn add(cx: At<'_>, given: Share) -> Result<Data<Shown>, Failure> {
    let with_token = enter(cx).await?;
    let needed = super::needed(cx).await?;
    let mut state = lock(cx).await?;
    state.may_touch(with_token, what(cx))?;
    let share = given.decode(needed)?;
    let attempt = state.open(&given.nonce, what(cx))?;
    // Taken out: should the caller go away meanwhile, they are used up.
    let Some(shares) = attempt.collected.take(share, needed) else {
        return Ok(Data(Shown::of(&state, needed)));
    };
    let made = make_token(cx, &shares, &attempt.wanted).await;
    let encoded_token = state.settle(cx, shares, made, what(cx))?;
    let shown = Shown {
        progress: needed,
        complete: true,
        encoded_token,
        ..Shown::of(&state, needed)
    };
    state.attempt = None;
    Ok(Data(shown))
}

async fn add_old(cx: At<'_>, given: Share) -> Result<Plain<Shown>, Failure> {
    add(cx, given)
        .await
        .map(|Data(shown)| Plain(shown.for_old()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Begin {
    /// The one-time password that encodes the new token, `otp_length` characters long. If both this and `pgp_key` are empty, the server
    /// generates one.
    otp: Secret,
    /// A base64-encoded PGP public key that encrypts the new token. Ignored if `otp` is set.
    pgp_key: String,
    /// Whether all other root tokens, and their child tokens and leases, are revoked when the new token is generated.
    revoke_others: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct BeginDr {
    /// The one-time password that encodes the new token, `otp_length` characters long. If both this and `pgp_key` are empty, the server
    /// generates one.
    otp: Secret,
    /// A base64-encoded PGP public key that encrypts the new token. Ignored if `otp` is set.
    pgp_key: String,
}

/// The status of a token generation.
#[derive(Default, Serialize, JsonSchema)]
struct Shown {
    /// Whether a token generation is in progress.
    started: bool,
    /// The nonce of the attempt, which must be sent with each share. Empty if no attempt is in progress.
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
    /// The new token, encoded with the one-time password or encrypted with the PGP key. Empty until the generation is complete.
    encoded_token: String,
    /// The fingerprint of the PGP key. Empty if a one-time password is used.
    pgp_fingerprint: String,
    /// The one-time password that the server generated. Returned only once, when the attempt is started.
    otp: Secret,
    /// The required length of a one-time password.
    otp_length: usize,
    /// Whether all other root tokens, and their child tokens and leases, are revoked when the new token is generated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    revoke_others: bool,
}

impl Shown {
    fn of(state: &State<RootToken>, needed: usize) -> Self {
        let attempt = state.attempt.as_ref();
        let about =
            |tell: fn(&super::Attempt<RootToken>) -> String| attempt.map_or_else(String::new, tell);
        Self {
            started: attempt.is_some(),
            nonce: about(|attempt| attempt.collected.nonce.clone()),
            progress: attempt.map_or(0, |attempt| attempt.collected.progress()),
            required: needed,
            pgp_fingerprint: about(|attempt| attempt.wanted.cover.fingerprint()),
            otp_length: TOKEN_LEN,
            revoke_others: attempt.is_some_and(|attempt| attempt.wanted.revoke_others),
            ..Self::default()
        }
    }

    fn for_old(mut self) -> Self {
        self.encoded_root_token = Some(self.encoded_token.clone());
        self
    }
}

/// Makes and stores the token, and gives it back hidden; `None` if the shares are wrong.
async fn make_token(
    cx: At<'_>,
    shares: &[Zeroizing<Vec<u8>>],
    wanted: &RootToken,
) -> Result<Option<String>, Failure> {
    let (sys, core) = (cx.engine, cx.engine.core()?);
    if !sys.node.shares().is_recovery_key(shares).await? {
        return Ok(None);
    }
    if is_dr(cx) {
        let token = token::new_token()?;
        let hidden = wanted.cover.hide(&token)?;
        replication::dr(sys)?
            .add_operation_token(&token, sys.deadline)
            .await?;
        sys.mark_changed();
        tracing::info!("generated a DR operation token from key shares");
        return Ok(Some(hidden));
    }
    let storage = core.storage();
    let mut batch = Batch::default();
    let token = token::new_root(storage.barrier(), cx.request.now_ms, None, &mut batch)?;
    let hidden = wanted.cover.hide(&token)?;
    // An id of its own for each token: under a used one, another token than this would be in the storage.
    let id = sys.request_id.fresh();
    storage.commit(batch, &id, sys.deadline).await?;
    tracing::info!("generated a root token from recovery shares");
    if wanted.revoke_others {
        let own = token::id(storage.barrier(), &token);
        let ended = token::end_other_roots(storage, &own, sys.deadline).await?;
        core.sweep_soon();
        tracing::info!("root token generation revoked {ended} other root tokens");
    }
    Ok(Some(hidden))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Encoded {
    /// The encoded root token that was returned for the last share.
    encoded_token: Secret,
    /// The one-time password of the root token generation.
    otp: Secret,
}

#[derive(Serialize, JsonSchema)]
struct Decoded {
    /// The decoded root token.
    token: Secret,
}

async fn decode(_: At<'_>, given: Encoded) -> Result<Data<Decoded>, Failure> {
    let (encoded, password) = (
        encoding::trimmed(given.encoded_token.reveal()),
        encoding::trimmed(given.otp.reveal()),
    );
    if encoded.is_empty() || password.is_empty() {
        return Err(Failure::bad("provided 'encoded_token' or 'otp' is empty"));
    }
    // It is issued without padding.
    let encoded = encoded.trim_end_matches('=');
    let padding = "=".repeat(encoded.len().next_multiple_of(4) - encoded.len());
    let hidden = encoding::base64(&[encoded, &padding].concat());
    let hidden = hidden.map_err(|_| Failure::bad("error decoding base64'd token"))?;
    if hidden.len() != password.len() {
        let (token, password) = (hidden.len(), password.len());
        return Err(Failure::BadRequest(format!(
            "error xoring token: length of byte slices is not equivalent: {token} != {password}"
        )));
    }
    let bytes = hidden.iter().zip(password.bytes());
    let token = String::from_utf8(bytes.map(|(a, b)| a ^ b).collect());
    let token =
        token.map_err(|_| Failure::bad("the one-time password does not match encoded_token"))?;
    Ok(Data(Decoded {
        token: token.into(),
    }))
}
