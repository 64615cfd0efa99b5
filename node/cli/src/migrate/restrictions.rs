//! Finds the entities that the target would restrict less than the source does, and disables them there.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::json;

use super::{
    Error, Migration,
    identity::{Directory, ENTITY, Record},
    policies::attached,
    rules::Rule,
    server::field,
};

const LOCKED_USERS: &str = "sys/locked-users";

/// Reasons, by the source's entity ID.
type Disabled = BTreeMap<String, String>;

#[derive(Deserialize)]
struct LockedInNamespace {
    mount_accessors: Option<Vec<LockedInMount>>,
}

#[derive(Deserialize)]
struct LockedInMount {
    mount_accessor: String,
    alias_identifiers: Option<Vec<String>>,
}

/// `first`, and all records that are reached from it through `next`.
fn reachable<'d>(
    directory: &'d Directory,
    first: &'d Record,
    next: fn(&Record) -> &BTreeSet<String>,
) -> Vec<&'d Record> {
    let (mut found, mut seen, mut pending) = (Vec::new(), BTreeSet::new(), vec![first]);
    while let Some(record) = pending.pop() {
        if seen.insert(&record.id) {
            found.push(record);
            pending.extend(
                next(record)
                    .iter()
                    .filter_map(|id| directory.source.get(id)),
            );
        }
    }
    found
}

impl Migration {
    pub(super) fn restrict(&mut self, directory: &Directory) -> Result<(), Error> {
        let mut disabled = Disabled::new();
        self.find_unrestricted(directory, &mut disabled);
        self.find_pending_members(directory, &mut disabled)?;
        self.find_incomplete_aliases(directory, &mut disabled);
        self.find_locked_users(directory, &mut disabled)?;
        for entity in directory.source.values() {
            let Some(id) = self.ids.get(&entity.id).filter(|_| entity.kind == ENTITY) else {
                continue;
            };
            let path = format!("{ENTITY}/id/{id}");
            let why = disabled.get(&entity.id).filter(|_| !entity.is_disabled);
            if let Some(why) = why {
                self.note(&entity.label(), &format!("disabled on the target: {why}"));
            }
            let wanted = entity.is_disabled || why.is_some();
            if wanted != directory.earlier(entity).unwrap_or(entity).is_disabled {
                // A failure stops the run, so that logins stay blocked.
                self.write(&path, json!({"disabled": wanted}))?;
            }
        }
        Ok(())
    }

    /// Entities and groups that lack a policy, an MFA enforcement or members, and everybody in those groups.
    fn find_unrestricted(&mut self, directory: &Directory, disabled: &mut Disabled) {
        for record in directory.source.values() {
            let why = match (
                directory.unrestricted.get(&record.id),
                self.policies.check(&record.settings),
            ) {
                (Some(why), _) => why.clone(),
                (None, Err(why)) => format!("{}: {why}", record.label()),
                (None, Ok(())) => continue,
            };
            if record.kind == ENTITY {
                disabled.insert(record.id.clone(), why);
                continue;
            }
            for group in reachable(directory, record, |group| &group.member_groups) {
                for id in &group.member_entities {
                    disabled.insert(id.clone(), why.clone());
                }
                // Anybody can turn out to be a member at their next login.
                for alias in &group.aliases {
                    self.hold_accessor(&alias.accessor, &why);
                }
            }
        }
    }

