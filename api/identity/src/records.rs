//! The stored entities and groups, and the indexes by which they are found.
//!
//! Invariants
//! - Each record has index entries: paths that hold its ID. Only [`save_records`] writes them, by
//!   comparing a record's old entries with its new ones. The subgroup index (`subgroups.rs`) and an
//!   entity's MFA secrets (`mfa/records.rs`) are stored separately, and it does not touch them.
//! - An entity's record lists its groups, with an index entry for each. So joining a group does not
//!   rewrite a member list that may be long, and concurrent joins do not conflict.
//! - An entity may name a deleted group until its next login. IDs are never reused, so this has no
//!   effect.
//! - Names are compared without regard to case: [`case`] defines the *folded* and the *legacy*
//!   lower-case form. Paths contain their hashes, so a name may have any characters.
//!
//! A *link entry* is an entry of the index from a group to its subgroups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, StoredRecord, Transaction, ZeroizingVec,
    case::{self, Case as _},
    crypto::Sha256,
    fields::StringMap,
    random,
    response::to_json_bytes,
    table::is_generic_name,
};
use tokio::task::coop::consume_budget;

/// The approximate size of one batch of a large change in the Raft log: a quarter of the default
/// `max_entry_size`.
pub(super) const BATCH_BYTES: usize = 256 << 10;
/// The approximate size of an encrypted path in a Raft entry.
pub(super) const ENCRYPTED_PATH_BYTES: usize = 350;
/// The highest value of `max_entry_size`.
pub(super) const MAX_RAFT_ENTRY_BYTES: usize = 4 << 20;

/// One user or application across auth methods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entity {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) metadata: StringMap,
    /// The names may have capitals, which do not distinguish policies.
    pub(crate) policies: Vec<String>,
    pub(crate) disabled: bool,
    /// Its ID in another system, unique among entities, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) external_id: String,
    /// At most one for each mount, unless it was imported with more.
    pub(crate) aliases: Vec<AliasRecord>,
    /// The IDs of the groups that it is a direct member of.
    pub(crate) groups: BTreeSet<String>,
    /// The IDs of the entities that were merged into this one. Their tokens now belong to it.
    #[serde(rename = "merged")]
    pub(crate) merged_entity_ids: Vec<String>,
    /// The creation time. All times in these records are milliseconds since the Unix epoch.
    pub(crate) created: u64,
    /// The time of the last update.
    #[serde(rename = "changed")]
    pub(crate) updated_ms: u64,
}

/// Entities that share policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) id: String,
    pub(crate) name: String,
    /// Whether an auth method decides the members at login, through the group's alias.
    pub(crate) external: bool,
    pub(crate) metadata: StringMap,
    /// The names may have capitals, which do not distinguish policies.
    pub(crate) policies: Vec<String>,
    pub(crate) alias: Option<AliasRecord>,
    /// The IDs of the groups that this one is a direct member of. Each of them stores the reverse
    /// link.
    pub(crate) parents: BTreeSet<String>,
    /// The subgroups that the record itself lists, as feature level 1 requires.
    /// `subgroups::list_ids` returns all.
    #[serde(rename = "members")]
    pub(crate) inline_subgroup_ids: BTreeSet<String>,
    /// Whether it may have subgroups that are stored as link entries ("rows"), outside this record:
    /// see `subgroups.rs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_subgroup_rows: bool,
    pub(crate) created: u64,
    #[serde(rename = "changed")]
    pub(crate) updated_ms: u64,
    /// The number of updates, which responses call `modify_index`.
    pub(crate) version: u64,
}

/// The name of an entity or a group in an auth method.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AliasRecord {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) mount_accessor: String,
    /// Metadata that the auth method sets.
    pub(crate) metadata: StringMap,
    /// Metadata that the operator sets.
    pub(crate) custom_metadata: StringMap,
    /// The user's ID at the identity provider that `issuer` names. Logins set neither field.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) external_id: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) issuer: String,
    /// The IDs of the entities that it belonged to before they were merged into another.
    pub(crate) merged_from: Vec<String>,
    pub(crate) created: u64,
    #[serde(rename = "changed")]
    pub(crate) updated_ms: u64,
}

