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

const OF_LIST: &str = "it applies to listing";
const LIST_FIELDS: &[Unsupported] = &[
    Unsupported::ignored("after", OF_LIST),
    Unsupported::ignored("exclude_deleted", OF_LIST),
    Unsupported::ignored("limit", OF_LIST),
];
const NO_SCAN: &str = "listings are not recursive; list each folder";

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("kv", "Secrets by name, with their versions", [
        read  ("config",                    config::show,       "Settings for all secrets"),
        write ("config",                    config::change,     "Changes settings for all secrets"),
        read  ("data/{*path}",              data::show,         "A version of a secret, by default the latest").gives::<Secret>().looks_up(),
        write ("data/{*path}",              data::put,          "Writes a version of a secret").creates_unless(exists).gives::<VersionInfo>(),
        patch ("data/{*path}",              data::patch,        "Writes a version that differs from the latest in what is sent; `null` removes").gives::<VersionInfo>(),
        delete("data/{*path}",              data::delete,       "Deletes the latest version; that can be undone"),
        read  ("subkeys/{*path}",           data::outline,      "Names inside a secret, without the values").gives::<Outline>().looks_up(),
        write ("delete/{*path}",            data::delete_some,  "Deletes versions; that can be undone"),
        write ("undelete/{*path}",          data::undelete,     "Undoes the deletion of versions"),
        write ("destroy/{*path}",           data::destroy,      "Removes the data of versions for ever"),
        read  ("metadata/{*path}",          metadata::show,     "What is known of a secret and its versions").looks_up().unsupported(&[Unsupported::refused("scan", NO_SCAN)]),
        list  ("metadata/{*path}",          metadata::names,    "Names in a folder"),
        write ("metadata/{*path}",          metadata::change,   "Changes settings of a secret").creates_unless(exists).unsupported(LIST_FIELDS),
        patch ("metadata/{*path}",          metadata::change,   "The same, and keeps custom metadata that are not sent").unsupported(LIST_FIELDS),
        delete("metadata/{*path}",          metadata::remove,   "Removes a secret with all its versions for ever"),
        list  ("detailed-metadata/{*path}", metadata::detailed, "Names in a folder, and what is known of each secret").unsupported(&[Unsupported::ignored("scan", NO_SCAN)]),
        read  ("{*path}",                   nowhere,            "Says where secrets are").unlisted(),
        list  ("{*path}",                   nowhere,            "Says where secrets are").unlisted(),
        write ("{*path}",                   nowhere,            "Says where secrets are").unlisted(),
        patch ("{*path}",                   nowhere,            "Says where secrets are").unlisted(),
        delete("{*path}",                   nowhere,            "Says where secrets are").unlisted(),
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
        return Ok(
            answer.warn("Non-listing operations on the root of a K/V v2 mount are not supported.")
        );
    }
    let command = match cx.request.operation {
        Operation::Read => "get",
        Operation::List => "list",
        Operation::Write => "put",
        Operation::Patch => "patch",
        Operation::Delete => "delete",
    };
    Ok(answer.warn(format!(
        "Invalid path for a versioned K/V secrets engine. See the API docs for the appropriate API endpoints to use. If using the \
         Strongroom CLI, use 'strongroom kv {command}' for this operation."
    )))
}

/// The versions that a request is about.
#[derive(Deserialize, JsonSchema)]
struct Chosen {
    /// Location of the secret.
    #[serde(default)]
    path: String,
    /// Numbers of the versions.
    #[serde(default)]
    versions: Vec<i64>,
}

#[cfg(test)]
mod tests;
