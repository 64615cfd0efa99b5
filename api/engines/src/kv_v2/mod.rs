//! The KV secrets engine, version 2: every write of a secret creates a version, and older versions
//! stay readable.
//!
//! Records are stored in the mount's folder `.`, which no request path can address:
//! - `./config`: [`KvConfig`];
//! - `./keys/<path>`: [`KvKeyMetadata`], the metadata of a secret;
//! - `./versions/<path>.<slot>`: the data of a version, in a numbered entry that later versions
//!   reuse (`versions.rs`), seal-wrapped if the mount has seal wrap enabled;
//! - `./attribution/<path>`: the callers that wrote and deleted the versions, if the mount records
//!   them;
//! - `./upgraded`: [`KvUpgradeTime`], if the mount was upgraded from KV version 1.
//!
//! Invariants
//! - A version has data if and only if the secret's metadata lists it and it is not destroyed.
//! - A value that KV version 1 stored at `<path>` is the first version of that secret, and is moved
//!   when the secret first changes. Upgrading a mount is therefore instant, however many secrets it
//!   holds.
//!
//! The first argument of `vault_equivalents` is the prefix that an added endpoint's path shares
//! with Vault's paths. A policy rule that spells out more of the path than that prefix grants the
//! endpoint even without its equivalents. In an equivalent, `+` stands for every entry of the
//! folder.

mod attribution;
mod config;
mod data;
pub(crate) mod import;
mod key;
mod metadata;
mod versions;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Endpoints, Failure, Operation, Response, StorageWrite, UnsupportedField, UntypedParams,
    delete, list, patch, read, write,
};
use strongroom_responses::engines::KvVersionResponse;

use self::{
    config::KvConfig,
    data::{KvSecretResponse, KvSubkeysResponse},
    key::{KvKeyMetadata, KvUpgradeTime},
};
use super::kv_v1::{KvSecretPath, SEAL_WRAPPED, is_secret_path, parse_secret};

/// The folder of a KV mount that holds all records of KV version 2.
pub const KV_INTERNAL: &str = ".";
/// The folder that holds one metadata record for each secret of KV version 2. A secret that KV
/// version 1 stored has none until it first changes.
pub const KV_METADATA: &str = <KvKeyMetadata as strongroom_kit::Storable>::FOLDER;

