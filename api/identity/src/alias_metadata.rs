//! Applies an auth method's `alias_metadata` to the entity alias that a login creates.

use std::slice::from_ref;

use strongroom_kit::{Alias, Failure, Grant, Transaction};

use super::{
    LoggedIn, of_login,
    records::{Entity, by_alias, save},
};

/// [`of_login`] for the `alias` of a `grant`. A new alias gets the grant's `alias_metadata` as its `custom_metadata`. As in Vault, an
/// existing one keeps what it has, which an operator may have edited.
pub async fn of_grant(
    store: &Transaction<'_>,
    now_ms: u64,
    mount_accessor: &str,
    alias: &Alias,
    grant: &Grant,
) -> Result<LoggedIn, Failure> {
    let metadata = &grant.token.alias_metadata;
    let find = || by_alias::<Entity>(store, mount_accessor, &alias.name);
    let applies = !metadata.is_empty() && find().await?.is_none();
    let logged_in = of_login(store, now_ms, mount_accessor, alias, &grant.group_aliases).await?;
    if applies && let Some(old) = find().await? {
        // The entity is new too, so this is its only alias.
        let mut new = old.clone();
        for created in &mut new.aliases {
            created.custom_metadata.clone_from(metadata);
        }
        save(store, from_ref(&old), from_ref(&new))?;
    }
    Ok(logged_in)
}
