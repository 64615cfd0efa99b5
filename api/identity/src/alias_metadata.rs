//! Applies an auth method's `alias_metadata` to the entity alias that a login creates.

use std::slice::from_ref;

use strongroom_kit::{Failure, LoginAlias, LoginGrant, Transaction};

use super::{
    LoginEntity, ResolvedIdentity,
    effective_policies::{resolve_identity, update_login_entity},
    records::save_records,
};

/// [`resolve_login_entity`] for the `alias` of a `grant`. A new alias gets the grant's
/// `alias_metadata` as its `custom_metadata`. As in Vault, an existing alias keeps its own, which
/// an operator may have edited.
///
/// [`resolve_login_entity`]: super::resolve_login_entity
pub async fn resolve_grant_entity(
    store: &Transaction<'_>,
    now_ms: u64,
    mount_accessor: &str,
    alias: &LoginAlias,
    grant: &LoginGrant,
) -> Result<LoginEntity, Failure> {
    let resolved = resolve_grant_identity(store, now_ms, mount_accessor, alias, grant).await;
    resolved.map(|(login_entity, _)| login_entity)
}

/// Like [`resolve_grant_entity`], and also returns the entity's attributes, groups and policies.
pub async fn resolve_grant_identity(
    store: &Transaction<'_>,
    now_ms: u64,
    mount_accessor: &str,
    alias: &LoginAlias,
    grant: &LoginGrant,
) -> Result<(LoginEntity, ResolvedIdentity), Failure> {
    let metadata = &grant.token.alias_metadata;
    let mut updated =
        update_login_entity(store, now_ms, mount_accessor, alias, &grant.group_aliases).await?;
    if updated.is_new && !metadata.is_empty() {
        let old = updated.entity.clone();
        // The entity is new, so this is its only alias.
        for new_alias in &mut updated.entity.aliases {
            new_alias.custom_metadata.clone_from(metadata);
        }
        save_records(store, from_ref(&old), from_ref(&updated.entity))?;
    }
    let login_entity = updated.summary();
    Ok((login_entity, resolve_identity(store, updated.entity).await?))
}
