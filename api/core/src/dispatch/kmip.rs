//! The `protocol/` endpoints of a KMIP mount: who reaches them, and what audit devices record.
//!
//! These endpoints need no token. They trust the client's certificate, and one of them returns the
//! server's private key.
//!
//! Invariants
//! - Only a KMIP listener's requests are routed to them, and such a request is routed nowhere else.
//! - A record holds only the fields that are listed here, so no setting of a device or a mount can
//!   add the KMIP message, which may contain keys.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{RequestFields, ZeroizingVec, response::to_json_bytes};

use super::ApiRequest;
use crate::{message::error::ApiError, state::mounts::Mount};

/// The mount type of the KMIP secrets engine.
pub(crate) const KMIP_MOUNT_TYPE: &str = "kmip";
/// The names, at any depth, of the audited values. None of them is secret.
pub(super) static PLAINTEXT_KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let keys = [
        "operation",
        "result",
        "role",
        "scope",
        "serial_number",
        "unique_identifier",
        "unique_identifiers",
    ];
    keys.map(String::from).into()
});
const CLIENT_FIELD: &str = "client";
const OPERATIONS_FIELD: &str = "operations";

/// Whether `relative_path` in a mount of this type is reserved for KMIP listeners.
fn is_protocol_path(mount_type: &str, relative_path: &str) -> bool {
    mount_type == KMIP_MOUNT_TYPE && relative_path.starts_with("protocol/")
}

/// Whether the request's path is reserved for KMIP listeners, if it is in `mount`.
pub(super) fn is_for_protocol_endpoint(request: &ApiRequest, mount: Option<&Mount>) -> bool {
    mount.is_some_and(|mount| {
        let relative_path = request.path.strip_prefix(&mount.path);
        relative_path.is_some_and(|path| is_protocol_path(&mount.kind, path))
    })
}

/// The reason not to route the request to `mount`, if there is one.
pub(super) fn refusal(request: &ApiRequest, mount: Option<&Mount>) -> Option<ApiError> {
    let is_protocol_endpoint = is_for_protocol_endpoint(request, mount);
    let reason = refusal_reason(request.client.is_kmip(), is_protocol_endpoint)?;
    Some(ApiError::DeniedBecause(reason.to_owned()))
}

fn refusal_reason(is_kmip_client: bool, is_protocol_endpoint: bool) -> Option<&'static str> {
    match (is_kmip_client, is_protocol_endpoint) {
        (true, true) | (false, false) => None,
        (true, false) => Some("permission denied: the listener's mount is not a KMIP engine"),
        (false, true) => Some("permission denied: this endpoint serves only KMIP listeners"),
    }
}

/// The request data for audit records: the client's name and the operations. What an HTTP client
/// claims about those is not recorded.
pub(super) fn audited_request_fields(request: &ApiRequest) -> RequestFields {
    let mut fields = Map::new();
    if !request.client.is_kmip() {
        return fields.into();
    }
    if request.operation.has_body() {
        for name in [CLIENT_FIELD, OPERATIONS_FIELD] {
            let value = request.fields.get(name).cloned();
            fields.extend(value.map(|value| (name.to_owned(), value)));
        }
    } else {
        // The check of an idle connection has the parts of the client's name in its query.
        fields.insert(CLIENT_FIELD.to_owned(), Map::clone(&request.fields).into());
    }
    fields.into()
}

/// The response data for audit records: the operations and their results. `data` is JSON text.
pub(super) fn audited_response_data(data: &[u8]) -> Option<ZeroizingVec> {
    #[derive(Deserialize, Serialize)]
    struct AuditedData {
        operations: Value,
    }
    to_json_bytes(&serde_json::from_slice::<AuditedData>(data).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kmip_listeners_and_protocol_endpoints_reach_only_each_other() {
        for (is_kmip_client, mount_type, path, is_routed) in [
            (true, "kmip", "protocol/read", true),
            (true, "kmip", "config", false),
            (true, "kmip", "scope/protocol/read", false),
            (true, "kv", "protocol/write", false),
            (false, "kmip", "protocol/tls", false),
            (false, "kmip", "protocol/tls/", false),
            (false, "kmip", "config", true),
            (false, "kv", "protocol/tls", true),
        ] {
            let refusal = refusal_reason(is_kmip_client, is_protocol_path(mount_type, path));
            assert_eq!(refusal.is_none(), is_routed, "{mount_type} {path}");
        }
    }

    #[test]
    fn only_the_operations_of_a_response_are_audited() {
        let data = br#"{"message":"a2V5","operations":[{"operation":"Get"}],"private_key":"k"}"#;
        let audited = audited_response_data(data).unwrap();
        assert_eq!(*audited, br#"{"operations":[{"operation":"Get"}]}"#);
        assert!(audited_response_data(br#"{"message":"a2V5"}"#).is_none());
        assert!(audited_response_data(b"a2V5").is_none());
    }
}
