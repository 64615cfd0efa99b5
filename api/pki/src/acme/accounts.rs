//! ACME account endpoints: creation, updates, deactivation and key rollover (RFC 8555 §7.3).
//!
//! `tidy_index` lists records by the time from which tidy may remove them.

use serde::Deserialize;
use serde_json::json;
use strongroom_kit::{Cx, Failure, Response, random};

use super::{
    bindings::AcmeEabKey,
    directory::AcmeDirectory,
    jws::{AcmeJwk, AcmeJws},
    problem::{AcmeError, AcmeProblem, AcmeProblemType, AcmeResult},
    records::{AcmeAccountKeyIndex, AcmeAccountRecord},
    request::{
        account_id_for_key, authenticate_by_account, authenticate_by_jwk, json_response,
        thumbprint_hex, to_acme_response,
    },
    some_from_feature_level_2, tidy_index,
};

/// The payload of a request that creates or updates an account.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AcmeAccountPayload {
    contact: Option<Vec<String>>,
    only_return_existing: bool,
    external_account_binding: Option<AcmeJws>,
    status: String,
}

fn account_response(
    directory: &AcmeDirectory,
    status: u16,
    id: &str,
    account: &AcmeAccountRecord,
) -> AcmeResult {
    let url = directory.url(&format!("account/{id}"));
    let body = json!({
        "status": account.status,
        "contact": account.contact,
        "termsOfServiceAgreed": true,
        "orders": directory.url("orders"),
    });
    let mut response = json_response(status, &body)?;
    response.headers.push(("location", url));
    Ok(response)
}

/// Maximum number of contact URLs of an account.
const MAX_CONTACTS: usize = 10;
/// Maximum length of a contact URL, in bytes.
const MAX_CONTACT_LEN: usize = 320;

fn check_contact(contact: &[String]) -> Result<(), AcmeProblem> {
    let is_mailto = |url: &String| url.starts_with("mailto:") && url.len() <= MAX_CONTACT_LEN;
    if contact.len() <= MAX_CONTACTS && contact.iter().all(is_mailto) {
        return Ok(());
    }
    Err(AcmeProblem::new(
        AcmeProblemType::UnsupportedContact,
        "contacts must be mailto: URLs: at most 10, each of at most 320 characters",
    ))
}

/// Handles `acme/new-account`.
pub(crate) async fn new_account(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, find_or_create_account(cx, &jws).await).await
}

async fn find_or_create_account(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, key) = authenticate_by_jwk(cx, jws).await?;
    let directory = &request.directory;
    let payload: AcmeAccountPayload = request.parse_payload()?;

    if let Some(id) = account_id_for_key(cx, &key).await? {
        let account = cx.store.get_or_not_found::<AcmeAccountRecord>(&id).await?;
        account.check_directory(directory)?;
        return account_response(directory, 200, &id, &account);
    }
    if payload.only_return_existing {
        return Err(AcmeProblem::new(
            AcmeProblemType::AccountDoesNotExist,
            "no account exists for this key",
        )
        .into());
    }

    let contact = payload.contact.unwrap_or_default();
    check_contact(&contact)?;
    let eab_key_id = match &payload.external_account_binding {
        Some(binding) => Some(consume_eab_key(cx, directory, binding, &key).await?),
        None if directory.config.eab_policy == "not-required" => None,
        None => {
            let detail = "this directory requires an externalAccountBinding";
            return Err(AcmeProblem::new(AcmeProblemType::ExternalAccountRequired, detail).into());
        }
    };
    let (eab_key_id, eab_created_ms) = eab_key_id.unzip();

    let id = random::uuid().map_err(Failure::from)?;
    let key_index_name = thumbprint_hex(&key)?;
    let account = AcmeAccountRecord {
        key,
        status: "valid".to_owned(),
        contact,
        eab: eab_key_id,
        created_ms: cx.request.now_ms,
        directory: some_from_feature_level_2(cx, directory.path.clone()),
        eab_created_ms: some_from_feature_level_2(cx, eab_created_ms).flatten(),
        revoked_ms: None,
    };

    cx.store.put(&id, &account)?;
    tidy_index::ACCOUNTS.add(cx, &id, account.revoked_or_created_secs());
    let key_index = AcmeAccountKeyIndex {
        account: id.clone(),
    };
    cx.store.put(&key_index_name, &key_index)?;
    account_response(directory, 201, &id, &account)
}