impl AliasRecord {
    pub(crate) fn new(mount_accessor: &str, name: &str, now_ms: u64) -> Result<Self, Failure> {
        Ok(Self {
            id: random::uuid()?,
            name: name.to_owned(),
            mount_accessor: mount_accessor.to_owned(),
            created: now_ms,
            updated_ms: now_ms,
            ..Self::default()
        })
    }
}

/// An entity or a group.
pub(crate) trait IdentityRecord: StoredRecord {
    fn id(&self) -> &str;
    fn name(&self) -> &str;
    fn aliases(&self) -> &[AliasRecord];
    /// The paths of its index entries, other than those for its name and aliases.
    fn extra_index_paths(&self) -> Vec<String>;
}

impl StoredRecord for Entity {
    const FOLDER: &str = "entity";
}

impl StoredRecord for Group {
    const FOLDER: &str = "group";
}

impl IdentityRecord for Entity {
    fn id(&self) -> &str {
        &self.id
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn aliases(&self) -> &[AliasRecord] {
        &self.aliases
    }

    fn extra_index_paths(&self) -> Vec<String> {
        let groups = self.groups.iter();
        let groups = groups.map(|group| [MEMBER_PREFIX, group, "/", &self.id].concat());
        let external =
            (!self.external_id.is_empty()).then(|| external_id_index_path(&self.external_id));
        groups
            .chain(
                self.merged_entity_ids
                    .iter()
                    .map(|id| [MERGED_PREFIX, id].concat()),
            )
            .chain(external)
            .collect()
    }
}

impl IdentityRecord for Group {
    fn id(&self) -> &str {
        &self.id
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn aliases(&self) -> &[AliasRecord] {
        self.alias.as_slice()
    }

    fn extra_index_paths(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Has a folder for each group, with an index entry for each member entity.
const MEMBER_PREFIX: &str = "member/";
/// Maps the ID of a merged entity to the entity that it was merged into.
const MERGED_PREFIX: &str = "merged/";

/// Indexes entities by `external_id`, which is case-sensitive.
const EXTERNAL_ID_PREFIX: &str = "entity-external-id/";

fn external_id_index_path(external_id: &str) -> String {
    [
        EXTERNAL_ID_PREFIX,
        &hex::encode(Sha256::digest(external_id)),
    ]
    .concat()
}

fn name_index_path<R: IdentityRecord>(name: &str) -> String {
    [R::FOLDER, "-name/", &hash_name(name)].concat()
}

fn alias_name_index_path<R: IdentityRecord>(mount_accessor: &str, name: &str) -> String {
    let (mount, name) = (hash_name(mount_accessor), hash_name(name));
    [R::FOLDER, "-alias-name/", &mount, "/", &name].concat()
}

/// The folder that has exactly one storage entry for each entity alias of an auth method.
#[must_use]
pub fn entity_alias_folder(mount_accessor: &str) -> String {
    let mut folder = alias_name_index_path::<Entity>(mount_accessor, "");
    folder.truncate(folder.rfind('/').unwrap_or_default());
    folder
}

/// Whether a path of the identity store holds a group, or an index entry for its name or alias.
/// Only the endpoints for groups and their aliases, and an import, write there.
#[must_use]
pub fn is_group_path(path: &str) -> bool {
    path.starts_with(Group::FOLDER)
}

/// The folder of the index by alias ID.
pub(crate) fn alias_id_folder<R: IdentityRecord>() -> String {
    [R::FOLDER, "-alias"].concat()
}

fn hash_name(name: &str) -> String {
    hex::encode(Sha256::digest(name.legacy_lowercase()))
}

/// A record's own name, or with a mount accessor the name of an alias.
#[derive(Clone, Copy)]
struct IdentityNameKey<'a> {
    mount_accessor: Option<&'a str>,
    name: &'a str,
}

impl IdentityNameKey<'_> {
    fn for_record<R: IdentityRecord>(record: &R) -> impl Iterator<Item = IdentityNameKey<'_>> {
        let aliases = record.aliases().iter().map(|alias| IdentityNameKey {
            mount_accessor: Some(&alias.mount_accessor),
            name: &alias.name,
        });
        aliases.chain([IdentityNameKey {
            mount_accessor: None,
            name: record.name(),
        }])
    }

