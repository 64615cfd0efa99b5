//! `group/…`: entities that share policies, and groups of groups.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Name, Transaction, fields::Texts};

use super::{
    check,
    entities::Id,
    membership::Changes,
    records::{Group, by_id, by_name, members, save},
    subgroups,
    views::{AliasName, AliasView, Listed, MOST_DETAILS, filled},
};
use crate::time::rfc3339 as time;

/// Settings of a group. Omitted fields keep their values.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// ID of the group to update. If omitted, `name` selects the group, which is created if it does not exist.
    id: Option<String>,
    /// Name of the group. With `id`, renames the group. Generated if omitted for a new group.
    name: Option<String>,
    /// Type of the group. An `internal` group has the members set here. An `external` group gets its members at login, through its group
    /// alias. Cannot be changed later.
    #[schemars(extend("enum" = ["internal", "external"], "default" = "internal"))]
    r#type: Option<String>,
    /// User-defined string pairs, available to policy templates: at most 64.
    metadata: Option<Texts>,
    /// Policies that apply to the tokens of the group's members, in addition to their own.
    policies: Option<Vec<String>>,
    /// IDs of the member entities. Replaces the current members. For internal groups only.
    member_entity_ids: Option<Vec<String>>,
    /// IDs of the member groups, whose members inherit this group's policies. Replaces the current member groups. For internal groups only.
    member_group_ids: Option<Vec<String>>,
}

/// The created group.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Made {
    /// ID of the group.
    id: String,
    /// Name of the group.
    name: String,
}

/// A checked request, of which nothing is written yet.
struct Update {
    old: Option<Group>,
    /// Its members are still the old ones.
    new: Group,
    members: Changes,
}

/// Times that members are removed in steps while other requests add some.
const ROUNDS: usize = 4;

/// Makes or changes one.
pub(crate) async fn change(cx: Cx<'_>, ask: Wanted) -> Result<Option<Data<Made>>, Failure> {
    for round in 0..=ROUNDS {
        let mut update = prepare(cx, ask.clone()).await?;
        if round == 0 && subgroups::convert(cx.store, &update.new.id).await? {
            update = prepare(cx, ask.clone()).await?;
        }
        let Update { old, new, members } = update;
        let at_once = round == 0 && members.might_fit();
        if !at_once && members.leave_first(cx.store).await? {
            continue;
        }
        save(cx.store, old.as_slice(), std::slice::from_ref(&new))?;
        if at_once {
            if !members.apply_at_once(cx.store).await? {
                continue;
            }
        } else {
            members.apply(cx.store).await?;
        }
        let (id, name) = (new.id, new.name);
        return Ok(old.is_none().then_some(Data(Made { id, name })));
    }
    Err(Failure::Overtaken)
}

async fn prepare(cx: Cx<'_>, mut ask: Wanted) -> Result<Update, Failure> {
    let store = cx.store;
    if cx.request.path.starts_with("group/name/") {
        // Who may change what has this name may not change whatever they like.
        ask.id = None;
    }
    if ask.id.is_none() && ask.name.as_deref() == Some("") {
        return Err(Failure::bad("empty group name"));
    }
    let name = ask.name.unwrap_or_default();
    let with_name = match name.as_str() {
        "" => None,
        name => by_name::<Group>(store, name).await?,
    };
    let old = match ask.id.as_deref() {
        Some("") => return Err(Failure::bad("empty group ID")),
        Some(id) => {
            let found = by_id::<Group>(store, id).await?;
            Some(found.ok_or_else(|| Failure::bad("invalid group ID"))?)
        }
        None => with_name.clone(),
    };
    let now = cx.request.now_ms;
    let mut new = match &old {
        Some(old) => old.clone(),
        None => Group::new(store, &name, now).await?,
    };
    if let Some(policies) = ask.policies {
        new.policies = check::policies(policies, store.feature_level())?;
    }
    if let Some(kind) = &ask.r#type {
        new.external = is_external(kind, old.as_ref())?;
    }
    if with_name.is_some_and(|other| other.id != new.id) {
        return Err(Failure::bad("group name is already in use"));
    }
    if !name.is_empty() {
        new.name = name;
    }
    if let Some(metadata) = ask.metadata {
        check::metadata("group", &metadata)?;
        new.metadata = metadata;
    }
    if new.external {
        // `null` is what a read returns for no members. It must not remove those that logins have added.
        let is_null = |name: &str| {
            cx.request
                .fields
                .get(name)
                .is_some_and(serde_json::Value::is_null)
        };
        ask.member_entity_ids
            .take_if(|_| is_null("member_entity_ids"));
        ask.member_group_ids
            .take_if(|_| is_null("member_group_ids"));
    }
    if new.external && ask.member_entity_ids.is_some() {
        return Err(Failure::bad(
            "member entities can't be set manually for external groups",
        ));
    }
    if new.external && ask.member_group_ids.is_some() {
        return Err(Failure::bad(
            "member groups can't be set for external groups",
        ));
    }
    let mut members = Changes::of(&new, now);
    if let Some(ids) = ask.member_entity_ids {
        members.set_entities(store, ids).await?;
    }
    if let Some(ids) = ask.member_group_ids {
        members.set_subgroups(store, &new, ids).await?;
    }
    new.touch(now);
    Ok(Update { old, new, members })
}

