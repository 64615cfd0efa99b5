//! `entity/…`: creates, reads, lists and deletes entities.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Feature, Name, Transaction, fields::Texts};

use super::{
    check, deletion,
    records::{Entity, by_external_id, by_id, by_name, groups_of, save},
    views::{AliasName, AliasView, Listed, MOST_DETAILS, filled},
};
use crate::time::rfc3339 as time;

/// Selects an entity, group or alias by ID.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Id {
    /// ID of the entity, group or alias.
    pub(crate) id: String,
}

/// Settings of an entity. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// ID of the entity to update. If omitted, `external_id` or else `name` selects the entity, which is created if it does not exist.
    id: String,
    /// Name of the entity. With `id`, renames the entity. Generated if omitted for a new entity.
    name: String,
    /// User-defined string pairs, available to policy templates: at most 64.
    metadata: Option<Texts>,
    /// Policies that apply to the entity's tokens, in addition to their own.
    policies: Option<Vec<String>>,
    /// Disables the entity. Its tokens are rejected, but not revoked, until it is enabled again.
    disabled: Option<bool>,
    /// Unique ID of the entity in another system, up to 512 bytes. Unless the path or `id` selects the entity, a later write with the same
    /// value updates it. Not returned by reads.
    external_id: String,
}

/// The created entity.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Made {
    /// ID of the entity.
    id: String,
    /// Name of the entity.
    name: String,
    /// Always `null`: a new entity has no aliases.
    aliases: Option<Vec<String>>,
}

const MAX_EXTERNAL_ID: usize = 512;

/// Makes or changes one.
pub(crate) async fn change(cx: Cx<'_>, mut ask: Wanted) -> Result<Answer, Failure> {
    let store = cx.store;
    let mut warnings = Vec::new();
    let level = Feature::VaultSettings.level();
    if !ask.external_id.is_empty() && store.feature_level() < level {
        ask.external_id.clear();
        warnings.push(format!(
            "external_id is ignored: it needs feature level {level}"
        ));
    }
    if ask.external_id.len() > MAX_EXTERNAL_ID {
        return Err(Failure::BadRequest(format!(
            "external_id is longer than {MAX_EXTERNAL_ID} bytes"
        )));
    }
    let is_by_name = cx.request.path.starts_with("entity/name/");
    if is_by_name {
        // Who may change what has this name may not change whatever they like.
        ask.id.clear();
    }
    let with_id = match ask.id.as_str() {
        "" => None,
        id => {
            let found = by_id::<Entity>(store, id).await?;
            Some(found.ok_or_else(|| Failure::bad("entity not found from id"))?)
        }
    };
    let with_external_id = match ask.external_id.as_str() {
        "" => None,
        external_id => by_external_id(store, external_id).await?,
    };
    let owner = with_external_id.as_ref().map(|entity| entity.id.clone());
    // A policy for one entity's path must not reach another entity.
    let with_id = with_id.or(with_external_id.filter(|_| !is_by_name));
    let with_name = match ask.name.as_str() {
        "" => None,
        name => by_name::<Entity>(store, name).await?,
    };
    let old = match (with_id, with_name) {
        (Some(one), Some(other)) if one.id != other.id => {
            return Err(Failure::bad("entity name is already in use"));
        }
        (one, other) => one.or(other),
    };
    let now = cx.request.now_ms;
    let mut new = match &old {
        Some(old) => old.clone(),
        None => Entity::new(store, &ask.name, now).await?,
    };
    if owner.is_some_and(|owner| owner != new.id) {
        return Err(Failure::bad("external_id is already in use"));
    }
    if !ask.external_id.is_empty() {
        new.external_id = ask.external_id;
    }
    if !ask.name.is_empty() {
        new.name = ask.name;
    }
    if let Some(policies) = ask.policies {
        new.policies = check::policies(policies, store.feature_level())?;
    }
    if let Some(metadata) = ask.metadata {
        check::metadata("entity", &metadata)?;
        new.metadata = metadata;
    }
    new.disabled = ask.disabled.unwrap_or(new.disabled);
    new.changed = now;
    save(store, old.as_slice(), std::slice::from_ref(&new))?;
    let answer = match old {
        Some(_) => Answer::default(),
        None => Answer::of(&Made {
            id: new.id,
            name: new.name,
            aliases: None,
        })?,
    };
    Ok(Answer { warnings, ..answer })
}