    /// Uses the legacy case form of the name at every feature level, so that a record is found
    /// whichever version of the server wrote it.
    fn index_path<R: IdentityRecord>(self) -> String {
        match self.mount_accessor {
            Some(mount_accessor) => alias_name_index_path::<R>(mount_accessor, self.name),
            None => name_index_path::<R>(self.name),
        }
    }

    /// A second index entry, by Vault's case folding, for the few names in which that differs from
    /// the legacy form.
    fn folded_index_path<R: IdentityRecord>(self) -> String {
        let mount = self.mount_accessor.unwrap_or_default();
        let name = self.name.fold_case();
        [
            R::FOLDER,
            "-folded/",
            &hash_name(mount),
            "/",
            &hash_name(&name),
        ]
        .concat()
    }

    /// The ID of the record that has this name in either form.
    async fn find_id<R: IdentityRecord>(
        self,
        store: &Transaction<'_>,
    ) -> Result<Option<String>, Failure> {
        let folded = self.name.fold_case();
        let mut id = store.read(&self.index_path::<R>(), false).await?;
        if id.is_none() && folded != self.name.legacy_lowercase() {
            let folded_key = IdentityNameKey {
                mount_accessor: self.mount_accessor,
                name: &folded,
            };
            id = store.read(&folded_key.index_path::<R>(), false).await?;
        }
        if id.is_some() || !case::has_lowercase_variants(&folded) {
            return Ok(id.map(|id| String::from_utf8_lossy(&id).into_owned()));
        }
        // Version 0.2.0 leaves the folded index entry of an imported record behind when it renames
        // the record, so check that the record still has this name.
        let record = find_by_index_path::<R>(store, &self.folded_index_path::<R>()).await?;
        let is_same = |key: IdentityNameKey<'_>| {
            key.mount_accessor == self.mount_accessor && key.name.fold_case() == folded
        };
        let record = record.filter(|record| IdentityNameKey::for_record(record).any(is_same));
        Ok(record.map(|record| record.id().to_owned()))
    }

    async fn find_record<R: IdentityRecord>(
        self,
        store: &Transaction<'_>,
    ) -> Result<Option<R>, Failure> {
        match self.find_id::<R>(store).await? {
            Some(id) => find_by_id(store, &id).await,
            None => Ok(None),
        }
    }
}

/// The folded index paths of `records`, each with the record's ID.
fn folded_index_entries<R: IdentityRecord>(records: &[R]) -> Vec<(String, &str)> {
    let mut entries = Vec::new();
    for record in records {
        let keys = IdentityNameKey::for_record(record)
            .filter(|key| key.name.fold_case() != key.name.legacy_lowercase());
        entries.extend(keys.map(|key| (key.folded_index_path::<R>(), record.id())));
    }
    entries
}

/// All paths and values that `records` have in storage, including their index entries.
pub(crate) fn storage_entries<R: IdentityRecord>(
    records: &[R],
) -> Result<BTreeMap<String, ZeroizingVec>, Failure> {
    let mut entries = BTreeMap::new();
    for record in records {
        let mut index_paths = record.extra_index_paths();
        index_paths.push(name_index_path::<R>(record.name()));
        for alias in record.aliases() {
            index_paths.push([&alias_id_folder::<R>(), "/", &alias.id].concat());
            index_paths.push(alias_name_index_path::<R>(
                &alias.mount_accessor,
                &alias.name,
            ));
        }
        let id = record.id();
        let paths = index_paths.into_iter();
        entries.extend(paths.map(|path| (path, ZeroizingVec::new(id.as_bytes().to_vec()))));
        entries.insert([R::FOLDER, "/", id].concat(), to_json_bytes(record)?);
    }
    Ok(entries)
}

