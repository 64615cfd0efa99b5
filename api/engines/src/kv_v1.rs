//! The KV secrets engine, version 1: one JSON object per path, and the last write wins.
//!
//! Invariants
//! - A secret is stored at its own path as the JSON object of the request, and its numbers keep
//!   their full precision. A read returns that text.
//! - The handler of a write reads nothing, so two writes of a secret do not conflict. The commit
//!   can still fail with a write conflict ([`Failure::Overtaken`]): its preconditions include the
//!   mount's encryption layer, the keyring and, if the token has only one of `create` and `update`,
//!   the read of the existence check.

use memchr::memchr_iter;
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Data, Endpoints, Failure, KeyList, RequestFields, Response, UntypedParams, ZeroizingVec,
    delete, duration, list, read, response, write,
};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("kv", "Stores key/value secrets without versioning (KV version 1)", [
        read  ("{*path}", read_secret,   "Reads a secret").lookup_only(),
        list  ("{*path}", list_secrets,  "Lists the secrets and folders under a path"),
        write ("{*path}", write_secret,  "Creates or replaces a secret with the fields of the request body").existence_check(secret_exists),
        delete("{*path}", delete_secret, "Permanently deletes a secret"),
    ])
}

/// Selects a secret or a folder.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct KvSecretPath {
    /// Path of the secret, or of the folder to list.
    #[serde(default)]
    pub(crate) path: String,
}

/// Secrets are seal-wrapped in mounts that have seal wrap enabled.
pub(crate) const SEAL_WRAPPED: bool = true;

/// Whether `path` can name a secret. An empty path and one that ends in a slash are folders.
pub(crate) fn is_secret_path(path: &str) -> bool {
    !path.is_empty() && !path.ends_with('/')
}

async fn read_secret(cx: Cx<'_>, KvSecretPath { path }: KvSecretPath) -> Result<Response, Failure> {
    let data = load_secret(cx, &path).await?;
    let lease_duration = lease_duration_secs(&data)?.unwrap_or(cx.request.mount.default_lease_ttl);
    Ok(Response {
        data: Some(data),
        lease_duration,
        ..Response::default()
    })
}

/// Returns the stored JSON text of a secret, or [`Failure::NotFound`].
pub(crate) async fn load_secret(cx: Cx<'_>, path: &str) -> Result<ZeroizingVec, Failure> {
    if !is_secret_path(path) {
        return Err(Failure::NotFound);
    }
    let data = cx.store.read(path, SEAL_WRAPPED).await?;
    data.ok_or(Failure::NotFound)
}

/// Returns the refresh interval that a secret suggests to readers: its `ttl` field, or else the
/// older `lease`.
///
/// The JSON encoder that wrote `stored` does not escape letters, so these two names have only one
/// spelling. A byte search can therefore skip parsing for a secret that has neither field.
fn lease_duration_secs(stored: &[u8]) -> Result<Option<u64>, Failure> {
    let mut from_quotes = memchr_iter(b'"', stored).filter_map(|offset| stored.get(offset..));
    if !from_quotes.any(|text| text.starts_with(br#""ttl""#) || text.starts_with(br#""lease""#)) {
        return Ok(None);
    }
    let data = parse_secret(stored)?;
    let field = data.get("ttl").or_else(|| data.get("lease"));
    Ok(field.and_then(duration::from_json))
}

/// Parses a stored secret. `null` is treated as an empty object.
pub(crate) fn parse_secret(stored: &[u8]) -> Result<RequestFields, Failure> {
    let data: Option<serde_json::Map<_, _>> = serde_json::from_slice(stored).map_err(|error| {
        // Only an import stores such a secret. Skipping a value has no depth limit.
        if error.is_syntax() && serde_json::from_slice::<serde::de::IgnoredAny>(stored).is_ok() {
            return Failure::bad_request("the stored secret is nested more than 127 levels deep");
        }
        Failure::Internal("a stored secret is not a JSON object".to_owned())
    })?;
    Ok(data.unwrap_or_default().into())
}

async fn list_secrets(
    cx: Cx<'_>,
    KvSecretPath { path }: KvSecretPath,
) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(cx.store.list_page(&path, &cx.page()?).await?)
}

