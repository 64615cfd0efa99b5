//! Applies an auth method's `alias_metadata` to the entity alias that a login creates.

use std::slice::from_ref;

use strongroom_kit::{Failure, LoginAlias, LoginGrant, Transaction};

use super::{
    LoginEntity,
    records::{Entity, find_by_alias, save_records},
    resolve_login_entity,
};

/// [`resolve_login_entity`] for the `alias` of a `grant`. A new alias gets the grant's
/// `alias_metadata` as its `custom_metadata`. As in Vault, an existing alias keeps its own, which
/// an operator may have edited.
pub async fn resolve_grant_entity(
    store: &Transaction<'_>,
    now_ms: u64,
    mount_accessor: &str,
    alias: &LoginAlias,
    grant: &LoginGrant,
) -> Result<LoginEntity, Failure> {
    let metadata = &grant.token.alias_metadata;
    let find_entity = || find_by_alias::<Entity>(store, mount_accessor, &alias.name);
    let sets_metadata = !metadata.is_empty() && find_entity().await?.is_none();
    let login_entity =
        resolve_login_entity(store, now_ms, mount_accessor, alias, &grant.group_aliases).await?;
    if sets_metadata && let Some(old) = find_entity().await? {
        // The entity is new too, so this is its only alias.
        let mut new = old.clone();
        for new_alias in &mut new.aliases {
            new_alias.custom_metadata.clone_from(metadata);
        }
        save_records(store, from_ref(&old), from_ref(&new))?;
    }
    Ok(login_entity)
}
