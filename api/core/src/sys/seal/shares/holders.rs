//! `sys/key-holders`: lists the holders of the key shares, and verifies one share by itself.
//!
//! Unlike a ceremony, these endpoints need a token on every listener.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Capabilities, Data, Endpoint, Failure, Feature, Placement, Secret, encoding, read, write,
};
use strongroom_responses::key_holders::{KeyHoldersResponse, NOT_ENROLLED, VerifyKeyResponse};

use super::{ceremony, decode_share, require_share_threshold};
use crate::{
    state::key_holders::{KeyHolders, Verifier, parse_name},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Read, Write};
    let rows = [
        read ("key-holders",        read_holders, "Lists the holders of the recovery or unseal key shares, and when each share was last verified")
            .vault_equivalents("key-", &[(Read, "rekey/init")]),
        write("key-holders/verify", verify_key,   "Checks one recovery or unseal key share, and records its holder and the time")
            .vault_equivalents("key-", &[(Write, "generate-root/update")]),
    ];
    rows.map(|row| row.runs_on(Placement::Leader).requires_feature(Feature::KeyHolders)).into()
}

/// The status of the current key's shares.
pub(crate) async fn status(sys: &Sys, now_ms: u64) -> Result<KeyHoldersResponse, Failure> {
    let record = ceremony::current_record(sys).await?.map(|(it, _)| it);
    let sharing = sys.node.shares().sharing().await?;
    Ok(KeyHolders::status(record.as_ref(), sharing, now_ms))
}

async fn read_holders(cx: SysContext<'_>, (): ()) -> Result<Data<KeyHoldersResponse>, Failure> {
    status(cx.engine, cx.request.now_ms).await.map(Data)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct VerifyKeyRequest {
    /// One recovery or unseal key share, in hexadecimal or base64.
    key: Secret,
    /// The name to record for the share's holder. Replacing another name requires `sudo`.
    holder: String,
}

async fn verify_key(
    cx: SysContext<'_>,
    params: VerifyKeyRequest,
) -> Result<Data<VerifyKeyResponse>, Failure> {
    let sys = cx.engine;
    let storage = sys.core()?.storage();
    let name = (!params.holder.is_empty()).then(|| parse_name(&params.holder));
    let name = name.transpose()?;
    let threshold = require_share_threshold(cx).await?;
    let share = match decode_share(params.key.reveal(), threshold) {
        Ok(share) => share,
        Err(error) if encoding::trimmed(params.key.reveal()).is_empty() => return Err(error),
        Err(error) => {
            let hint = "Check it for typing errors, and decrypt it first if it is PGP-encrypted.";
            let message = format!("The share is NOT valid ({error}). {hint}");
            return Ok(unrecorded(Some(false), &message));
        }
    };

    let mut current = ceremony::current_record(sys).await?;
    if current.is_none() && threshold == 1 {
        // The only share is a ceremony by itself.
        if !ceremony::verify_shares(cx, std::slice::from_ref(&share)).await? {
            return Ok(wrong_share());
        }
        current = ceremony::current_record(sys).await?;
    }
    let share = Verifier::of_share(storage.barrier(), &share);
    let (mut record, unchanged) = match current {
        Some((record, _)) if !record.is_valid(&share) => return Ok(wrong_share()),
        Some(current) => current,
        None if threshold == 1 => return Ok(unrecorded(Some(true), VALID_BUT_UNRECORDED)),
        None if ceremony::can_record(sys) => return Ok(unrecorded(None, NOT_ENROLLED)),
        None => return Ok(unrecorded(None, UNKNOWN_ON_SECONDARY)),
    };

    let recorded = ceremony::can_record(sys);
    if recorded {
        let stored_name = record.holder(&share).unwrap_or_default().name;
        check_may_name(cx, &record, &stored_name, name)?;
        let caller = &sys.caller()?.cached_token.entry.display_name;
        record.mark_verified(&share, name, caller, cx.request.now_ms);
        record.commit(storage, unchanged, sys.deadline).await?;
    }
    ceremony::audit_holders(sys, &record, std::slice::from_ref(&share));
    let message = if recorded {
        "Success! The share is valid."
    } else {
        VALID_BUT_UNRECORDED
    };
    Ok(Data(VerifyKeyResponse {
        valid: Some(true),
        recorded,
        message: message.to_owned(),
        holder: record.holder(&share),
    }))
}

const VALID_BUT_UNRECORDED: &str =
    "The share is valid, but that was not recorded. A DR secondary records no verification.";
const UNKNOWN_ON_SECONDARY: &str = "This DR secondary cannot tell whether the share is correct: it \
    has its own unseal keys, or the primary's shares are not enrolled.";

/// A holder must not be able to take part in a ceremony under another name.
fn check_may_name(
    cx: SysContext<'_>,
    record: &KeyHolders,
    stored: &str,
    name: Option<&str>,
) -> Result<(), Failure> {
    let rights = cx.request.rights.unwrap_or_default();
    let problem = match name.filter(|name| *name != stored) {
        Some(_) if rights.contains(Capabilities::SUDO) => return Ok(()),
        Some(_) if !stored.is_empty() => format!("its recorded holder is {stored:?}"),
        Some(name) if record.has_name(name) => format!("{name:?} holds another share"),
        Some(_) | None => return Ok(()),
    };
    Err(Failure::DeniedBecause(format!(
        "permission denied: the share is valid, but {problem}; omit the name, or use a token with \
         sudo to change it"
    )))
}

fn wrong_share() -> Data<VerifyKeyResponse> {
    tracing::warn!("an incorrect key share was rejected");
    let message = "The share is NOT valid: it has a typing error, or belongs to another key. The \
                   shares of a rekey become valid only when that rekey has been verified.";
    unrecorded(Some(false), message)
}

fn unrecorded(valid: Option<bool>, message: &str) -> Data<VerifyKeyResponse> {
    Data(VerifyKeyResponse {
        valid,
        message: message.to_owned(),
        ..VerifyKeyResponse::default()
    })
}
