//! Get Key, Wrap Key and Unwrap Key of Azure Key Vault 7.4, and Entra ID's token endpoint.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL};
use serde_json::{Value, json};

use super::{Fault, Refusal, Request, Service, State, split_version};

const GRANT: [&str; 4] = [
    "grant_type=client_credentials",
    "client_id=app",
    "client_secret=hunter2",
    "scope=https%3A%2F%2Fvault.azure.net%2F.default",
];

pub(super) fn respond(state: &mut State, request: &Request) -> (u16, Value) {
    if request.target == "/tenant/oauth2/v2.0/token" {
        if !GRANT
            .iter()
            .all(|field| request.body.split('&').any(|own| own == *field))
        {
            return (401, json!({ "error": "invalid_client" }));
        }
        return (
            200,
            json!({ "access_token": state.issue_token(), "expires_in": 3599, "token_type": "Bearer" }),
        );
    }

    let (status, code, inner) = match operate(state, request) {
        Ok(body) => return (200, body),
        Err(Refusal::Fault(Fault::Throttled)) => (429, "Throttled", None),
        Err(Refusal::Fault(Fault::Expired)) => (401, "Unauthorized", None),
        Err(Refusal::Fault(Fault::Denied)) => (403, "Forbidden", Some("ForbiddenByRbac")),
        Err(Refusal::Fault(_)) => (503, "ServiceUnavailable", None),
        Err(Refusal::NotFound) => (404, "KeyNotFound", None),
        Err(Refusal::Disabled) => (403, "Forbidden", Some("KeyDisabled")),
        Err(Refusal::Invalid) => (400, "BadParameter", None),
    };
    let inner = inner.map(|code| json!({ "code": code }));
    (
        status,
        json!({ "error": { "code": code, "message": request.body, "innererror": inner } }),
    )
}

fn operate(state: &mut State, request: &Request) -> Result<Value, Refusal> {
    state.admit(request.header("authorization"))?;
    let path = request
        .target
        .strip_suffix("?api-version=7.4")
        .ok_or(Refusal::Invalid)?;
    let (key, version, operation) = match (
        request.method.as_str(),
        &path.split('/').collect::<Vec<_>>()[..],
    ) {
        ("GET", &["", "keys", key]) => {
            let kid = Service::Azure.label(key, state.newest(key)?);
            return Ok(
                json!({ "key": { "kid": kid, "kty": "RSA-HSM" }, "attributes": { "enabled": true } }),
            );
        }
        ("POST", &["", "keys", key, version, operation]) => {
            (key, split_version(version)?.1, operation)
        }
        _ => return Err(Refusal::NotFound),
    };

    let body = request.json();
    let value = BASE64_URL
        .decode(body["value"].as_str().unwrap_or_default())
        .ok();
    let value = value
        .filter(|_| body["alg"] == "RSA-OAEP-256")
        .ok_or(Refusal::Invalid)?;

    let result = match operation {
        "wrapkey" => state.encrypt(key, version, &Value::Null, value)?,
        "unwrapkey" => state.decrypt(key, Some(version), &Value::Null, &value)?,
        _ => return Err(Refusal::NotFound),
    };
    Ok(json!({ "kid": Service::Azure.label(key, version), "value": BASE64_URL.encode(result) }))
}
