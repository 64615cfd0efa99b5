//! What is stored of entities and groups, and how they are found.
//!
//! Invariants
//! - Beside each record stand its pointers: paths that hold its id. Only [`save`] writes pointers: it compares what a record put there
//!   before with what it puts there now. Storage holds nothing else but the rows of `subgroups.rs`.
//! - Who is in a group is said by the entity, with a pointer for each of its groups. So joining one does not rewrite a list that may
//!   be long, and two who join at once are not in each other's way.
//! - An entity may name a group that is gone, until its next login. Ids are never used again, so that this means nothing.
//! - Names are compared without case, and stand in paths as hashes: any name will do.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, Kept, Text, Transaction,
    answer::text,
    case::{self, Case as _},
    crypto::Sha256,
    fields::Texts,
    made,
    table::is_name,
};
use tokio::task::coop::consume_budget;

/// Bytes that one step of a large change adds to the Raft log, roughly: a quarter of the default `max_entry_size`.
pub(super) const STEP_BYTES: usize = 256 << 10;
/// What an encrypted path adds to a Raft entry, roughly.
pub(super) const PATH_BYTES: usize = 350;
/// The highest value of `max_entry_size`.
pub(super) const LARGEST_ENTRY: usize = 4 << 20;

/// Somebody: a person or a program, whatever way they log in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entity {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) metadata: Texts,
    pub(crate) policies: Vec<String>,
    pub(crate) disabled: bool,
    /// Its ID in another system, unique among entities. Empty: none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) external_id: String,
    /// At most one for each mount, unless it was imported with more.
    pub(crate) aliases: Vec<Alias>,
    /// Groups that it is in itself.
    pub(crate) groups: BTreeSet<String>,
    /// Entities that have become part of this one: their tokens are this one's.
    pub(crate) merged: Vec<String>,
    /// In milliseconds, as all times here.
    pub(crate) created: u64,
    pub(crate) changed: u64,
}

/// Entities that share policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) id: String,
    pub(crate) name: String,
    /// Who is in it is said by an auth method at login, through the alias.
    pub(crate) external: bool,
    pub(crate) metadata: Texts,
    pub(crate) policies: Vec<String>,
    pub(crate) alias: Option<Alias>,
    /// Groups that this one is in. They say the same from their side.
    pub(crate) parents: BTreeSet<String>,
    /// The subgroups that the record itself lists, as feature level 1 requires. `subgroups::of` returns all.
    pub(crate) members: BTreeSet<String>,
    /// Whether it may have subgroups that are stored as rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_subgroup_rows: bool,
    pub(crate) created: u64,
    pub(crate) changed: u64,
    /// Counts the changes.
    pub(crate) version: u64,
}

/// What an auth method calls an entity or a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Alias {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) mount_accessor: String,
    /// The auth method's.
    pub(crate) metadata: Texts,
    /// The operator's.
    pub(crate) custom_metadata: Texts,
    /// The user's ID at the identity provider, and that provider. Only operators set them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) external_id: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) issuer: String,
    /// Entities that it has belonged to before they were merged into another.
    pub(crate) merged_from: Vec<String>,
    pub(crate) created: u64,
    pub(crate) changed: u64,
}

impl Alias {
    pub(crate) fn new(mount_accessor: &str, name: &str, now: u64) -> Result<Self, Failure> {
        Ok(Self {
            id: made::uuid()?,
            name: name.to_owned(),
            mount_accessor: mount_accessor.to_owned(),
            created: now,
            changed: now,
            ..Self::default()
        })
    }
}

/// An entity or a group.
pub(crate) trait Record: Kept {
    fn id(&self) -> &str;
    fn name(&self) -> &str;
    fn aliases(&self) -> &[Alias];
    /// Pointers besides those for name and aliases.
    fn pointers(&self) -> Vec<String>;
}

impl Kept for Entity {
    const FOLDER: &str = "entity";
}

impl Kept for Group {
    const FOLDER: &str = "group";
}

