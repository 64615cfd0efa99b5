//! Imports AppRole roles and secret IDs from another server.
//!
//! An *accessor link* is an empty storage entry whose name maps an imported accessor to its secret
//! ID's record.

use strongroom_kit::{
    Cx, Failure, RequestFields, Seconds, Secret, StoredRecord, addresses, fields::StringMap,
    random, store::empty_value, table::is_generic_name,
};

use super::{AppRole, AppRoleSettings, expiry, save_role, secret_id::SecretIdRecord};
use crate::{check::require, import, strict_logins};

/// The storage folder for the secret IDs of an imported role.
pub struct RoleFolder(String);

/// A secret ID of which only the HMAC is known.
pub struct ImportedSecretId {
    /// HMAC-SHA256 of the secret ID under the role's key.
    pub hmac: Vec<u8>,
    /// The accessor that clients know.
    pub accessor: String,
    /// CIDR blocks from which the secret ID can be used. Empty allows any address.
    pub cidr_list: Vec<String>,
    /// CIDR blocks from which its tokens can be used. Empty uses the role's.
    pub token_bound_cidrs: Vec<String>,
    /// Metadata of its tokens.
    pub metadata: StringMap,
    /// Remaining logins. 0 means unlimited.
    pub num_uses: u64,
    /// The TTL that it was created with, in seconds.
    pub ttl: u64,
    /// Creation time in milliseconds since the Unix epoch, the unit of all times here.
    pub created_ms: u64,
    /// When `num_uses` last changed.
    pub updated_ms: u64,
    /// Expiry time. 0 means that the secret ID never expires.
    pub expires_ms: u64,
}

/// Creates a role whose secret IDs are hashed with `hmac_key`. The caller must ensure that role IDs
/// are unique.
pub async fn role(
    cx: Cx<'_>,
    name: &str,
    fields: &RequestFields,
    hmac_key: Secret,
    has_secret_ids: bool,
) -> Result<RoleFolder, Failure> {
    require(!hmac_key.reveal().is_empty(), "the role has no HMAC key")?;
    let change = import::parse_change::<AppRoleSettings>(name, fields)?;
    let mut role = AppRole::new(change.name.clone())?;
    role.key = hmac_key;
    role.has_imported_accessors = has_secret_ids;
    let folder = RoleFolder(role.folder.clone());
    let settings = role.settings.with_change(&change)?;
    role.role_id = settings.role_id.clone().unwrap_or_default();
    // Marks the role as strict: its logins also get Vault's checks that version 0.2.0 lacked.
    strict_logins::mark(cx, &role.name);
    save_role(cx, role, settings).await?;
    Ok(folder)
}

/// Stores a secret ID of a role that was created with `has_secret_ids`.
pub fn secret_id(cx: Cx<'_>, role: &RoleFolder, imported: ImportedSecretId) -> Result<(), Failure> {
    addresses::check("cidr_list", &imported.cidr_list)?;
    addresses::check("token_bound_cidrs", &imported.token_bound_cidrs)?;
    require(
        is_generic_name(&imported.accessor) && !imported.accessor.contains('.'),
        "the accessor is not valid",
    )?;

    let hmac_prefix = imported.hmac.first_chunk::<16>();
    let hmac_prefix = hmac_prefix.ok_or_else(|| Failure::bad_request("the HMAC is too short"))?;
    let storage_key = format!("{}/{}", role.0, random::uuid_from_bytes(*hmac_prefix));
    let record = SecretIdRecord {
        cidr_list: imported.cidr_list,
        token_bound_cidrs: imported.token_bound_cidrs,
        metadata: imported.metadata,
        num_uses: imported.num_uses,
        ttl: Seconds(imported.ttl),
        created_ms: imported.created_ms,
        updated_ms: imported.updated_ms,
        expires_ms: imported.expires_ms,
        imported_accessor: imported.accessor,
    };
    cx.store.put(&storage_key, &record)?;

    expiry::schedule_removal(cx, &storage_key, record.expires_ms);
    if let Some(link_key) = record.accessor_link_key(&storage_key) {
        let path = format!("{}/{link_key}", <SecretIdRecord as StoredRecord>::FOLDER);
        cx.store.write(path, Some(empty_value()), false);
        expiry::schedule_removal(cx, &link_key, record.expires_ms);
    }
    Ok(())
}