fn is_external(kind: &str, old: Option<&Group>) -> Result<bool, Failure> {
    let external = match (kind, old) {
        ("internal", _) | ("", None) => Some(false),
        ("external", _) => Some(true),
        _ => None,
    };
    match (external, old) {
        (external, Some(old)) if external != Some(old.external) => {
            Err(Failure::bad("group type cannot be changed"))
        }
        (Some(external), _) => Ok(external),
        (None, _) => Err(Failure::bad("invalid group type")),
    }
}

/// A group.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupView {
    /// ID of the group.
    id: String,
    /// Name of the group.
    name: String,
    /// Type of the group: `internal` or `external`.
    r#type: &'static str,
    /// User-defined metadata of the group.
    metadata: Option<Texts>,
    /// Policies that apply to the tokens of the group's members, in addition to their own.
    policies: Option<Vec<String>>,
    /// Alias of an external group. An empty object if there is none.
    alias: Perhaps,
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
struct Perhaps {
    #[serde(flatten)]
    alias: Option<AliasView>,
}

impl GroupView {
    pub(crate) async fn of(cx: Cx<'_>, group: Group) -> Result<Self, Failure> {
        let entities = members(cx.store, &group.id).await?;
        let subgroups = subgroups::of(cx.store, &group).await?;
        let alias = group.alias.as_ref();
        Ok(Self {
            alias: Perhaps {
                alias: alias.map(|alias| AliasView::of(cx, &group.id, alias)),
            },
            r#type: if group.external {
                "external"
            } else {
                "internal"
            },
            metadata: filled(&group.metadata),
            policies: filled(&group.policies),
            member_entity_ids: filled(&entities),
            member_group_ids: filled(&subgroups),
            parent_group_ids: filled(&group.parents),
            creation_time: time(group.created),
            last_update_time: time(group.changed),
            modify_index: group.version,
            namespace_id: cx.request.mounts.namespace_id().to_owned(),
            id: group.id,
            name: group.name,
        })
    }
}

/// Shows one by its id.
pub(crate) async fn show(cx: Cx<'_>, Id { id }: Id) -> Result<Data<GroupView>, Failure> {
    let group = by_id(cx.store, &id).await?.ok_or(Failure::NotFound)?;
    GroupView::of(cx, group).await.map(Data)
}

/// Shows one by its name.
pub(crate) async fn show_named(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Data<GroupView>, Failure> {
    if name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let group = by_name(cx.store, &name).await?.ok_or(Failure::NotFound)?;
    GroupView::of(cx, group).await.map(Data)
}

/// Removes one.
pub(crate) async fn remove(cx: Cx<'_>, Id { id }: Id) -> Result<(), Failure> {
    let group = by_id::<Group>(cx.store, &id).await?;
    take_out(cx, group).await
}

/// The same by its name.
pub(crate) async fn remove_named(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let group = by_name::<Group>(cx.store, &name).await?;
    take_out(cx, group).await
}

/// Its entities forget it when they log in.
async fn take_out(cx: Cx<'_>, mut found: Option<Group>) -> Result<(), Failure> {
    if let Some(group) = &found {
        let mut is_stale = false;
        for id in group.parents.iter().chain([&group.id]) {
            is_stale |= subgroups::convert(cx.store, id).await?;
        }
        if is_stale {
            found = by_id(cx.store, &group.id).await?;
        }
    }
    for round in 0..=ROUNDS {
        let Some(group) = found else {
            return Ok(());
        };
        let mut changes = Changes::of(&group, cx.request.now_ms);
        changes.set_subgroups(cx.store, &group, Vec::new()).await?;
        if round == 0 && changes.deletion_might_fit(cx.store, &group).await? {
            if changes.delete_at_once(cx.store, &group).await? {
                return Ok(());
            }
        } else if !changes.leave_first(cx.store).await? {
            return changes.delete(cx.store, &group).await;
        }
        found = by_id(cx.store, &group.id).await?;
    }
    Err(Failure::Overtaken)
}

/// A group in a list.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Info {
    /// Name of the group.
    name: String,
    /// Number of entities that are direct members.
    num_member_entities: usize,
    /// Number of groups of which this group is a direct member.
    num_parent_groups: usize,
    /// Alias of an external group. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    alias: Option<AliasName>,
}

/// Lists ids.
pub(crate) async fn ids(cx: Cx<'_>, (): ()) -> Result<Data<Listed<Info>>, Failure> {
    let ids = cx.store.names_page::<Group>("", &cx.page()?).await?;
    let mut details = BTreeMap::new();
    if ids.len() <= MOST_DETAILS {
        for group in all(cx.store, &ids).await? {
            let alias = group.alias.as_ref();
            let info = Info {
                num_member_entities: members(cx.store, &group.id).await?.len(),
                num_parent_groups: group.parents.len(),
                alias: alias.map(|alias| AliasName::of(cx, alias)),
                name: group.name,
            };
            details.insert(group.id, info);
        }
    }
    Listed::new(ids, details).map(Data)
}

impl strongroom_kit::Labeled for Group {
    fn label(self) -> String {
        self.name
    }
}

/// Lists names.
pub(crate) async fn names(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Listed<Info>>, Failure> {
    if !name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let names = cx.store.labels_page::<Group>(&cx.page()?).await?;
    Listed::new(names, BTreeMap::new()).map(Data)
}

async fn all(store: &Transaction<'_>, ids: &[String]) -> Result<Vec<Group>, Failure> {
    let mut all = Vec::with_capacity(ids.len());
    for id in ids {
        all.extend(store.get::<Group>(id).await?);
    }
    Ok(all)
}
