//! `cryptoKeys.encrypt` and `cryptoKeys.decrypt` of Google Cloud KMS, and the metadata server's
//! token endpoint.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::{Value, json};

use super::{Fault, Refusal, Request, Service, State};

pub(super) const KEYS: &str = "projects/bank/locations/global/keyRings/ring/cryptoKeys";

pub(super) fn respond(state: &mut State, request: &Request) -> (u16, Value) {
    if request.target.starts_with("/computeMetadata/v1/")
        && request.header("metadata-flavor") == "Google"
    {
        return (
            200,
            json!({ "access_token": state.issue_token(), "expires_in": 3599, "token_type": "Bearer" }),
        );
    }
    let (status, code) = match operate(state, request) {
        Ok(body) => return (200, body),
        Err(Refusal::Fault(Fault::Throttled)) => (429, "RESOURCE_EXHAUSTED"),
        Err(Refusal::Fault(Fault::Expired)) => (401, "UNAUTHENTICATED"),
        Err(Refusal::Fault(Fault::Denied)) => (403, "PERMISSION_DENIED"),
        Err(Refusal::Fault(_)) => (503, "UNAVAILABLE"),
        Err(Refusal::NotFound) => (404, "NOT_FOUND"),
        Err(Refusal::Disabled) => (400, "FAILED_PRECONDITION"),
        Err(Refusal::Invalid) => (400, "INVALID_ARGUMENT"),
    };
    (
        status,
        json!({ "error": { "code": status, "status": code, "message": request.body } }),
    )
}

fn operate(state: &mut State, request: &Request) -> Result<Value, Refusal> {
    let is_corrupted = state.admit(request.header("authorization"))?;
    let rest = request.target.strip_prefix(&format!("/v1/{KEYS}/"));
    let (key, operation) = rest
        .and_then(|rest| rest.split_once(':'))
        .ok_or(Refusal::NotFound)?;
    let body = request.json();

    // The service makes checksums optional; the mock requires them.
    let checked = |field: &str| {
        let bytes = BASE64.decode(body[field].as_str().unwrap_or_default()).ok();
        let bytes = bytes.filter(|bytes| body[format!("{field}Crc32c")] == crc32c(bytes));
        bytes.ok_or(Refusal::Invalid)
    };
    let encode = |mut bytes: Vec<u8>| {
        let checksum = crc32c(&bytes);
        bytes[0] ^= u8::from(is_corrupted);
        (BASE64.encode(bytes), checksum)
    };

    let context = json!(checked("additionalAuthenticatedData")?);
    match operation {
        "encrypt" => {
            let version = state.newest(key)?;
            let (ciphertext, checksum) =
                encode(state.encrypt(key, version, &context, checked("plaintext")?)?);
            Ok(json!({
                "name": Service::Google.label(key, version),
                "ciphertext": ciphertext,
                "ciphertextCrc32c": checksum,
                "verifiedPlaintextCrc32c": true,
                "verifiedAdditionalAuthenticatedDataCrc32c": true,
            }))
        }
        "decrypt" => {
            let (plaintext, checksum) =
                encode(state.decrypt(key, None, &context, &checked("ciphertext")?)?);
            Ok(json!({ "plaintext": plaintext, "plaintextCrc32c": checksum }))
        }
        _ => Err(Refusal::NotFound),
    }
}

/// The CRC-32C of RFC 3720, section 12.1, as a decimal string, which is how the API encodes a
/// 64-bit integer in JSON.
fn crc32c(bytes: &[u8]) -> String {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    let crc = bytes.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), shift)
    });
    (!crc).to_string()
}
