//! `Encrypt` and `Decrypt` of AWS KMS, and a container credentials endpoint. Signatures are checked
//! by moto, in `node/tests/peers`.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::{Value, json};

use super::{Fault, Refusal, Request, Service, State, split_version};

pub(super) fn respond(state: &mut State, request: &Request) -> (u16, Value) {
    if request.target == "/credentials" {
        return (
            200,
            json!({ "AccessKeyId": "ASIA", "SecretAccessKey": "hunter2", "Token": state.issue_token() }),
        );
    }
    let (status, code) = match operate(state, request) {
        Ok(body) => return (200, body),
        Err(Refusal::Fault(Fault::Throttled)) => (400, "ThrottlingException"),
        Err(Refusal::Fault(Fault::Expired)) => (400, "ExpiredTokenException"),
        Err(Refusal::Fault(Fault::Denied)) => (400, "AccessDeniedException"),
        Err(Refusal::Fault(_)) => (500, "KMSInternalException"),
        Err(Refusal::NotFound) => (400, "NotFoundException"),
        Err(Refusal::Disabled) => (400, "DisabledException"),
        Err(Refusal::Invalid) => (400, "IncorrectKeyException"),
    };
    (status, json!({ "__type": code, "message": request.body }))
}

fn operate(state: &mut State, request: &Request) -> Result<Value, Refusal> {
    state.admit(request.header("x-amz-security-token"))?;
    let body = request.json();
    let bytes = |field: &str| {
        BASE64
            .decode(body[field].as_str().unwrap_or_default())
            .or(Err(Refusal::Invalid))
    };
    let id = body["KeyId"].as_str().ok_or(Refusal::NotFound)?;
    let (key, version) = match id.split_once("alias/") {
        Some((_, key)) => (key, state.newest(key)?),
        None => split_version(id.rsplit('/').next().unwrap_or(id))?,
    };

    let arn = Service::Aws.label(key, version);
    let context = &body["EncryptionContext"];
    match request.header("x-amz-target") {
        "TrentService.Encrypt" => {
            let ciphertext = state.encrypt(key, version, context, bytes("Plaintext")?)?;
            Ok(json!({ "KeyId": arn, "CiphertextBlob": BASE64.encode(ciphertext) }))
        }
        "TrentService.Decrypt" => {
            let plaintext =
                state.decrypt(key, Some(version), context, &bytes("CiphertextBlob")?)?;
            Ok(json!({ "KeyId": arn, "Plaintext": BASE64.encode(plaintext) }))
        }
        _ => Err(Refusal::Invalid),
    }
}
