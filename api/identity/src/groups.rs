//! `group/…`: entities that share policies, and groups of groups.
//!
//! At feature level 1 a group's record lists its subgroups *inline*; from level 2 on they move to
//! the *subgroup index*, which has a storage entry for each (`subgroups.rs`).

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, NamePath, fields::StringMap, time::rfc3339};
use strongroom_responses::access::{AliasResponse, GroupKeyInfo, IdentityListResponse};

use super::{
    check,
    entities::IdentityIdPath,
    membership::GroupMembershipChanges,
    records::{Group, find_by_id, find_by_name, load_existing, member_entity_ids, save_records},
    responses::{
        MAX_KEY_INFO_ENTRIES, alias_summary, describe_alias, list_or_not_found, non_empty,
    },
    subgroups,
};

/// Settings of a group. Omitted fields keep their values.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteGroupRequest {
    /// ID of the group to update. If omitted, `name` selects the group, which is created if it does
    /// not exist.
    id: Option<String>,
    /// Name of the group. With `id`, renames the group. Generated if omitted for a new group.
    name: Option<String>,
    /// Type of the group. An `internal` group has the members set here. An `external` group gets
    /// its members at login, through its group alias. Cannot be changed later.
    #[schemars(extend("enum" = ["internal", "external"], "default" = "internal"))]
    r#type: Option<String>,
    /// User-defined string pairs, available to policy templates: at most 64.
    metadata: Option<StringMap>,
    /// Policies that apply to the tokens of the group's members, in addition to their own.
    policies: Option<Vec<String>>,
    /// IDs of the member entities. Replaces the current members. For internal groups only.
    member_entity_ids: Option<Vec<String>>,
    /// IDs of the member groups, whose members inherit this group's policies. Replaces the current
    /// member groups. For internal groups only.
    member_group_ids: Option<Vec<String>>,
}

/// The created group.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CreateGroupResponse {
    /// ID of the group.
    id: String,
    /// Name of the group.
    name: String,
}

/// A validated request, of which nothing is written yet.
struct GroupUpdate {
    old: Option<Group>,
    /// The group with the request's settings, but without `member_changes`.
    new: Group,
    member_changes: GroupMembershipChanges,
}

/// How many times a request may start over, which it does after it has removed members in batches,
/// or when a change turns out not to fit one Raft entry.
const MAX_RETRIES: usize = 4;

/// Creates or updates a group.
pub(crate) async fn write_group(
    cx: Cx<'_>,
    params: WriteGroupRequest,
) -> Result<Option<Data<CreateGroupResponse>>, Failure> {
    for attempt in 0..=MAX_RETRIES {
        let mut update = prepare_update(cx, params.clone()).await?;
        if attempt == 0 && subgroups::move_inline_list_to_index(cx.store, &update.new.id).await? {
            update = prepare_update(cx, params.clone()).await?;
        }
        let GroupUpdate {
            old,
            new,
            member_changes,
        } = update;

        let is_atomic = attempt == 0 && member_changes.is_worth_atomic_attempt();
        if !is_atomic && member_changes.commit_removals_if_batched(cx.store).await? {
            continue;
        }
        save_records(cx.store, old.as_slice(), std::slice::from_ref(&new))?;
        if is_atomic {
            if !member_changes.try_apply_atomically(cx.store).await? {
                continue;
            }
        } else {
            member_changes.apply(cx.store).await?;
        }

        if old.is_some() {
            return Ok(None);
        }
        return Ok(Some(Data(CreateGroupResponse {
            id: new.id,
            name: new.name,
        })));
    }
    Err(Failure::Overtaken)
}

