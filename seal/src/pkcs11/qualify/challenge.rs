//! Shows that two nodes' HSMs hold the same key: one creates a canary, and the other proves its key
//! with it, as a joining node does.
//!
//! ```text
//! hsm-challenge-1:Base64url(checksum 4 | JSON)
//! ```
//!
//! Invariants
//! - A challenge has only what a seal configuration stores in plaintext, less the labels and IDs.
//! - The answer is yes or no. The plaintext is never shown, so a challenge cannot be used to
//!   decrypt anything.
//! - A challenge that was damaged in copying is an error, never a no.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{
    options::Options,
    seal_key::{self, TestedKey},
    token::{StepError, Token, copy_settings},
};
use crate::{
    config::{SealKey, SealKeyState},
    direct::ChunkLayout,
    error::{HsmError, misconfigured, unavailable},
    mechanism::{Mechanism, OaepHash},
    pkcs11::{
        config::HsmConfig,
        keys::provision::{FIRST_KEY_VERSION, SealKeySpec},
    },
};

const PREFIX: &str = "hsm-challenge-1:";
const CHECKSUM_LEN: usize = 4;

#[derive(Serialize, Deserialize)]
struct Challenge {
    mechanism: Mechanism,
    oaep_hash: Option<OaepHash>,
    canary: Option<String>,
    fingerprint: Option<String>,
}

/// Whether the configured key is the one that created a challenge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChallengeAnswer {
    /// It decrypts the challenge.
    SameKey,
    /// The HSM works, and has another key or none.
    OtherKey {
        /// Which of the two.
        reason: String,
    },
}

/// Logs in, and returns a challenge that only the configured key can answer. Generates no key.
///
/// # Errors
/// As any HSM call, or if the key is missing or unusable.
pub async fn create_challenge(config: HsmConfig) -> Result<String, HsmError> {
    let token = Token::connect(config, &Options::default()).await?;
    let key = seal_key::select(&token, None, &mut Vec::new()).await;
    token.module.shutdown().await;

    let record = key.map_err(into_error)?.record;
    let challenge = Challenge {
        mechanism: record.mechanism,
        oaep_hash: record.oaep_hash,
        canary: record.canary,
        fingerprint: record.fingerprint,
    };
    let json = serde_json::to_vec(&challenge).map_err(|error| unavailable(error.to_string()))?;
    let bytes = [checksum(&json), json].concat();
    Ok(format!("{PREFIX}{}", BASE64.encode(bytes)))
}

/// Logs in, and decrypts `challenge` with the configured key. Generates no key.
///
/// # Errors
/// As any HSM call. `Misconfigured`, before any login, if `challenge` is damaged.
pub async fn answer_challenge(
    config: HsmConfig,
    challenge: &str,
) -> Result<ChallengeAnswer, HsmError> {
    let challenge = parse(challenge).ok_or_else(|| {
        misconfigured("the challenge is incomplete or damaged; copy the whole line")
    })?;
    let token = Token::connect(config, &Options::default()).await?;
    let proved = prove(&token, challenge).await;
    token.module.shutdown().await;

    let reason = match proved {
        Ok(()) => return Ok(ChallengeAnswer::SameKey),
        Err(StepError::Unsupported(HsmError::KeyForeign { label }, _)) => {
            format!("the key labeled `{label}` does not decrypt the challenge")
        }
        Err(StepError::Unsupported(HsmError::KeyMissing { label, .. }, _)) => {
            format!("the HSM has no key of the challenge's type labeled `{label}`")
        }
        Err(error) => return Err(into_error(error)),
    };
    Ok(ChallengeAnswer::OtherKey { reason })
}

async fn prove(token: &Token, challenge: Challenge) -> Result<(), StepError> {
    let config = Arc::new(HsmConfig {
        mechanism: Some(challenge.mechanism),
        rsa_oaep_hash: challenge.oaep_hash.unwrap_or_default(),
        generate_key: false,
        ..copy_settings(&token.config)
    });
    let spec = SealKeySpec::from_config(&config, FIRST_KEY_VERSION);
    let record = SealKey {
        state: SealKeyState::Active,
        canary: challenge.canary,
        fingerprint: challenge.fingerprint,
        ..seal_key::plan(token, Arc::clone(&config), spec).await?
    };
    let key = TestedKey {
        record,
        config,
        layout: ChunkLayout::Fixed,
        warnings: Vec::new(),
        follows_refused_generation: false,
    };
    token.step(move |conn, _| key.resolve(conn).map(drop)).await
}

/// Ignores white space, which a terminal or a mail program may have added.
fn parse(text: &str) -> Option<Challenge> {
    let text: String = text.split_whitespace().collect();
    let bytes = BASE64.decode(text.strip_prefix(PREFIX)?).ok()?;
    let (expected, json) = bytes.split_at_checked(CHECKSUM_LEN)?;
    if expected != checksum(json) {
        return None;
    }
    serde_json::from_slice(json).ok()
}

fn checksum(json: &[u8]) -> Vec<u8> {
    Sha256::digest(json)
        .into_iter()
        .take(CHECKSUM_LEN)
        .collect()
}

fn into_error(error: StepError) -> HsmError {
    match error {
        StepError::Unsupported(error, _) | StepError::Inconclusive(error, _) => error,
        StepError::Interrupted => unavailable(error.reason()),
    }
}
