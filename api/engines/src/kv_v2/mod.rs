//! Key/value, version 2: every write of a secret is a version, older ones stay readable.
//!
//! Stored in the folder `.` of the mount, which no client can name:
//! - `./config`: [`KvConfig`];
//! - `./keys/<path>`: [`KvKeyMetadata`], all that is known of a secret but its data;
//! - `./versions/<path>.<slot>`: the data of a version (`versions.rs`), wrapped by the HSM where that was asked for;
//! - `./attribution/<path>`: who wrote and deleted the versions, if the mount records that.
//!
//! Invariants
//! - Exactly the versions that a key names and that are not destroyed have data.
//! - What version 1 of the engine has stored, at `<path>`, is the first version of that secret. The first change of the secret moves it.
//!   So a mount changes over at once, however much it holds.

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

use self::{
    config::KvConfig,
    data::{KvSecretResponse, KvSubkeysResponse},
    key::{KvKeyMetadata, KvUpgradeTime, KvVersionResponse},
};
use super::kv_v1::{KvSecretPath, SEAL_WRAPPED, is_secret_path, parse_secret};

/// The folder of a KV mount that holds everything of version 2.
pub const KV_INTERNAL: &str = ".";
/// The folder in which each secret of version 2 has exactly one value.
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

/// What has to be written into a mount of version 1 in the transaction that makes it one of version 2: since when its old secrets are
/// versions. Nothing else has to be done.
#[must_use]
pub fn kv_upgrade(now_ms: u64) -> StorageWrite {
    KvUpgradeTime::write(now_ms)
}

async fn secret_exists(
    cx: Cx<'_>,
    UntypedParams { path, .. }: UntypedParams<KvSecretPath>,
) -> Result<bool, Failure> {
    KvKeyMetadata::exists(cx, &path.path).await
}

/// Tells who takes the mount for one of version 1.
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
        "Invalid path for a versioned K/V secrets engine. Secrets are below data/ and metadata/; 'strongroom kv {command}' adds that prefix."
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