    /// An external group restricts its members at every auth method, but on the target they join it only by a login at its own.
    fn find_pending_members(
        &mut self,
        directory: &Directory,
        disabled: &mut Disabled,
    ) -> Result<(), Error> {
        let mut of_roles = BTreeMap::<String, BTreeSet<String>>::new();
        for group in directory.source.values().filter(|group| group.is_external) {
            let lineage = reachable(directory, group, |group| &group.parents);
            let joined = directory.earlier(group).map(|there| &there.member_entities);
            for id in &group.member_entities {
                let (Some(entity), Some(new)) = (directory.source.get(id), self.ids.get(id)) else {
                    continue;
                };
                let mut others: Vec<&String> =
                    entity.aliases.iter().map(|alias| &alias.accessor).collect();
                others.retain(|accessor| {
                    self.auth.contains_key(*accessor)
                        && !group.aliases.iter().any(|own| own.accessor == **accessor)
                });
                if others.is_empty() || joined.is_some_and(|joined| joined.contains(new)) {
                    continue;
                }
                let mut policies = BTreeSet::from(["default".to_owned()]);
                for record in reachable(directory, entity, |record| &record.parents) {
                    policies.extend(attached(&record.settings));
                }
                for accessor in others {
                    if !of_roles.contains_key(accessor) {
                        of_roles.insert(accessor.clone(), self.policies_of_roles(accessor)?);
                    }
                    policies.extend(of_roles.get(accessor).into_iter().flatten().cloned());
                }
                let rules = self.rules_of(&policies);
                let restricts = |group: &&Record| {
                    let by_name = format!("identity.groups.names.{}.", group.name);
                    let by_id = format!("identity.groups.ids.{}.", group.id);
                    let naming = rules
                        .iter()
                        .copied()
                        .filter(|rule| rule.path.contains(&by_name) || rule.path.contains(&by_id));
                    let own = self.rules_of(&attached(&group.settings));
                    directory.mfa_groups.contains(&group.id)
                        || naming
                            .chain(own)
                            .any(|rule| rule.restricts(rules.iter().copied()))
                };
                if lineage.iter().any(restricts) {
                    let why = format!(
                        "it is not yet a member of the external group {:?}, which restricts its other logins",
                        group.name
                    );
                    disabled.insert(id.clone(), why);
                }
            }
        }
        Ok(())
    }

    /// A restriction can be a template of an alias that was not migrated, or of metadata that only a login at the alias's auth method sets.
    fn find_incomplete_aliases(&self, directory: &Directory, disabled: &mut Disabled) {
        let templates: Vec<&Rule> = self
            .policies
            .rules
            .values()
            .flat_map(|rules| {
                rules.iter().filter(move |rule| {
                    rule.path.contains("identity.entity.aliases.") && rule.restricts(rules)
                })
            })
            .collect();
        for entity in directory.source.values() {
            let there = directory
                .earlier(entity)
                .map(|there| there.aliases.as_slice());
            for alias in entity.aliases.iter().filter(|_| entity.aliases.len() > 1) {
                let has_logged_in = there.unwrap_or_default().iter().any(|copy| {
                    copy.has_metadata && self.ids.get(&alias.accessor) == Some(&copy.accessor)
                });
                let missing = if !self.auth.contains_key(&alias.accessor) {
                    format!(".aliases.{}.", alias.accessor)
                } else if alias.has_metadata && !has_logged_in {
                    format!(".aliases.{}.metadata.", alias.accessor)
                } else {
                    continue;
                };
                if let Some(rule) = templates.iter().find(|rule| rule.path.contains(&missing)) {
                    let why = format!(
                        "the restriction on {:?} needs alias data that could not be copied",
                        rule.path
                    );
                    disabled.insert(entity.id.clone(), why);
                }
            }
        }
    }

    /// A lockout cannot be written, so the user's entity is disabled instead.
    fn find_locked_users(
        &mut self,
        directory: &Directory,
        disabled: &mut Disabled,
    ) -> Result<(), Error> {
        let locked = self.attempt(LOCKED_USERS, |this| {
            let shown = this.source.read(LOCKED_USERS)?.unwrap_or_default();
            field::<Vec<LockedInNamespace>>(&shown, "by_namespace")
        })?;
        let namespaces = locked.unwrap_or_default().into_iter();
        for mount in namespaces.flat_map(|locked| locked.mount_accessors.unwrap_or_default()) {
            for name in mount.alias_identifiers.unwrap_or_default() {
                let owner = directory.source.values().find(|record| {
                    record.kind == ENTITY
                        && record.aliases.iter().any(|alias| {
                            alias.accessor == mount.mount_accessor
                                && alias.name.eq_ignore_ascii_case(&name)
                        })
                });
                // The name is not reported: for AppRole, it is the role ID.
                let why =
                    "a user is locked out on the source: run -resume when the lockout has expired";
                match (owner, self.auth.get(&mount.mount_accessor)) {
                    (Some(owner), _) => {
                        disabled.insert(owner.id.clone(), why.to_owned());
                    }
                    // Only LDAP's passwords are valid on the target.
                    (None, Some(method)) if method.kind == "ldap" => {
                        self.hold_accessor(&mount.mount_accessor, why);
                    }
                    (None, Some(_)) => self.note(LOCKED_USERS, "lockouts are not copied"),
                    (None, None) => {}
                }
            }
        }
        Ok(())
    }

    fn rules_of(&self, policies: &BTreeSet<String>) -> Vec<&Rule> {
        let found = policies
            .iter()
            .filter_map(|name| self.policies.rules.get(name));
        found.flatten().collect()
    }
}
