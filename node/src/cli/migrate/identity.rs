//! Entities, groups and their aliases. They keep their names and get new ids.

use std::collections::BTreeMap;

use super::{
    Error, Migration,
    server::{Object, field, pick},
    settings::{body, is_same},
};

pub(super) const ENTITIES: &str = "identity/entity/name/";
pub(super) const GROUPS: &str = "identity/group/name/";

impl Migration {
    pub(super) fn identity(&mut self) -> Result<(), Error> {
        // The target's, by the source's.
        let mut ids = BTreeMap::<String, String>::new();
        self.each(ENTITIES, |this, path| {
            let old = this.source.need(path)?;
            this.put(path, pick(&old, &["disabled", "metadata", "policies"]))?;
            let new = this.target.need(path)?;
            ids.insert(field(&old, "id")?, field(&new, "id")?);
            let there: Vec<Object> = field(&new, "aliases")?;
            for alias in field::<Vec<Object>>(&old, "aliases")? {
                this.attempt(path, |this| {
                    this.alias("identity/entity-alias", &alias, &new, &there)
                })?;
            }
            Ok(())
        })?;
        let mut internal = Vec::new();
        self.each(GROUPS, |this, path| {
            let old = this.source.need(path)?;
            this.put(path, pick(&old, &["metadata", "policies", "type"]))?;
            let new = this.target.need(path)?;
            ids.insert(field(&old, "id")?, field(&new, "id")?);
            let alias: Object = field(&old, "alias")?;
            // Who is in an external group is said at each login.
            if field::<String>(&old, "type")? != "external" {
                internal.push((path.to_owned(), old));
            } else if !alias.is_empty() {
                this.alias(
                    "identity/group-alias",
                    &alias,
                    &new,
                    &[field(&new, "alias")?],
                )?;
            }
            Ok(())
        })?;
        for (path, group) in internal {
            self.attempt(&path, |this| this.members(&path, &group, &ids))?;
        }
        Ok(())
    }

    /// Gives `owner` the alias, unless it is among those `there`.
    fn alias(
        &mut self,
        endpoint: &str,
        alias: &Object,
        owner: &Object,
        there: &[Object],
    ) -> Result<(), Error> {
        let accessor = self
            .accessors
            .get(&field::<String>(alias, "mount_accessor")?);
        let accessor = accessor.ok_or_else(|| {
            Error::Refused("an alias belongs to an auth method that was not migrated".to_owned())
        })?;
        let mut wanted = pick(alias, &["custom_metadata", "name"]);
        wanted.insert("mount_accessor".to_owned(), accessor.as_str().into());
        wanted.insert("canonical_id".to_owned(), field(owner, "id")?);
        if there.iter().any(|other| is_same(&wanted, other)) {
            return Ok(());
        }
        self.target.write(endpoint, body(&wanted, &Object::new()))
    }

    fn members(
        &mut self,
        path: &str,
        group: &Object,
        ids: &BTreeMap<String, String>,
    ) -> Result<(), Error> {
        let mut wanted = Object::new();
        for name in ["member_entity_ids", "member_group_ids"] {
            let old: Vec<String> = field(group, name)?;
            let new: Vec<_> = old.iter().filter_map(|id| ids.get(id).cloned()).collect();
            if new.len() < old.len() {
                self.note(path, "some of its members were not migrated");
            }
            wanted.insert(name.to_owned(), new.into());
        }
        self.put(path, wanted)
    }
}
