//! Checks that the token can finish a replacement, with requests that change nothing.
//!
//! `sys/capabilities-self` is only a fallback: it needs the default policy, and a DR secondary does
//! not serve it.

use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::error::StepError;
use crate::{
    api::{CliClient, CliRequestError},
    json_fields::items,
};

pub(super) const REMOVE_PEER_PATH: &str = "sys/storage/raft/remove-peer";

pub(super) fn check(api: &mut CliClient, pairs: &[(String, String)]) -> Result<(), StepError> {
    for (_, new) in pairs {
        // The restart check requests unseal trials with the caller's token.
        for endpoint in ["restart-check", "unseal-trial"] {
            let path = format!("sys/nodes/{new}/{endpoint}");
            // Other errors are expected, because the node may not have joined.
            if api
                .get(&path)
                .is_err_and(|error| error.status() == Some(StatusCode::FORBIDDEN))
            {
                return Err(StepError::MissingCapability {
                    capability: "read",
                    path,
                });
            }
        }
    }
    if pairs.is_empty() || may_remove_peers(api)? {
        return Ok(());
    }
    Err(StepError::MissingCapability {
        capability: "update",
        path: REMOVE_PEER_PATH.to_owned(),
    })
}

/// An authorized request that names no node fails with status 400. A policy may restrict the values
/// of `server_id`, require that parameter, or do both.
fn may_remove_peers(api: &mut CliClient) -> Result<bool, CliRequestError> {
    for body in [json!({}), json!({ "server_id": "" })] {
        match api.call(Method::PUT, REMOVE_PEER_PATH, Some(&body)) {
            Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => {}
            Err(error) if error.status() != Some(StatusCode::BAD_REQUEST) => return Err(error),
            Ok(_) | Err(_) => return Ok(true),
        }
    }
    let body = json!({ "paths": [REMOVE_PEER_PATH] });
    let response = api.call(Method::PUT, "sys/capabilities-self", Some(&body));
    let response = response.ok().flatten().unwrap_or(Value::Null);
    Ok(items(&response, "/data/capabilities").any(|capability| capability == "update"))
}