const LIST_ONLY_REASON: &str = "it applies to listing";
const LIST_ONLY_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored("after", LIST_ONLY_REASON),
    UnsupportedField::ignored("exclude_deleted", LIST_ONLY_REASON),
    UnsupportedField::ignored("limit", LIST_ONLY_REASON),
];
const NO_SCAN_REASON: &str = "listings are not recursive; list each folder";

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    use strongroom_kit::Operation::{List, Read};
    Endpoints::new("kv", "Stores versioned key/value secrets (KV version 2)", [
        read  ("config",                    config::read_config,              "Reads the configuration that applies to all secrets in the mount"),
        write ("config",                    config::update_config,            "Updates the configuration that applies to all secrets in the mount"),
        read  ("data/{*path}",              data::read_secret,                "Reads a version of a secret, by default the latest").response_schema::<KvSecretResponse>().lookup_only(),
        write ("data/{*path}",              data::write_secret,               "Writes a new version of a secret").existence_check(secret_exists).response_schema::<KvVersionResponse>(),
        patch ("data/{*path}",              data::patch_secret,               "Writes a new version by applying a JSON merge patch to the latest; `null` removes a key").response_schema::<KvVersionResponse>(),
        delete("data/{*path}",              data::delete_latest_version,      "Soft-deletes the latest version of a secret"),
        read  ("subkeys/{*path}",           data::read_subkeys,               "Reads the keys of a secret without their values").response_schema::<KvSubkeysResponse>().lookup_only(),
        write ("delete/{*path}",            data::delete_versions,            "Soft-deletes the given versions of a secret"),
        write ("undelete/{*path}",          data::undelete_versions,          "Restores soft-deleted versions of a secret"),
        write ("destroy/{*path}",           data::destroy_versions,           "Permanently destroys the data of the given versions of a secret"),
        read  ("metadata/{*path}",          metadata::read_metadata,          "Reads the metadata and version history of a secret").lookup_only().unsupported(&[UnsupportedField::refused("scan", NO_SCAN_REASON)]),
        list  ("metadata/{*path}",          metadata::list_secrets,           "Lists the secrets and folders under a path"),
        write ("metadata/{*path}",          metadata::update_metadata,        "Creates or updates the metadata of a secret; `custom_metadata` is replaced").existence_check(secret_exists).unsupported(LIST_ONLY_FIELDS),
        patch ("metadata/{*path}",          metadata::update_metadata,        "Updates the metadata of an existing secret; `custom_metadata` is merged").unsupported(LIST_ONLY_FIELDS),
        delete("metadata/{*path}",          metadata::delete_metadata,        "Permanently deletes a secret with its metadata and all versions"),
        list  ("detailed-metadata/{*path}", metadata::list_detailed_metadata, "Lists the secrets under a path with their metadata").unsupported(&[UnsupportedField::ignored("scan", NO_SCAN_REASON)])
            .vault_equivalents("de", &[(List, "metadata/{path}"), (Read, "metadata/{path}/+")]),
        read  ("{*path}",                   invalid_path_response,            "Returns 404 with a warning that the path is not valid for KV version 2").undocumented(),
        list  ("{*path}",                   invalid_path_response,            "Returns 404 with a warning that the path is not valid for KV version 2").undocumented(),
        write ("{*path}",                   invalid_path_response,            "Returns 404 with a warning that the path is not valid for KV version 2").undocumented(),
        patch ("{*path}",                   invalid_path_response,            "Returns 404 with a warning that the path is not valid for KV version 2").undocumented(),
        delete("{*path}",                   invalid_path_response,            "Returns 404 with a warning that the path is not valid for KV version 2").undocumented(),
    ])
}

/// Returns the only write needed in the transaction that upgrades a mount from KV version 1 to 2.
/// It records the upgrade time, which becomes the creation time of the existing secrets.
#[must_use]
pub fn kv_upgrade(now_ms: u64) -> StorageWrite {
    KvUpgradeTime::to_storage_write(now_ms)
}

async fn secret_exists(
    cx: Cx<'_>,
    UntypedParams { path, .. }: UntypedParams<KvSecretPath>,
) -> Result<bool, Failure> {
    KvKeyMetadata::exists(cx, &path.path).await
}

/// Returns 404 with a warning for clients that treat the mount as KV version 1.
async fn invalid_path_response(cx: Cx<'_>, _: UntypedParams) -> Result<Response, Failure> {
    let response = Response {
        status: Some(404),
        ..Response::default()
    };
    if let "metadata" | "data" | "delete" | "undelete" | "destroy" = cx.request.path {
        return Ok(response.with_warning("The root of a KV version 2 mount can only be listed."));
    }
    let command = match cx.request.operation {
        Operation::Read => "get",
        Operation::List => "list",
        Operation::Write => "put",
        Operation::Patch => "patch",
        Operation::Delete => "delete",
    };
    Ok(response.with_warning(format!(
        // Ansible's community.hashi_vault and other clients match the first sentence.
        "Invalid path for a versioned K/V secrets engine. Secrets are below data/ and metadata/; \
         'strongroom kv {command}' adds that prefix."
    )))
}

/// Selects versions of a secret.
#[derive(Deserialize, JsonSchema)]
struct KvVersionsRequest {
    /// Path of the secret.
    #[serde(default)]
    path: String,
    /// Version numbers to operate on. At least one is required.
    #[serde(default)]
    versions: Vec<i64>,
}

#[cfg(test)]
mod tests;
