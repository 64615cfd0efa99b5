//! Imported roles and secret IDs.

use strongroom_kit::{
    Cx, Failure, Fields, Kept, Seconds, Secret, addresses, fields::Texts, made, store::nothing,
    table::is_name,
};

use super::{Role, Settings, expiry, save, secret_id::SecretId};
use crate::{check::require, import, strict};

/// Where the secret IDs of an imported role go.
pub struct RoleFolder(String);

/// A secret ID of which only the HMAC is known.
pub struct ImportedSecretId {
    /// HMAC-SHA256 of the secret ID under the role's key.
    pub hmac: Vec<u8>,
    /// The accessor that clients know.
    pub accessor: String,
    /// Addresses that it may be used from; none: all.
    pub cidr_list: Vec<String>,
    /// Addresses that its tokens may be used from; none: the role's.
    pub token_bound_cidrs: Vec<String>,
    /// Metadata of its tokens.
    pub metadata: Texts,
    /// Remaining logins; 0: any number.
    pub num_uses: u64,
    /// The TTL that it was created with, in seconds.
    pub ttl: u64,
    /// Milliseconds since the Unix epoch, as are the other times.
    pub created_ms: u64,
    /// When its uses last changed.
    pub updated_ms: u64,
    /// 0: never.
    pub expires_ms: u64,
}

/// Creates a role whose secret IDs are hashed with `key`. The caller sees to it that role IDs are unique.
pub async fn role(
    cx: Cx<'_>,
    name: &str,
    fields: &Fields,
    key: Secret,
    has_secret_ids: bool,
) -> Result<RoleFolder, Failure> {
    require(!key.reveal().is_empty(), "the role has no HMAC key")?;
    let change = import::change::<Settings>(name, fields)?;
    let mut role = Role::new(change.name.clone())?;
    role.key = key;
    role.has_imported_accessors = has_secret_ids;
    let folder = RoleFolder(role.folder.clone());
    let settings = role.settings.changed(&change)?;
    role.role_id = settings.role_id.clone().unwrap_or_default();
    strict::mark(cx, &role.name);
    save(cx, role, settings).await?;
    Ok(folder)
}

/// Stores a secret ID of a role that was created with `has_secret_ids`.
pub fn secret_id(cx: Cx<'_>, role: &RoleFolder, new: ImportedSecretId) -> Result<(), Failure> {
    addresses::check("cidr_list", &new.cidr_list)?;
    addresses::check("token_bound_cidrs", &new.token_bound_cidrs)?;
    require(
        is_name(&new.accessor) && !new.accessor.contains('.'),
        "the accessor is not valid",
    )?;
    let half = new.hmac.first_chunk::<16>();
    let half = half.ok_or_else(|| Failure::bad("the HMAC is too short"))?;
    let place = format!("{}/{}", role.0, made::uuid_of(*half));
    let record = SecretId {
        cidr_list: new.cidr_list,
        token_bound_cidrs: new.token_bound_cidrs,
        metadata: new.metadata,
        num_uses: new.num_uses,
        ttl: Seconds(new.ttl),
        created_ms: new.created_ms,
        updated_ms: new.updated_ms,
        expires_ms: new.expires_ms,
        imported_accessor: new.accessor,
    };
    cx.store.put(&place, &record)?;
    expiry::remember(cx, &place, record.expires_ms);
    if let Some(place) = record.accessor_place(&place) {
        let path = format!("{}/{place}", <SecretId as Kept>::FOLDER);
        cx.store.write(path, Some(nothing()), false);
        expiry::remember(cx, &place, record.expires_ms);
    }
    Ok(())
}