/// Verifies an external account binding (EAB) for the account key `key`, and deletes its single-use
/// EAB key. Returns the ID of the EAB key and its creation time in milliseconds.
async fn consume_eab_key(
    cx: Cx<'_>,
    directory: &AcmeDirectory,
    eab_jws: &AcmeJws,
    key: &AcmeJwk,
) -> Result<(String, u64), AcmeError> {
    let unauthorized =
        |detail: &str| AcmeError::from(AcmeProblem::new(AcmeProblemType::Unauthorized, detail));

    let header = eab_jws.unverified_header()?;
    let id = header
        .kid
        .ok_or_else(|| unauthorized("the external account binding has no 'kid'"))?;
    if header.alg != "HS256" || header.url != directory.url("new-account") {
        return Err(unauthorized(
            "the external account binding must use HS256 and the URL of this request",
        ));
    }

    // The ID comes from the client. Only the characters of a UUID may reach a storage path.
    let has_uuid_characters = id
        .bytes()
        .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
        && !id.is_empty();
    let eab_key = if has_uuid_characters {
        cx.store.get::<AcmeEabKey>(&id).await?
    } else {
        None
    };
    let eab_key = eab_key.ok_or_else(|| {
        unauthorized("the external account binding key does not exist or was already used")
    })?;

    let secret = super::jws::decode_base64url(eab_key.key.reveal())?;
    let bound_key: AcmeJwk = serde_json::from_slice(&eab_jws.verify_hmac(&secret)?)
        .map_err(|_| unauthorized("the payload of the external account binding is not a JWK"))?;
    if bound_key.thumbprint()? != key.thumbprint()? {
        return Err(unauthorized(
            "the external account binding is for a different account key",
        ));
    }
    if eab_key.directory.strip_suffix("directory") != Some(directory.path.as_str()) {
        return Err(unauthorized(
            "the binding was created for a different ACME directory",
        ));
    }

    cx.store.remove::<AcmeEabKey>(&id);
    Ok((id, eab_key.created_ms))
}

/// Handles `acme/account/{kid}`.
pub(crate) async fn update_account(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_update_account(cx, &jws).await).await
}

async fn try_update_account(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, id, mut account) = authenticate_by_account(cx, jws).await?;
    if cx.request.path.rsplit('/').next() != Some(id.as_str()) {
        return Err(AcmeProblem::new(
            AcmeProblemType::Unauthorized,
            "the account in the URL is not the account that signed the request",
        )
        .into());
    }

    let payload: AcmeAccountPayload = request.parse_payload()?;
    let mut is_changed = false;
    if let Some(contact) = payload.contact {
        check_contact(&contact)?;
        account.contact = contact;
        is_changed = true;
    }
    match payload.status.as_str() {
        "" | "valid" => {}
        "deactivated" => {
            account.status = payload.status;
            is_changed = true;
        }
        _ => {
            let detail = "the account status can only be changed to deactivated";
            return Err(AcmeProblem::new(AcmeProblemType::Malformed, detail).into());
        }
    }

    if is_changed {
        cx.store.put(&id, &account)?;
    }
    account_response(&request.directory, 200, &id, &account)
}

/// Handles `acme/key-change` (RFC 8555 §7.3.5).
pub(crate) async fn change_account_key(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_change_account_key(cx, &jws).await).await
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AcmeKeyChangePayload {
    account: String,
    old_key: AcmeJwk,
}

async fn try_change_account_key(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, id, mut account) = authenticate_by_account(cx, jws).await?;
    let malformed =
        |detail: &str| AcmeError::from(AcmeProblem::new(AcmeProblemType::Malformed, detail));

    // The payload is a second JWS, signed with the new key.
    let inner_jws: AcmeJws = request.parse_payload()?;
    let header = inner_jws.unverified_header()?;
    let new_key = header
        .jwk
        .ok_or_else(|| malformed("the inner JWS must contain the new key as 'jwk'"))?;
    if header.url != request.directory.url("key-change") {
        return Err(malformed(
            "the 'url' of the inner JWS does not match the request",
        ));
    }
    let payload = inner_jws.verify(&header.alg, &new_key)?.unwrap_or_default();
    let payload: AcmeKeyChangePayload = serde_json::from_slice(&payload)
        .map_err(|_| malformed("the payload of the inner JWS could not be parsed"))?;

    let is_same_account = payload.account.rsplit('/').next() == Some(id.as_str());
    if !is_same_account || payload.old_key.thumbprint()? != account.key.thumbprint()? {
        return Err(malformed(
            "the 'account' or 'oldKey' of the inner JWS does not match this account",
        ));
    }
    if account_id_for_key(cx, &new_key).await?.is_some() {
        return Err(malformed("the new key is already used by another account"));
    }

    cx.store
        .remove::<AcmeAccountKeyIndex>(&thumbprint_hex(&account.key)?);
    let key_index = AcmeAccountKeyIndex {
        account: id.clone(),
    };
    cx.store.put(&thumbprint_hex(&new_key)?, &key_index)?;
    account.key = new_key;
    cx.store.put(&id, &account)?;
    account_response(&request.directory, 200, &id, &account)
}
