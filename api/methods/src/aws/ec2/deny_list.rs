//! The role tag deny list: tags with which instances can no longer log in.
//!
//! The *safety buffer* is how long tidying keeps an entry after it has expired.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, KeyList, Labeled, StoredRecord, crypto::Sha256, encoding};

use super::{
    expiration::{self, ExpiringListEntry},
    role_tag::RoleTag,
};
use crate::{aws::role::AwsAuthRole, cloud};

/// A deny list entry. Stored under the hash of the tag's value, because the value may contain
/// slashes.
#[derive(Serialize, Deserialize)]
pub(in crate::aws) struct DeniedTag {
    value: String,
    created_ms: u64,
    expires_ms: u64,
}

impl StoredRecord for DeniedTag {
    const FOLDER: &str = "roletag-denylist";
}

// Listings show the tag's value, not the hash under which it is stored.
impl Labeled for DeniedTag {
    fn label(self) -> String {
        self.value
    }
}

impl ExpiringListEntry for DeniedTag {
    const SAFETY_BUFFER_SECONDS: u64 = 180 * 24 * 3600;

    fn expires_ms(&self) -> u64 {
        self.expires_ms
    }
}

fn entry_name(value: &str) -> String {
    hex::encode(Sha256::digest(value))
}

pub(super) async fn contains(cx: Cx<'_>, value: &str) -> Result<bool, Failure> {
    cx.store.contains::<DeniedTag>(&entry_name(value)).await
}

/// The `{role_tag}` parameter of a path.
#[derive(Deserialize, JsonSchema)]
pub(in crate::aws) struct RoleTagPath {
    /// Value of the role tag, which can be base64-encoded.
    role_tag: String,
}

impl RoleTagPath {
    /// A tag has colons, so it is never valid base64 itself.
    fn decode(self) -> String {
        match encoding::base64(&self.role_tag) {
            Ok(decoded) => String::from_utf8_lossy(&decoded).into_owned(),
            Err(_) => self.role_tag,
        }
    }
}

pub(in crate::aws) async fn add_entry(cx: Cx<'_>, path: RoleTagPath) -> Result<(), Failure> {
    let value = path.decode();
    let tag = RoleTag::parse(&value).ok_or_else(|| Failure::bad_request("invalid role tag"))?;
    let role: AwsAuthRole = cloud::require_role(cx, &tag.role).await?;
    RoleTag::parse_and_verify(cx, &role, &value).await?;
    let name = entry_name(&value);
    let old: Option<DeniedTag> = cx.store.get(&name).await?;
    let entry = DeniedTag {
        value,
        created_ms: old.map_or(cx.request.now_ms, |old| old.created_ms),
        expires_ms: expiration::expiration_ms(cx, &role),
    };
    cx.store.put(&name, &entry)
}

/// A role tag's entry in the deny list.
#[derive(Serialize, JsonSchema)]
pub(in crate::aws) struct DenyListResponse {
    /// Time at which the tag was first added.
    creation_time: String,
    /// Time after which tidying removes the entry, once the safety buffer has passed too.
    expiration_time: String,
}

pub(in crate::aws) async fn read_entry(
    cx: Cx<'_>,
    path: RoleTagPath,
) -> Result<Data<DenyListResponse>, Failure> {
    let entry: DeniedTag = cx
        .store
        .get_or_not_found(&entry_name(&path.decode()))
        .await?;
    Ok(Data(DenyListResponse {
        creation_time: expiration::format_rfc3339(entry.created_ms),
        expiration_time: expiration::format_rfc3339(entry.expires_ms),
    }))
}

pub(in crate::aws) async fn delete_entry(cx: Cx<'_>, path: RoleTagPath) -> Result<(), Failure> {
    cx.store.remove::<DeniedTag>(&entry_name(&path.decode()));
    Ok(())
}

pub(in crate::aws) async fn list_entries(cx: Cx<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(cx.store.labels_page::<DeniedTag>(&cx.page()?).await?)
}

/// Adds a role tag to the deny list. Times are milliseconds since the Unix epoch.
pub fn import_denied_tag(
    cx: Cx<'_>,
    value: String,
    created_ms: u64,
    expires_ms: u64,
) -> Result<(), Failure> {
    let name = entry_name(&value);
    cx.store.put(
        &name,
        &DeniedTag {
            value,
            created_ms,
            expires_ms,
        },
    )
}