impl Record for Entity {
    fn id(&self) -> &str {
        &self.id
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn aliases(&self) -> &[Alias] {
        &self.aliases
    }

    fn pointers(&self) -> Vec<String> {
        let groups = self.groups.iter();
        let groups = groups.map(|group| [MEMBERS, group, "/", &self.id].concat());
        let external = (!self.external_id.is_empty()).then(|| of_external_id(&self.external_id));
        groups
            .chain(self.merged.iter().map(|id| [MERGED, id].concat()))
            .chain(external)
            .collect()
    }
}

impl Record for Group {
    fn id(&self) -> &str {
        &self.id
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn aliases(&self) -> &[Alias] {
        self.alias.as_slice()
    }

    fn pointers(&self) -> Vec<String> {
        Vec::new()
    }
}

/// For each group a folder with the entities that are in it.
const MEMBERS: &str = "member/";
/// Entities that are part of others.
const MERGED: &str = "merged/";

/// Entities by `external_id`, in which case matters.
const EXTERNAL_IDS: &str = "entity-external-id/";

fn of_external_id(external_id: &str) -> String {
    [EXTERNAL_IDS, &hex::encode(Sha256::digest(external_id))].concat()
}

fn of_name<R: Record>(name: &str) -> String {
    [R::FOLDER, "-name/", &hash(name)].concat()
}

fn of_alias<R: Record>(mount_accessor: &str, name: &str) -> String {
    let (mount, name) = (hash(mount_accessor), hash(name));
    [R::FOLDER, "-alias-name/", &mount, "/", &name].concat()
}

/// The folder in which each entity alias of an auth method has exactly one value.
#[must_use]
pub fn entity_aliases(mount_accessor: &str) -> String {
    let mut folder = of_alias::<Entity>(mount_accessor, "");
    folder.truncate(folder.rfind('/').unwrap_or_default());
    folder
}

/// Whether a path of the identity store holds a group or a pointer to one. Only the endpoints for groups and their aliases write there.
#[must_use]
pub fn is_of_group(path: &str) -> bool {
    path.starts_with(Group::FOLDER)
}

/// The folder of pointers for the ids of aliases.
pub(crate) fn alias_ids<R: Record>() -> String {
    [R::FOLDER, "-alias"].concat()
}

fn hash(name: &str) -> String {
    hex::encode(Sha256::digest(name.legacy_case()))
}

/// A record's own name, or with a mount accessor the name of an alias.
#[derive(Clone, Copy)]
struct Key<'a> {
    mount_accessor: Option<&'a str>,
    name: &'a str,
}

impl Key<'_> {
    fn all_of<R: Record>(record: &R) -> impl Iterator<Item = Key<'_>> {
        let aliases = record.aliases().iter().map(|alias| Key {
            mount_accessor: Some(&alias.mount_accessor),
            name: &alias.name,
        });
        aliases.chain([Key {
            mount_accessor: None,
            name: record.name(),
        }])
    }

    /// Has the legacy form of the name at every feature level, so that records of all versions are found alike.
    fn pointer<R: Record>(self) -> String {
        match self.mount_accessor {
            Some(mount_accessor) => of_alias::<R>(mount_accessor, self.name),
            None => of_name::<R>(self.name),
        }
    }

    /// A second pointer, by Vault's form, for the few names in which that differs.
    fn folded_pointer<R: Record>(self) -> String {
        let (mount, name) = (
            self.mount_accessor.unwrap_or_default(),
            self.name.fold_case(),
        );
        [R::FOLDER, "-folded/", &hash(mount), "/", &hash(&name)].concat()
    }

    /// The ID of the record that has this name in either form.
    async fn id<R: Record>(self, store: &Transaction<'_>) -> Result<Option<String>, Failure> {
        let folded = self.name.fold_case();
        let mut id = store.read(&self.pointer::<R>(), false).await?;
        if id.is_none() && folded != self.name.legacy_case() {
            let lower = Key {
                mount_accessor: self.mount_accessor,
                name: &folded,
            };
            id = store.read(&lower.pointer::<R>(), false).await?;
        }
        if id.is_some() || !case::has_variants(&folded) {
            return Ok(id.map(|id| String::from_utf8_lossy(&id).into_owned()));
        }
        // Version 0.2.0 leaves the second pointer of an imported record behind when it renames the record.
        let record = follow::<R>(store, &self.folded_pointer::<R>()).await?;
        let is_same = |key: Key<'_>| {
            key.mount_accessor == self.mount_accessor && key.name.fold_case() == folded
        };
        let record = record.filter(|record| Key::all_of(record).any(is_same));
        Ok(record.map(|record| record.id().to_owned()))
    }

    async fn record<R: Record>(self, store: &Transaction<'_>) -> Result<Option<R>, Failure> {
        match self.id::<R>(store).await? {
            Some(id) => by_id(store, &id).await,
            None => Ok(None),
        }
    }
}

