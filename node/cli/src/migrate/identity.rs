//! Entities, groups and their aliases. They keep their names and get new IDs.
//!
//! They are read and written by ID, because not every name can be part of a URL.

use std::collections::{BTreeMap, BTreeSet};

use strongroom_kit::case::Case as _;

use super::{
    Error, Migration,
    server::{Object, field, pick},
    settings::{body, is_same, is_unset},
};

pub(super) const ENTITY: &str = "identity/entity";
pub(super) const GROUP: &str = "identity/group";

pub(super) struct Alias {
    id: String,
    pub(super) name: String,
    pub(super) accessor: String,
    custom_metadata: Object,
    /// Whether a login has given it metadata, which cannot be written.
    pub(super) has_metadata: bool,
}

/// An entity or a group.
pub(super) struct Record {
    /// [`ENTITY`] or [`GROUP`].
    pub(super) kind: &'static str,
    pub(super) id: String,
    pub(super) name: String,
    /// What is copied as it is.
    pub(super) settings: Object,
    pub(super) is_external: bool,
    pub(super) is_disabled: bool,
    pub(super) aliases: Vec<Alias>,
    pub(super) member_entities: BTreeSet<String>,
    pub(super) member_groups: BTreeSet<String>,
    /// The groups that it is a member of.
    pub(super) parents: BTreeSet<String>,
}

impl Record {
    fn of(kind: &'static str, shown: &Object) -> Result<Self, Error> {
        let mut listed: Vec<Object> = field(shown, "aliases")?;
        listed.push(field(shown, "alias")?);
        let mut aliases = Vec::new();
        for alias in listed.iter().filter(|alias| !alias.is_empty()) {
            aliases.push(Alias {
                id: field(alias, "id")?,
                name: field(alias, "name")?,
                accessor: field(alias, "mount_accessor")?,
                custom_metadata: field(alias, "custom_metadata")?,
                has_metadata: !field::<Object>(alias, "metadata")?.is_empty(),
            });
        }
        let parents = if kind == ENTITY {
            "group_ids"
        } else {
            "parent_group_ids"
        };
        Ok(Self {
            kind,
            id: field(shown, "id")?,
            name: field(shown, "name")?,
            settings: pick(shown, &["metadata", "name", "policies", "type"]),
            is_external: field::<String>(shown, "type")? == "external",
            is_disabled: field(shown, "disabled")?,
            aliases,
            member_entities: field(shown, "member_entity_ids")?,
            member_groups: field(shown, "member_group_ids")?,
            parents: field(shown, parents)?,
        })
    }

    /// How the report names it.
    pub(super) fn label(&self) -> String {
        format!("{}/name/{}", self.kind, self.name)
    }

    /// What identifies it on both servers.
    fn key(&self) -> String {
        self.label().fold_case()
    }

    /// Whether it is an entity as a login creates it, which gives that login nothing.
    fn is_bare(&self) -> bool {
        let mut settings = self.settings.iter();
        self.kind == ENTITY
            && self.name.starts_with("entity_")
            && settings.all(|(name, value)| name == "name" || is_unset(value))
            && matches!(self.aliases.as_slice(), [alias] if alias.custom_metadata.is_empty())
    }

    fn at(&self, id: &str) -> String {
        format!("{}/id/{id}", self.kind)
    }
}

/// The identity stores of both servers.
#[derive(Default)]
pub(super) struct Directory {
    /// By ID.
    pub(super) source: BTreeMap<String, Record>,
    /// By [`Record::key`], as they were before this run wrote any.
    target: BTreeMap<String, Record>,
    /// Source IDs of entities and groups that lack a restriction on the target, with the reason.
    pub(super) unrestricted: BTreeMap<String, String>,
    /// Source IDs of the groups that an MFA enforcement names.
    pub(super) mfa_groups: BTreeSet<String>,
    /// Whether all of the source's records could be read.
    is_complete: bool,
    /// The target's IDs of the groups that could not be updated.
    outdated: BTreeSet<String>,
}