/// Replaces the records `before` with `after`, and updates their index entries. If a name or alias
/// moves from one record to another, both must be saved in one call. Do all reads first: a later
/// read has to scan the transaction's writes.
pub(crate) fn save_records<R: IdentityRecord>(
    store: &Transaction<'_>,
    before: &[R],
    after: &[R],
) -> Result<(), Failure> {
    let folded = folded_index_entries(after);
    for (path, _) in folded_index_entries(before) {
        if folded.iter().all(|(retained, _)| *retained != path) {
            store.write(path, None, false);
        }
    }
    if case::stores_vault_lowercase(store.feature_level()) {
        // Write them even if the name is unchanged: a record from a lower feature level has none.
        for (path, id) in folded {
            store.write(path, Some(ZeroizingVec::new(id.as_bytes().to_vec())), false);
        }
    }

    let before = storage_entries(before)?;
    let after = storage_entries(after)?;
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

/// Commits the transaction. Returns `false` if it exceeds `max_entry_size`: its writes and its read
/// set are then discarded.
pub(super) async fn commit_if_fits(store: &Transaction<'_>) -> Result<bool, Failure> {
    match store.commit_now().await {
        Err(Failure::EntryTooLarge(_)) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// Loads the records with these IDs, and skips those that do not exist.
pub(crate) async fn load_existing<R: IdentityRecord>(
    store: &Transaction<'_>,
    ids: &[String],
) -> Result<Vec<R>, Failure> {
    let mut records = Vec::with_capacity(ids.len());
    for id in ids {
        records.extend(store.get::<R>(id).await?);
    }
    Ok(records)
}

/// Finds a record by an ID that may come from a request. A malformed ID finds nothing.
pub(crate) async fn find_by_id<R: IdentityRecord>(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<R>, Failure> {
    if id.len() > 64 || !is_generic_name(id) {
        return Ok(None);
    }
    store.get(id).await
}

/// The stored size of the record with this ID, if it exists. The read is not a precondition of the
/// commit.
pub(crate) async fn stored_len<R: IdentityRecord>(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<usize>, Failure> {
    if id.len() > 64 || !is_generic_name(id) {
        return Ok(None);
    }
    // Let other tasks run: callers loop over many records, and a read from memory never yields.
    consume_budget().await;
    let stored = store
        .read_untracked(&[R::FOLDER, "/", id].concat(), false)
        .await?;
    Ok(stored.map(|stored| stored.len()))
}

async fn find_by_index_path<R: IdentityRecord>(
    store: &Transaction<'_>,
    path: &str,
) -> Result<Option<R>, Failure> {
    let Some(id) = store.read(path, false).await? else {
        return Ok(None);
    };
    let id = std::str::from_utf8(&id).unwrap_or_default();
    find_by_id(store, id).await
}

pub(crate) async fn find_by_name<R: IdentityRecord>(
    store: &Transaction<'_>,
    name: &str,
) -> Result<Option<R>, Failure> {
    IdentityNameKey {
        mount_accessor: None,
        name,
    }
    .find_record(store)
    .await
}

pub(crate) async fn find_by_external_id(
    store: &Transaction<'_>,
    external_id: &str,
) -> Result<Option<Entity>, Failure> {
    find_by_index_path(store, &external_id_index_path(external_id)).await
}

/// Finds the record that has the alias with this ID.
pub(crate) async fn find_by_alias_id<R: IdentityRecord>(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<R>, Failure> {
    if id.len() > 64 || !is_generic_name(id) {
        return Ok(None);
    }
    find_by_index_path(store, &[&alias_id_folder::<R>(), "/", id].concat()).await
}

/// Finds the record that has an alias of this name on the mount.
pub(crate) async fn find_by_alias<R: IdentityRecord>(
    store: &Transaction<'_>,
    mount_accessor: &str,
    name: &str,
) -> Result<Option<R>, Failure> {
    let mount_accessor = Some(mount_accessor);
    IdentityNameKey {
        mount_accessor,
        name,
    }
    .find_record(store)
    .await
}

/// Finds the ID of the group that has an alias of this name on the mount.
pub(crate) async fn find_group_id_by_alias(
    store: &Transaction<'_>,
    mount_accessor: &str,
    name: &str,
) -> Result<Option<String>, Failure> {
    let mount_accessor = Some(mount_accessor);
    IdentityNameKey {
        mount_accessor,
        name,
    }
    .find_id::<Group>(store)
    .await
}

/// Finds the entity with this ID, or the one that it was merged into.
pub(crate) async fn find_entity_or_merge_target(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<Entity>, Failure> {
    match find_by_id(store, id).await? {
        None if is_generic_name(id) && id.len() <= 64 => {
            find_by_index_path(store, &[MERGED_PREFIX, id].concat()).await
        }
        entity => Ok(entity),
    }
}

/// The IDs of the entities that are direct members of a group.
pub(crate) async fn member_entity_ids(
    store: &Transaction<'_>,
    group_id: &str,
) -> Result<BTreeSet<String>, Failure> {
    let ids = store.list(&[MEMBER_PREFIX, group_id].concat()).await?;
    Ok(ids.into_iter().collect())
}

/// The groups that an entity is a direct member of, and their ancestors. Uses the cached, parsed
/// records, because one may list thousands of subgroups.
pub(crate) async fn direct_and_inherited_groups(
    store: &Transaction<'_>,
    entity: &Entity,
) -> Result<(Vec<Arc<Group>>, Vec<Arc<Group>>), Failure> {
    let mut direct = Vec::new();
    let mut inherited = Vec::new();
    let mut visited = entity.groups.clone();
    let mut pending = Vec::new();
    for id in &entity.groups {
        if let Some(group) = store.get_cached::<Group>(id).await? {
            pending.extend(group.parents.iter().cloned());
            direct.push(group);
        }
    }

    while let Some(id) = pending.pop() {
        if !visited.insert(id.clone()) {
            continue;
        }
        if let Some(group) = store.get_cached::<Group>(&id).await? {
            pending.extend(group.parents.iter().cloned());
            inherited.push(group);
        }
    }
    Ok((direct, inherited))
}

/// Returns `name`, or if that is empty an unused one, such as `entity_1f0c9a3e`.
async fn name_or_generated<R: IdentityRecord>(
    store: &Transaction<'_>,
    name: &str,
) -> Result<String, Failure> {
    if !name.is_empty() {
        return Ok(name.to_owned());
    }
    for _ in 0..16 {
        let random = random::uuid()?;
        let name = [R::FOLDER, "_", random.get(..8).unwrap_or_default()].concat();
        if store
            .read(&name_index_path::<R>(&name), false)
            .await?
            .is_none()
        {
            return Ok(name);
        }
    }
    Err(Failure::Internal(
        "failed to generate a unique name".to_owned(),
    ))
}

impl Entity {
    /// Creates an entity, without storing it. If `name` is empty, one is generated.
    pub(crate) async fn new(
        store: &Transaction<'_>,
        name: &str,
        now_ms: u64,
    ) -> Result<Self, Failure> {
        let name = name_or_generated::<Self>(store, name).await?;
        Ok(Self {
            id: random::uuid()?,
            name,
            created: now_ms,
            updated_ms: now_ms,
            ..Self::default()
        })
    }
}

impl Group {
    /// Creates a group, without storing it. If `name` is empty, one is generated.
    pub(crate) async fn new(
        store: &Transaction<'_>,
        name: &str,
        now_ms: u64,
    ) -> Result<Self, Failure> {
        let name = name_or_generated::<Self>(store, name).await?;
        Ok(Self {
            id: random::uuid()?,
            name,
            created: now_ms,
            ..Self::default()
        })
    }

    /// Records an update: sets its time, and increments `version`.
    pub(crate) fn mark_updated(&mut self, now_ms: u64) {
        self.updated_ms = now_ms;
        self.version += 1;
    }
}

/// The folder that has exactly one storage entry for each entity.
pub const ENTITY_FOLDER: &str = Entity::FOLDER;
