//! Key/value, version 2: every write of a secret is a version, older ones stay readable.
//!
//! Stored in the folder `.` of the mount, which no client can name:
//! - `./config`: [`Config`];
//! - `./keys/<path>`: [`Key`], all that is known of a secret but its data;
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
    Answer, Any, Cx, Endpoints, Failure, Operation, Unsupported, Write, delete, list, patch, read,
    write,
};

use self::{
    config::Config,
    data::{Outline, Secret},
    key::{Key, Upgraded, VersionInfo},
};
use super::kv_v1::{Place, WRAPPED, is_secret, parse};

/// The folder of a KV mount that holds everything of version 2.
pub const KV_INTERNAL: &str = ".";
/// The folder in which each secret of version 2 has exactly one value.
pub const KV_METADATA: &str = <Key as strongroom_kit::Storable>::FOLDER;

const OF_LIST: &str = "it applies to listing";
const LIST_FIELDS: &[Unsupported] = &[
    Unsupported::ignored("after", OF_LIST),
    Unsupported::ignored("exclude_deleted", OF_LIST),
    Unsupported::ignored("limit", OF_LIST),
];
const NO_SCAN: &str = "listings are not recursive; list each folder";

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    use strongroom_kit::Operation::{List, Read};
    Endpoints::new("kv", "Stores versioned key/value secrets (KV version 2)", [
        read  ("config",                    config::show,       "Reads the configuration that applies to all secrets in the mount"),
        write ("config",                    config::change,     "Updates the configuration that applies to all secrets in the mount"),
        read  ("data/{*path}",              data::show,         "Reads a version of a secret, by default the latest").gives::<Secret>().looks_up(),
        write ("data/{*path}",              data::put,          "Writes a new version of a secret").creates_unless(exists).gives::<VersionInfo>(),
        patch ("data/{*path}",              data::patch,        "Writes a new version by applying a JSON merge patch to the latest; `null` removes a key").gives::<VersionInfo>(),
        delete("data/{*path}",              data::delete,       "Soft-deletes the latest version of a secret"),
        read  ("subkeys/{*path}",           data::outline,      "Reads the keys of a secret without their values").gives::<Outline>().looks_up(),
        write ("delete/{*path}",            data::delete_some,  "Soft-deletes the given versions of a secret"),
        write ("undelete/{*path}",          data::undelete,     "Restores soft-deleted versions of a secret"),
        write ("destroy/{*path}",           data::destroy,      "Permanently destroys the data of the given versions of a secret"),
        read  ("metadata/{*path}",          metadata::show,     "Reads the metadata and version history of a secret").looks_up().unsupported(&[Unsupported::refused("scan", NO_SCAN)]),
        list  ("metadata/{*path}",          metadata::names,    "Lists the secrets and folders under a path"),
        write ("metadata/{*path}",          metadata::change,   "Creates or updates the metadata of a secret; `custom_metadata` is replaced").creates_unless(exists).unsupported(LIST_FIELDS),
        patch ("metadata/{*path}",          metadata::change,   "Updates the metadata of an existing secret; `custom_metadata` is merged").unsupported(LIST_FIELDS),
        delete("metadata/{*path}",          metadata::remove,   "Permanently deletes a secret with its metadata and all versions"),
        list  ("detailed-metadata/{*path}", metadata::detailed, "Lists the secrets under a path with their metadata").unsupported(&[Unsupported::ignored("scan", NO_SCAN)])
            .guarded_like("de", &[(List, "metadata/{path}"), (Read, "metadata/{path}/+")]),
        read  ("{*path}",                   nowhere,            "Returns 404 with a warning that the path is not valid for KV version 2").unlisted(),
        list  ("{*path}",                   nowhere,            "Returns 404 with a warning that the path is not valid for KV version 2").unlisted(),
        write ("{*path}",                   nowhere,            "Returns 404 with a warning that the path is not valid for KV version 2").unlisted(),
        patch ("{*path}",                   nowhere,            "Returns 404 with a warning that the path is not valid for KV version 2").unlisted(),
        delete("{*path}",                   nowhere,            "Returns 404 with a warning that the path is not valid for KV version 2").unlisted(),
    ])
}

/// What has to be written into a mount of version 1 in the transaction that makes it one of version 2: since when its old secrets are
/// versions. Nothing else has to be done.
#[must_use]
pub fn kv_upgrade(now_ms: u64) -> Write {
    Upgraded::write(now_ms)
}

async fn exists(cx: Cx<'_>, Any { path, .. }: Any<Place>) -> Result<bool, Failure> {
    Key::exists(cx, &path.path).await
}

/// Tells who takes the mount for one of version 1.
async fn nowhere(cx: Cx<'_>, _: Any) -> Result<Answer, Failure> {
    let answer = Answer {
        status: Some(404),
        ..Answer::default()
    };
    if let "metadata" | "data" | "delete" | "undelete" | "destroy" = cx.request.path {
        return Ok(answer.warn("The root of a KV version 2 mount can only be listed."));
    }
    let command = match cx.request.operation {
        Operation::Read => "get",
        Operation::List => "list",
        Operation::Write => "put",
        Operation::Patch => "patch",
        Operation::Delete => "delete",
    };
    Ok(answer.warn(format!(
        // Ansible's community.hashi_vault and other clients match the first sentence.
        "Invalid path for a versioned K/V secrets engine. Secrets are below data/ and metadata/; 'strongroom kv {command}' adds that prefix."
    )))
}

/// Selects versions of a secret.
#[derive(Deserialize, JsonSchema)]
struct Chosen {
    /// Path of the secret.
    #[serde(default)]
    path: String,
    /// Version numbers to operate on. At least one is required.
    #[serde(default)]
    versions: Vec<i64>,
}

#[cfg(test)]
mod tests;
