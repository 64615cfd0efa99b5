//! What all ACME requests share: nonces, JWS authentication, and the common parts of responses.

use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use strongroom_kit::{
    Cx, Envelope, Failure, Response, Secret, StoredRecord, jose::encode_base64url, random,
    response::to_json_bytes, store::empty_value,
};

use super::{
    directory::{AcmeDirectory, split_request_path},
    jws::{AcmeJwk, AcmeJws, decode_base64url},
    problem::{AcmeError, AcmeProblem, AcmeProblemType, AcmeResult},
    records::{AcmeAccountKeyIndex, AcmeAccountRecord},
};

/// The HMAC key that authenticates nonces.
#[derive(Serialize, Deserialize)]
struct AcmeNonceKey {
    key: Secret,
}

impl StoredRecord for AcmeNonceKey {
    const FOLDER: &str = "secret/acme-nonces";
    /// Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

/// How long a nonce is valid.
const NONCE_TTL_SECS: u64 = 3600;
/// Used nonces are stored in folders by issue time. Each folder spans this many seconds.
const NONCE_BUCKET_SECS: u64 = 3600;
const USED_NONCES_FOLDER: &str = "acme/used";

/// Generates the nonce key if the mount has none. Such a mount has never served ACME, so this also
/// skips the backfill, which adds existing ACME records to the indexes that tidy uses.
pub(super) async fn ensure_nonce_key(cx: Cx<'_>) -> Result<(), Failure> {
    if cx.store.get::<AcmeNonceKey>("").await?.is_none() {
        let key = encode_base64url(&*random::bytes(32)?).into();
        cx.store.put("", &AcmeNonceKey { key })?;
        super::tidy_index::skip_backfill(cx)?;
    }
    Ok(())
}

async fn load_nonce_key(cx: Cx<'_>) -> Result<hmac::Key, Failure> {
    let key = cx.store.get_or_not_found::<AcmeNonceKey>("").await?;
    Ok(hmac::Key::new(
        hmac::HMAC_SHA256,
        key.key.reveal().as_bytes(),
    ))
}

/// Length of a nonce's prefix in bytes: 8 for the issue time and 8 random ones. Its HMAC follows,
/// truncated to the same length.
const NONCE_PREFIX_LEN: usize = 16;

async fn generate_nonce(cx: Cx<'_>) -> Result<String, Failure> {
    let mut nonce = cx.now().to_be_bytes().to_vec();
    nonce.extend_from_slice(&random::bytes(8)?);
    let tag = hmac::sign(&load_nonce_key(cx).await?, &nonce);
    nonce.extend(tag.as_ref().iter().take(NONCE_PREFIX_LEN));
    Ok(encode_base64url(nonce))
}

/// Checks that this mount issued the nonce, and that it is neither expired nor used. Records it as
/// used.
async fn consume_nonce(cx: Cx<'_>, text: &str) -> Result<(), AcmeError> {
    let bad_nonce = || {
        AcmeProblem::new(
            AcmeProblemType::BadNonce,
            "the nonce is invalid, expired or already used",
        )
    };

    let nonce = decode_base64url(text).map_err(|_| bad_nonce())?;
    let (prefix, tag) = nonce
        .split_at_checked(NONCE_PREFIX_LEN)
        .ok_or_else(bad_nonce)?;
    let mac = hmac::sign(&load_nonce_key(cx).await?, prefix);
    // The comparison need not be constant-time: a timing attack would yield only a valid nonce,
    // which any client can request.
    if mac.as_ref().get(..NONCE_PREFIX_LEN) != Some(tag) {
        return Err(bad_nonce().into());
    }

    let issued_at = prefix.first_chunk::<8>().ok_or_else(bad_nonce)?;
    let issued_at = u64::from_be_bytes(*issued_at);
    if cx.now().saturating_sub(issued_at) > NONCE_TTL_SECS {
        return Err(bad_nonce().into());
    }

    let used_path = format!(
        "{USED_NONCES_FOLDER}/{}/{}",
        issued_at / NONCE_BUCKET_SECS,
        hex::encode(prefix)
    );
    if cx.store.read(&used_path, false).await?.is_some() {
        return Err(bad_nonce().into());
    }
    cx.store.write(used_path, Some(empty_value()), false);
    Ok(())
}

/// Seconds for which a node whose clock is behind may still accept an expired nonce.
const MAX_CLOCK_SKEW_SECS: u64 = 300;
/// Maximum number of nonces that one command removes.
const NONCE_REMOVAL_BATCH_SIZE: usize = 500;

/// Removes the used nonces that have expired.
pub(crate) async fn remove_expired_nonces(cx: Cx<'_>) -> Result<(), Failure> {
    if !cx.store.contains::<AcmeNonceKey>("").await? {
        return Ok(());
    }
    let oldest_live_bucket = cx
        .now()
        .saturating_sub(NONCE_TTL_SECS + MAX_CLOCK_SKEW_SECS)
        / NONCE_BUCKET_SECS;
    for bucket in cx.store.list(USED_NONCES_FOLDER).await? {
        let number = bucket.trim_end_matches('/').parse::<u64>();
        if number.is_ok_and(|number| number < oldest_live_bucket) {
            let folder = format!("{USED_NONCES_FOLDER}/{}", bucket.trim_end_matches('/'));
            let names = cx.store.list(&folder).await?;
            for batch in names.chunks(NONCE_REMOVAL_BATCH_SIZE) {
                for name in batch {
                    cx.store.write(format!("{folder}/{name}"), None, false);
                }
                cx.store.commit_now().await?;
            }
        }
    }
    Ok(())
}

/// A request whose signature, URL and nonce have been verified.
pub(super) struct VerifiedAcmeRequest {
    pub(super) directory: AcmeDirectory,
    /// `None` for a POST-as-GET request.
    pub(super) payload: Option<Vec<u8>>,
}

impl VerifiedAcmeRequest {
    /// Parses the payload as JSON. A missing payload is treated as `{}`.
    pub(super) fn parse_payload<T: DeserializeOwned>(&self) -> Result<T, AcmeProblem> {
        let payload = self.payload.as_deref().unwrap_or(b"{}");
        serde_json::from_slice(payload).map_err(|_| {
            AcmeProblem::new(
                AcmeProblemType::Malformed,
                "the payload could not be parsed",
            )
        })
    }
}

/// Authenticates a request with the key in its `jwk` header, and returns that key.
pub(super) async fn authenticate_by_jwk(
    cx: Cx<'_>,
    jws: &AcmeJws,
) -> Result<(VerifiedAcmeRequest, AcmeJwk), AcmeError> {
    let directory = AcmeDirectory::from_request(cx).await?;
    let header = jws.unverified_header()?;
    let key = header.jwk.ok_or_else(|| {
        AcmeProblem::new(
            AcmeProblemType::Malformed,
            "the protected header must contain the key as 'jwk'",
        )
    })?;
    let payload = jws.verify(&header.alg, &key)?;
    check_url_and_nonce(cx, &directory, &header.url, &header.nonce).await?;
    Ok((VerifiedAcmeRequest { directory, payload }, key))
}

/// Authenticates a request with the key of the account in its `kid` header. Also returns the
/// account's ID and record.
pub(super) async fn authenticate_by_account(
    cx: Cx<'_>,
    jws: &AcmeJws,
) -> Result<(VerifiedAcmeRequest, String, AcmeAccountRecord), AcmeError> {
    let directory = AcmeDirectory::from_request(cx).await?;
    let header = jws.unverified_header()?;
    let kid = header.kid.ok_or_else(|| {
        AcmeProblem::new(
            AcmeProblemType::Malformed,
            "the protected header must contain the account URL as 'kid'",
        )
    })?;
    let id = kid.rsplit('/').next().unwrap_or_default();
    let account = cx.store.get::<AcmeAccountRecord>(id).await?;
    let account = account
        .ok_or_else(|| AcmeProblem::new(AcmeProblemType::AccountDoesNotExist, "no such account"))?;

    let payload = jws.verify(&header.alg, &account.key)?;
    check_url_and_nonce(cx, &directory, &header.url, &header.nonce).await?;

    account.check_directory(&directory)?;
    if account.status != "valid" {
        let detail = format!("the account is {}", account.status);
        return Err(AcmeProblem::new(AcmeProblemType::Unauthorized, detail).into());
    }
    if directory.config.eab_policy == "always-required" && account.eab.is_none() {
        return Err(AcmeProblem::new(
            AcmeProblemType::ExternalAccountRequired,
            "eab_policy is always-required, and this account has no external account binding",
        )
        .into());
    }

    Ok((
        VerifiedAcmeRequest { directory, payload },
        id.to_owned(),
        account,
    ))
}

async fn check_url_and_nonce(
    cx: Cx<'_>,
    directory: &AcmeDirectory,
    url: &str,
    nonce: &str,
) -> Result<(), AcmeError> {
    let (_, subpath) = split_request_path(cx);
    if url != directory.url(subpath) {
        return Err(AcmeProblem::new(
            AcmeProblemType::Unauthorized,
            "the 'url' in the protected header does not match the request URL",
        )
        .into());
    }
    consume_nonce(cx, nonce).await
}

/// The ID of the account that has this key, if there is one.
pub(super) async fn account_id_for_key(
    cx: Cx<'_>,
    key: &AcmeJwk,
) -> Result<Option<String>, AcmeError> {
    let entry = cx
        .store
        .get::<AcmeAccountKeyIndex>(&thumbprint_hex(key)?)
        .await?;
    Ok(entry.map(|entry| entry.account))
}

/// The key's thumbprint in hexadecimal, for use in a storage path.
pub(super) fn thumbprint_hex(key: &AcmeJwk) -> Result<String, AcmeProblem> {
    Ok(hex::encode(decode_base64url(&key.thumbprint()?)?))
}

/// A plain JSON response, without Vault's response envelope.
pub(super) fn json_response(status: u16, body: &Value) -> AcmeResult {
    Ok(Response {
        status: Some(status),
        envelope: Envelope::Raw("application/json"),
        data: Some(to_json_bytes(body)?),
        ..Response::default()
    })
}

/// Converts an ACME error into a problem document, and adds the headers of every ACME response: a
/// new nonce and the link to the directory. A failure other than `BadRequest` is returned
/// unchanged.
pub(super) async fn to_acme_response(cx: Cx<'_>, result: AcmeResult) -> Result<Response, Failure> {
    let mut response = match result {
        Ok(response) => response,
        Err(AcmeError::Problem(problem)) => problem_response(&problem)?,
        Err(AcmeError::Failure(Failure::BadRequest(detail))) => {
            problem_response(&AcmeProblem::new(AcmeProblemType::Malformed, detail))?
        }
        Err(AcmeError::Failure(failure)) => return Err(failure),
    };
    response
        .headers
        .push(("replay-nonce", generate_nonce(cx).await?));
    if let Ok(directory) = AcmeDirectory::from_request(cx).await {
        let index = format!("<{}>;rel=\"index\"", directory.url("directory"));
        response.headers.push(("link", index));
    }
    Ok(response)
}

fn problem_response(problem: &AcmeProblem) -> Result<Response, Failure> {
    let (_, status) = problem.kind.name_and_status();
    Ok(Response {
        status: Some(status),
        envelope: Envelope::Raw("application/problem+json"),
        data: Some(to_json_bytes(&problem.to_json())?),
        ..Response::default()
    })
}

/// Handles `acme/new-nonce`.
pub(crate) async fn new_nonce(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let result = AcmeDirectory::from_request(cx).await.map(|_| Response {
        status: Some(204),
        ..Response::default()
    });
    to_acme_response(cx, result).await
}

/// Handles `acme/directory`.
pub(crate) async fn read_directory(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let directory = match AcmeDirectory::from_request(cx).await {
        Ok(directory) => directory,
        Err(AcmeError::Problem(problem)) => return problem_response(&problem),
        Err(AcmeError::Failure(failure)) => return Err(failure),
    };
    let body = json!({
        "newNonce": directory.url("new-nonce"),
        "newAccount": directory.url("new-account"),
        "newOrder": directory.url("new-order"),
        "revokeCert": directory.url("revoke-cert"),
        "keyChange": directory.url("key-change"),
        "meta": { "externalAccountRequired": directory.config.eab_policy != "not-required" },
    });
    match json_response(200, &body) {
        Ok(response) => Ok(response),
        Err(AcmeError::Problem(problem)) => problem_response(&problem),
        Err(AcmeError::Failure(failure)) => Err(failure),
    }
}
