//! `entity/…`: creates, reads, lists and deletes entities.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Name, Transaction, fields::Texts};

use super::{
    check,
    records::{Entity, by_id, by_name, groups_of, save},
    views::{AliasName, AliasView, Listed, MOST_DETAILS, filled},
};
use crate::time;

/// `{id}` of the path.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Id {
    pub(crate) id: String,
}

/// What is to be changed; what is not sent stays.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// Which one. Without it the name says which, and if there is none of that name it is made.
    id: String,
    /// A new name, if there is an id. Without either an entity is made that gets a name.
    name: String,
    /// For templates of policies: at most 64 pairs.
    metadata: Option<Texts>,
    /// What its tokens may do, besides what they are given at login.
    policies: Option<Vec<String>>,
    /// Its tokens cannot be used, until this is false again.
    disabled: Option<bool>,
}

/// An entity that was made.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Made {
    id: String,
    name: String,
    /// None yet.
    aliases: Option<Vec<String>>,
}

/// Makes or changes one.
pub(crate) async fn change(cx: Cx<'_>, mut ask: Wanted) -> Result<Option<Data<Made>>, Failure> {
    let store = cx.store;
    if cx.request.path.starts_with("entity/name/") {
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
    if !ask.name.is_empty() {
        new.name = ask.name;
    }
    if let Some(policies) = ask.policies {
        new.policies = check::policies(policies)?;
    }
    if let Some(metadata) = ask.metadata {
        check::metadata("entity", &metadata)?;
        new.metadata = metadata;
    }
    new.disabled = ask.disabled.unwrap_or(new.disabled);
    new.changed = now;
    save(store, old.as_slice(), std::slice::from_ref(&new))?;
    Ok(old.is_none().then_some(Data(Made {
        id: new.id,
        name: new.name,
        aliases: None,
    })))
}

/// An entity.
#[derive(Serialize, JsonSchema)]
pub(crate) struct EntityView {
    id: String,
    name: String,
    metadata: Option<Texts>,
    policies: Vec<String>,
    /// Its tokens cannot be used.
    disabled: bool,
    /// What auth methods call it.
    aliases: Vec<AliasView>,
    /// Groups that it is in itself.
    direct_group_ids: Vec<String>,
    /// Groups that those are in.
    inherited_group_ids: Vec<String>,
    /// Both.
    group_ids: Vec<String>,
    /// Entities that have become part of it.
    merged_entity_ids: Option<Vec<String>>,
    creation_time: String,
    last_update_time: String,
    namespace_id: String,
}

impl EntityView {
    pub(crate) async fn of(cx: Cx<'_>, entity: Entity) -> Result<Self, Failure> {
        let (direct, inherited) = groups_of(cx.store, &entity).await?;
        let direct: Vec<_> = direct.into_iter().map(|group| group.id).collect();
        let inherited: Vec<_> = inherited.into_iter().map(|group| group.id).collect();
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
    let entity = by_id::<Entity>(cx.store, &id).await?;
    save(cx.store, entity.as_slice(), &[])
}

/// The same by its name.
pub(crate) async fn remove_named(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let entity = by_name::<Entity>(cx.store, &name).await?;
    save(cx.store, entity.as_slice(), &[])
}

/// Entities to remove.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Batch {
    /// Their ids.
    #[serde(default)]
    entity_ids: Vec<String>,
}

/// Entities that are deleted in one Raft entry.
const DELETIONS_PER_STEP: usize = 200;

/// Removes many.
pub(crate) async fn remove_many(cx: Cx<'_>, ask: Batch) -> Result<(), Failure> {
    if ask.entity_ids.is_empty() {
        return Err(Failure::bad("missing entity ids to delete"));
    }
    for (step, ids) in ask.entity_ids.chunks(DELETIONS_PER_STEP).enumerate() {
        if step > 0 {
            cx.store.save().await?;
        }
        let mut gone = Vec::new();
        for id in ids {
            gone.extend(by_id::<Entity>(cx.store, id).await?);
        }
        save(cx.store, &gone, &[])?;
    }
    Ok(())
}

/// An entity in a list.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Info {
    name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<AliasName>,
}

/// Lists ids.
pub(crate) async fn ids(cx: Cx<'_>, (): ()) -> Result<Data<Listed<Info>>, Failure> {
    let ids = cx.store.names::<Entity>("").await?;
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

/// Lists names.
pub(crate) async fn names(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Listed<Info>>, Failure> {
    if !name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let ids = cx.store.names::<Entity>("").await?;
    let all = all(cx.store, &ids).await?.into_iter();
    let mut names: Vec<_> = all.map(|entity| entity.name).collect();
    names.sort();
    Listed::new(names, BTreeMap::new()).map(Data)
}

async fn all(store: &Transaction<'_>, ids: &[String]) -> Result<Vec<Entity>, Failure> {
    let mut all = Vec::with_capacity(ids.len());
    for id in ids {
        all.extend(store.get::<Entity>(id).await?);
    }
    Ok(all)
}
