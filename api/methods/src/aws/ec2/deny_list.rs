//! The role tag deny list: tags that no longer admit an instance.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Kept, Keys, Labeled, crypto::Sha256, encoding};

use super::{
    expiration::{self, Expiring},
    role_tag::RoleTag,
};
use crate::{aws::role::Role, cloud};

/// Stored by the hash of its value, which may contain slashes.
#[derive(Serialize, Deserialize)]
pub(in crate::aws) struct DeniedTag {
    value: String,
    created_ms: u64,
    expires_ms: u64,
}

impl Kept for DeniedTag {
    const FOLDER: &str = "roletag-denylist";
}

impl Labeled for DeniedTag {
    fn label(self) -> String {
        self.value
    }
}

impl Expiring for DeniedTag {
    const SAFETY_BUFFER: u64 = 180 * 24 * 3600;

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
pub(in crate::aws) struct TagPath {
    /// Value of the role tag, which can be base64-encoded.
    role_tag: String,
}

impl TagPath {
    /// A tag has colons, so it is never valid base64 itself.
    fn value(self) -> String {
        match encoding::base64(&self.role_tag) {
            Ok(decoded) => String::from_utf8_lossy(&decoded).into_owned(),
            Err(_) => self.role_tag,
        }
    }
}

pub(in crate::aws) async fn add(cx: Cx<'_>, path: TagPath) -> Result<(), Failure> {
    let value = path.value();
    let tag = RoleTag::parse(&value).ok_or_else(|| Failure::bad("invalid role tag"))?;
    let role: Role = cloud::role(cx, &tag.role).await?;
    RoleTag::verified(cx, &role, &value).await?;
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

pub(in crate::aws) async fn show(
    cx: Cx<'_>,
    path: TagPath,
) -> Result<Data<DenyListResponse>, Failure> {
    let entry: DeniedTag = cx.store.need(&entry_name(&path.value())).await?;
    Ok(Data(DenyListResponse {
        creation_time: expiration::rfc3339(entry.created_ms),
        expiration_time: expiration::rfc3339(entry.expires_ms),
    }))
}

pub(in crate::aws) async fn remove(cx: Cx<'_>, path: TagPath) -> Result<(), Failure> {
    cx.store.remove::<DeniedTag>(&entry_name(&path.value()));
    Ok(())
}

pub(in crate::aws) async fn list(cx: Cx<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(cx.store.labels_page::<DeniedTag>(&cx.page()?).await?)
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