/// The second pointers of `records`, with their IDs.
fn folded_pointers<R: Record>(records: &[R]) -> Vec<(String, &str)> {
    let mut pointers = Vec::new();
    for record in records {
        let keys = Key::all_of(record).filter(|key| key.name.fold_case() != key.name.legacy_case());
        pointers.extend(keys.map(|key| (key.folded_pointer::<R>(), record.id())));
    }
    pointers
}

/// All that `records` have in storage.
pub(crate) fn rows<R: Record>(records: &[R]) -> Result<BTreeMap<String, Text>, Failure> {
    let mut rows = BTreeMap::new();
    for record in records {
        let mut pointers = record.pointers();
        pointers.push(of_name::<R>(record.name()));
        for alias in record.aliases() {
            pointers.push([&alias_ids::<R>(), "/", &alias.id].concat());
            pointers.push(of_alias::<R>(&alias.mount_accessor, &alias.name));
        }
        let id = record.id();
        let here = pointers.into_iter();
        rows.extend(here.map(|path| (path, Text::new(id.as_bytes().to_vec()))));
        rows.insert([R::FOLDER, "/", id].concat(), text(record)?);
    }
    Ok(rows)
}

/// Makes storage hold `after` instead of `before`: in one call all that take something from each other. Read before, not after: looking for
/// own writes takes time.
pub(crate) fn save<R: Record>(
    store: &Transaction<'_>,
    before: &[R],
    after: &[R],
) -> Result<(), Failure> {
    let folded = folded_pointers(after);
    for (path, _) in folded_pointers(before) {
        if folded.iter().all(|(kept, _)| *kept != path) {
            store.write(path, None, false);
        }
    }
    if case::stores_folded(store.feature_level()) {
        // Even if the name is unchanged: a record from a lower level has none.
        for (path, id) in folded {
            store.write(path, Some(Text::new(id.as_bytes().to_vec())), false);
        }
    }
    let (before, after) = (rows(before)?, rows(after)?);
    for path in before.keys().filter(|path| !after.contains_key(*path)) {
        store.write(path.clone(), None, false);
    }
    for (path, value) in after {
        if before.get(&path) != Some(&value) {
            store.write(path, Some(value), false);
        }
    }
    Ok(())
}

