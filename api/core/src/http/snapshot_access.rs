//! Decodes the parameters and headers with which a request addresses a loaded snapshot.
//!
//! Invariant: none of them is ever ignored, because the request would then read or overwrite live
//! data. An empty one, as from a script's unset variable, is an error too, except for
//! `read_snapshot_id`, which then counts as absent, as in Vault and version 0.2.0.
//!
//! A recovery is a write that copies one secret from that snapshot to the live data.

use std::sync::Arc;

use http::{HeaderMap, Method};
use strongroom_kit::Operation;
use uuid::Uuid;

use super::request::{first_header, validate_path};
use crate::{
    dispatch::{READ_SNAPSHOT_ID, RECOVER_SNAPSHOT_ID, SnapshotAccess},
    message::error::ApiError,
};

/// The headers of a recovery: the snapshot's ID, and the secret's path in the snapshot.
pub(super) const RECOVER_HEADERS: [&str; 2] =
    ["x-vault-recover-snapshot-id", "x-vault-recover-source-path"];

/// Returns `None` for a request for live data. `namespace` is the path in the namespace header.
pub(super) fn parse(
    method: &Method,
    operation: Operation,
    namespace: &str,
    query: &[(String, String)],
    headers: &HeaderMap,
) -> Result<Option<Arc<SnapshotAccess>>, ApiError> {
    let [id_header, source_header] = RECOVER_HEADERS;
    let header = |name| first_header(headers, name);
    let in_query = |wanted: &'static str| {
        let matching = query.iter().filter(move |(name, _)| name == wanted);
        matching.map(|(_, value)| value.as_bytes())
    };
    let read_id = single_id(in_query(READ_SNAPSHOT_ID).filter(|id| !id.is_empty()))?;
    let id_in_header = header(id_header).map(|value| value.as_bytes());
    let recover_id = single_id(in_query(RECOVER_SNAPSHOT_ID).chain(id_in_header))?;

    let access = match (operation, read_id, recover_id) {
        (Operation::Write, None, None)
            if method == "RECOVER" || header(source_header).is_some() =>
        {
            return Err(ApiError::bad_request(
                "a recovery requires the header X-Vault-Recover-Snapshot-Id",
            ));
        }
        (_, None, None) => return Ok(None),
        (Operation::Read | Operation::List, Some(id), None) => SnapshotAccess {
            id,
            source_path: None,
        },
        (Operation::Write, None, Some(_))
            if query.iter().any(|(name, _)| name != RECOVER_SNAPSHOT_ID) =>
        {
            return Err(ApiError::bad_request(
                "a recovery takes no query parameter except recover_snapshot_id; send its options \
                 in the body",
            ));
        }
        (Operation::Write, None, Some(id)) => {
            let source = header(source_header).map(|path| source_path(namespace, path.as_bytes()));
            SnapshotAccess {
                id,
                source_path: source.transpose()?,
            }
        }
        _ => {
            return Err(ApiError::bad_request(
                "read_snapshot_id applies only to GET and LIST, and recover_snapshot_id only to \
                 PUT, POST and RECOVER",
            ));
        }
    };
    Ok(Some(Arc::new(access)))
}

/// Vault's client sends the ID of a recovery both in the query and in the header.
fn single_id<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> Result<Option<Uuid>, ApiError> {
    let Some(first) = values.next() else {
        return Ok(None);
    };
    if values.any(|other| other != first) {
        return Err(ApiError::bad_request(
            "the request has conflicting snapshot IDs",
        ));
    }
    match Uuid::try_parse_ascii(first) {
        Ok(id) => Ok(Some(id)),
        Err(_) if first.is_empty() => Err(ApiError::bad_request("the snapshot ID is empty")),
        Err(_) => Err(ApiError::bad_request("the snapshot ID must be a UUID")),
    }
}

/// The full path of a recovery's source. The header is not percent-encoded.
fn source_path(namespace: &str, header: &[u8]) -> Result<String, ApiError> {
    let path = str::from_utf8(header).map(|path| path.trim_start_matches('/'));
    match path {
        Ok(path) if !path.is_empty() && validate_path(path).is_ok() => {
            Ok([namespace, path].concat())
        }
        Ok(_) | Err(_) => Err(ApiError::bad_request(
            "X-Vault-Recover-Source-Path is not a valid path",
        )),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn an_empty_header_is_refused() {
        let [id_header, source_header] = RECOVER_HEADERS;
        let id = "00000000-0000-4000-8000-000000000001";
        for (pairs, is_valid) in [
            (vec![(id_header, id)], true),
            (vec![(id_header, "")], false),
            (vec![(source_header, "")], false),
            (vec![(id_header, id), (source_header, "")], false),
        ] {
            let mut headers = HeaderMap::new();
            for &(name, value) in &pairs {
                headers.insert(name, HeaderValue::from_static(value));
            }
            let parsed = parse(&Method::PUT, Operation::Write, "", &[], &headers);
            assert_eq!(parsed.is_ok(), is_valid, "{pairs:?}");
        }
    }
}