async fn prepare_update(cx: Cx<'_>, mut params: WriteGroupRequest) -> Result<GroupUpdate, Failure> {
    let store = cx.store;
    if cx.request.path.starts_with("group/name/") {
        // A policy for `group/name/NAME` must not allow changing another group through `id`.
        params.id = None;
    }
    if params.id.is_none() && params.name.as_deref() == Some("") {
        return Err(Failure::bad_request("empty group name"));
    }

    let name = params.name.unwrap_or_default();
    let with_name = match name.as_str() {
        "" => None,
        name => find_by_name::<Group>(store, name).await?,
    };
    let old = match params.id.as_deref() {
        Some("") => return Err(Failure::bad_request("empty group ID")),
        Some(id) => {
            let group = find_by_id::<Group>(store, id).await?;
            Some(group.ok_or_else(|| Failure::bad_request("invalid group ID"))?)
        }
        None => with_name.clone(),
    };

    let now_ms = cx.request.now_ms;
    let mut new = match &old {
        Some(old) => old.clone(),
        None => Group::new(store, &name, now_ms).await?,
    };
    if let Some(policies) = params.policies {
        new.policies = check::policies(policies, store.feature_level())?;
    }
    if let Some(kind) = &params.r#type {
        new.external = is_external(kind, old.as_ref())?;
    }
    if with_name.is_some_and(|other| other.id != new.id) {
        return Err(Failure::bad_request("group name is already in use"));
    }
    if !name.is_empty() {
        new.name = name;
    }
    if let Some(metadata) = params.metadata {
        check::metadata("group", &metadata)?;
        new.metadata = metadata;
    }

    if new.external {
        // A read returns `null` for no members, and clients write that back. It must not remove the
        // members that logins have added since.
        let is_null = |name: &str| {
            cx.request
                .fields
                .get(name)
                .is_some_and(serde_json::Value::is_null)
        };
        if is_null("member_entity_ids") {
            params.member_entity_ids = None;
        }
        if is_null("member_group_ids") {
            params.member_group_ids = None;
        }
    }
    if new.external && params.member_entity_ids.is_some() {
        return Err(Failure::bad_request(
            "member entities can't be set manually for external groups",
        ));
    }
    if new.external && params.member_group_ids.is_some() {
        return Err(Failure::bad_request(
            "member groups can't be set for external groups",
        ));
    }

    let mut member_changes = GroupMembershipChanges::new(&new, now_ms);
    if let Some(ids) = params.member_entity_ids {
        member_changes.set_entities(store, ids).await?;
    }
    if let Some(ids) = params.member_group_ids {
        member_changes.set_subgroups(store, &new, ids).await?;
    }
    new.mark_updated(now_ms);
    Ok(GroupUpdate {
        old,
        new,
        member_changes,
    })
}

fn is_external(kind: &str, old: Option<&Group>) -> Result<bool, Failure> {
    let external = match (kind, old) {
        ("internal", _) | ("", None) => Some(false),
        ("external", _) => Some(true),
        _ => None,
    };
    match (external, old) {
        (external, Some(old)) if external != Some(old.external) => {
            Err(Failure::bad_request("group type cannot be changed"))
        }
        (Some(external), _) => Ok(external),
        (None, _) => Err(Failure::bad_request("invalid group type")),
    }
}

/// A group.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupResponse {
    /// ID of the group.
    id: String,
    /// Name of the group.
    name: String,
    /// Type of the group: `internal` or `external`.
    r#type: &'static str,
    /// User-defined metadata of the group.
    metadata: Option<StringMap>,
    /// Policies that apply to the tokens of the group's members, in addition to their own.
    policies: Option<Vec<String>>,
    /// Alias of an external group. An empty object if there is none.
    alias: OptionalAliasResponse,
    /// IDs of the entities that are direct members.
    member_entity_ids: Option<BTreeSet<String>>,
    /// IDs of the groups that are direct members.
    member_group_ids: Option<BTreeSet<String>>,
    /// IDs of the groups of which this group is a direct member.
    parent_group_ids: Option<BTreeSet<String>>,
    /// Creation time, in RFC 3339 format.
    creation_time: String,
    /// Time of the last update, in RFC 3339 format.
    last_update_time: String,
    /// Counter that each update of the group increments.
    modify_index: u64,
    /// ID of the namespace.
    namespace_id: String,
}

/// An alias, or an empty object if there is none.
#[derive(Serialize, JsonSchema)]
struct OptionalAliasResponse {
    #[serde(flatten)]
    alias: Option<AliasResponse>,
}

