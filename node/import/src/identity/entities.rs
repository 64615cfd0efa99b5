//! Entities and their aliases. The buckets are read twice, so that only IDs and names stay in memory.
//!
//! The source tolerates duplicates that Strongroom cannot tell apart. If several entities have the same alias, all of them are disabled:
//! a login could otherwise reach another user's entity.

use std::collections::{BTreeSet, HashMap, HashSet};

use prost::Message as _;
use strongroom_identity::import;

use super::{
    Restrictions, alias, alias_key, buckets, is_in_use, make_unique,
    messages::{Alias, Entity, LocalAliases},
    mfa::Mfa,
    ms, store, without_root,
};
use crate::{
    Effect, Error,
    error::Problem,
    job::{Job, SourceNamespace},
};

/// What has to be known about all entities before one is converted.
pub(super) struct Entities<'j, 'a> {
    job: &'j Job<'j, 'a>,
    /// A number for each ID, from 0.
    numbers: HashMap<String, usize>,
    /// The encoded aliases of local mounts, by the entity's ID.
    local_aliases: HashMap<String, Vec<u8>>,
    /// The keys of the aliases that several entities have.
    contested: HashSet<String>,
}

/// What the entities that are already converted have.
#[derive(Default)]
struct Taken {
    names: HashSet<String>,
    external_ids: HashSet<String>,
    /// Only contested ones.
    aliases: HashSet<String>,
}

impl<'j, 'a> Entities<'j, 'a> {
    pub(super) fn survey(
        job: &'j Job<'j, 'a>,
        namespaces: &[SourceNamespace],
    ) -> Result<Self, Error> {
        let mut all = Self {
            job,
            numbers: HashMap::new(),
            local_aliases: HashMap::new(),
            contested: HashSet::new(),
        };
        buckets::each(job, &buckets::LOCAL_ALIASES, |id, message| {
            all.local_aliases.insert(id, message);
            Ok(())
        })?;
        let mut owners = HashMap::new();
        buckets::each(job, &buckets::ENTITIES, |_, message| {
            let entity = all.read(&message)?;
            if !buckets::is_own(job, namespaces, &entity.namespace_id)? {
                job.note(
                    Effect::NotImported,
                    &subject(&entity),
                    buckets::NO_NAMESPACE,
                );
                return Ok(());
            }
            let number = all.numbers.len();
            for alias in &entity.aliases {
                if *owners.entry(alias_key(alias)).or_insert(number) != number {
                    all.contested.insert(alias_key(alias));
                }
            }
            match all.numbers.insert(entity.id, number) {
                Some(_) => Err(Problem::new("two entities have the same ID")),
                None => Ok(()),
            }
        })?;
        Ok(all)
    }

    pub(super) fn count(&self) -> usize {
        self.numbers.len()
    }

    /// Below [`Self::count`], if the entity exists.
    pub(super) fn number(&self, id: &str) -> Option<usize> {
        self.numbers.get(id).copied()
    }

    /// An entity with its local aliases.
    fn read(&self, message: &[u8]) -> Result<Entity, Problem> {
        let mut entity = Entity::decode(message)?;
        if let Some(local) = self.local_aliases.get(&entity.id) {
            let local = LocalAliases::decode(local.as_slice())?.aliases;
            let is_local = |alias: &Alias| local.iter().any(|it| it.id == alias.id);
            entity.aliases.retain(|alias| !is_local(alias));
            entity.aliases.extend(local);
        }
        Ok(entity)
    }

    /// `groups_of` gives the IDs of an entity's groups, by its number.
    pub(super) fn convert(
        &self,
        groups_of: impl Fn(usize) -> BTreeSet<String>,
        policies: &Restrictions,
        mfa: &Mfa<'_, '_>,
    ) -> Result<(), Error> {
        let job = self.job;
        let mut taken = Taken::default();
        buckets::each(job, &buckets::ENTITIES, |_, message| {
            let mut entity = self.read(&message)?;
            let Some(number) = self.number(&entity.id) else {
                return Ok(());
            };
            let subject = subject(&entity);
            self.resolve_names(&mut entity, &mut taken, policies);
            self.resolve_aliases(&mut entity, &mut taken);
            mfa.convert_secrets(&entity)?;
            let entity = import::Entity {
                id: entity.id,
                name: entity.name,
                metadata: entity.metadata,
                policies: without_root(job, &subject, entity.policies),
                disabled: entity.disabled,
                external_id: entity.external_id,
                aliases: entity.aliases.into_iter().map(alias).collect(),
                groups: groups_of(number),
                merged: entity.merged,
                created: ms(entity.created),
                updated: ms(entity.updated),
            };
            store(job, |rows| import::entity(rows, entity))
        })
    }

    fn resolve_names(&self, entity: &mut Entity, taken: &mut Taken, policies: &Restrictions) {
        let (job, subject) = (self.job, subject(entity));
        if make_unique(&mut taken.names, &mut entity.name, &entity.id) {
            let renamed = format!(
                "renamed to {:?}, because another entity has the same name apart from case",
                entity.name
            );
            if policies.use_entity_names {
                entity.disabled = true;
                let reason = format!(
                    "{renamed}, and disabled, because a restrictive policy uses identity.entity.name; check its rights, then enable it"
                );
                job.note(Effect::Disabled, &subject, reason);
            } else {
                job.changed(&subject, renamed);
            }
        }
        if !entity.external_id.is_empty() && !taken.external_ids.insert(entity.external_id.clone())
        {
            entity.external_id.clear();
            job.changed(
                &subject,
                "its external_id was removed, because another entity has the same",
            );
        }
    }

    /// Leaves each alias on one entity, once.
    fn resolve_aliases(&self, entity: &mut Entity, taken: &mut Taken) {
        let (job, subject) = (self.job, subject(entity));
        let mut own = HashSet::new();
        for alias in std::mem::take(&mut entity.aliases) {
            let key = alias_key(&alias);
            let what = format!("the alias {:?} of {}", alias.name, alias.mount_accessor);
            let is_contested = self.contested.contains(&key);
            let stays = own.insert(key.clone()) && (!is_contested || taken.aliases.insert(key));
            if is_contested && is_in_use(job, &alias) {
                entity.disabled = true;
                let keeper = if stays { "this" } else { "the other" };
                let reason = format!(
                    "another entity also has {what}, apart from case, so both are disabled and {keeper} entity keeps it; merge them or correct the alias, then enable them"
                );
                job.note(Effect::Disabled, &subject, reason);
            } else if !stays {
                job.changed(&subject, format!("{what} is a duplicate, and was removed"));
            }
            if stays {
                entity.aliases.push(alias);
            }
        }
    }
}

fn subject(entity: &Entity) -> String {
    format!("entity/id/{}", entity.id)
}