/// Commits the transaction. Returns `false` if it exceeds `max_entry_size`: its writes and conditions are then discarded.
pub(super) async fn commit_if_fits(store: &Transaction<'_>) -> Result<bool, Failure> {
    match store.save().await {
        Err(Failure::EntryTooLarge(_)) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// The one with this id, whatever a client has sent as such.
pub(crate) async fn by_id<R: Record>(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<R>, Failure> {
    if id.len() > 64 || !is_name(id) {
        return Ok(None);
    }
    store.get(id).await
}

/// Bytes of the one with this ID, if there is one. The request is not conditional on it.
pub(crate) async fn stored_len<R: Record>(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<usize>, Failure> {
    if id.len() > 64 || !is_name(id) {
        return Ok(None);
    }
    // Called for each of many, and a read from memory does not yield.
    consume_budget().await;
    let stored = store.glance(&[R::FOLDER, "/", id].concat(), false).await?;
    Ok(stored.map(|stored| stored.len()))
}

async fn follow<R: Record>(store: &Transaction<'_>, path: &str) -> Result<Option<R>, Failure> {
    let Some(id) = store.read(path, false).await? else {
        return Ok(None);
    };
    let id = std::str::from_utf8(&id).unwrap_or_default();
    by_id(store, id).await
}

/// The one with this name.
pub(crate) async fn by_name<R: Record>(
    store: &Transaction<'_>,
    name: &str,
) -> Result<Option<R>, Failure> {
    Key {
        mount_accessor: None,
        name,
    }
    .record(store)
    .await
}

/// The entity with this `external_id`.
pub(crate) async fn by_external_id(
    store: &Transaction<'_>,
    external_id: &str,
) -> Result<Option<Entity>, Failure> {
    follow(store, &of_external_id(external_id)).await
}

/// The one with the alias of this id.
pub(crate) async fn by_alias_id<R: Record>(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<R>, Failure> {
    if id.len() > 64 || !is_name(id) {
        return Ok(None);
    }
    follow(store, &[&alias_ids::<R>(), "/", id].concat()).await
}

/// The one that a mount calls so.
pub(crate) async fn by_alias<R: Record>(
    store: &Transaction<'_>,
    mount_accessor: &str,
    name: &str,
) -> Result<Option<R>, Failure> {
    let mount_accessor = Some(mount_accessor);
    Key {
        mount_accessor,
        name,
    }
    .record(store)
    .await
}

/// The ID of the group that a mount calls so.
pub(crate) async fn group_id_by_alias(
    store: &Transaction<'_>,
    mount_accessor: &str,
    name: &str,
) -> Result<Option<String>, Failure> {
    let mount_accessor = Some(mount_accessor);
    Key {
        mount_accessor,
        name,
    }
    .id::<Group>(store)
    .await
}

/// The entity with this id, or the one that it has become part of.
pub(crate) async fn by_id_ever(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<Entity>, Failure> {
    match by_id(store, id).await? {
        None if is_name(id) && id.len() <= 64 => follow(store, &[MERGED, id].concat()).await,
        found => Ok(found),
    }
}

/// Ids of the entities that are in a group themselves.
pub(crate) async fn members(
    store: &Transaction<'_>,
    group: &str,
) -> Result<BTreeSet<String>, Failure> {
    let ids = store.list(&[MEMBERS, group].concat()).await?;
    Ok(ids.into_iter().collect())
}

/// The groups that an entity is in itself, and those that these are in. They stay parsed: one may list thousands of subgroups.
pub(crate) async fn groups_of(
    store: &Transaction<'_>,
    entity: &Entity,
) -> Result<(Vec<Arc<Group>>, Vec<Arc<Group>>), Failure> {
    let (mut direct, mut inherited) = (Vec::new(), Vec::new());
    let mut known = entity.groups.clone();
    let mut ahead = Vec::new();
    for id in &entity.groups {
        if let Some(group) = store.shared::<Group>(id).await? {
            ahead.extend(group.parents.iter().cloned());
            direct.push(group);
        }
    }
    while let Some(id) = ahead.pop() {
        if !known.insert(id.clone()) {
            continue;
        }
        if let Some(group) = store.shared::<Group>(&id).await? {
            ahead.extend(group.parents.iter().cloned());
            inherited.push(group);
        }
    }
    Ok((direct, inherited))
}

/// A name for who was given none, as `entity_1f0c9a3e`.
pub(crate) async fn free_name<R: Record>(store: &Transaction<'_>) -> Result<String, Failure> {
    for _ in 0..16 {
        let random = made::uuid()?;
        let name = [R::FOLDER, "_", random.get(..8).unwrap_or_default()].concat();
        if store.read(&of_name::<R>(&name), false).await?.is_none() {
            return Ok(name);
        }
    }
    Err(Failure::Internal(
        "failed to generate a unique name".to_owned(),
    ))
}

impl Entity {
    /// A new one; without a name it gets one.
    pub(crate) async fn new(
        store: &Transaction<'_>,
        name: &str,
        now: u64,
    ) -> Result<Self, Failure> {
        let name = match name {
            "" => free_name::<Self>(store).await?,
            name => name.to_owned(),
        };
        Ok(Self {
            id: made::uuid()?,
            name,
            created: now,
            changed: now,
            ..Self::default()
        })
    }
}

impl Group {
    /// A new one; without a name it gets one.
    pub(crate) async fn new(
        store: &Transaction<'_>,
        name: &str,
        now: u64,
    ) -> Result<Self, Failure> {
        let name = match name {
            "" => free_name::<Self>(store).await?,
            name => name.to_owned(),
        };
        Ok(Self {
            id: made::uuid()?,
            name,
            created: now,
            ..Self::default()
        })
    }

    pub(crate) fn touch(&mut self, now: u64) {
        self.changed = now;
        self.version += 1;
    }
}

/// Where each entity has a value of its own.
pub const ENTITIES: &str = Entity::FOLDER;