impl Directory {
    /// What the target had of a source's record before this run.
    pub(super) fn earlier(&self, record: &Record) -> Option<&Record> {
        self.target.get(&record.key())
    }
}

impl Migration {
    /// Copies all but `disabled`, which is set when all restrictions are known.
    pub(super) fn identity(&mut self) -> Result<Directory, Error> {
        let mut directory = Directory::default();
        directory.is_complete = self.read_directory(&mut directory)?;
        if !directory.is_complete {
            self.hold_all("entities or groups could not be read");
        }
        let (mut failed, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for record in directory.source.values() {
            // Older versions of Vault could store duplicates, which the target would merge.
            let mut is_unique = keys.insert(record.key());
            for alias in &record.aliases {
                let Alias { accessor, name, .. } = alias;
                is_unique &= keys.insert(format!("{accessor} of {}", record.id));
                is_unique &=
                    keys.insert(format!("{accessor} {} {}", record.kind, name.fold_case()));
            }
            let is_copied = self.step(&record.label(), |this| {
                if !is_unique {
                    return Err(Error::Refused(
                        "its name or one of its aliases is a duplicate".to_owned(),
                    ));
                }
                this.record(record, directory.earlier(record))
            })?;
            if !is_copied {
                failed.insert(record.id.clone());
            }
        }
        let migrated: BTreeSet<String> = self.ids.values().cloned().collect();
        for group in directory.source.values() {
            // The members of an external group are set at login.
            if group.kind == GROUP
                && !group.is_external
                && self
                    .attempt(&group.label(), |this| {
                        this.members(group, &directory, &migrated)
                    })?
                    .is_none()
            {
                failed.insert(group.id.clone());
            }
        }
        for record in failed.iter().filter_map(|id| directory.source.get(id)) {
            let why = format!("{} was not fully migrated", record.label());
            // A login without its alias gets a new entity, and joins no group.
            for alias in &record.aliases {
                self.hold_accessor(&alias.accessor, &why);
            }
            // Its former members and policies could grant what the source has revoked.
            if let Some(earlier) = directory.target.get(&record.key())
                && record.kind == GROUP
            {
                directory.outdated.insert(earlier.id.clone());
            }
            directory.unrestricted.insert(record.id.clone(), why);
        }
        Ok(directory)
    }

    /// Whether all of the source's records could be read.
    fn read_directory(&mut self, directory: &mut Directory) -> Result<bool, Error> {
        let mut is_complete = true;
        for kind in [ENTITY, GROUP] {
            let folder = format!("{kind}/id/");
            let ids = self.names(&folder)?;
            is_complete &= ids.is_some();
            for id in ids.unwrap_or_default() {
                let path = format!("{folder}{id}");
                match self.attempt(&path, |this| Record::of(kind, &this.source.need(&path)?))? {
                    Some(record) => {
                        directory.source.insert(id, record);
                    }
                    None => is_complete = false,
                }
            }
        }
        for record in self.target_records()? {
            directory.target.insert(record.key(), record);
        }
        Ok(is_complete)
    }

    fn target_records(&mut self) -> Result<Vec<Record>, Error> {
        let mut records = Vec::new();
        for kind in [ENTITY, GROUP] {
            let folder = format!("{kind}/id/");
            for id in self.target.list(&folder)? {
                let shown = self.target.need(&format!("{folder}{id}"))?;
                records.push(Record::of(kind, &shown)?);
            }
        }
        Ok(records)
    }

    /// Reports the entities, groups and aliases that only the target has, and holds back the logins that could gain from them.
    pub(super) fn keep_extra_identities(&mut self, directory: &Directory) -> Result<(), Error> {
        if !self.is_resumed || !directory.is_complete {
            return Ok(());
        }
        let records = self.target_records()?;
        let by_id: BTreeMap<&String, &Record> =
            records.iter().map(|record| (&record.id, record)).collect();
        let migrated: BTreeSet<String> = self.ids.values().cloned().collect();
        // Of migrated auth methods, by the target's accessor.
        let paths: BTreeMap<String, String> = self
            .auth
            .iter()
            .filter_map(|(old, mount)| Some((self.ids.get(old)?.clone(), mount.path.clone())))
            .collect();
        let internal = records.iter().filter(|group| !group.is_external);
        let assigned: BTreeSet<&String> =
            internal.flat_map(|group| &group.member_entities).collect();
        // Records whose logins, and whose members' logins, are held back.
        let mut pending: Vec<(&Record, String)> = Vec::new();
        for record in &records {
            let label = record.label();
            if directory.outdated.contains(&record.id) {
                let why = format!("the target has {label}, which was not fully migrated");
                pending.push((record, why));
            } else if !migrated.contains(&record.id) {
                if !record.is_bare() || assigned.contains(&record.id) {
                    pending.push((record, format!("only the target has {label}")));
                }
                self.report.kept.insert(label);
            } else {
                let aliases = record.aliases.iter();
                for alias in aliases.filter(|alias| !migrated.contains(&alias.id)) {
                    // Its name is not reported: for AppRole, it is the role ID.
                    let item = format!("{}-alias/id/{}", record.kind, alias.id);
                    let why = format!("only the target has {item}, an alias of {label}");
                    match paths.get(&alias.accessor) {
                        Some(_) if record.kind == GROUP => pending.push((record, why)),
                        Some(path) => self.hold(path, &why),
                        None => {}
                    }
                    self.report.kept.insert(item);
                }
            }
        }
        let mut seen = BTreeSet::new();
        while let Some((record, why)) = pending.pop() {
            if !seen.insert(&record.id) {
                continue;
            }
            let aliases = record.aliases.iter();
            for path in aliases.filter_map(|alias| paths.get(&alias.accessor)) {
                self.hold(path, &why);
            }
            for id in record.member_entities.iter().chain(&record.member_groups) {
                pending.extend(by_id.get(id).map(|member| (*member, why.clone())));
            }
        }
        Ok(())
    }

    fn record(&mut self, record: &Record, earlier: Option<&Record>) -> Result<(), Error> {
        let mut wanted = record.settings.clone();
        self.detach_foreign(&record.label(), &mut wanted);
        let id: String = match earlier {
            Some(earlier) => earlier.id.clone(),
            None => {
                let mut sent = body(&wanted, &Object::new());
                if record.is_disabled {
                    sent.insert("disabled".to_owned(), true.into());
                }
                field(&self.write(record.kind, sent)?, "id")?
            }
        };
        if id.is_empty() {
            return Err(Error::Refused(
                "the target has another one of this name".to_owned(),
            ));
        }
        self.ids.insert(record.id.clone(), id.clone());
        if !earlier.is_some_and(|earlier| is_same(&wanted, &earlier.settings)) {
            self.put(&record.at(&id), wanted)?;
        }
        let there = earlier.map(|earlier| earlier.aliases.as_slice());
        for alias in &record.aliases {
            if self.auth.contains_key(&alias.accessor) {
                self.alias(record.kind, alias, &id, there.unwrap_or_default())?;
            } else {
                self.note(
                    &record.label(),
                    "an alias belongs to an auth method that was not migrated",
                );
            }
        }
        Ok(())
    }

    /// An alias's name on the target. It differs if it is the ID of a role, which the target generates.
    fn alias_name<'a>(&'a self, alias: &'a Alias) -> &'a str {
        self.role_ids.get(&alias.name).unwrap_or(&alias.name)
    }

    fn is_copy(&self, old: &Alias, new: &Alias) -> bool {
        self.ids.get(&old.accessor) == Some(&new.accessor)
            && (new.name == old.name || new.name == self.alias_name(old))
    }

    /// Gives the alias to the target's record with the ID `owner`, which has those `there`.
    fn alias(
        &mut self,
        kind: &str,
        alias: &Alias,
        owner: &str,
        there: &[Alias],
    ) -> Result<(), Error> {
        let name = self.alias_name(alias).to_owned();
        let accessor = self.ids.get(&alias.accessor).cloned().unwrap_or_default();
        // A group has one alias, and an entity has one for each auth method.
        let copy = there
            .iter()
            .find(|other| kind == GROUP || other.accessor == accessor);
        if let Some(other) = copy.filter(|other| !self.is_copy(alias, other)) {
            return Err(Error::Refused(format!(
                "{kind}-alias/id/{} on the target is in the place of its alias",
                other.id
            )));
        }
        let is_current = copy
            .is_some_and(|copy| copy.name == name && copy.custom_metadata == alias.custom_metadata);
        let mut sent = Object::new();
        sent.insert("name".to_owned(), name.into());
        sent.insert("mount_accessor".to_owned(), accessor.into());
        sent.insert("canonical_id".to_owned(), owner.into());
        if kind == ENTITY {
            let metadata = alias.custom_metadata.clone();
            sent.insert("custom_metadata".to_owned(), metadata.into());
        }
        let id: String = match copy {
            Some(copy) => {
                if !is_current {
                    self.write(&format!("{kind}-alias/id/{}", copy.id), sent)?;
                }
                copy.id.clone()
            }
            None => field(&self.write(&format!("{kind}-alias"), sent)?, "id")?,
        };
        if id.is_empty() {
            return Err(Error::Refused(
                "the target has its alias already, for another owner".to_owned(),
            ));
        }
        self.ids.insert(alias.id.clone(), id);
        Ok(())
    }

    /// Renames the aliases that are named after a role's ID, now that the roles have theirs.
    pub(super) fn follow_role_ids(&mut self, directory: &Directory) -> Result<(), Error> {
        for record in directory.source.values() {
            for alias in &record.aliases {
                let owner = self.ids.get(&record.id).cloned();
                let is_renamed =
                    self.role_ids.contains_key(&alias.name) && self.ids.contains_key(&alias.id);
                let Some(owner) = owner.filter(|_| is_renamed) else {
                    continue;
                };
                let renamed = self.attempt(&record.label(), |this| {
                    let there = Record::of(record.kind, &this.target.need(&record.at(&owner))?)?;
                    this.alias(record.kind, alias, &owner, &there.aliases)
                })?;
                if renamed.is_none() {
                    let why = format!("{} was not fully migrated", record.label());
                    self.hold_accessor(&alias.accessor, &why);
                }
            }
        }
        Ok(())
    }

    /// The source decides on the `migrated` members. Those that only the target has stay.
    fn members(
        &mut self,
        group: &Record,
        directory: &Directory,
        migrated: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let Some(id) = self.ids.get(&group.id).cloned() else {
            return Ok(());
        };
        let mut wanted = Object::new();
        let earlier = directory.earlier(group);
        let entities = earlier.map(|earlier| &earlier.member_entities);
        let groups = earlier.map(|earlier| &earlier.member_groups);
        for (name, old, there) in [
            ("member_entity_ids", &group.member_entities, entities),
            ("member_group_ids", &group.member_groups, groups),
        ] {
            let is_lost =
                |id: &String| directory.source.contains_key(id) && !self.ids.contains_key(id);
            if old.iter().any(is_lost) {
                self.note(&group.label(), "some of its members were not migrated");
            }
            let there = there.into_iter().flatten();
            let new: Vec<String> = old
                .iter()
                .filter_map(|id| self.ids.get(id).cloned())
                .chain(there.filter(|id| !migrated.contains(*id)).cloned())
                .collect();
            wanted.insert(name.to_owned(), new.into());
        }
        self.put(&group.at(&id), wanted)
    }
}