async fn secret_exists(
    cx: Cx<'_>,
    UntypedParams { path, .. }: UntypedParams<KvSecretPath>,
) -> Result<bool, Failure> {
    has_secret(cx, &path.path).await
}

pub(crate) async fn has_secret(cx: Cx<'_>, path: &str) -> Result<bool, Failure> {
    Ok(is_secret_path(path) && cx.store.exists(path, SEAL_WRAPPED).await?)
}

async fn write_secret(
    cx: Cx<'_>,
    UntypedParams { path, .. }: UntypedParams<KvSecretPath>,
) -> Result<(), Failure> {
    if !is_secret_path(&path.path) {
        return Err(Failure::bad_request("missing path"));
    }
    store_secret(cx, path.path)
}

/// Stores all fields of the request body as the secret at `path`.
pub(crate) fn store_secret(cx: Cx<'_>, path: String) -> Result<(), Failure> {
    if cx.request.fields.is_empty() {
        return Err(Failure::bad_request("missing data fields"));
    }
    let data = response::object_to_json_bytes(cx.request.fields)?;
    cx.store.write(path, Some(data), SEAL_WRAPPED);
    Ok(())
}

/// Deletes a secret. As in Vault, deleting a folder succeeds and does nothing.
pub(crate) async fn delete_secret(
    cx: Cx<'_>,
    KvSecretPath { path }: KvSecretPath,
) -> Result<(), Failure> {
    if is_secret_path(&path) {
        cx.store.write(path, None, SEAL_WRAPPED);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use strongroom_kit::{Capabilities, Operation, testing::TestMount};

    use super::*;

    #[test]
    fn the_lease_duration_is_the_ttl_or_lease_field_of_the_secret() {
        for (json, want) in [
            (r#"{"a":"b"}"#, None),
            (r#"{"ttl":"1h"}"#, Some(3600)),
            (r#"{"ttl":"1.5h"}"#, Some(5400)),
            (r#"{"ttl":90}"#, Some(90)),
            (r#"{"lease":"3m"}"#, Some(180)),
            (r#"{"ttl":"1m","lease":"3m"}"#, Some(60)),
            (r#"{"ttl":"zz","lease":"5m"}"#, None),
            (r#"{"ttl":{"a":1}}"#, None),
            (r#"{"ttl":-1}"#, None),
            (r#"{"a":{"ttl":5}}"#, None),
        ] {
            assert_eq!(
                lease_duration_secs(json.as_bytes()).unwrap(),
                want,
                "{json}"
            );
        }
    }

    #[test]
    fn numbers_keep_their_full_precision() {
        let table = endpoints();
        let mount = TestMount::new(&table);
        let secret = r#"{"big":12345678901234567890123,"n":1.10}"#;
        mount.run_blocking(Operation::Write, "a", secret).unwrap();
        let data = mount
            .run_blocking(Operation::Read, "a", "{}")
            .unwrap()
            .data
            .unwrap();
        assert_eq!(data.as_slice(), secret.as_bytes());
    }

    #[test]
    fn a_new_secret_needs_create_and_an_existing_one_needs_update() {
        let table = endpoints();
        let mut mount = TestMount::new(&table);
        let mut put = |rights| {
            mount.rights = Some(rights);
            mount
                .run_blocking(Operation::Write, "a", r#"{"a":1}"#)
                .is_ok()
        };
        let allowed = [
            Capabilities::UPDATE,
            Capabilities::CREATE,
            Capabilities::CREATE,
            Capabilities::UPDATE,
        ]
        .map(&mut put);
        assert_eq!(allowed, [false, true, false, true]);
    }
}