/// An entity.
#[derive(Serialize, JsonSchema)]
pub(crate) struct EntityView {
    /// ID of the entity.
    id: String,
    /// Name of the entity.
    name: String,
    /// User-defined metadata of the entity.
    metadata: Option<Texts>,
    /// Policies that apply to the entity's tokens, in addition to their own.
    policies: Vec<String>,
    /// Whether the entity is disabled, so that its tokens are rejected.
    disabled: bool,
    /// Aliases of the entity, at most one for each auth mount.
    aliases: Vec<AliasView>,
    /// IDs of the groups of which the entity is a direct member.
    direct_group_ids: Vec<String>,
    /// IDs of the groups to which the entity belongs through other groups.
    inherited_group_ids: Vec<String>,
    /// IDs of all groups of the entity, direct and inherited.
    group_ids: Vec<String>,
    /// IDs of the entities that were merged into this one.
    merged_entity_ids: Option<Vec<String>>,
    /// Creation time, in RFC 3339 format.
    creation_time: String,
    /// Time of the last update, in RFC 3339 format.
    last_update_time: String,
    /// ID of the namespace.
    namespace_id: String,
}

impl EntityView {
    pub(crate) async fn of(cx: Cx<'_>, entity: Entity) -> Result<Self, Failure> {
        let (direct, inherited) = groups_of(cx.store, &entity).await?;
        let direct: Vec<_> = direct.iter().map(|group| group.id.clone()).collect();
        let inherited: Vec<_> = inherited.iter().map(|group| group.id.clone()).collect();
        let aliases = entity.aliases.iter();
        Ok(Self {
            aliases: aliases
                .map(|alias| AliasView::of(cx, &entity.id, alias))
                .collect(),
            group_ids: [&*direct, &*inherited].concat(),
            direct_group_ids: direct,
            inherited_group_ids: inherited,
            merged_entity_ids: filled(&entity.merged),
            metadata: filled(&entity.metadata),
            creation_time: time(entity.created),
            last_update_time: time(entity.changed),
            namespace_id: cx.request.mounts.namespace_id().to_owned(),
            id: entity.id,
            name: entity.name,
            policies: entity.policies,
            disabled: entity.disabled,
        })
    }
}

/// Shows one by its id.
pub(crate) async fn show(cx: Cx<'_>, Id { id }: Id) -> Result<Data<EntityView>, Failure> {
    let entity = by_id(cx.store, &id).await?.ok_or(Failure::NotFound)?;
    EntityView::of(cx, entity).await.map(Data)
}

/// Shows one by its name.
pub(crate) async fn show_named(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Data<EntityView>, Failure> {
    if name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let entity = by_name(cx.store, &name).await?.ok_or(Failure::NotFound)?;
    EntityView::of(cx, entity).await.map(Data)
}

/// Removes one, its aliases, and it from its groups.
pub(crate) async fn remove(cx: Cx<'_>, Id { id }: Id) -> Result<(), Failure> {
    deletion::delete(cx.store, &[id]).await
}

/// The same by its name.
pub(crate) async fn remove_named(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let entity = by_name::<Entity>(cx.store, &name).await?;
    deletion::delete(cx.store, entity.map(|entity| entity.id).as_slice()).await
}

/// Entities to delete.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Batch {
    /// IDs of the entities to delete.
    #[serde(default)]
    entity_ids: Vec<String>,
}

/// Removes many.
pub(crate) async fn remove_many(cx: Cx<'_>, ask: Batch) -> Result<(), Failure> {
    if ask.entity_ids.is_empty() {
        return Err(Failure::bad("missing entity ids to delete"));
    }
    deletion::delete(cx.store, &ask.entity_ids).await
}

/// An entity in a list.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Info {
    /// Name of the entity.
    name: String,
    /// Aliases of the entity, at most one for each auth mount.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<AliasName>,
}

/// Lists ids.
pub(crate) async fn ids(cx: Cx<'_>, (): ()) -> Result<Data<Listed<Info>>, Failure> {
    let ids = cx.store.names_page::<Entity>("", &cx.page()?).await?;
    let mut details = BTreeMap::new();
    if ids.len() <= MOST_DETAILS {
        for Entity {
            id, name, aliases, ..
        } in all(cx.store, &ids).await?
        {
            let aliases = aliases.iter().map(|alias| AliasName::of(cx, alias));
            let aliases = aliases.collect();
            details.insert(id, Info { name, aliases });
        }
    }
    Listed::new(ids, details).map(Data)
}

impl strongroom_kit::Labeled for Entity {
    fn label(self) -> String {
        self.name
    }
}

/// Lists names.
pub(crate) async fn names(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Listed<Info>>, Failure> {
    if !name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let names = cx.store.labels_page::<Entity>(&cx.page()?).await?;
    Listed::new(names, BTreeMap::new()).map(Data)
}

async fn all(store: &Transaction<'_>, ids: &[String]) -> Result<Vec<Entity>, Failure> {
    let mut all = Vec::with_capacity(ids.len());
    for id in ids {
        all.extend(store.get::<Entity>(id).await?);
    }
    Ok(all)
}
