//! The cubbyhole: key/value secrets visible only to the token that wrote them. They never have a
//! lease.
//!
//! Secrets are stored in the format of KV version 1, in a folder named after the token's cubbyhole
//! ID (`Caller::owner`).

use strongroom_kit::{
    Cx, Data, Endpoints, Failure, KeyList, Response, UnsupportedField, UntypedParams, delete, list,
    read, write,
};

use crate::kv_v1::{self, KvSecretPath, is_secret_path};

/// Vault documents `recover_snapshot_id`, which selects a loaded snapshot to recover from, as a
/// body field. It is rejected there, because the body would be stored and so replace the secret.
const RECOVERY_FIELDS: &[UnsupportedField] = &[UnsupportedField::refused(
    "recover_snapshot_id",
    "send it in the query or as X-Vault-Recover-Snapshot-Id, not in the body",
)];

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("cubbyhole", "Stores secrets that only the token that wrote them can access", [
        read  ("{*path}", read_secret,   "Reads a secret"),
        list  ("{*path}", list_secrets,  "Lists the secrets and folders under a path"),
        write ("{*path}", write_secret,  "Creates or replaces a secret with the fields of the request body").existence_check(secret_exists).unsupported(RECOVERY_FIELDS),
        delete("{*path}", delete_secret, "Permanently deletes a secret"),
    ])
}

/// Returns the storage path of `path` in the caller's cubbyhole.
fn storage_path(cx: Cx<'_>, path: &str) -> Result<String, Failure> {
    let caller = cx.request.caller.ok_or(Failure::Denied)?;
    if caller.owner.is_empty() {
        return Err(Failure::bad_request(
            "cubbyhole operations are only supported by 'service' type tokens",
        ));
    }
    Ok([caller.owner, "/", path].concat())
}

async fn read_secret(cx: Cx<'_>, KvSecretPath { path }: KvSecretPath) -> Result<Response, Failure> {
    let data = kv_v1::load_secret(cx, &storage_path(cx, &path)?).await?;
    Ok(Response {
        data: Some(data),
        ..Response::default()
    })
}

async fn list_secrets(
    cx: Cx<'_>,
    KvSecretPath { path }: KvSecretPath,
) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(
        cx.store
            .list_page(&storage_path(cx, &path)?, &cx.page()?)
            .await?,
    )
}

async fn secret_exists(
    cx: Cx<'_>,
    UntypedParams { path, .. }: UntypedParams<KvSecretPath>,
) -> Result<bool, Failure> {
    kv_v1::has_secret(cx, &storage_path(cx, &path.path)?).await
}

async fn write_secret(
    cx: Cx<'_>,
    UntypedParams { path, .. }: UntypedParams<KvSecretPath>,
) -> Result<(), Failure> {
    if !is_secret_path(&path.path) {
        return Err(Failure::bad_request("missing path"));
    }
    kv_v1::store_secret(cx, storage_path(cx, &path.path)?)
}

async fn delete_secret(cx: Cx<'_>, KvSecretPath { path }: KvSecretPath) -> Result<(), Failure> {
    let path = storage_path(cx, &path)?;
    kv_v1::delete_secret(cx, KvSecretPath { path }).await
}

#[cfg(test)]
mod tests {
    use strongroom_kit::{Operation, testing::TestMount};

    use super::*;

    #[test]
    fn tokens_do_not_see_each_others_secrets() {
        let table = endpoints();
        let mut mount = TestMount::new(&table);
        mount.owner = "first";
        mount
            .run_blocking(Operation::Write, "a", r#"{"a":1}"#)
            .unwrap();
        mount.owner = "second";
        for (operation, path) in [(Operation::Read, "a"), (Operation::List, "")] {
            assert_eq!(
                mount.run_blocking(operation, path, "{}").unwrap_err(),
                Failure::NotFound
            );
        }
        mount.run_blocking(Operation::Delete, "a", "{}").unwrap();
        mount.owner = "first";
        assert!(mount.run_blocking(Operation::Read, "a", "{}").is_ok());
    }
}