impl GroupResponse {
    pub(crate) async fn load(cx: Cx<'_>, group: Group) -> Result<Self, Failure> {
        let entities = member_entity_ids(cx.store, &group.id).await?;
        let subgroups = subgroups::list_ids(cx.store, &group).await?;
        let alias = group.alias.as_ref();
        Ok(Self {
            alias: OptionalAliasResponse {
                alias: alias.map(|alias| describe_alias(cx, &group.id, alias)),
            },
            r#type: if group.external {
                "external"
            } else {
                "internal"
            },
            metadata: non_empty(&group.metadata),
            policies: non_empty(&group.policies),
            member_entity_ids: non_empty(&entities),
            member_group_ids: non_empty(&subgroups),
            parent_group_ids: non_empty(&group.parents),
            creation_time: rfc3339(group.created),
            last_update_time: rfc3339(group.updated_ms),
            modify_index: group.version,
            namespace_id: cx.request.mounts.namespace_id().to_owned(),
            id: group.id,
            name: group.name,
        })
    }
}

pub(crate) async fn read_group(
    cx: Cx<'_>,
    IdentityIdPath { id }: IdentityIdPath,
) -> Result<Data<GroupResponse>, Failure> {
    let group = find_by_id(cx.store, &id).await?.ok_or(Failure::NotFound)?;
    GroupResponse::load(cx, group).await.map(Data)
}

pub(crate) async fn read_group_by_name(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<GroupResponse>, Failure> {
    if name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let group = find_by_name(cx.store, &name)
        .await?
        .ok_or(Failure::NotFound)?;
    GroupResponse::load(cx, group).await.map(Data)
}

pub(crate) async fn delete_group(
    cx: Cx<'_>,
    IdentityIdPath { id }: IdentityIdPath,
) -> Result<(), Failure> {
    let group = find_by_id::<Group>(cx.store, &id).await?;
    unlink_and_delete(cx, group).await
}

pub(crate) async fn delete_group_by_name(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    let group = find_by_name::<Group>(cx.store, &name).await?;
    unlink_and_delete(cx, group).await
}

/// Deletes a group and its links to other groups. The records of its member entities keep the
/// group's ID, without effect, until their next login.
async fn unlink_and_delete(cx: Cx<'_>, mut current: Option<Group>) -> Result<(), Failure> {
    if let Some(group) = &current {
        let mut is_stale = false;
        for id in group.parents.iter().chain([&group.id]) {
            is_stale |= subgroups::move_inline_list_to_index(cx.store, id).await?;
        }
        if is_stale {
            current = find_by_id(cx.store, &group.id).await?;
        }
    }

    for attempt in 0..=MAX_RETRIES {
        let Some(group) = current else {
            return Ok(());
        };
        let mut changes = GroupMembershipChanges::new(&group, cx.request.now_ms);
        changes.set_subgroups(cx.store, &group, Vec::new()).await?;
        if attempt == 0 && changes.is_worth_atomic_deletion(cx.store, &group).await? {
            if changes.try_delete_atomically(cx.store, &group).await? {
                return Ok(());
            }
        } else if !changes.commit_removals_if_batched(cx.store).await? {
            return changes.delete_group(cx.store, &group).await;
        }
        current = find_by_id(cx.store, &group.id).await?;
    }
    Err(Failure::Overtaken)
}

pub(crate) async fn list_group_ids(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<IdentityListResponse<GroupKeyInfo>>, Failure> {
    let ids = cx.store.names_page::<Group>("", &cx.page()?).await?;
    let mut key_info = BTreeMap::new();
    if ids.len() <= MAX_KEY_INFO_ENTRIES {
        for group in load_existing::<Group>(cx.store, &ids).await? {
            let alias = group.alias.as_ref();
            let info = GroupKeyInfo {
                num_member_entities: member_entity_ids(cx.store, &group.id).await?.len(),
                num_parent_groups: group.parents.len(),
                alias: alias.map(|alias| alias_summary(cx, alias)),
                name: group.name,
            };
            key_info.insert(group.id, info);
        }
    }
    list_or_not_found(ids, key_info).map(Data)
}

/// Groups are stored under their ID. This lets `group/name` list them by name.
impl strongroom_kit::Labeled for Group {
    fn label(self) -> String {
        self.name
    }
}

pub(crate) async fn list_group_names(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<IdentityListResponse<GroupKeyInfo>>, Failure> {
    if !name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let names = cx.store.labels_page::<Group>(&cx.page()?).await?;
    list_or_not_found(names, BTreeMap::new()).map(Data)
}
