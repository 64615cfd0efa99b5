//! `group-alias/…`: the names of external groups in auth methods.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Data, Failure};

use super::{
    aliases::check_mount_accessor,
    entities::IdentityIdPath,
    records::{AliasRecord, Group, find_by_alias, find_by_alias_id, find_by_id, save_records},
    responses::WriteAliasResponse,
};

/// Settings of a group alias.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteGroupAliasRequest {
    /// ID of the group alias to update. If omitted, an alias is created.
    id: Option<String>,
    /// Name of the group as the auth method reports it, such as an LDAP group name.
    name: String,
    /// Accessor of the auth mount that the alias belongs to.
    mount_accessor: String,
    /// ID of the external group that the alias belongs to. Replaces any other alias of that group.
    /// If omitted for a new alias, a group is created.
    canonical_id: String,
}

/// Creates or updates a group alias. Returns `None` if nothing changes.
pub(crate) async fn write_group_alias(
    cx: Cx<'_>,
    params: WriteGroupAliasRequest,
) -> Result<Option<Data<WriteAliasResponse>>, Failure> {
    let store = cx.store;
    let now_ms = cx.request.now_ms;
    let owner = match params.id.as_deref() {
        None => None,
        Some("") => return Err(Failure::bad_request("empty group alias ID")),
        Some(id) => {
            let existing = find_by_alias_id::<Group>(store, id).await?;
            Some(existing.ok_or_else(|| Failure::bad_request("invalid group alias ID"))?)
        }
    };
    if params.name.is_empty() {
        return Err(Failure::bad_request("missing alias name"));
    }
    if params.mount_accessor.is_empty() {
        return Err(Failure::bad_request("missing mount_accessor"));
    }

    let old_alias = owner.as_ref().and_then(|owner| owner.alias.clone());
    let changes_owner = !params.canonical_id.is_empty()
        && owner.as_ref().map(|owner| &owner.id) != Some(&params.canonical_id);
    let mut alias = match old_alias.clone() {
        Some(old_alias) => old_alias,
        None => AliasRecord::new(&params.mount_accessor, &params.name, now_ms)?,
    };
    alias.name = params.name;
    alias.mount_accessor = params.mount_accessor;
    if old_alias.as_ref() == Some(&alias) && !changes_owner {
        return Ok(None);
    }
    alias.updated_ms = now_ms;

    let target = if changes_owner {
        let group = find_by_id::<Group>(store, &params.canonical_id).await?;
        let group = group
            .ok_or_else(|| Failure::bad_request("invalid group ID given in 'canonical_id'"))?;
        if !group.external {
            return Err(Failure::bad_request(
                "alias can't be set on an internal group",
            ));
        }
        Some(group)
    } else {
        None
    };

    check_mount_accessor(cx, &alias.mount_accessor)?;
    let conflicting = find_by_alias::<Group>(store, &alias.mount_accessor, &alias.name).await?;
    let conflicting = conflicting.and_then(|conflicting| conflicting.alias);
    if conflicting.is_some_and(|conflicting| conflicting.id != alias.id) {
        return Err(Failure::bad_request(
            "this group alias name is already in use on that mount",
        ));
    }

    // `previous_owner` is set only if the alias moves away from a group.
    let (previous_owner, next_owner) = if changes_owner {
        (owner, target)
    } else {
        (None, owner)
    };
    let mut updated_group = match &next_owner {
        Some(group) => group.clone(),
        None => Group {
            external: true,
            ..Group::new(store, "", now_ms).await?
        },
    };
    let response = WriteAliasResponse {
        id: alias.id.clone(),
        canonical_id: updated_group.id.clone(),
    };
    updated_group.alias = Some(alias);
    updated_group.mark_updated(now_ms);

    let mut after = vec![updated_group];
    after.extend(
        previous_owner
            .clone()
            .map(|group| without_alias(group, now_ms)),
    );
    let before: Vec<_> = next_owner.into_iter().chain(previous_owner).collect();
    save_records(store, &before, &after)?;
    Ok(Some(Data(response)))
}

fn without_alias(mut group: Group, now_ms: u64) -> Group {
    group.alias = None;
    group.mark_updated(now_ms);
    group
}

pub(crate) async fn delete_group_alias(
    cx: Cx<'_>,
    IdentityIdPath { id }: IdentityIdPath,
) -> Result<(), Failure> {
    let Some(old) = find_by_alias_id::<Group>(cx.store, &id).await? else {
        return Ok(());
    };
    let new = without_alias(old.clone(), cx.request.now_ms);
    save_records(cx.store, &[old], &[new])
}
